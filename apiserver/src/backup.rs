//! Backup and restore: verifies snapshot files, and creates the data directories of a new cluster
//! from a snapshot or from a server that has lost its quorum. No server may be running on these
//! directories. `edge/snapshot.rs` serves snapshots of a running cluster.

use std::path::{Path, PathBuf};

use store::backup::RestoreOptions;
pub(crate) use store::backup::{ArchiveCorruption, RestoreError};
pub use store::backup::{BackupSummary, REVISION_BUMP, RecoverError, SurvivingMember};

/// The path at which a running server sends a snapshot to administrators.
pub const PATH: &str = "/stoa/v1/snapshot";

/// One replica of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreTarget {
    /// The server's data directory. It must not contain a store yet. Existing keys and certificates
    /// are kept.
    pub data_dir: PathBuf,
    /// The replica's name.
    pub name: String,
    /// All replicas by name and peer `host:port`, including this one.
    pub initial: Vec<(String, String)>,
    /// Distinguishes clusters that are restored from the same file with the same members.
    pub token: String,
}

/// Reads and verifies the whole file and returns a summary. Blocks.
///
/// # Errors
/// The file cannot be read, or is corrupt; the error says where.
pub fn verify(file: &Path) -> Result<BackupSummary, ArchiveCorruption> {
    store::backup::verify(file)
}

/// Restores one replica of a new cluster. All replicas must be restored from the same file, with
/// the same member list and token. Blocks.
///
/// # Errors
/// As for [`verify`]; or the data directory already contains a store or cannot be written.
pub fn restore(file: &Path, to: &RestoreTarget) -> Result<BackupSummary, RestoreError> {
    // A replica publishes its API address when it starts. Until then, any placeholder will do.
    let member = |(name, peer): &(String, String)| (name.clone(), peer.clone(), peer.clone());
    let members: Vec<_> = to.initial.iter().map(member).collect();
    let found = verify(file).map_err(RestoreError::Damaged)?;
    let options = RestoreOptions {
        data_dir: to.data_dir.join("store"),
        name: to.name.clone(),
        cluster_id: store::backup::cluster_id(found.digest, &members, &to.token),
        members,
        revision_bump: REVISION_BUMP,
    };
    store::backup::restore(file, &options)
}

/// Opens the data directory of a stopped server for disaster recovery. The result can start a new
/// single-replica cluster from that data.
///
/// # Errors
/// The server is running, its data is missing or corrupt, or it needs no recovery.
pub async fn open_survivor(data_dir: &Path) -> Result<SurvivingMember, RecoverError> {
    SurvivingMember::open(&data_dir.join("store")).await
}
