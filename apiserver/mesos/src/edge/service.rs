//! Starts the Mesos master endpoint and routes its requests.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use kube::Client;
use kube::core::PartialObjectMeta;
use stoa_client::Api;
use stoa_mesos_listener::{MesosRequest, MesosResponse, Service};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::console::ConsoleLocation;
use super::scheduler::{self, SchedulerApiState};
use super::{lease, storage};
use crate::auth::MesosAuthenticator;
use crate::context::{AuthorizeFn, FaultDomain, ImpersonateFn, MasterContext};
use crate::operator;

/// Authentication realm of everything except the scheduler API.
const REALM: &str = "mesos-master-readwrite";

/// Path of the scheduler API. Some clients add a trailing slash.
const SCHEDULER_PATH: &str = "/api/v1/scheduler";

/// Retry interval while the API is not available yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Options of the Mesos endpoint.
pub struct Options {
    /// A client with system permissions.
    pub client: Client,
    /// Creates clients that impersonate users.
    pub impersonate: ImpersonateFn,
    /// The API's authorizer.
    pub authorize: AuthorizeFn,
    /// Name of this server.
    pub server: String,
    /// The advertised address, if it differs from the listen address.
    pub advertise: Option<SocketAddr>,
    /// This server's fault domain.
    pub domain: Option<FaultDomain>,
    /// Listener for ZooKeeper clients that discover this endpoint through a `zk://` URL.
    pub zookeeper: Option<TcpListener>,
    /// Certificate and key, for TLS.
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// Where a browser is sent.
    pub console: Option<ConsoleLocation>,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

/// Returns all served paths. Every path of the operator API is also served under the prefix
/// `/master` and with a `.json` suffix. In requests, the path `/quota/` is followed by a role name.
#[must_use]
pub fn paths() -> Vec<&'static str> {
    let others = storage::PATHS.into_iter().chain([SCHEDULER_PATH]);
    let paths: BTreeSet<_> = operator::paths().chain(others).collect();
    paths.into_iter().collect()
}

/// Serves the Mesos APIs until `stop`.
///
/// # Errors
/// The listener's local address cannot be read.
pub fn serve(
    listener: TcpListener,
    options: Options,
    stop: CancellationToken,
) -> BoxFuture<'static, std::io::Result<()>> {
    Box::pin(async move {
        let context = MasterContext {
            impersonate: options.impersonate,
            authorize: options.authorize,
            server: options.server,
            address: match options.advertise {
                Some(address) => address,
                None => listener.local_addr()?,
            },
            cluster: match cluster_id(&options.client, &stop).await {
                Some(cluster) => cluster,
                None => return Ok(()),
            },
            started: Timestamp::now(),
            domain: options.domain,
            client: options.client,
        };
        // This precedes the first subscription, which could be mistaken for a stale one.
        while let Err(error) = lease::clear_stale_connections(&context).await {
            tracing::debug!(%error, "cannot recover the Mesos API's state yet");
            tokio::select! {
                () = tokio::time::sleep(RETRY_INTERVAL) => {}
                () = stop.cancelled() => return Ok(()),
            }
        }
        let renewal = tokio::spawn(lease::renew(context.clone(), stop.clone()));
        if let Some(listener) = options.zookeeper {
            tokio::spawn(super::zk::serve(listener, context.clone(), stop.clone()));
        }
        let router = Arc::new(MasterRouter {
            console: options.console,
            authenticator: MesosAuthenticator::new(&context),
            state: Arc::new(SchedulerApiState::new(context, stop.clone())),
        });
        let limits = stoa_mesos_listener::Options {
            tls: options.tls,
            ..stoa_mesos_listener::Options::default()
        };
        stoa_mesos_listener::serve(listener, limits, router, stop).await;
        renewal.abort();
        Ok(())
    })
}

/// Returns the cluster id, which by common convention is the uid of the `kube-system` namespace.
/// Returns `None` if `stop` is cancelled first.
async fn cluster_id(client: &Client, stop: &CancellationToken) -> Option<String> {
    let namespaces: Api<Namespace> = Api::all(client.clone());
    while !stop.is_cancelled() {
        match namespaces.get_metadata_opt(lease::NAMESPACE).await {
            Ok(Some(PartialObjectMeta { metadata, .. })) => return metadata.uid,
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(%error, "the API is not available to the Mesos endpoint yet")
            }
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            () = stop.cancelled() => {}
        }
    }
    None
}

/// Routes requests to the scheduler API, the operator API or the storage of `libmesos.so`.
struct MasterRouter {
    state: Arc<SchedulerApiState>,
    authenticator: MesosAuthenticator,
    console: Option<ConsoleLocation>,
}

impl Service for MasterRouter {
    fn handle(self: Arc<Self>, request: MesosRequest) -> BoxFuture<'static, MesosResponse> {
        async move {
            if let Some(redirect) = self.console.as_ref().and_then(|to| to.redirect(&request)) {
                return redirect;
            }
            if request.path.trim_end_matches('/') == SCHEDULER_PATH {
                return scheduler::handle(&self.state, &self.authenticator, &request).await;
            }
            match self
                .authenticator
                .authenticate(&self.state.context, &request, REALM)
                .await
            {
                Ok(caller) if storage::PATHS.contains(&request.path.as_str()) => {
                    storage::handle(&caller, &request).await
                }
                Ok(caller) => {
                    // The watch counts the agents' registrations and removals for the metrics.
                    if request.path.contains("metrics") {
                        self.state.agents();
                    }
                    operator::handle(&self.state.operator, &caller, &request).await
                }
                Err(refused) => refused,
            }
        }
        .boxed()
    }
}
