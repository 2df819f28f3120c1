//! Snapshot files without a running server: verifies them, exports a namespace, and creates the data
//! directories of a new cluster. `edge/snapshots.rs` takes the snapshots of a running one.

pub mod export;
pub(crate) mod key;
pub(crate) mod retention;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use stoa_objects::{keys, metadata, object};
pub use stoa_registry::data_version::VersionRecord;
use stoa_registry::migrations::copy::migrate_copies;
pub use stoa_registry::migrations::current_record;
use stoa_registry::vault::Vault;
pub use stoa_registry::vault::seal::DataKey;
use stoa_store::KvItem;
use stoa_store::backup::{ArchiveCorruption, RestoreError, RestoreOptions};
pub use stoa_store::backup::{BackupSummary, RecoverError, SurvivingMember};

use crate::ambient;
use crate::migrations::directory::{self, DataVersionError};
use crate::pki::PkiError;
use export::{ExportedObject, NamespaceExport};
pub use key::KeyDirs;
use key::{BackupKey, ClusterKeys};

/// The path at which a running server sends a snapshot to administrators.
pub const PATH: &str = "/stoa/v1/snapshot";

/// The query for a server's own state, which needs no quorum.
pub const STALE_QUERY: &str = "stale=true";

/// Why a snapshot cannot be taken or used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file is damaged.
    #[error(transparent)]
    Damaged(#[from] ArchiveCorruption),
    /// The store cannot be created.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// A stopped server's data cannot be read.
    #[error(transparent)]
    Stopped(#[from] RecoverError),
    /// The cluster does not respond.
    #[error(transparent)]
    Store(#[from] stoa_store::TxnError),
    /// A later release has written the snapshot or the directory.
    #[error(transparent)]
    DataVersion(#[from] DataVersionError),
    /// A key cannot be read or written.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// Another file cannot be read or written.
    #[error("cannot use {0}")]
    Io(PathBuf, #[source] io::Error),
    /// The key file has other content.
    #[error("{0} is not a backup key: pass a copy of pki/backup.key")]
    NotAKey(PathBuf),
    /// The key does not decrypt the snapshot's keys.
    #[error(
        "the snapshot was saved with another backup key: pass the pki/backup.key that its cluster had then"
    )]
    WrongKey,
    /// The snapshot has no attachment.
    #[error(
        "the snapshot contains no keys: use a copy of the cluster's pki directory instead of --key-file"
    )]
    NoKeys,
    /// The directory has no keys.
    #[error("{0} has no ca.crt and ca.key: check --pki-dir")]
    NoCa(PathBuf),
    /// A restore would have to replace a CA.
    #[error(
        "{0} has a different CA from the snapshot: omit --key-file if it is this cluster's newer CA, and otherwise move that directory away"
    )]
    OtherCa(PathBuf),
    /// A line of `encryption.keys` is invalid.
    #[error("encryption.keys, line {0}: must be 32 bytes in base64")]
    RootKey(usize),
    /// The root keys are another cluster's.
    #[error("these keys do not decrypt the snapshot's Secrets: use those of its cluster")]
    WrongRoots(#[source] Box<stoa_objects::status::StatusError>),
    /// The namespace to export is missing.
    #[error("the snapshot has no namespace {0:?}: check the name, or use an older snapshot")]
    NoNamespace(String),
    /// A kind to export is unknown.
    #[error("--kind {0:?}: the snapshot's cluster has no such kind in namespaces")]
    UnknownKind(String),
    /// A scheduled snapshot exceeds the size limit.
    #[error(
        "a snapshot of {0} bytes does not fit beside the newest one of each cluster: raise --snapshot-max-size, or delete snapshots"
    )]
    OverLimit(u64),
    /// A scheduled snapshot would take space that the store may need.
    #[error(
        "a snapshot would leave less than {0} bytes of disk space: free some, or change --snapshot-dir"
    )]
    LowDisk(u64),
}

impl SnapshotError {
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io(path.to_owned(), source)
    }
}

/// One replica of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreTarget {
    /// The server's data directory. It must not contain a store yet.
    pub data_dir: PathBuf,
    /// Where its keys belong. Existing ones are kept.
    pub key_dirs: KeyDirs,
    /// The backup key, if the keys are to be restored too.
    pub key_file: Option<PathBuf>,
    /// The replica's name.
    pub name: String,
    /// All replicas by name and peer `host:port`, including this one.
    pub initial: Vec<(String, String)>,
    /// Only replicas with the same token form a cluster.
    pub token: String,
}

/// What decrypts a snapshot's Secrets.
#[derive(Clone, Debug)]
pub enum SnapshotKeySource {
    /// The backup key.
    KeyFile(PathBuf),
    /// A copy of a server's `pki` directory.
    PkiDir(PathBuf),
}

struct ScannedSnapshot {
    summary: BackupSummary,
    attachment: Option<Bytes>,
    version: VersionRecord,
}

/// Verifies the file, and passes its other items to `visit`. Refuses one of a later version.
fn scan(file: &Path, mut visit: impl FnMut(KvItem)) -> Result<ScannedSnapshot, SnapshotError> {
    let version_key = keys::data_version();
    let mut version = VersionRecord::default();
    let (summary, attachment) = stoa_store::backup::scan(file, |block| {
        for item in block {
            if item.key == version_key {
                version = VersionRecord::decode(&item);
            } else {
                visit(item);
            }
        }
    })?;
    directory::check_version(file, version.version)?;
    Ok(ScannedSnapshot {
        summary,
        attachment,
        version,
    })
}

/// Verifies the whole file and, if given, that the backup key fits. Returns a summary, and whether
/// the file contains keys. Blocks.
///
/// # Errors
/// The file cannot be read, is corrupt or of a later version, or the key does not fit.
pub fn verify(
    file: &Path,
    key_file: Option<&Path>,
) -> Result<(BackupSummary, bool), SnapshotError> {
    let ScannedSnapshot {
        summary,
        attachment,
        ..
    } = scan(file, drop)?;
    if let Some(path) = key_file {
        BackupKey::read(path)?.open(attachment.as_deref())?;
    }
    Ok((summary, attachment.is_some()))
}

/// Restores one replica of a new cluster. All replicas must be restored from the same file, with
/// the same member list and token. Blocks.
///
/// # Errors
/// As for [`verify`]; or the directories have a store or another CA, or cannot be written.
pub fn restore(file: &Path, to: &RestoreTarget) -> Result<BackupSummary, SnapshotError> {
    let ScannedSnapshot {
        summary: found,
        attachment,
        ..
    } = scan(file, drop)?;
    let dir = to.data_dir.join("store");
    if dir.join("identity").exists() {
        return Err(RestoreError::NotEmpty { dir }.into());
    }
    // The keys come first, so that a failed restore can be repeated.
    if let Some(path) = &to.key_file {
        let key = BackupKey::read(path)?;
        key.open(attachment.as_deref())?.install(&to.key_dirs)?;
        if !to.key_dirs.backup_key().exists() {
            key.save(&to.key_dirs)?;
        }
    }
    // A replica publishes its API address when it starts. Until then, any placeholder will do.
    let member = |(name, peer): &(String, String)| (name.clone(), peer.clone(), peer.clone());
    let members: Vec<_> = to.initial.iter().map(member).collect();
    let options = RestoreOptions {
        data_dir: dir,
        name: to.name.clone(),
        cluster_id: stoa_store::backup::cluster_id(found.digest, &members, &to.token),
        members,
    };
    Ok(stoa_store::backup::restore(file, &options)?)
}

/// Returns the objects of a namespace: those of these `kinds`, or all if there are none. Blocks.
///
/// # Errors
/// As for [`verify`]; or the namespace or a kind is unknown.
pub fn export(
    file: &Path,
    namespace: &str,
    kinds: &[String],
    key_source: Option<&SnapshotKeySource>,
) -> Result<NamespaceExport, SnapshotError> {
    let mut items = Vec::new();
    let mut ring = None;
    let ScannedSnapshot {
        attachment,
        version,
        ..
    } = scan(file, |item| {
        if item.key == keys::data_keys() {
            ring = Some(item);
        } else if export::needs(&item.key, namespace) {
            items.push(item);
        }
    })?;
    let keys = key_source.map(|source| match source {
        SnapshotKeySource::KeyFile(path) => BackupKey::read(path)?.open(attachment.as_deref()),
        SnapshotKeySource::PkiDir(dir) => ClusterKeys::read(&KeyDirs::new(dir, Some(dir))),
    });
    if let Some((keys, ring)) = keys.transpose()?.zip(ring) {
        let vault = Vault::for_ring(keys.roots()?, &ring);
        let vault = vault.map_err(|error| SnapshotError::WrongRoots(Box::new(error)))?;
        items = items.into_iter().map(|item| vault.open(item)).collect();
    }
    migrate_copies(&mut items, version.finished_step, ambient::now());
    export::namespace(&items, namespace, kinds)
}

/// Migrates the objects that the backup in `dir` has saved at `version`.
///
/// # Errors
/// That is a later version than this program's.
pub fn migrate_objects(
    dir: &Path,
    objects: &mut [ExportedObject],
    version: VersionRecord,
) -> Result<(), DataVersionError> {
    directory::check_version(dir, version.version)?;
    let stored = |saved: &ExportedObject| {
        let namespace = saved.object["metadata"]["namespace"].as_str();
        let name = metadata::text(&saved.object, "name");
        KvItem {
            key: keys::object(&saved.group, &saved.plural, namespace, name),
            value: object::encode(&saved.object),
            create_revision: 0,
            mod_revision: 0,
            version: 0,
        }
    };
    let mut items = Vec::from_iter(objects.iter().map(stored));
    migrate_copies(&mut items, version.finished_step, ambient::now());
    for (saved, item) in objects.iter_mut().zip(items) {
        if item.value != object::encode(&saved.object) {
            saved.object = object::decode(&item);
        }
    }
    Ok(())
}

/// Returns the chunks of a snapshot of a stopped server. It contains keys if the server has a backup
/// key.
///
/// # Errors
/// The server is running, or its data is missing or corrupt.
pub async fn of_stopped_server(
    data_dir: &Path,
    dirs: &KeyDirs,
) -> Result<impl Iterator<Item = io::Result<Bytes>> + use<>, SnapshotError> {
    let backup = stoa_store::backup::backup_of_stopped(&data_dir.join("store")).await?;
    let attachment = if dirs.backup_key().exists() {
        Some(BackupKey::read(&dirs.backup_key())?.seal(&ClusterKeys::read(dirs)?))
    } else {
        None
    };
    Ok(backup
        .into_chunks(attachment)
        .map(|chunk| chunk.map_err(io::Error::from)))
}

/// Opens the data directory of a stopped server for disaster recovery. The result can start a new
/// single-replica cluster from that data.
///
/// # Errors
/// The server is running, or its data is missing or corrupt.
pub async fn open_survivor(data_dir: &Path) -> Result<SurvivingMember, RecoverError> {
    SurvivingMember::open(&data_dir.join("store")).await
}
