//! This replica's identity. It is written once, before the replica takes part in anything.

use std::fmt::Write;
use std::fs;
use std::io;
use std::path::Path;

use rand::RngExt;

use crate::edge::condition::unix_ms;
use crate::edge::files;
use crate::faults::{Faults, Point};
use crate::item::{NodeId, Revision};

const IDENTITY: &str = "identity";
const FORMATION: &str = "formation";
const PEERS: &str = "peers";
const RESTORING: &str = "restoring";
pub(crate) const FORMER: &str = "former";
const PROVISIONAL: &str = "provisional";

/// The low bits of a nonce are random. The others are the time at which it was drawn.
const NONCE_RANDOM_BITS: u32 = 80;

/// The cluster id, node id and name of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaIdentity {
    pub(crate) cluster_id: u128,
    pub(crate) node_id: NodeId,
    pub(crate) name: String,
}

impl ReplicaIdentity {
    pub(crate) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let Some(text) = files::read_checksummed(&dir.join(IDENTITY))? else {
            return Ok(None);
        };
        let field = |name: &str| field_values(&text, name).next().map(str::to_owned);
        let parsed = (|| {
            Some(Self {
                cluster_id: u128::from_str_radix(&field("cluster")?, 16).ok()?,
                node_id: field("node")?.parse().ok()?,
                name: field("name")?,
            })
        })();
        parsed
            .map(Some)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an identity file"))
    }

    pub(crate) fn write(&self, dir: &Path, faults: &Faults) -> io::Result<()> {
        faults.hit(Point::Identity)?;
        let text = format!(
            "cluster = {:032x}\nnode = {}\nname = {}\n",
            self.cluster_id, self.node_id, self.name
        );
        files::replace_checksummed(&dir.join(IDENTITY), &text)
    }
}

/// Returns this data directory's random nonce for cluster formation. A wiped directory gets a new
/// one, which distinguishes a wiped member from one that merely starts late.
pub(crate) fn nonce(dir: &Path, faults: &Faults) -> io::Result<u128> {
    let path = dir.join(FORMATION);
    if let Some(text) = files::read_checksummed(&path)? {
        let nonce = field_values(&text, "nonce")
            .next()
            .and_then(|hex| u128::from_str_radix(hex, 16).ok());
        return nonce
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not a formation file"));
    }
    faults.hit(Point::Identity)?;
    let nonce =
        (u128::from(unix_ms()) << NONCE_RANDOM_BITS) | (random() >> (128 - NONCE_RANDOM_BITS));
    files::replace_checksummed(&path, &format!("nonce = {nonce:032x}\n"))?;
    Ok(nonce)
}

/// Returns when the nonce was drawn, in Unix milliseconds.
pub(crate) const fn nonce_ms(nonce: u128) -> u64 {
    (nonce >> NONCE_RANDOM_BITS) as u64
}

/// Marks a restored member until its first start is complete (`backup/first_start.rs`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProvisionalRestore {
    pub(crate) cluster_id: u128,
    /// The backup's revision.
    pub(crate) revision: Revision,
}

impl ProvisionalRestore {
    pub(crate) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let parse = |text: String| {
            Some(Self {
                cluster_id: u128::from_str_radix(field_values(&text, "cluster").next()?, 16)
                    .ok()?,
                revision: field_values(&text, "revision").next()?.parse().ok()?,
            })
        };
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "not a record of a restore");
        let text = files::read_checksummed(&dir.join(PROVISIONAL))?;
        text.map(|text| parse(text).ok_or_else(invalid)).transpose()
    }

    pub(crate) fn write(self, dir: &Path) -> io::Result<()> {
        let text = format!(
            "cluster = {:032x}\nrevision = {}\n",
            self.cluster_id, self.revision
        );
        files::replace_checksummed(&dir.join(PROVISIONAL), &text)
    }

    pub(crate) fn remove(dir: &Path) -> io::Result<()> {
        fs::remove_file(dir.join(PROVISIONAL))?;
        files::sync_dir(dir)
    }
}

/// Marks an empty directory as being restored, and empties one whose restore was interrupted.
/// Refuses any other.
pub(crate) fn begin_restore(dir: &Path) -> io::Result<()> {
    files::ensure_dir(dir)?;
    if is_restoring(dir) {
        for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
            // The marker file is removed last.
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else if entry.file_name() != RESTORING {
                fs::remove_file(entry.path())?;
            }
        }
        return Ok(());
    }
    if fs::read_dir(dir)?.next().is_some() {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    files::replace(&dir.join(RESTORING), b"")
}

/// Call this once the identity is written.
pub(crate) fn end_restore(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(RESTORING))?;
    files::sync_dir(dir)
}

/// True if a restore into this directory was begun and not completed.
pub(crate) fn is_restoring(dir: &Path) -> bool {
    dir.join(RESTORING).exists() && !dir.join(IDENTITY).exists()
}

/// This replica's history before a recovery (`backup/recover.rs`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FormerClusters {
    /// The predecessors of this cluster.
    pub(crate) clusters: Vec<u128>,
    /// The sibling directory that holds the pre-recovery data.
    pub(crate) old_data_dir: String,
}

impl FormerClusters {
    pub(crate) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let Some(text) = files::read_checksummed(&dir.join(FORMER))? else {
            return Ok(None);
        };
        let clusters = field_values(&text, "cluster").map(|hex| u128::from_str_radix(hex, 16).ok());
        let parsed = (|| {
            Some(Self {
                clusters: clusters.collect::<Option<_>>()?,
                old_data_dir: field_values(&text, "kept").next()?.to_owned(),
            })
        })();
        parsed.map(Some).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "not a valid list of former clusters",
            )
        })
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        let begin = format!("kept = {}\n", self.old_data_dir);
        let text = self.clusters.iter().fold(begin, |mut text, cluster| {
            // Writing to a string cannot fail.
            writeln!(text, "cluster = {cluster:032x}").ok();
            text
        });
        files::replace_checksummed(&dir.join(FORMER), &text)
    }
}

/// Returns a random, effectively unique number for nonces and request ids.
pub(crate) fn random() -> u128 {
    rand::rng().random()
}

/// The peers' last known addresses, for a replica that lost its state and log.
pub(crate) fn read_peers(dir: &Path) -> io::Result<Vec<String>> {
    let text = files::read_checksummed(&dir.join(PEERS))?.unwrap_or_default();
    Ok(field_values(&text, "peer").map(str::to_owned).collect())
}

pub(crate) fn write_peers(dir: &Path, peers: &[String], faults: &Faults) -> io::Result<()> {
    faults.hit(Point::Identity)?;
    let text = peers.iter().fold(String::new(), |mut text, peer| {
        // Writing to a string cannot fail.
        writeln!(text, "peer = {peer}").ok();
        text
    });
    files::replace_checksummed(&dir.join(PEERS), &text)
}

fn field_values<'a>(text: &'a str, field: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines()
        .filter_map(|line| line.split_once(" = "))
        .filter(move |(name, _)| *name == field)
        .map(|(_, value)| value)
}
