//! Recovery from quorum loss: creates a single-member cluster from one member's data.
//!
//! The new cluster starts as after a restore (`restore.rs`), with a new cluster id, so that former
//! members cannot disturb it. It is built in a directory next to the data directory and swapped in
//! with two renames. Before the first rename, the member is unchanged. After it, the next start or
//! attempt completes the second (`complete_interrupted`).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream;
use openraft::RaftLogReader;
use openraft::storage::RaftStateMachine;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::edge::alarm;
use crate::edge::backup::Backup;
use crate::edge::backup::restore::{self, RestoreError, RestoreOptions};
use crate::edge::checkpoint::Checkpointer;
use crate::edge::condition::unix_ms;
use crate::edge::core::StopCause;
use crate::edge::data_dir::{io_error_at, log_dir, open_log};
use crate::edge::files;
use crate::edge::identity::{self, FormerClusters, ReplicaIdentity};
use crate::edge::log::{LogStore, position};
use crate::edge::membership_check;
use crate::edge::metrics::Metrics;
use crate::edge::published::PublishedState;
use crate::edge::split_records;
use crate::edge::state::ValueMemoryPolicy;
use crate::edge::state_machine::StoreStateMachine;
use crate::edge::wal;
use crate::error::StartError;
use crate::faults::Faults;
use crate::image::StateImage;
use crate::item::{NodeId, Revision};
use crate::member::RaftNode;
use crate::split::{Split, SplitState, Splits, UndecidedSplit};

/// The replay has no watchers, so it needs no history.
const HISTORY_BYTES: usize = 1;

/// A running member accepts a connection within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why recovery failed. The member's data is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory has no member's data.
    #[error("{dir} contains no server data: pass the --data-dir that the server was started with")]
    Empty {
        /// The data directory.
        dir: PathBuf,
    },
    /// The data cannot be used.
    #[error("the data of this server cannot be used")]
    Unusable(#[from] StartError),
    /// The member never learnt of its own membership, or was removed.
    #[error(
        "the data of `{name}` does not list it as a member of its cluster: recover another server"
    )]
    NotAMember {
        /// The member's name.
        name: String,
    },
    /// The new cluster cannot be created.
    #[error("cannot create the new cluster")]
    CreateFailed(#[from] RestoreError),
}

/// A stopped member with its whole log applied. Holds the lock on its data.
#[derive(Debug)]
pub struct SurvivingMember {
    dir: PathBuf,
    identity: ReplicaIdentity,
    me: RaftNode,
    image: StateImage,
    unconfirmed: u64,
    removal_reason: Option<String>,
    splits: Splits,
    lock: File,
}

/// The new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredCluster {
    /// Its id.
    pub cluster_id: u128,
    /// Its first revision.
    pub revision: Revision,
    /// Where the old data was moved to.
    pub old_data_dir: PathBuf,
}

impl SurvivingMember {
    /// Reads the data directory of a stopped member.
    ///
    /// # Errors
    /// The data is missing, in use or corrupt.
    pub async fn open(dir: &Path) -> Result<Self, RecoverError> {
        let (identity, image, unconfirmed, lock) = read_stopped(dir).await?;
        let removal_reason = membership_check::left_reason(dir)?;
        let me = own_node(&identity, &image)?;
        let splits = split_records::read(dir, identity.cluster_id, &me.api_addr);
        Ok(Self {
            dir: dir.to_owned(),
            splits: splits.map_err(io_error_at(dir))?,
            me,
            identity,
            image,
            unconfirmed,
            removal_reason,
            lock,
        })
    }

    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.identity.name
    }

    /// The revision of its data.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.image.state.view().revision()
    }

    /// Number of items.
    #[must_use]
    pub fn items(&self) -> usize {
        self.image.state.view().len()
    }

    /// Returns the number of entries at the end of the log that are not known to be committed. Some
    /// may have been acknowledged, so all are kept.
    #[must_use]
    pub fn unconfirmed_entries(&self) -> u64 {
        self.unconfirmed
    }

    /// Returns why this member no longer belongs to its cluster, if so. It may still have data that
    /// the cluster lacks.
    #[must_use]
    pub fn removal_reason(&self) -> Option<&str> {
        self.removal_reason.as_deref()
    }

    /// Returns the splits that wait for an administrator.
    #[must_use]
    pub fn undecided_splits(&self) -> Vec<UndecidedSplit> {
        self.splits.undecided()
    }

    /// The other members, which the new cluster does not have.
    pub fn other_members(&self) -> impl Iterator<Item = &RaftNode> {
        let others = self.image.membership.nodes();
        let others = others.filter(|(id, _)| **id != self.identity.node_id);
        others.map(|(_, node)| node)
    }

    /// Returns the voters that accept connections, if they form a majority with this member. In
    /// that case the cluster is not lost: it works, or will once this member starts.
    pub async fn reachable_majority(&self) -> Option<Vec<String>> {
        let own = self.identity.node_id;
        let membership = &self.image.membership;
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let others = voters.iter().filter(|id| **id != own);
        let others: Vec<&RaftNode> = others.filter_map(|id| membership.get_node(id)).collect();
        let dialled = others
            .iter()
            .map(|node| TcpStream::connect(&node.peer_addr));
        let connections = join_all(dialled.map(|connect| timeout(CONNECT_TIMEOUT, connect))).await;
        let there = others.iter().zip(&connections);
        let there = there.filter(|(_, connect)| matches!(connect, Ok(Ok(_))));
        let there: Vec<String> = there.map(|(node, _)| node.name.clone()).collect();
        let votes = there.len() + usize::from(voters.contains(&own));
        // A sole voter splits no cluster, and needs a recovery after its disk went back.
        (!there.is_empty() && votes * 2 > voters.len()).then_some(there)
    }

    /// Abandons the old cluster and creates the new one. Its only member is then started as before.
    ///
    /// # Errors
    /// The disk fails or is full. The member's data is then unchanged.
    pub async fn create_cluster(self) -> Result<RecoveredCluster, RecoverError> {
        let dir = self.dir.clone();
        let made = tokio::task::spawn_blocking(move || self.create_cluster_blocking()).await;
        made.map_err(|broken| io_error_at(&dir)(io::Error::other(broken)))?
    }

    fn create_cluster_blocking(self) -> Result<RecoveredCluster, RecoverError> {
        let Self {
            dir,
            identity,
            me,
            image,
            lock,
            splits,
            unconfirmed: _,
            removal_reason: _,
        } = self;
        let cluster_id = identity::random();
        let splits = splits_after_recovery(splits, &image, cluster_id, &me.api_addr);
        let options = RestoreOptions {
            data_dir: staging_dir(&dir),
            name: me.name.clone(),
            members: vec![(me.name, me.peer_addr, me.api_addr)],
            cluster_id,
        };
        let former = former_clusters(&dir, identity.cluster_id).map_err(io_error_at(&dir))?;
        if options.data_dir.exists() {
            // An earlier attempt was interrupted.
            fs::remove_dir_all(&options.data_dir).map_err(io_error_at(&options.data_dir))?;
        }
        let fresh = &options.data_dir;
        let made = restore::create_member(image, &options, None);
        let header = made.inspect_err(|_unmade| remove_staging(&dir, fresh))?;
        let old_data_dir = dir.with_file_name(&former.old_data_dir);
        let exchanged = split_records::write(fresh, &splits).and_then(|()| former.write(fresh));
        let exchanged = exchanged.and_then(|()| swap_dirs(&dir, fresh, &old_data_dir));
        exchanged
            .inspect_err(|_failed| remove_staging(&dir, fresh))
            .map_err(io_error_at(&dir))?;
        drop(lock);
        Ok(RecoveredCluster {
            cluster_id: options.cluster_id,
            revision: header.counters.revision,
            old_data_dir,
        })
    }
}

/// Returns a backup of a stopped member's data, with its whole log applied. The member cannot
/// start until the backup is dropped.
///
/// # Errors
/// The data is missing, in use or corrupt.
pub async fn backup_of_stopped(dir: &Path) -> Result<Backup, RecoverError> {
    let (identity, image, _, lock) = read_stopped(dir).await?;
    Ok(Backup {
        image,
        cluster_id: identity.cluster_id,
        lock: Some(lock),
    })
}

/// Returns a stopped member's identity, the results of [`replay`], and the lock on its data.
async fn read_stopped(
    dir: &Path,
) -> Result<(ReplicaIdentity, StateImage, u64, File), RecoverError> {
    complete_interrupted(dir).map_err(io_error_at(dir))?;
    let identity = ReplicaIdentity::read(dir).map_err(io_error_at(dir))?;
    let identity = identity.ok_or_else(|| RecoverError::Empty { dir: dir.into() })?;
    alarm::ensure_not_diverged(dir)?;
    let fault = Arc::new(StopCause::default());
    let log = open_log(dir, &Faults::default(), &fault, &Metrics::default()).await?;
    let replayed = replay(dir, identity.cluster_id, &log).await;
    // Close the log, so that its threads do not write to the directory that replaces this one.
    log.close();
    log.closed().await;
    let lock = wal::lock(&log_dir(dir)).map_err(io_error_at(dir))?;
    let (image, unconfirmed) = replayed?;
    Ok((identity, image, unconfirmed, lock))
}

/// Completes a recovery that was interrupted between its two renames. Does nothing otherwise.
///
/// # Errors
/// When the disk fails.
pub fn complete_interrupted(dir: &Path) -> io::Result<()> {
    let fresh = staging_dir(dir);
    if dir.exists() || !fresh.exists() {
        return Ok(());
    }
    // The data directory may have been deleted after an attempt that never reached the renames.
    let kept = FormerClusters::read(&fresh)?.map(|former| dir.with_file_name(former.old_data_dir));
    if kept.is_none_or(|kept| !kept.exists()) {
        return Ok(());
    }
    tracing::warn!(dir = %dir.display(), "completing an interrupted recovery: this is a new cluster");
    fs::rename(&fresh, dir)?;
    files::sync_dir(files::parent(dir))
}

/// Removes the staging directory if the member's data is still in place, because the disk may be
/// full.
fn remove_staging(dir: &Path, staging: &Path) {
    if dir.exists()
        && let Err(error) = fs::remove_dir_all(staging)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(dir = %staging.display(), %error, "cannot remove this unused directory; delete it manually");
    }
}

/// Returns the staging directory for the new cluster's data.
fn staging_dir(dir: &Path) -> PathBuf {
    sibling_dir(dir, "recovering")
}

/// Returns a sibling directory with this suffix.
fn sibling_dir(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".");
    name.push(suffix);
    dir.with_file_name(name)
}

/// Returns the ids of all predecessor clusters, and an unused directory name for the old data.
fn former_clusters(dir: &Path, cluster_id: u128) -> io::Result<FormerClusters> {
    let before = FormerClusters::read(dir)?;
    let mut clusters = before.map_or_else(Vec::new, |former| former.clusters);
    clusters.push(cluster_id);
    let free = (1..u32::MAX)
        .map(|n| sibling_dir(dir, &format!("before-recovery-{n}")))
        .find(|kept| !kept.exists());
    let name = free.as_deref().and_then(Path::file_name);
    let name = name.ok_or(io::ErrorKind::AlreadyExists)?;
    Ok(FormerClusters {
        clusters,
        old_data_dir: name.to_string_lossy().into_owned(),
    })
}

/// Returns a record for the abandoned cluster, and for each of its predecessors.
fn splits_after_recovery(
    before: Splits,
    image: &StateImage,
    recovered: u128,
    api_addr: &str,
) -> Vec<Split> {
    let abandoned = before.cluster_id;
    let newest = Split {
        fork: image.applied.map(position).unwrap_or_default(),
        recovered_at_ms: unix_ms(),
        ..Split::without_fork(abandoned, recovered, api_addr.to_owned())
    };
    let earlier = before.all.into_iter();
    let earlier = earlier.filter(|split| split.recovered == abandoned);
    let earlier = earlier.map(|split| Split {
        recovered,
        recovered_api: api_addr.to_owned(),
        state: SplitState::Unmet,
        ..split
    });
    earlier.chain([newest]).collect()
}

/// Swaps the new directory in for the old one.
fn swap_dirs(dir: &Path, staging: &Path, old_data: &Path) -> io::Result<()> {
    fs::rename(dir, old_data)?;
    if let Err(error) = fs::rename(staging, dir) {
        fs::rename(old_data, dir)?;
        return Err(error);
    }
    files::sync_dir(files::parent(dir))
}

/// Returns this member's entry in the membership.
fn own_node(identity: &ReplicaIdentity, image: &StateImage) -> Result<RaftNode, RecoverError> {
    let own = identity.node_id;
    let name = identity.name.clone();
    match image.membership.get_node(&own) {
        None => Err(RecoverError::NotAMember { name }),
        Some(me) => Ok(me.clone()),
    }
}

/// Applies the whole log to the newest checkpoint. Also returns how many trailing entries are not
/// known to be committed.
async fn replay(
    dir: &Path,
    cluster_id: u128,
    log: &LogStore,
) -> Result<(StateImage, u64), StartError> {
    let faults = Faults::default();
    let policy = ValueMemoryPolicy::on_disk();
    let checkpointer = Arc::new(Checkpointer::in_dir(dir, cluster_id, &faults, &policy));
    let state = log.state();
    let image = load(dir, &checkpointer, state.purged.map(|(_, index)| index)).await?;
    let mut next = image.applied_index().map_or(0, |index| index + 1);
    let end = state.last.map_or(0, |(_, index)| index + 1);
    let committed_end = state.committed.map_or(0, |(_, index)| index + 1).max(next);
    let published = Arc::new(PublishedState::new(HISTORY_BYTES, 0));
    let mut state_machine = StoreStateMachine::new(image, published, Arc::clone(&checkpointer));
    let mut log = log.clone();
    while next < end {
        let entries = log.limited_get_log_entries(next, end).await;
        let entries = entries.map_err(io_error_at(dir))?;
        let last = entries.last().ok_or_else(|| StartError::LogDamaged {
            dir: log_dir(dir),
            detail: format!("entry {next} is missing"),
        })?;
        next = last.log_id.index + 1;
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        state_machine
            .apply(stream::iter(entries))
            .await
            .map_err(io_error_at(dir))?;
    }
    let image = checkpointer.latest().unwrap_or_default();
    Ok((image, end.saturating_sub(committed_end)))
}

async fn load(
    dir: &Path,
    checkpointer: &Arc<Checkpointer>,
    purged: Option<u64>,
) -> Result<StateImage, StartError> {
    let lost = |detail: String| StartError::StateLost {
        dir: dir.to_owned(),
        purged: purged.unwrap_or(0),
        detail,
    };
    let loader = Arc::clone(checkpointer);
    let loaded = tokio::task::spawn_blocking(move || loader.load(purged)).await;
    let loaded = loaded.map_err(|broken| lost(broken.to_string()))?;
    match loaded.map_err(|error| lost(error.to_string()))? {
        Some(image) => Ok(image),
        None if purged.is_none() => Ok(StateImage::default()),
        None => Err(lost("recovery does not contact peers".to_owned())),
    }
}
