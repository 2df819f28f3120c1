//! This replica's identity. It is written once, before the replica takes part in anything.

use std::fmt::Write;
use std::fs;
use std::io;
use std::path::Path;

use rand::Rng;

use crate::edge::files;
use crate::faults::{Faults, Point};
use crate::item::NodeId;

const IDENTITY: &str = "identity";
const FORMATION: &str = "formation";
const PEERS: &str = "peers";
const RESTORING: &str = "restoring";
const FORMER: &str = "former";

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
    let nonce = random();
    write_nonce(dir, nonce)?;
    Ok(nonce)
}

pub(crate) fn write_nonce(dir: &Path, nonce: u128) -> io::Result<()> {
    let text = format!("nonce = {nonce:032x}\n");
    files::replace_checksummed(&dir.join(FORMATION), &text)
}

/// Marks an empty directory as being restored, and empties one whose restore was interrupted.
/// Refuses any other.
pub(crate) fn begin_restore(dir: &Path) -> io::Result<()> {
    files::ensure_dir(dir)?;
    if is_restoring(dir) {
        for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
            match entry.file_type()?.is_dir() {
                true => fs::remove_dir_all(entry.path())?,
                // The marker file is removed last.
                false if entry.file_name() == RESTORING => {}
                false => fs::remove_file(entry.path())?,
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
    /// The predecessors of this cluster. Their members must stop.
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
