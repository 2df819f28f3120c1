//! Forwards one port to a fixed address. An agent without root connects the host's network namespace
//! and that of its bridges in this way.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::net::{self, DATAGRAM_BYTES_MAX, ERROR_PAUSE};
use super::proxy::udp::{FLOWS_MAX, QUEUE_MAX, relay};
use crate::route::ServiceProtocol;

/// Maximum number of connections of one port.
const CONNECTIONS_MAX: usize = 4_096;

/// A forwarded port. Dropping it closes the port, but not its open TCP connections.
#[derive(Debug)]
pub struct PortForward {
    _task: AbortOnDropHandle<()>,
}

impl PortForward {
    /// Forwards what arrives at a listening TCP socket or a bound UDP socket.
    ///
    /// # Errors
    /// The protocol is SCTP, or this thread has no runtime.
    pub fn spawn(socket: OwnedFd, protocol: ServiceProtocol, to: SocketAddrV4) -> io::Result<Self> {
        let runtime = tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        let task = match protocol {
            ServiceProtocol::Tcp => {
                let socket = std::net::TcpListener::from(socket);
                socket.set_nonblocking(true)?;
                runtime.spawn(forward_tcp(TcpListener::from_std(socket)?, to))
            }
            ServiceProtocol::Udp => {
                let socket = std::net::UdpSocket::from(socket);
                socket.set_nonblocking(true)?;
                runtime.spawn(forward_udp(Arc::new(UdpSocket::from_std(socket)?), to))
            }
            ServiceProtocol::Sctp => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(Self {
            _task: AbortOnDropHandle::new(task),
        })
    }
}

async fn forward_tcp(listener: TcpListener, to: SocketAddrV4) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let mut accepted = net::accept(&listener, &permits).await;
        tokio::spawn(async move {
            let _permit = accepted.permit;
            match net::connect(to.into(), net::CONNECT_TIMEOUT).await {
                Ok(mut backend) => copy_bidirectional(&mut accepted.stream, &mut backend)
                    .await
                    .map(drop),
                // A reset is the closest that an accepted connection gets to a refusal.
                Err(_) => accepted.stream.set_zero_linger(),
            }
        });
    }
}

async fn forward_udp(socket: Arc<UdpSocket>, to: SocketAddrV4) {
    let mut flows: BTreeMap<SocketAddr, mpsc::Sender<Vec<u8>>> = BTreeMap::new();
    let mut buffer = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    loop {
        buffer.clear();
        let Ok((_, client)) = socket.recv_buf_from(&mut buffer).await else {
            sleep(ERROR_PAUSE).await;
            continue;
        };
        let open = flows.remove(&client).filter(|flow| !flow.is_closed());
        if flows.len() >= FLOWS_MAX {
            flows.pop_first();
        }
        let flow = open.unwrap_or_else(|| {
            let (datagrams, queue) = mpsc::channel(QUEUE_MAX);
            tokio::spawn(relay(Arc::clone(&socket), client, to, queue));
            datagrams
        });
        let _full = flow.try_send(buffer.clone());
        flows.insert(client, flow);
    }
}
