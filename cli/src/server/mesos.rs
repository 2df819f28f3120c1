//! Starts the Mesos HTTP API for Apache Mesos frameworks and tools.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use stoa_apiserver::{Handle, MesosAccessFn};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Args, resolve_address};
use crate::exit::{CliError, CliResult};

/// Binds immediately, so that a port conflict fails startup, then serves until `stop` is cancelled.
pub(super) async fn serve(
    listen: &str,
    args: &Args,
    handle: &Handle,
    stop: &CancellationToken,
) -> CliResult<JoinHandle<()>> {
    let listener = bind("--mesos-listen", listen).await?;
    let zookeeper = match &args.mesos_zk_listen {
        Some(listen) => Some(bind("--mesos-zk-listen", listen).await?),
        None => None,
    };
    let impersonator = handle.clone();
    let policy = handle.clone();
    let options = stoa_mesos_master::Options {
        client: handle.client(),
        impersonate: Arc::new(move |name, groups| impersonator.client_as(name, groups)),
        authorize: Arc::new(move |user, groups, verb, plural, object| {
            policy.allows(user, groups, verb, plural, object)
        }),
        server: args.name.clone(),
        advertise: advertised_address(args, &listener),
        domain: args.mesos_domain.clone(),
        zookeeper,
        console: Some(stoa_mesos_master::ConsoleLocation {
            api_url: handle.url(),
            loopback: handle.console_address(),
        }),
        tls: args.mesos_tls.then(|| handle.tls()),
    };
    let stop = stop.clone();
    Ok(tokio::spawn(async move {
        if let Err(error) = stoa_mesos_master::serve(listener, options, stop).await {
            tracing::error!(%error, "the Mesos API has failed");
        }
    }))
}

/// Lets agents have the clients of their Mesos API reviewed, until the result is dropped.
pub(super) fn review_agent_clients(args: &Args, handle: &Handle) -> Arc<MesosAccessFn> {
    let policy = handle.clone();
    let reviewer = Arc::new(stoa_mesos_master::AgentAccessReviewer::new(
        handle.client(),
        Arc::new(move |user, groups, verb, plural, object| {
            policy.allows(user, groups, verb, plural, object)
        }),
        args.mesos_listen.is_some(),
    ));
    let review: Arc<MesosAccessFn> = Arc::new(move |agent, authorization, request| {
        let reviewer = Arc::clone(&reviewer);
        Box::pin(async move {
            reviewer
                .review(&agent, authorization.as_deref(), &request)
                .await
        })
    });
    handle.review_mesos_access(&review);
    review
}

/// Returns the advertised address: the host from `--advertise` with this listener's port.
fn advertised_address(args: &Args, listener: &TcpListener) -> Option<SocketAddr> {
    let advertise = args.advertise.as_deref()?;
    let port = listener.local_addr().ok()?.port();
    let host = advertise
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(advertise, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host, port).to_socket_addrs().ok()?.next()
}

async fn bind(flag: &str, listen: &str) -> CliResult<TcpListener> {
    let address = resolve_address(flag, listen)?;
    TcpListener::bind(address).await.map_err(|error| {
        CliError::new(format!("cannot listen on {address} for the Mesos API"))
            .with_cause(error)
            .hint(format!("choose another address with {flag}"))
    })
}
