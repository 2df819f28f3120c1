//! Sends the request of an `httpGet` lifecycle hook.
//!
//! The request comes from a child of the supervisor, which is in the Pod's network namespace. A
//! hook can therefore reach only the hosts that the Pod can reach.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::{HOST, USER_AGENT};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::edge::kernel::dial;
use crate::edge::unverified_tls;
use crate::task::container_spec::HttpHook;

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
                Ok(stream) if hook.is_secure => {
                    return get(unverified_tls::connect(stream, address.ip()).await?, hook).await;
                }
                Ok(stream) => return get(stream, hook).await,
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

async fn get<S>(stream: S, hook: &HttpHook) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let host = if hook.host.contains(':') {
        format!("[{}]:{}", hook.host, hook.port)
    } else {
        format!("{}:{}", hook.host, hook.port)
    };
    let mut request = Request::get(&hook.path);
    for (name, value) in [(HOST, host.as_str()), (USER_AGENT, HOOK_USER_AGENT)] {
        if !hook.headers.iter().any(|(own, _)| name == own.as_str()) {
            request = request.header(name, value);
        }
    }
    for (name, value) in &hook.headers {
        request = request.header(name.as_str(), value.as_str());
    }
    let request = request.body(Empty::<Bytes>::new());
    let connected = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = connected.map_err(io::Error::other)?;
    tokio::spawn(connection);
    let response = sender.send_request(request.map_err(io::Error::other)?);
    response.await.map(drop).map_err(io::Error::other)
}
