//! Restores a backup as a new cluster.
//!
//! Each member is restored separately on its own host, from the same file and without any
//! communication. All produce the same image, at the same log position, with the same membership
//! and a log that starts after it. They then start like replicas that were stopped together, and
//! elect a leader.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::digest;
use crate::edge::backup::{ArchiveCorruption, BackupSummary, read};
use crate::edge::checkpoint::GENERATIONS;
use crate::edge::data_dir::log_dir;
use crate::edge::formation;
use crate::edge::identity::{self, ReplicaIdentity};
use crate::edge::log;
use crate::edge::options::StoreLimits;
use crate::edge::state::ValueMemoryPolicy;
use crate::edge::state::{GenerationStorage, StateDir};
use crate::edge::wal;
use crate::faults::Faults;
use crate::image::{Header, StateImage};
use crate::item::{NodeId, Revision};
use crate::member::RaftNode;
use crate::raft::{LogId, Membership, log_id};
use crate::state::Counters;
use crate::wire::Founder;

/// More than any cluster writes between a backup and its restore, so no client has seen a later
/// revision.
pub const REVISION_BUMP: u64 = 1_000_000_000;

/// Options for restoring one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Its data directory, which must be empty.
    pub data_dir: PathBuf,
    /// Its name, one of `members`.
    pub name: String,
    /// Name, peer address and API address of every member, in the same order for each: ids are 1..=n.
    pub members: Vec<(String, String, String)>,
    /// How far the revision jumps, so that old watches and caches are invalidated. See
    /// `REVISION_BUMP`.
    pub revision_bump: u64,
    /// The new cluster's id, the same for all members; see `cluster_id`.
    pub cluster_id: u128,
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup is damaged.
    #[error("the backup cannot be restored")]
    Damaged(#[source] ArchiveCorruption),
    /// The data directory is not empty.
    #[error(
        "{dir} is not empty: restore into an empty directory, or move its contents away; a \
         replica that has merely stopped needs no restore"
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
    },
    /// The name is not in the member list.
    #[error("`{name}` is not among the members: list this replica under its own name")]
    UnknownMember {
        /// The name.
        name: String,
    },
    /// The options are inconsistent.
    #[error("{0}")]
    Invalid(String),
    /// Reading or writing the data directory failed.
    #[error("cannot use {path}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// Creates the data directory of one member of the new cluster. `ReplicatedStore::start` then
/// starts it, with the same members as its static bootstrap. Blocks. Returns a summary with the new
/// cluster id and revision.
///
/// Restore each member only once: a member that is lost later has forgotten its votes and must
/// rejoin.
///
/// # Errors
/// The file is corrupt, the directory is not empty, the options are invalid or the disk fails. The
/// directory is then unusable, and the next attempt clears it.
pub fn restore(path: &Path, options: &RestoreOptions) -> Result<BackupSummary, RestoreError> {
    validate(options)?;
    let (image, summary) = read(path).map_err(RestoreError::Damaged)?;
    let header = create_member(image, options)?;
    Ok(BackupSummary {
        cluster_id: options.cluster_id,
        revision: header.counters.revision,
        digest: header.digest,
        applied_index: header.applied.map(|id| id.index),
        ..summary
    })
}

/// Creates the data directory of one member of a new cluster that starts from this image.
pub(super) fn create_member(
    image: StateImage,
    options: &RestoreOptions,
) -> Result<Header, RestoreError> {
    let node_id = validate(options)?;
    let image = for_new_cluster(image, options)?;
    write_data_dir(&options.data_dir, node_id, &image, options).map_err(|source| {
        if source.kind() == io::ErrorKind::DirectoryNotEmpty {
            let dir = options.data_dir.clone();
            return RestoreError::NotEmpty { dir };
        }
        RestoreError::Io {
            path: options.data_dir.clone(),
            source,
        }
    })?;
    Ok(image.header(options.cluster_id))
}

/// Validates the options and returns this member's id.
fn validate(options: &RestoreOptions) -> Result<NodeId, RestoreError> {
    let invalid = |reason: String| Err(RestoreError::Invalid(reason));
    for (name, peer, api) in &options.members {
        if [name, peer, api]
            .iter()
            .any(|word| word.is_empty() || word.contains(char::is_whitespace))
        {
            return invalid(format!(
                "member `{name}`: name, peer address and API address must not be empty or contain blanks"
            ));
        }
        if options
            .members
            .iter()
            .filter(|(other, ..)| other == name)
            .count()
            > 1
        {
            return invalid(format!("member `{name}` is listed twice"));
        }
    }
    let mut numbered = (1..).zip(&options.members);
    let own = numbered.find(|(_, (name, ..))| *name == options.name);
    own.map(|(id, _)| id)
        .ok_or_else(|| RestoreError::UnknownMember {
            name: options.name.clone(),
        })
}

/// The start of the new cluster's log. Term 0 has no leader, and the index differs from that of an
/// empty cluster's first entry, so no other entry can match this position.
fn first_log_id() -> LogId {
    log_id(0, 1)
}

/// Returns the image with the new membership and a bumped revision.
fn for_new_cluster(
    mut image: StateImage,
    options: &RestoreOptions,
) -> Result<StateImage, RestoreError> {
    let nodes: BTreeMap<NodeId, RaftNode> = founders(options)
        .map(|founder| (founder.id, founder.node))
        .collect();
    let invalid = |reason: String| RestoreError::Invalid(reason);
    let counters = image.state.counters();
    image.state.restore_counters(Counters {
        revision: bumped(counters.revision, options.revision_bump)?,
        next_node: nodes.len() as NodeId + 1,
        ..counters
    });
    let voters = vec![nodes.keys().copied().collect()];
    let membership = openraft::Membership::new(voters, nodes);
    let membership = membership.map_err(|error| invalid(error.to_string()))?;
    image.membership = Membership::new(Some(first_log_id()), membership);
    image.applied = Some(first_log_id());
    Ok(image)
}

fn bumped(revision: Revision, bump: u64) -> Result<Revision, RestoreError> {
    revision.checked_add(bump).ok_or_else(|| {
        RestoreError::Invalid(format!(
            "revision {revision} cannot be raised by {bump}: use a smaller bump"
        ))
    })
}

/// Returns the members as the cluster's founders. Their nonces are derived, not random, so that
/// every member writes the same list.
fn founders(options: &RestoreOptions) -> impl Iterator<Item = Founder> {
    (1..)
        .zip(&options.members)
        .map(|(id, (name, peer_addr, api_addr))| Founder {
            id,
            nonce: digest::strings(options.cluster_id, [&name[..]].into_iter()),
            node: RaftNode {
                name: name.clone(),
                peer_addr: peer_addr.clone(),
                api_addr: api_addr.clone(),
            },
        })
}

/// Writes the data directory. The identity comes last, because the directory is not valid without
/// it.
fn write_data_dir(
    dir: &Path,
    node_id: NodeId,
    image: &StateImage,
    options: &RestoreOptions,
) -> io::Result<()> {
    identity::begin_restore(dir)?;
    let generation = dir.join(GENERATIONS[0]);
    let (faults, all) = (Faults::default(), ValueMemoryPolicy::default());
    StateDir::new(generation, options.cluster_id, faults, all).write(image, None)?;
    // Start the log after the image, so that the image is never treated as dispensable.
    let begins = image.applied.map(log::position);
    wal::ensure(&log_dir(dir), StoreLimits::default().segment_bytes, begins)?;
    let founders: Vec<Founder> = founders(options).collect();
    formation::write_founders(dir, &founders, &Faults::default())?;
    for founder in founders.iter().filter(|founder| founder.id == node_id) {
        identity::write_nonce(dir, founder.nonce)?;
    }
    let identity = ReplicaIdentity {
        cluster_id: options.cluster_id,
        node_id,
        name: options.name.clone(),
    };
    identity.write(dir, &Faults::default())?;
    identity::end_restore(dir)
}
