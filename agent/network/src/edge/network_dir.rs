//! The files of a run's network: its teardown record, its namespace mount, and the `/etc` files
//! mounted into the run.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use stoa_manifests::codec;
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::remove_tree;
use stoa_runtime::edge::files::write_atomic;
use tracing::warn;

use super::namespace;
use crate::NetworkRecord;

/// Lists the runs that have a directory in `networks`.
pub(super) fn list_runs(networks: &Path) -> io::Result<Vec<RunId>> {
    let entries = fs::read_dir(networks)?.flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    Ok(names.filter_map(|name| name.parse().ok()).collect())
}

/// Reads the addresses of the runs on the bridge from their records in `networks`.
#[must_use]
pub fn recorded_addresses(networks: &Path) -> BTreeMap<Ipv4Addr, RunId> {
    let address = |id: RunId| match NetworkDir(networks.join(id.to_string())).read().ok()?? {
        NetworkRecord::Bridged { address, .. } => Some((address, id)),
        NetworkRecord::LoopbackOnly | NetworkRecord::Cni { .. } => None,
    };
    list_runs(networks)
        .into_iter()
        .flatten()
        .filter_map(address)
        .collect()
}

/// The network directory of one run.
#[derive(Clone, Debug)]
pub(super) struct NetworkDir(pub(super) PathBuf);

impl NetworkDir {
    pub(super) fn namespace(&self) -> PathBuf {
        self.0.join("namespace")
    }

    pub(super) fn record_path(&self) -> PathBuf {
        self.0.join("record.json")
    }

    /// Creates the directory if it is missing.
    pub(super) fn create(&self) -> io::Result<()> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.0)
    }

    /// Records the network that is about to be created. CNI records are fsynced, because the
    /// plugins' own files survive a power loss. Other records are not, because those networks are
    /// lost on reboot anyway.
    pub(super) fn write(&self, record: &NetworkRecord) -> io::Result<()> {
        self.create()?;
        let bytes = serde_json::to_vec(record)?;
        match record {
            NetworkRecord::Cni { .. } => write_atomic(&self.record_path(), &bytes),
            NetworkRecord::LoopbackOnly | NetworkRecord::Bridged { .. } => {
                let staging = self.0.join("record.draft");
                fs::write(&staging, bytes)?;
                fs::rename(staging, self.record_path())
            }
        }
    }

    /// Reads the record. Returns `None` if it is missing or corrupt, for example after a power
    /// loss.
    pub(super) fn read(&self) -> io::Result<Option<NetworkRecord>> {
        let bytes = match fs::read(self.record_path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let record = codec::from_slice(&bytes);
        if let Err(error) = &record {
            warn!(%error, "ignoring corrupt network record {}", self.record_path().display());
        }
        Ok(record.ok())
    }

    /// Writes the files that are mounted into the run. `files` pairs each path in the container,
    /// such as `/etc/hosts`, with the file's content.
    pub(super) fn write_files(
        &self,
        files: &[(&str, String)],
    ) -> io::Result<BTreeMap<String, PathBuf>> {
        let mut written = BTreeMap::new();
        for (container_path, text) in files {
            let path = self
                .0
                .join(container_path.rsplit('/').next().unwrap_or(container_path));
            // ext4 starts to write a file to disk when it is closed after a truncation to zero.
            let mut options = File::options();
            let mut file = options
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path)?;
            file.write_all(text.as_bytes())?;
            file.set_len(text.len() as u64)?;
            // The file must be readable whichever user the run's processes run as.
            file.set_permissions(Permissions::from_mode(0o644))?;
            written.insert((*container_path).to_owned(), path);
        }
        Ok(written)
    }

    /// Removes the namespace and the directory, if they exist.
    pub(super) fn remove(&self) -> io::Result<()> {
        namespace::release(&self.namespace())?;
        remove_tree(&self.0)
    }
}
