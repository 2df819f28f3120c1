//! Starting a replica: identity, log, state, consensus, in this order.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::edge::alarm_state::DivergenceAlarm;
use crate::edge::checkpoint::Checkpointer;
use crate::edge::condition::ReplicaConditions;
use crate::edge::confirmations::LeaderConfirmations;
use crate::edge::consensus::{config, ensure_initialized, raft_error};
use crate::edge::core::{ReplicaCore, StopCause};
use crate::edge::data_dir::{io_error_at, open_log};
use crate::edge::engine::StoreRuntime;
use crate::edge::fast_path::QuorumFastPath;
use crate::edge::formation::{self, FormationResponder};
use crate::edge::holds::LogPins;
use crate::edge::identity::{self, ReplicaIdentity};
use crate::edge::idle_poll::IdlePoll;
use crate::edge::link::{LinkTarget, PeerLink};
use crate::edge::log::LogStore;
use crate::edge::metrics::Metrics;
use crate::edge::network::PeerNetwork;
use crate::edge::options::{Options, PeerTls, StoreBootstrap, StoreLimits};
use crate::edge::peer_records::PeerRecords;
use crate::edge::peers::{PeerAddresses, PeerDialer};
use crate::edge::published::PublishedState;
use crate::edge::queues::LatestLeaderNotice;
use crate::edge::reserve::DiskReserve;
use crate::edge::server::{PeerServerState, serve};
use crate::edge::service::{ReplicaTasks, RunningReplica, Service};
use crate::edge::split_records::SplitRecords;
use crate::edge::state_machine::{RaftHandle, StoreStateMachine};
use crate::edge::{alarm, backup, membership_check, propose, reads, transfer};
use crate::error::StartError;
use crate::faults::Faults;
use crate::image::StateImage;
use crate::member::{RaftLeadership, RaftNode};
use crate::progress::DurablePoint;
use crate::wire::{Founder, ProcessNonce};

/// Attempts to recover the state from peers. After that, the operator has to decide.
const RECOVER_ROUNDS: usize = 20;
const RECOVER_INTERVAL: Duration = Duration::from_millis(500);

/// Overhead of a log entry in bytes: its transaction count and type.
const ENTRY_OVERHEAD_BYTES: u64 = 64;
const SEGMENT_BYTES: std::ops::RangeInclusive<u64> = 16 << 10..=1 << 30;

/// Starts a replica on its own runtime. See `ReplicatedStore::start`.
pub(crate) async fn start(options: Options) -> Result<(Arc<ReplicaCore>, Service), StartError> {
    validate(&options)?;
    let dir = options.data_dir.clone();
    let runtime = StoreRuntime::start(options.limits.release_memory).map_err(io_error_at(&dir))?;
    // The listener moves from the caller's runtime to the store's.
    let listener = options
        .peer_listener
        .into_std()
        .map_err(io_error_at(&dir))?;
    let started = async move {
        let peer_listener =
            TcpListener::from_std(listener).map_err(io_error_at(&options.data_dir))?;
        let options = Options {
            peer_listener,
            ..options
        };
        run(options).await
    };
    let running = runtime.run(started).await.map_err(io_error_at(&dir))??;
    Ok((Arc::clone(&running.core), Service::new(running, runtime)))
}

async fn run(options: Options) -> Result<RunningReplica, StartError> {
    let dir = options.data_dir.clone();
    backup::complete_interrupted(&dir).map_err(io_error_at(&dir))?;
    fs::create_dir_all(&dir).map_err(io_error_at(&dir))?;
    alarm::ensure_not_diverged(&dir)?;
    membership_check::ensure_member(&dir)?;
    let me = node(&options);
    let faults = options.faults.clone();
    let nonce = identity::nonce(&dir, &faults).map_err(io_error_at(&dir))?;
    let responder = FormationResponder::new(me.clone(), nonce, faults.clone());
    let context = Arc::new(PeerServerState {
        responder,
        core: OnceLock::new(),
        faults,
    });
    let stop = CancellationToken::new();
    // From here on, an early return must end the listener.
    let guard = stop.clone().drop_guard();
    let listening = serve(
        options.peer_listener,
        options.tls.server.clone(),
        Arc::clone(&context),
        stop.clone(),
    );
    tokio::spawn(listening);

    let identity = formation::ensure_identity(
        &dir,
        &options.bootstrap,
        &options.tls,
        options.limits.segment_bytes,
        &context.responder,
    )
    .await?;
    let responder = &context.responder;
    let identity = backup::ensure_final_identity(&dir, identity, &options.tls, responder).await?;
    let founders = formation::read_founders(&dir).map_err(io_error_at(&dir))?;
    responder.set_formed(identity.cluster_id, founders.clone());

    let fault = Arc::new(StopCause::default());
    let metrics = Metrics::default();
    let idle_poll = if options.limits.idle_poll {
        IdlePoll::start(&metrics)
    } else {
        IdlePoll::default()
    };
    let log = open_log(&dir, &options.faults, &fault, &metrics).await?;
    let log = log.with_idle_poll(idle_poll.clone());
    let closing = log.close_on_drop();
    let splits = SplitRecords::open(&dir, identity.cluster_id, &me.api_addr);
    let opened = StartingReplica {
        splits: splits.map_err(io_error_at(&dir))?,
        dir,
        me,
        identity,
        founders,
        listed: match options.bootstrap {
            StoreBootstrap::Static { initial } => initial,
            StoreBootstrap::Join { .. } => Vec::new(),
        },
        addresses: watch::Sender::default(),
        limits: options.limits,
        tls: options.tls,
        faults: options.faults,
        metrics,
        fast_path: QuorumFastPath::default(),
        confirmations: LeaderConfirmations::default(),
        log_pins: LogPins::default(),
        idle_poll,
    };
    let (core, tasks) = opened.run(log, fault, stop.clone()).await?;
    context.core.set(Arc::clone(&core)).ok();
    guard.disarm();
    closing.keep_open();
    Ok(RunningReplica { core, tasks, stop })
}

fn node(options: &Options) -> RaftNode {
    RaftNode {
        name: options.name.clone(),
        peer_addr: options.peer_addr.clone(),
        api_addr: options.api_addr.clone(),
    }
}

fn validate(options: &Options) -> Result<(), StartError> {
    let words = [&options.name, &options.peer_addr, &options.api_addr];
    if words
        .iter()
        .any(|word| word.is_empty() || word.contains(char::is_whitespace))
    {
        return Err(StartError::Invalid(
            "name, peer address and API address must not be empty or contain blanks".into(),
        ));
    }
    let StoreLimits {
        segment_bytes,
        txn_bytes_max,
        ..
    } = options.limits;
    if !SEGMENT_BYTES.contains(&segment_bytes) || segment_bytes % 4096 != 0 {
        return Err(StartError::Invalid(format!(
            "a log segment cannot have {segment_bytes} bytes: the size must be a multiple of \
             4096, from {} to {} bytes",
            SEGMENT_BYTES.start(),
            SEGMENT_BYTES.end()
        )));
    }
    let entry_max = crate::wal::writer::entry_max(segment_bytes);
    if txn_bytes_max as u64 + ENTRY_OVERHEAD_BYTES > entry_max {
        return Err(StartError::Invalid(format!(
            "a transaction of {txn_bytes_max} bytes does not fit a log segment of {segment_bytes} bytes: \
             allow larger segments or smaller transactions"
        )));
    }
    Ok(())
}

/// The startup state once the identity and log exist.
struct StartingReplica {
    dir: PathBuf,
    me: RaftNode,
    identity: ReplicaIdentity,
    founders: Vec<Founder>,
    splits: SplitRecords,
    /// The names and peer addresses that the operator has given for this start.
    listed: Vec<(String, String)>,
    addresses: watch::Sender<PeerAddresses>,
    limits: StoreLimits,
    tls: PeerTls,
    faults: Faults,
    metrics: Metrics,
    fast_path: QuorumFastPath,
    confirmations: LeaderConfirmations,
    log_pins: LogPins,
    idle_poll: IdlePoll,
}

impl StartingReplica {
    async fn run(
        self,
        log: LogStore,
        fault: Arc<StopCause>,
        stop: CancellationToken,
    ) -> Result<(Arc<ReplicaCore>, ReplicaTasks), StartError> {
        let cluster_id = self.identity.cluster_id;
        let process = ProcessNonce(identity::random() as u64);
        let acknowledged = self.confirm_membership(process).await?;
        membership_check::ensure_not_abandoned(&self.dir, &self.me, &self.splits, log.state())?;
        let reserve = DiskReserve::new(&self.dir, self.limits.reserve_bytes, log.clone());
        let held = fault.value_memory_policy(&self.limits);
        let checkpointer = Checkpointer::in_dir(&self.dir, cluster_id, &self.faults, &held);
        let checkpointer = Arc::new(checkpointer.with_reserve(reserve));
        let image = self.load_image(&checkpointer, &log).await?;
        let own = DurablePoint::upper_bound(log.state(), image.applied_index().unwrap_or(0));
        membership_check::ensure_not_rolled_back(&self.dir, own, acknowledged)?;
        let published = PublishedState::new(self.limits.history_bytes, self.limits.history_age_ms)
            .with_metrics(self.metrics.clone());
        let published = Arc::new(published);
        let state_machine =
            StoreStateMachine::new(image, Arc::clone(&published), Arc::clone(&checkpointer))
                .with_faults_and_metrics(self.faults.clone(), self.metrics.clone());
        let confirmations = self.confirmations.clone();
        let records = PeerRecords::new(process, log.clone(), Arc::clone(&published), confirmations);
        let records = Arc::new(records);
        let raft = self
            .start_raft(log.clone(), state_machine, Arc::clone(&records))
            .await?;
        ensure_initialized(&raft, &self.founders).await?;
        Ok(self.build_core((raft, records), log, published, checkpointer, fault, stop))
    }

    async fn confirm_membership(&self, process: ProcessNonce) -> Result<DurablePoint, StartError> {
        let me = &self.identity;
        membership_check::confirm(
            &self.dir,
            me,
            process,
            &self.founders,
            &self.splits,
            &self.tls,
            &self.faults,
        )
        .await
    }

    async fn start_raft(
        &self,
        log: LogStore,
        state_machine: StoreStateMachine,
        records: Arc<PeerRecords>,
    ) -> Result<RaftHandle, StartError> {
        let cluster_id = self.identity.cluster_id;
        let network = PeerNetwork {
            peers: Arc::new(self.peers()),
            addresses: self.addresses.clone(),
            records,
            cluster_id,
            faults: self.faults.clone(),
            metrics: self.metrics.clone(),
            fast_path: self.fast_path.clone(),
            confirmations: self.confirmations.clone(),
            log_pins: self.log_pins.clone(),
        };
        let config = config(&self.limits).validate().map_err(raft_error)?;
        RaftHandle::new(
            self.identity.node_id,
            Arc::new(config),
            network,
            log,
            state_machine,
        )
        .await
        .map_err(raft_error)
    }

    fn peers(&self) -> PeerDialer {
        let tls = Arc::clone(&self.tls.client);
        PeerDialer::new(self.identity.cluster_id, tls, self.faults.clone())
    }

    fn build_core(
        self,
        (raft, records): (RaftHandle, Arc<PeerRecords>),
        log: LogStore,
        published: Arc<PublishedState>,
        checkpointer: Arc<Checkpointer>,
        stop_cause: Arc<StopCause>,
        stop: CancellationToken,
    ) -> (Arc<ReplicaCore>, ReplicaTasks) {
        let peers = self.peers();
        let (proposals, proposed) = mpsc::channel(propose::QUEUE_CAPACITY);
        let (reads, readers) = mpsc::channel(reads::QUEUE_CAPACITY);
        let (leads, leadership) = watch::channel(RaftLeadership::default());
        let core = Arc::new(ReplicaCore {
            id: self.identity.node_id,
            me: self.me,
            cluster_id: self.identity.cluster_id,
            peers,
            addresses: self.addresses,
            records,
            founder_names: self.founders.into_iter().map(|it| it.node.name).collect(),
            has_cluster_mismatch: AtomicBool::default(),
            splits: self.splits,
            data_dir: self.dir,
            limits: self.limits,
            raft,
            space: log.space(),
            log,
            published,
            checkpointer,
            proposals,
            reads,
            leadership,
            handler: RwLock::default(),
            stop_cause,
            conditions: ReplicaConditions::new(self.faults.clone()),
            faults: self.faults,
            alarm: DivergenceAlarm::default(),
            metrics: self.metrics,
            fast_path: self.fast_path,
            confirmations: self.confirmations,
            log_pins: self.log_pins,
            idle_poll: self.idle_poll,
            leader_notice: LatestLeaderNotice::default(),
            changing_members: tokio::sync::Mutex::default(),
        });
        let tasks = ReplicaTasks::spawn(&core, proposed, readers, leads, self.listed, stop);
        (core, tasks)
    }

    /// Loads the state from disk. If it is corrupt and the log cannot rebuild it, fetches it from a
    /// peer.
    async fn load_image(
        &self,
        checkpointer: &Arc<Checkpointer>,
        log: &LogStore,
    ) -> Result<StateImage, StartError> {
        let purged = log.state().purged.map(|(_, index)| index);
        let loader = Arc::clone(checkpointer);
        let loaded = tokio::task::spawn_blocking(move || loader.load(purged));
        let lost = |detail: String| StartError::StateLost {
            dir: self.dir.clone(),
            purged: purged.unwrap_or(0),
            detail,
        };
        match loaded.await.map_err(|error| lost(error.to_string()))? {
            Ok(Some(image)) => return Ok(image),
            Ok(None) if purged.is_none() => return Ok(StateImage::default()),
            Ok(None) => {}
            Err(error) => return Err(lost(error.to_string())),
        }
        let image = self.pull(purged, checkpointer).await.map_err(lost)?;
        log.align(image.applied)
            .await
            .map_err(io_error_at(&self.dir))?;
        checkpointer
            .replace(image.clone())
            .await
            .map_err(io_error_at(&self.dir))?;
        Ok(image)
    }

    /// Fetches a peer's state that is recent enough to connect to this replica's log. It is all
    /// committed, so this is equivalent to installing a leader's snapshot.
    async fn pull(
        &self,
        purged: Option<u64>,
        checkpointer: &Arc<Checkpointer>,
    ) -> Result<StateImage, String> {
        let peers = identity::read_peers(&self.dir).map_err(|error| error.to_string())?;
        let mut reason = "no peer is known".to_owned();
        for _ in 0..RECOVER_ROUNDS {
            for addr in &peers {
                tracing::warn!(addr, "the local state is lost; fetching it from a peer");
                match self.pull_from(addr, checkpointer).await {
                    Ok(image) if image.applied_index() >= purged => return Ok(image),
                    Ok(_) => reason = format!("{addr} is further behind"),
                    Err(error) => reason = format!("{addr}: {error}"),
                }
            }
            tokio::time::sleep(RECOVER_INTERVAL).await;
        }
        Err(reason)
    }

    async fn pull_from(
        &self,
        addr: &str,
        checkpointer: &Arc<Checkpointer>,
    ) -> Result<StateImage, String> {
        // The peer's id is unknown here. Its certificate and the cluster id in the header are
        // checked.
        let tls = Arc::clone(&self.tls.client);
        let link = PeerLink::open(LinkTarget {
            addr: addr.to_owned(),
            to: None,
            tls,
            faults: self.faults.clone(),
        });
        transfer::pull(&link, self.identity.cluster_id, checkpointer).await
    }
}
