//! Restores a backup as a new cluster.
//!
//! Each member is restored separately on its own host, from the same file and without any
//! communication. All produce the same image, at the same log position, with the same membership
//! and a log that starts after it. Their id and revision are provisional until they first start
//! (`first_start.rs`).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::digest;
use crate::edge::backup::{ATTACHMENTS, ArchiveCorruption, BackupSummary, read};
use crate::edge::checkpoint::GENERATIONS;
use crate::edge::condition::unix_ms;
use crate::edge::data_dir::log_dir;
use crate::edge::formation;
use crate::edge::identity::{self, ProvisionalRestore, ReplicaIdentity};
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
use crate::snapshot::StoreView;
use crate::state::Counters;
use crate::txn::{Txn, TxnOp};
use crate::wire::Founder;

/// How far the revision jumps if the clock is behind it: more than any cluster writes between a
/// backup and its restore.
const REVISION_BUMP: u64 = 1_000_000_000;

const LOST_PERIOD_KEY: &[u8] = b"/lost-period";

/// The time whose writes the latest restore or recovery has lost, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostPeriod {
    /// The time of the last write that was kept.
    pub from_ms: u64,
    /// The time at which the new cluster started.
    pub until_ms: u64,
    /// All later revisions are the new cluster's.
    pub revision: Revision,
}

impl LostPeriod {
    /// Returns `None` if the cluster was never restored.
    pub fn read(view: &StoreView) -> Option<Self> {
        postcard::from_bytes(&view.get(LOST_PERIOD_KEY)?.value).ok()
    }
}

/// Options for restoring one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Its data directory, which must be empty.
    pub data_dir: PathBuf,
    /// Its name, one of `members`.
    pub name: String,
    /// Name, peer address and API address of every member, in the same order for each: ids are 1..=n.
    pub members: Vec<(String, String, String)>,
    /// The new cluster's provisional id, the same for all members; see `cluster_id`.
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
/// starts it, with the same members as its static bootstrap. Blocks. Returns the backup's summary.
///
/// # Errors
/// The file is corrupt, the directory is not empty, the options are invalid or the disk fails. The
/// directory is then unusable, and the next attempt clears it.
pub fn restore(path: &Path, options: &RestoreOptions) -> Result<BackupSummary, RestoreError> {
    validate(options)?;
    let (image, summary) = read(path).map_err(RestoreError::Damaged)?;
    let provisional = ProvisionalRestore {
        cluster_id: options.cluster_id,
        revision: summary.revision,
    };
    create_member(image, options, Some(provisional))?;
    Ok(summary)
}

/// Creates the data directory of one member of a new cluster that starts from this image.
pub(super) fn create_member(
    image: StateImage,
    options: &RestoreOptions,
    provisional: Option<ProvisionalRestore>,
) -> Result<Header, RestoreError> {
    let node_id = validate(options)?;
    let mut image = for_new_cluster(image, options)?;
    // Provisional members must have identical states, so they cannot use their clocks.
    let now_ms = if provisional.is_some() { 0 } else { unix_ms() };
    let revision = image.state.view().revision();
    let written = begin_history(&mut image, revision, now_ms)
        .and_then(|()| write_data_dir(node_id, &image, options, provisional));
    written.map_err(|source| {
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

/// Returns the image with the new membership.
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

/// Returns a revision that no client has seen, so that every old watch must list again. It is the
/// time in microseconds: no cluster writes a million objects a second, so it is also above the
/// revisions of every cluster that was restored earlier. JavaScript's numbers hold it exactly.
fn first_revision(restored: Revision, now_ms: u64) -> Option<Revision> {
    let clock = now_ms.checked_mul(1000).filter(|clock| *clock > restored);
    let first = clock.unwrap_or(restored.saturating_add(REVISION_BUMP));
    i64::try_from(first).is_ok().then_some(first)
}

/// Raises the revision above the `restored` one, records the lost period, and drops attachments.
pub(super) fn begin_history(
    image: &mut StateImage,
    restored: Revision,
    now_ms: u64,
) -> io::Result<()> {
    let revision = first_revision(restored, now_ms)
        .ok_or_else(|| io::Error::other(format!("revision {restored} is too high")))?;
    let counters = image.state.counters();
    image.state.restore_counters(Counters {
        revision,
        ..counters
    });
    // One write while a clock was ahead leaves `newest_ms` in the future.
    let last_request = image.state.dedupe().requests().last();
    let last_write_ms = match last_request {
        Some(request) if counters.newest_ms > now_ms => request.stamp_ms,
        Some(_) | None => counters.newest_ms,
    };
    let lost = LostPeriod {
        from_ms: last_write_ms,
        until_ms: now_ms,
        revision,
    };
    let value = postcard::to_vec(&lost).map_err(io::Error::other)?;
    let record = TxnOp::Put {
        key: LOST_PERIOD_KEY,
        value: &value[..],
    };
    let attached = image.state.view().keys(ATTACHMENTS.as_bytes());
    let attached: Vec<Bytes> = attached.map(|(key, _)| key).collect();
    let deletes = attached.iter().map(|key| TxnOp::Delete { key: &key[..] });
    let txn = Txn {
        request_id: 0,
        stamp_ms: now_ms,
        guards: Vec::new(),
        ops: deletes.chain([record]).collect(),
    };
    image.state.apply(0, &txn, &mut Vec::new())?;
    Ok(())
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
    node_id: NodeId,
    image: &StateImage,
    options: &RestoreOptions,
    provisional: Option<ProvisionalRestore>,
) -> io::Result<()> {
    let dir = &options.data_dir;
    identity::begin_restore(dir)?;
    let generation = dir.join(GENERATIONS[0]);
    let faults = Faults::default();
    let all = ValueMemoryPolicy::default();
    StateDir::new(generation, options.cluster_id, faults, all).write(image, None)?;
    // Start the log after the image, so that the image is never treated as dispensable.
    let begins = image.applied.map(log::position);
    wal::ensure(&log_dir(dir), StoreLimits::default().segment_bytes, begins)?;
    let founders: Vec<Founder> = founders(options).collect();
    formation::write_founders(dir, &founders, &Faults::default())?;
    if let Some(provisional) = provisional {
        provisional.write(dir)?;
    }
    let identity = ReplicaIdentity {
        cluster_id: options.cluster_id,
        node_id,
        name: options.name.clone(),
    };
    identity.write(dir, &Faults::default())?;
    identity::end_restore(dir)
}
