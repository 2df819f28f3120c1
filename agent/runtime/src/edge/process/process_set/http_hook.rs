//! Sends the request of an `httpGet` lifecycle hook.
//!
//! The request comes from a child of the supervisor, which is in the Pod's network namespace. A
//! hook can therefore reach only the hosts that the Pod can reach.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use stoa_client::edge::dialler::{self, DialledStream};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::container_spec::HttpHook;
use crate::edge::kernel::dial;

/// It starts like the kubelet's, so that servers recognize the request.
const HOOK_USER_AGENT: &str = concat!("kube-lifecycle/stoa-", env!("CARGO_PKG_VERSION"));

/// How long a refused connection is tried again.
const REFUSED_TIMEOUT: Duration = Duration::from_secs(1);

/// Blocks until the response begins. As in the kubelet, its status code does not matter.
pub(super) fn send(hook: &HttpHook) -> io::Result<()> {
    let addresses: Vec<_> = (hook.host.as_str(), hook.port).to_socket_addrs()?.collect();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let mut last_error = io::Error::other("the host name has no address");
        for address in addresses {
            match connect(address).await {
                Ok(stream) => return get(Box::new(stream), address, hook).await,
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    })
}

/// A `postStart` hook runs sooner after the start than under a kubelet, often before the server listens.
async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let deadline = Instant::now() + REFUSED_TIMEOUT;
    loop {
        match dial::connect_for_task(address).await {
            Err(error)
                if error.kind() == io::ErrorKind::ConnectionRefused
                    && Instant::now() < deadline =>
            {
                sleep(REFUSED_TIMEOUT / 20).await;
            }
            result => return result,
        }
    }
}

async fn get(
    mut stream: Box<dyn DialledStream>,
    address: SocketAddr,
    hook: &HttpHook,
) -> io::Result<()> {
    if hook.is_secure {
        stream = dialler::unverified_tls(stream, address.ip(), None).await?;
    }
    let host = if hook.host.contains(':') {
        format!("[{}]:{}", hook.host, hook.port)
    } else {
        format!("{}:{}", hook.host, hook.port)
    };
    let response = dialler::get(stream, (&host, &hook.path), HOOK_USER_AGENT, &hook.headers);
    response.await.map(drop)
}
