//! Forwards TCP connections.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::ProxyListener;
use crate::edge::ambient::{lock, now};
use crate::edge::handle::EndpointLease;
use crate::edge::idle_stream::{IdleLimitedStream, PeerWatch};
use crate::edge::limiter::SharePermit;
use crate::edge::net::{self, AcceptedStream};

/// Maximum number of endpoints that one connection tries.
const ATTEMPTS_MAX: usize = 4;

/// How long a new connection delays the stop signal of its endpoint. The proxy cannot see requests,
/// so it allows the endpoint this time to accept the connection and read the first one.
const LEASE_DURATION: Duration = Duration::from_secs(2);

/// Frees the connections of peers that have vanished. It is kube-proxy's timeout in conntrack.
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) async fn serve(listener: &Arc<ProxyListener>, socket: TcpListener) {
    let context = &listener.context;
    loop {
        let accepted = net::accept_with(&socket, |_| listener.admit()).await;
        context.scope.spawn(forward(Arc::clone(listener), accepted));
    }
}

async fn forward(listener: Arc<ProxyListener>, accepted: AcceptedStream<SharePermit>) {
    let Some((mut backend, lease)) = connect(&listener, &accepted).await else {
        // A reset is the closest that an accepted connection gets to a refusal.
        let _closed_anyway = accepted.stream.set_zero_linger();
        return;
    };
    let mut client = IdleLimitedStream::new(
        accepted.stream,
        PeerWatch::new(IDLE_TIMEOUT, None),
        accepted.permit,
    );
    let mut copy = pin!(copy_bidirectional(&mut client, &mut backend));
    if timeout(LEASE_DURATION, &mut copy).await.is_err() {
        drop(lease);
        let _closed = copy.await;
    }
}

async fn connect(
    listener: &ProxyListener,
    accepted: &AcceptedStream<SharePermit>,
) -> Option<(TcpStream, EndpointLease)> {
    let handle = &listener.context.handle;
    let port = &listener.frontend.port;
    let mut demand = listener.demand(accepted.client)?;
    while demand.failed.len() < ATTEMPTS_MAX {
        let lease = handle.lease(port, &listener.balancer, &demand)?;
        let address = lease.endpoint.address;
        match net::connect(address.into(), net::CONNECT_TIMEOUT).await {
            Ok(stream) => return Some((stream, lease)),
            Err(error) if net::is_silence(&error) => {
                lock(&listener.balancer).mark_silent(address, now())
            }
            Err(_refused) => {}
        }
        demand.failed.push(address);
    }
    None
}
