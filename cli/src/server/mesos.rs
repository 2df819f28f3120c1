//! The endpoint for frameworks and tools of Apache Mesos.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use apiserver::Handle;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Args, address};
use crate::exit::{Failure, Outcome};

/// Listens at once, so that a port that is taken is told, and serves until told to stop.
pub(super) async fn serve(
    listen: &str,
    args: &Args,
    handle: &Handle,
    stop: &CancellationToken,
) -> Outcome<JoinHandle<()>> {
    let listener = bind("--mesos-listen", listen).await?;
    let zookeeper = match &args.mesos_zk_listen {
        Some(listen) => Some(bind("--mesos-zk-listen", listen).await?),
        None => None,
    };
    let (acting, policy) = (handle.clone(), handle.clone());
    let options = master::Options {
        client: handle.client(),
        acting: Arc::new(move |name, groups| acting.acting(name, groups)),
        authorize: Arc::new(move |user, groups, verb, plural, object| {
            policy.allows(user, groups, verb, plural, object)
        }),
        server: args.name.clone(),
        advertise: advertised(args, &listener),
        zookeeper,
        tls: args.mesos_tls.then(|| handle.tls()),
    };
    let stop = stop.clone();
    Ok(tokio::spawn(async move {
        if let Err(error) = master::serve(listener, options, stop).await {
            tracing::error!(%error, "Mesos's clients are not served");
        }
    }))
}

/// Where others reach the endpoint: the machine's own address, with the port of this one.
fn advertised(args: &Args, listener: &TcpListener) -> Option<SocketAddr> {
    let machine = args.advertise.as_deref()?;
    let port = listener.local_addr().ok()?.port();
    let host = machine
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(machine, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host, port).to_socket_addrs().ok()?.next()
}

async fn bind(flag: &str, listen: &str) -> Outcome<TcpListener> {
    let address = address(flag, listen)?;
    TcpListener::bind(address).await.map_err(|error| {
        Failure::new(format!("cannot listen on {address} for Mesos's clients"))
            .because(error)
            .hint(format!("name another address with {flag}"))
    })
}
