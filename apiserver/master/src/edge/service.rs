//! Listens for Mesos's clients.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use door::{Answer, Asked, Service};
use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Namespace;
use kube::core::PartialObjectMeta;
use kube::{Api, Client};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::presence;
use super::scheduler::{self, Desk};
use crate::callers::Callers;
use crate::office::{Acting, Authorize, Office};
use crate::{operator, zk};

/// Realm of everything but the scheduler API.
const REALM: &str = "mesos-master-readwrite";

/// The path of the scheduler API. Some clients end it with a slash.
const SCHEDULER: &str = "/api/v1/scheduler";

/// Pause before a cluster that does not answer yet is asked again.
const SOON: Duration = Duration::from_millis(100);

/// What the endpoint needs.
pub struct Options {
    /// Acts as the system.
    pub client: Client,
    /// Acts as others.
    pub acting: Acting,
    /// The API's authorizer.
    pub authorize: Authorize,
    /// Name of this server.
    pub server: String,
    /// Where others reach the endpoint, if not at the address that it listens at.
    pub advertise: Option<SocketAddr>,
    /// Where those who have a `zk://` address ask for this endpoint.
    pub zookeeper: Option<TcpListener>,
    /// Certificate and key, for TLS.
    pub tls: Option<Arc<rustls::ServerConfig>>,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

/// Every path that is served. All but the scheduler API's are also served below `/master` and with `.json` appended.
/// The name of a role follows `/quota/`.
#[must_use]
pub fn paths() -> Vec<&'static str> {
    let paths: BTreeSet<_> = operator::paths().chain([SCHEDULER]).collect();
    paths.into_iter().collect()
}

/// Serves Mesos's clients until told to stop.
///
/// # Errors
/// The listener has no address.
pub async fn serve(
    listener: TcpListener,
    options: Options,
    stop: CancellationToken,
) -> std::io::Result<()> {
    let office = Office {
        acting: options.acting,
        authorize: options.authorize,
        server: options.server,
        address: match options.advertise {
            Some(address) => address,
            None => listener.local_addr()?,
        },
        cluster: match identity(&options.client, &stop).await {
            Some(cluster) => cluster,
            None => return Ok(()),
        },
        started: jiff::Timestamp::now(),
        mirror: operator::Mirror::default(),
        client: options.client,
    };
    // Before the first framework comes: it would be taken for one that was connected before.
    while let Err(error) = presence::begin(&office).await {
        tracing::debug!(%error, "cannot note yet that no framework is connected here");
        tokio::select! {
            () = tokio::time::sleep(SOON) => {}
            () = stop.cancelled() => return Ok(()),
        }
    }
    let renewal = tokio::spawn(presence::renew(office.clone(), stop.clone()));
    if let Some(listener) = options.zookeeper {
        tokio::spawn(zk::serve(listener, office.clone(), stop.clone()));
    }
    let clerk = Arc::new(Clerk {
        callers: Callers::new(&office),
        desk: Arc::new(Desk::new(office, stop.clone())),
    });
    let limits = door::Options {
        tls: options.tls,
        ..door::Options::default()
    };
    door::serve(listener, limits, clerk, stop).await;
    renewal.abort();
    Ok(())
}

/// What tells this cluster from others: the uid of the first namespace, as many tools take it. None once told
/// to stop.
async fn identity(client: &Client, stop: &CancellationToken) -> Option<String> {
    let namespaces: Api<Namespace> = Api::all(client.clone());
    while !stop.is_cancelled() {
        match namespaces.get_metadata_opt(presence::NAMESPACE).await {
            Ok(Some(PartialObjectMeta { metadata, .. })) => return metadata.uid,
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "the API does not answer the Mesos endpoint yet"),
        }
        tokio::select! {
            () = tokio::time::sleep(SOON) => {}
            () = stop.cancelled() => {}
        }
    }
    None
}

/// Hands requests to those who answer them.
struct Clerk {
    desk: Arc<Desk>,
    callers: Callers,
}

impl Service for Clerk {
    fn answer(self: Arc<Self>, asked: Asked) -> BoxFuture<'static, Answer> {
        async move {
            if asked.path.trim_end_matches('/') == SCHEDULER {
                return scheduler::answer(&self.desk, &self.callers, &asked).await;
            }
            match self.callers.of(&self.desk.office, &asked, REALM).await {
                Ok(caller) => operator::answer(&self.desk.office, &caller, &asked).await,
                Err(refused) => refused,
            }
        }
        .boxed()
    }
}
