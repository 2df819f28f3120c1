//! An API server replica: certificates, store and API. `Options` → `Service::run` → `Handle`.

mod access;
mod boot;
mod cluster_mismatch;
mod engine;
mod errors;
mod expiry_events;
mod leadership;
mod listeners;
mod options;
mod pod_network;
mod promotion;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use stoa_manifests::data_version::DataVersion;
use stoa_manifests::token::JoinRole;
use stoa_objects::user::User;
use stoa_registry::data_version::stored_version;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::ambient;
pub use crate::edge::audit::Options as AuditOptions;
use crate::edge::auth::cert_rotation::CertRotator;
use crate::edge::auth::{console_sessions, refusals};
use crate::edge::context::{ApiContext, leader_handler};
use crate::edge::controller_health::ControllerMonitor;
use crate::edge::handlers::health::readiness_failure;
pub use crate::edge::options::{ApiLimits, ConsoleOptions};
use crate::edge::outages::OutageMeter;
use crate::edge::pipeline::ApiHandler;
use crate::edge::transport::agent_client::AgentProxy;
use crate::edge::transport::listener::ApiListener;
use crate::edge::usage_history::UsageHistoryHandle;
use crate::edge::{archive_files, console_prefetch, snapshots, usage_collector};
use crate::engine::local_allocator::{LaunchReviewer, ScoreSource};
use crate::hub::{WatchHub, WatchHubFeeder};
use crate::migrations::{self, directory};
use crate::pki::CaSet;
use crate::reconcilers::StoreReconcilers;
use cluster_mismatch::ClusterMismatchCheck;
pub use errors::{ServerRunError, ServerStartError};
pub use leadership::ServerLeadership;
pub use options::{Options, ServerBootstrap};
pub use pod_network::default_pod_network;

/// A started server; it serves once `run` is called.
#[derive(Debug)]
pub struct Service {
    context: Arc<ApiContext>,
    listener: ApiListener,
    store: stoa_store::Service,
    feeder: WatchHubFeeder,
    leadership_publisher: leadership::LeadershipPublisher,
    leadership: watch::Receiver<ServerLeadership>,
    data_dir: PathBuf,
    cert_rotator: CertRotator,
    outages: OutageMeter,
    mismatch: ClusterMismatchCheck,
}

/// The handle through which the rest of the process uses the server. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Handle {
    api: ApiHandler,
    leadership: watch::Receiver<ServerLeadership>,
    address: SocketAddr,
    url: String,
    kubeconfig: PathBuf,
    cas: CaSet,
    tls: Arc<rustls::ServerConfig>,
}

impl Service {
    /// Prepares the certificates and the store, and binds the listeners.
    ///
    /// # Errors
    /// Anything that prevents the server from serving; the message says what to do.
    pub fn start(
        options: Options,
    ) -> BoxFuture<'static, Result<(Service, Handle), ServerStartError>> {
        Box::pin(async move {
            pod_network::check_flags(&options).map_err(ServerStartError::Invalid)?;
            let last_version = directory::check_data_dir(&options.data_dir)?;
            let mut bound = listeners::bind(&options).await?;
            let identity = boot::identity(&options, &bound).await?;
            if last_version < DataVersion::CURRENT {
                directory::mark(&options.data_dir)?;
            }
            let (store, store_service) = boot::store(&options, &mut bound, &identity).await?;
            directory::check_version(&options.data_dir, stored_version(&store.view()))?;
            let vault = Arc::new(boot::vault(&options, &identity.trust.serving, &store)?);
            let agents = AgentProxy::new(identity.tls.client()?, &store, &bound.api_address);
            let engine = engine::build(&options, &store, &vault, &agents);
            let (hub, feeder) = WatchHub::new(store.clone(), vault);
            let outages = OutageMeter::open(&options.data_dir.join(boot::STORE_DIR));
            store.set_leader_handler(leader_handler(&engine, outages.clone()));
            let audit = options.audit.clone().map(boot::audit).transpose()?;
            let authenticator = boot::authenticator(&options, &identity, &engine)?;
            let context = ApiContext::new(
                engine,
                hub,
                authenticator,
                bound.api_address.clone(),
                options.limits.clone(),
                agents,
                audit,
            );
            let context = context.with_console(bound.console_options);
            let context = context.with_snapshots(boot::snapshot_state(&options));
            let context = context.with_explanations(options.explanations.clone());
            let context = Arc::new(context.with_data_dir(options.data_dir.clone()));
            start_usage_history(&context, &options)?;
            let api = ApiHandler::new(Arc::clone(&context));
            let (leadership_publisher, leadership) =
                leadership::LeadershipPublisher::new(&context, &options);
            let tls = Arc::new(boot::api_tls(&options, &identity.tls, &context)?);
            let mismatch = ClusterMismatchCheck::new(options.bootstrap, identity.tls.client()?);
            let cert_rotator = CertRotator::new(
                Arc::clone(&context.authenticator),
                identity.files,
                identity.tls,
                identity.saved.as_ref(),
                bound.load_balancer,
            );
            let listener = ApiListener {
                tcp: bound.api,
                console: bound.console,
                tls: Arc::clone(&tls),
                api: api.clone(),
                limits: options.limits,
            };
            let handle = Handle {
                api,
                leadership: leadership.clone(),
                address: bound.api_socket,
                url: format!("https://{}", bound.api_address),
                kubeconfig: options.data_dir.join("kubeconfig"),
                cas: context.cas.clone(),
                tls,
            };
            let service = Service {
                context,
                listener,
                store: store_service,
                feeder,
                leadership_publisher,
                leadership,
                data_dir: options.data_dir,
                cert_rotator,
                outages,
                mismatch,
            };
            Ok((service, handle))
        })
    }

    /// Serves until `shutdown`. Then watches end, open requests finish, leadership is transferred,
    /// and the store stops.
    ///
    /// # Errors
    /// The store or a background task failed.
    pub fn run(
        self,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<(), ServerRunError>> {
        Box::pin(async move {
            let stop = self.context.shutdown.clone();
            let store_stop = CancellationToken::new();
            let feeder = tokio::spawn(self.feeder.run());
            let lead = tokio::spawn(self.leadership_publisher.run());
            let promotion = promotion::run(self.context.engine.store().clone(), self.data_dir);
            let promotion = tokio::spawn(promotion);
            let engine = &self.context.engine;
            let announcement = tokio::spawn(migrations::announce(engine.clone()));
            let ca = &self.context.cas;
            let mismatch = tokio::spawn(self.mismatch.run(engine.store().clone()));
            let authenticator = &self.context.authenticator;
            let issuer = Arc::clone(&authenticator.issuer);
            let reconcilers = StoreReconcilers::new(engine.clone(), ca.clone(), issuer);
            let changes = ca.changes();
            let reconcilers =
                tokio::spawn(leadership::reconcile(reconcilers, self.leadership, changes));
            let expiry_events = tokio::spawn(expiry_events::run(Arc::clone(&self.context)));
            let refusals = tokio::spawn(refusals::report(Arc::clone(authenticator)));
            let cert_rotator = tokio::spawn(self.cert_rotator.run());
            let reauthorizer = self.context.reauthorizer.clone();
            let reauthorizer = tokio::spawn(reauthorizer.run(Arc::clone(authenticator)));
            let cluster_metrics = self.context.metrics.cluster.clone();
            let cluster_metrics = tokio::spawn(cluster_metrics.run(self.context.store().clone()));
            let sessions = tokio::spawn(console_sessions::remove_expired(engine.store().clone()));
            let prefetch = tokio::spawn(console_prefetch::run(Arc::clone(&self.context)));
            let outages = tokio::spawn(self.outages.run(engine.store().clone()));
            let controllers = self.context.controllers.clone();
            let timeout = self.context.limits.controller_timeout;
            let controllers = tokio::spawn(controllers.run(engine.store().clone(), timeout));
            let snapshots = tokio::spawn(snapshots::run(Arc::clone(&self.context)));
            usage_collector::spawn_collector(&self.context);
            archive_files::spawn_sync(&self.context);
            let mut listener = tokio::spawn(self.listener.run(stop.clone()));
            let mut store = tokio::spawn(self.store.run(store_stop.clone()));
            let early = tokio::select! {
                () = shutdown.cancelled() => None,
                ended = &mut store => Some(ended),
            };
            stop.cancel();
            self.context.hub.close();
            let _drained = (&mut listener).await;
            lead.abort();
            snapshots.abort();
            promotion.abort();
            announcement.abort();
            mismatch.abort();
            reconcilers.abort();
            cert_rotator.abort();
            expiry_events.abort();
            refusals.abort();
            reauthorizer.abort();
            sessions.abort();
            prefetch.abort();
            outages.abort();
            controllers.abort();
            cluster_metrics.abort();
            if let Some(audit) = &self.context.audit {
                audit.flush().await;
            }
            let ended = match early {
                Some(ended) => ended,
                None => {
                    store_stop.cancel();
                    store.await
                }
            };
            feeder.abort();
            match ended {
                Ok(outcome) => outcome.map_err(ServerRunError::Store),
                Err(broken) => Err(ServerRunError::TaskFailed(broken.to_string())),
            }
        })
    }
}

fn start_usage_history(context: &ApiContext, options: &Options) -> Result<(), ServerStartError> {
    if let Some(bytes_max) = options.usage_history_bytes {
        let path = options.data_dir.join("usage");
        let history = UsageHistoryHandle::start(&options.name, &path, bytes_max);
        let history = history.map_err(|source| ServerStartError::Io { path, source })?;
        context.usage_history.get_or_init(|| history);
    }
    Ok(())
}

impl Handle {
    /// A client inside the process, without socket or TLS, that acts as the controllers.
    #[must_use]
    pub fn client(&self) -> kube::Client {
        self.api.client(User::controllers())
    }

    /// Returns an in-process client that acts as this user in these groups, with their permissions.
    #[must_use]
    pub fn client_as(&self, name: &str, groups: &[String]) -> kube::Client {
        let user = User {
            name: name.to_owned(),
            groups: groups.to_vec(),
            ..User::default()
        };
        self.api.client(user.authenticated())
    }

    /// Subscribes to the leadership as this replica knows it.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<ServerLeadership> {
        self.leadership.clone()
    }

    /// Expects the named controllers to run for the rest of the present term. If they do not, the
    /// server is not ready, and transfers the leadership.
    #[must_use]
    pub fn monitor_controllers(&self, name: &'static str) -> ControllerMonitor {
        self.api.context().controllers.monitor(name)
    }

    /// Connects the allocator that checks accepts and scores offers while this server leads.
    pub fn connect_allocator(&self, reviewer: LaunchReviewer, scores: ScoreSource) {
        self.api
            .context()
            .engine
            .allocator
            .connect(reviewer, scores);
    }

    /// Returns why clients should not use this server, or `None` if it is ready.
    pub async fn readiness_failure(&self) -> Option<String> {
        readiness_failure(self.api.context()).await
    }

    /// This server's certificate, for other listeners that speak HTTP/1.1.
    #[must_use]
    pub fn tls(&self) -> Arc<rustls::ServerConfig> {
        let mut tls = (*self.tls).clone();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        Arc::new(tls)
    }

    /// Where the API listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where clients reach the API.
    #[must_use]
    pub fn url(&self) -> String {
        self.url.clone()
    }

    /// Where the console is served over plain HTTP.
    #[must_use]
    pub fn console_address(&self) -> Option<SocketAddr> {
        self.api.context().console.listen
    }

    /// The administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig_path(&self) -> PathBuf {
        self.kubeconfig.clone()
    }

    /// A join token for agents.
    #[must_use]
    pub fn agent_token(&self) -> String {
        boot::issue_join_token(&self.cas, JoinRole::Agent, ambient::now_s())
    }

    /// A join token for servers.
    #[must_use]
    pub fn server_token(&self) -> String {
        boot::issue_join_token(&self.cas, JoinRole::Server, ambient::now_s())
    }
}
