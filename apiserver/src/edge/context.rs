//! The state shared by all request handlers, and the API's limits.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use stoa_client::rate_limit::TokenRate;
use stoa_manifests::codec;
use stoa_manifests::wire::HeartbeatAges;
use stoa_objects::derived::Derived;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::uploads::UploadIndex;
use stoa_store::{LeaderHandler, ReplicatedStore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::archive_files::{ArchiveFiles, images, uploads};
use super::audit::Audit;
use super::auth::reauthorizer::Reauthorizer;
use super::auth::token_auth::TokenAuthenticator;
use super::controller_health::ControllerHealth;
use super::documents::Documents;
use super::expiries::CredentialExpiries;
use super::handlers::console::ConsoleOptions;
use super::handlers::explanations::{ExplanationRoutes, ExplanationSource};
use super::handlers::mesos_access::MesosAccessFn;
use super::handlers::metrics::ApiMetrics;
use super::live::LiveState;
use super::outages::OutageMeter;
use super::problem_counts::ProblemCountCache;
use super::throttles::ThrottleRates;
use super::transport::agent_client::AgentProxy;
use super::transport::request_body::BodyReader;
use super::usage_history::UsageHistoryHandle;
use crate::ambient;
use crate::edge::snapshots::status::SnapshotState;
use crate::engine::ApiEngine;
use crate::fair::FairQueueLimits;
use crate::flow_control::{FlowControl, RequestLimiter, RequestWork};
use crate::heartbeats::{Heartbeats, LeaderRequest};
use crate::hub::WatchHub;
use crate::load_balancer::LoadBalancerAddress;
use crate::members;
use crate::pki::CaSet;

/// Limits of size, number and time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiLimits {
    /// Largest body of a request, as in Kubernetes.
    pub body_bytes: usize,
    /// Largest body of a transaction.
    pub transaction_bytes: usize,
    /// Maximum number of connections. Further ones wait in the accept queue.
    pub connections: usize,
    /// Maximum number of unauthenticated connections from one address. Further ones are closed.
    pub unauthenticated: usize,
    /// Maximum number of requests in flight (watches and logs excluded), in total and per user, and
    /// the queue lengths. Further requests get 429.
    pub requests: FairQueueLimits,
    /// How long a request may wait in the queue.
    pub queue_timeout: Duration,
    /// Maximum number of open watches.
    pub watches: usize,
    /// Maximum number of open watches per user.
    pub user_watches: usize,
    /// How many requests a user may send per second; none: no limit.
    pub rate: Option<TokenRate>,
    /// Time limit for a TLS handshake.
    pub handshake_timeout: Duration,
    /// Time limit for a request's headers. Also the idle timeout of a connection, and how long a
    /// client may go without reading its response.
    pub header_timeout: Duration,
    /// Time limit for the body of a request.
    pub body_timeout: Duration,
    /// Time limit for every request, except watches and logs.
    pub request_timeout: Duration,
    /// How long open connections may continue at shutdown.
    pub drain_timeout: Duration,
    /// How long the leader's controllers may not run before it transfers the leadership. It must be
    /// longer than their start in a large cluster.
    pub controller_timeout: Duration,
}

impl Default for ApiLimits {
    fn default() -> Self {
        Self {
            body_bytes: 3 << 20,
            transaction_bytes: 16 << 20,
            // Ten thousand agents hold two connections each, or three if they keep a tunnel open.
            connections: 32_768,
            // An eighth of all connections. Even if thousands of agents behind one address connect
            // at once, they are unauthenticated only during the handshake.
            unauthenticated: 4_096,
            // More concurrent requests only slow each other down. The others wait in a fair queue.
            requests: FairQueueLimits {
                permits: 768,
                flow_permits: 512,
                waiting: 16_384,
                flow_waiting: 2_048,
            },
            queue_timeout: Duration::from_secs(15),
            watches: 200_000,
            user_watches: 20_000,
            rate: None,
            handshake_timeout: Duration::from_secs(10),
            header_timeout: Duration::from_secs(60),
            body_timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(60),
            drain_timeout: Duration::from_secs(5),
            controller_timeout: Duration::from_secs(60),
        }
    }
}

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
    pub(crate) authenticator: TokenAuthenticator,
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
    pub(crate) snapshots: SnapshotState,
    pub(crate) image_files: Arc<ArchiveFiles>,
    pub(crate) upload_files: Arc<ArchiveFiles>,
    pub(crate) uploads: Derived<UploadIndex>,
    /// Unset if the history is disabled.
    pub(crate) usage_history: OnceLock<UsageHistoryHandle>,
    pub(crate) explanations: Option<ExplanationRoutes>,
    pub(crate) expiries: CredentialExpiries,
    pub(crate) problem_counts: ProblemCountCache,
    pub(crate) extensions: super::handlers::aggregation::ExtensionStates,
    /// Held during the renewal of a Node's Lease.
    pub(crate) lease_renewal: Arc<tokio::sync::Mutex<()>>,
    documents: Mutex<Option<Arc<Documents>>>,
    servers: tokio::sync::Mutex<Option<(Instant, Vec<String>)>>,
}

impl ApiContext {
    pub(crate) fn new(
        engine: ApiEngine,
        hub: WatchHub,
        authenticator: TokenAuthenticator,
        address: String,
        limits: ApiLimits,
        agents: AgentProxy,
        audit: Option<Arc<Audit>>,
    ) -> Self {
        Self {
            engine,
            hub,
            cas: authenticator.cas.clone(),
            authenticator,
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
            usage_history: OnceLock::new(),
            snapshots: SnapshotState::default(),
            image_files: ArchiveFiles::new(PathBuf::new(), &images::POLICY),
            upload_files: ArchiveFiles::new(PathBuf::new(), &uploads::POLICY),
            uploads: Derived::default(),
            explanations: None,
            expiries: CredentialExpiries::default(),
            problem_counts: ProblemCountCache::default(),
            lease_renewal: Arc::default(),
            extensions: Default::default(),
            documents: Mutex::new(None),
            servers: tokio::sync::Mutex::new(None),
        }
    }

    /// Sets the data directory whose disk usage and certificates the metrics report, and which
    /// holds the archives of images and the chunks of Uploads.
    pub(crate) fn with_data_dir(mut self, data_dir: PathBuf) -> Self {
        self.image_files = ArchiveFiles::new(data_dir.join("image-archives"), &images::POLICY);
        self.upload_files = ArchiveFiles::new(data_dir.join("uploads"), &uploads::POLICY);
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
        let throttle = super::throttles::requests_per_second(self, user);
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

    /// Whether this server's clock agrees with the other servers', and with its own past.
    pub(crate) fn is_clock_trusted(&self) -> bool {
        !self.store().is_clock_skewed() && self.cas.clock.issue_time(ambient::now_s()).is_ok()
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
