//! The state shared by all request handlers.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use stoa_client::rate_limit::TokenRate;
use stoa_manifests::codec;
use stoa_manifests::wire::{HeartbeatAges, MesosAccessRequest, MesosAccessResponse};
use stoa_objects::derived::Derived;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::uploads::UploadIndex;
use stoa_store::{LeaderHandler, ReplicatedStore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::audit::Audit;
use super::auth::authenticator::Authenticator;
use super::auth::reauthorizer::Reauthorizer;
use super::chunk_files::{ArchiveFiles, IMAGES, UPLOADS};
use super::controller_health::ControllerHealth;
use super::documents::Documents;
use super::explanations::{ExplanationRoutes, ExplanationSource};
use super::extension_states::ExtensionStates;
use super::live::LiveState;
use super::metrics::ApiMetrics;
use super::options::{ApiLimits, ConsoleOptions};
use super::outages::OutageMeter;
use super::problem_counts::ProblemCountCache;
use super::snapshot_status::SnapshotState;
use super::throttles::ThrottleRates;
use super::transport::agent_client::AgentProxy;
use super::transport::in_process_client::ApiService;
use super::transport::request_body::BodyReader;
use super::usage_history::UsageHistoryHandle;
use crate::engine::ApiEngine;
use crate::fair::FairQueueLimits;
use crate::flow_control::{FlowControl, RequestLimiter, RequestWork};
use crate::heartbeats::{Heartbeats, LeaderRequest};
use crate::hub::WatchHub;
use crate::load_balancer::LoadBalancerAddress;
use crate::members;
use crate::pki::CaSet;

/// Decides on a client, given the agent's name and the client's `Authorization` header. Fails if the
/// credentials cannot be verified right now.
pub type MesosAccessFn = dyn Fn(
        String,
        Option<String>,
        MesosAccessRequest,
    ) -> BoxFuture<'static, Result<MesosAccessResponse, String>>
    + Send
    + Sync;

/// The limits of watches. A watch never waits: it is accepted or gets 429.
fn watch_limits(limits: &ApiLimits) -> FairQueueLimits {
    FairQueueLimits {
        permits: limits.watches,
        flow_permits: limits.user_watches,
        waiting: 0,
        flow_waiting: 0,
    }
}

/// The state shared by all request handlers.
#[derive(Debug)]
pub(crate) struct ApiContext {
    pub(crate) engine: ApiEngine,
    pub(crate) hub: WatchHub,
    pub(crate) cas: CaSet,
    pub(crate) authenticator: Arc<Authenticator>,
    /// `host:port` at which clients reach this server.
    pub(crate) address: String,
    pub(crate) limits: ApiLimits,
    pub(crate) audit: Option<Arc<Audit>>,
    pub(crate) flows: FlowControl,
    pub(crate) watches: Arc<RequestLimiter>,
    pub(crate) throttles: Derived<ThrottleRates>,
    pub(crate) reauthorizer: Reauthorizer,
    pub(crate) live: LiveState,
    pub(crate) body_reader: BodyReader,
    pub(crate) agents: AgentProxy,
    pub(crate) shutdown: CancellationToken,
    pub(crate) metrics: ApiMetrics,
    pub(crate) controllers: ControllerHealth,
    /// Its `listen` is the bound address.
    pub(crate) console: ConsoleOptions,
    /// Weak, because the function holds a client of this server.
    pub(crate) mesos_access: OnceLock<Weak<MesosAccessFn>>,
    /// For handlers that are clients of this server. Weak, because it holds this context.
    pub(crate) api: OnceLock<Weak<ApiService>>,
    pub(crate) snapshots: SnapshotState,
    pub(crate) image_files: Arc<ArchiveFiles>,
    pub(crate) upload_files: Arc<ArchiveFiles>,
    pub(crate) uploads: Derived<UploadIndex>,
    /// Unset if the history is disabled.
    pub(crate) usage_history: OnceLock<UsageHistoryHandle>,
    pub(crate) explanations: Option<ExplanationRoutes>,
    pub(crate) problem_counts: ProblemCountCache,
    pub(crate) extensions: ExtensionStates,
    /// Held during the renewal of a Node's Lease.
    pub(crate) lease_renewal: Arc<tokio::sync::Mutex<()>>,
    documents: Mutex<Option<Arc<Documents>>>,
    servers: tokio::sync::Mutex<Option<(Instant, Vec<String>)>>,
}

impl ApiContext {
    pub(crate) fn new(
        engine: ApiEngine,
        hub: WatchHub,
        authenticator: Authenticator,
        address: String,
        limits: ApiLimits,
        agents: AgentProxy,
        audit: Option<Arc<Audit>>,
    ) -> Self {
        Self {
            engine,
            hub,
            cas: authenticator.cas.clone(),
            authenticator: Arc::new(authenticator),
            address,
            audit,
            flows: FlowControl::new(limits.requests, limits.queue_timeout),
            watches: RequestLimiter::new(watch_limits(&limits), Duration::ZERO),
            throttles: Derived::default(),
            reauthorizer: Reauthorizer::default(),
            live: LiveState::default(),
            body_reader: BodyReader::new(&limits),
            limits,
            agents,
            shutdown: CancellationToken::new(),
            metrics: ApiMetrics::default(),
            controllers: ControllerHealth::default(),
            console: ConsoleOptions::default(),
            mesos_access: OnceLock::new(),
            api: OnceLock::new(),
            usage_history: OnceLock::new(),
            snapshots: SnapshotState::default(),
            image_files: ArchiveFiles::new(PathBuf::new(), &IMAGES),
            upload_files: ArchiveFiles::new(PathBuf::new(), &UPLOADS),
            uploads: Derived::default(),
            explanations: None,
            problem_counts: ProblemCountCache::default(),
            lease_renewal: Arc::default(),
            extensions: ExtensionStates::default(),
            documents: Mutex::new(None),
            servers: tokio::sync::Mutex::new(None),
        }
    }

    /// Sets the data directory whose disk usage and certificates the metrics report, and which
    /// holds the archives of images and the chunks of Uploads.
    pub(crate) fn with_data_dir(mut self, data_dir: PathBuf) -> Self {
        self.image_files = ArchiveFiles::new(data_dir.join("image-archives"), &IMAGES);
        self.upload_files = ArchiveFiles::new(data_dir.join("uploads"), &UPLOADS);
        self.metrics.data_dir = data_dir;
        self
    }

    pub(crate) fn with_snapshots(mut self, snapshots: SnapshotState) -> Self {
        self.snapshots = snapshots;
        self
    }

    pub(crate) fn with_console(mut self, console: ConsoleOptions) -> Self {
        self.console = console;
        self
    }

    /// Serves `why` and `whatif` from this source.
    pub(crate) fn with_explanations(mut self, source: Option<Arc<dyn ExplanationSource>>) -> Self {
        let timeout = self.limits.queue_timeout;
        self.explanations = source.map(|source| ExplanationRoutes::new(source, timeout));
        self
    }

    /// Counts a request. The lower of the user's throttle and the server's rate limit applies, and the latter
    /// only to resources.
    ///
    /// # Errors
    /// 429.
    pub(crate) fn admit(
        &self,
        user: &User,
        (verb, resource): (&'static str, &str),
    ) -> Result<Arc<RequestWork>, StatusError> {
        let throttle = super::throttles::requests_per_second(&self.throttles, self.store(), user);
        let throttle = throttle.map(|rate| TokenRate::per_second(rate, rate.saturating_mul(2)));
        let general = if resource.is_empty() {
            None
        } else {
            self.limits.rate
        };
        let rate = throttle
            .into_iter()
            .chain(general)
            .max_by_key(|rate| rate.interval);
        self.flows.admit(user, (verb, resource), rate)
    }

    pub(crate) fn store(&self) -> &ReplicatedStore {
        self.engine.store()
    }

    /// Returns the `host:port` to hand to clients: the load balancer's, or else this server's.
    pub(crate) fn client_address(&self) -> String {
        let balancer = LoadBalancerAddress::stored(self.store());
        balancer.map_or_else(|| self.address.clone(), |it| it.address)
    }

    /// Returns the URLs of all servers, cached for a few seconds. Every heartbeat needs them, and
    /// listing the members costs a round trip to each.
    pub(crate) async fn servers(&self) -> Vec<String> {
        const CACHE_TTL: Duration = Duration::from_secs(5);
        let mut cached = self.servers.lock().await;
        if let Some((_, servers)) = cached.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TTL) {
            return servers.clone();
        }
        match self.store().members().await {
            Ok(all) => {
                let servers = members::urls(&all);
                *cached = Some((Instant::now(), servers.clone()));
                servers
            }
            // The last known servers are better than none, because agents only add to their list.
            Err(_down) => cached
                .as_ref()
                .map(|(_, servers)| servers.clone())
                .unwrap_or_default(),
        }
    }

    /// Discovery and OpenAPI documents for the present registry.
    pub(crate) fn documents(&self) -> Arc<Documents> {
        let registry = self.engine.registry();
        let mut cached = self
            .documents
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(documents) = cached
            .as_ref()
            .filter(|cached| cached.hash == registry.hash())
        {
            return Arc::clone(documents);
        }
        let made = Arc::new(Documents::new(&registry, cached.as_deref()));
        *cached = Some(Arc::clone(&made));
        made
    }
}

/// Returns the handler for requests that other replicas send to the leader. The heartbeat table is
/// reset at each new leadership epoch, and after each gap in which no heartbeat arrived.
pub(crate) fn leader_handler(engine: &ApiEngine, outages: OutageMeter) -> LeaderHandler {
    let store = engine.store();
    let allocator = engine.allocator.clone();
    let turns = Arc::clone(&engine.leader_turns);
    let cluster_id = store.cluster_id();
    let leadership = store.leadership();
    let started = Instant::now();
    let table = Arc::new(Mutex::new(Heartbeats::default()));
    Arc::new(move |payload: Bytes| {
        if let Some(response) = allocator.serve(&payload).or_else(|| turns.serve(&payload)) {
            return response;
        }
        let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let epoch = leadership.borrow().epoch;
        let mut table = table.lock().unwrap_or_else(PoisonError::into_inner);
        table.reset_if_stale(epoch, now_ms);
        let response = match codec::from_slice(&payload) {
            Ok(LeaderRequest::Beat {
                agent,
                boot_id,
                routing_revision,
                serial,
            }) => match routing_revision {
                _ if !table.record(&agent, &boot_id, serial, now_ms) => {
                    to_json(&table.activity(&agent, &boot_id, now_ms))
                }
                Some(own) => to_json(&table.record_routing(&agent, own, now_ms)),
                None => Bytes::from_static(b"{}"),
            },
            Ok(LeaderRequest::Holder {
                agent,
                boot_id,
                is_duplicate,
            }) => {
                if is_duplicate {
                    table.record_duplicate(&agent, now_ms);
                }
                to_json(&table.activity(&agent, &boot_id, now_ms))
            }
            Ok(LeaderRequest::IsDuplicateGone(agent)) => {
                to_json(&table.is_duplicate_gone(&agent, now_ms))
            }
            // An unknown request can only come from a newer replica. It gets an empty response.
            Ok(LeaderRequest::Ages) => serde_json::to_vec(&HeartbeatAges {
                cluster: cluster_id.to_string(),
                outage: outages.outage(epoch),
                ..table.ages(now_ms)
            })
            .unwrap_or_default()
            .into(),
            Err(_unknown) => Bytes::new(),
        };
        async move { response }.boxed()
    })
}

fn to_json(response: &impl serde::Serialize) -> Bytes {
    serde_json::to_vec(response).unwrap_or_default().into()
}
