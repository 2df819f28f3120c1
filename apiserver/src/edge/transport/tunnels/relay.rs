//! `agents/NAME/relay`: a server uses a tunnel that ends at another server. Behind a load balancer an
//! agent has one idle tunnel, at whichever server the balancer chose (decision 028).
//!
//! The server that needs a tunnel sends the same request to all others. One that has an idle tunnel
//! upgrades the connection, and copies bytes between the two. It only offers the agent's own
//! connections, so a request is relayed at most once.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use http::{StatusCode, header};
use http_body_util::BodyExt;
use hyper::upgrade::Upgraded;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use stoa_manifests::kinds::{GROUP, VERSION};
use stoa_manifests::wire::TUNNEL_PROTOCOL;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tower::BoxError;

use super::{AgentTunnels, ClaimedTunnel, REPLACEMENT_TIMEOUT};
use crate::edge::transport::upgrade::{KEEPALIVE_INTERVAL, KEEPALIVE_PROBES};

/// How long to wait for an agent that is connected to no server. It needs that long to replace a
/// tunnel that a load balancer has closed, on a slow link.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait if the agent's tunnels are in use, or a server does not respond. A load
/// balancer needs several health checks before it closes the connections to a dead host.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(8);

/// The time after which a server with an idle tunnel has usually responded. Slower ways to reach the
/// agent start only then, because each costs a TLS handshake.
pub(crate) const HEAD_START: Duration = Duration::from_millis(20);

/// Backoff after a request to a server has failed.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Timeout of a request that does not wait for a tunnel, and of a TCP connect.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Shorter than the time after which a server closes an idle connection.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Requests tunnels from the other servers.
#[derive(Clone, Debug)]
pub(crate) struct RelayClient {
    http: legacy::Client<HttpsConnector<HttpConnector>, Body>,
    /// The API addresses of all servers, and that of this one.
    servers: watch::Receiver<Vec<String>>,
    own_address: String,
}

/// No server has a tunnel for the request.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NoTunnel {
    #[error("it has no tunnel to any server")]
    Disconnected,
    #[error("no server that responds got a tunnel from it within {SEARCH_TIMEOUT:?}")]
    TimedOut,
}

/// The outcome of a search, for the requests that were queued behind it.
#[derive(Debug)]
pub(super) struct FailedTunnelSearch {
    ended: Instant,
    error: NoTunnel,
}

/// What a server requests from another.
#[derive(Clone, Copy)]
enum RelayRequest {
    /// Only whether the agent is connected.
    Status,
    /// A tunnel, if one is idle.
    Idle,
    /// The next tunnel.
    Next,
}

enum RelayResponse {
    /// 101.
    Tunnel(Upgraded),
    /// 204: the agent is connected to that server.
    Connected,
    /// 404: it is not.
    Disconnected,
    /// Any other response, or none.
    Failed,
}

impl RelayClient {
    /// Connects with the server's certificate.
    pub(crate) fn new(
        tls: ClientConfig,
        servers: watch::Receiver<Vec<String>>,
        own_address: String,
    ) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(PEER_TIMEOUT));
        tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_only()
            .with_server_name_resolver(
                FixedServerNameResolver::new(stoa_client::pin::server_name()),
            )
            .enable_http1()
            .wrap_connector(tcp);
        let http = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .build(connector);
        Self {
            http,
            servers,
            own_address,
        }
    }

    /// Returns the API addresses of the other servers.
    pub(crate) fn peers(&self) -> Vec<String> {
        let mut all = self.servers.borrow().clone();
        all.retain(|address| !address.is_empty() && *address != self.own_address);
        all
    }

    /// Returns the body of a successful GET at another server.
    pub(crate) async fn download(&self, peer: &str, path: &str) -> Option<Bytes> {
        let request = Request::get(format!("https://{peer}{path}"));
        self.exchange(request.body(Body::empty()).ok()?).await
    }

    /// Returns true if a POST to another server succeeds.
    pub(crate) async fn upload(&self, peer: &str, path: &str, body: Bytes) -> bool {
        match Request::post(format!("https://{peer}{path}")).body(body.into()) {
            Ok(request) => self.exchange(request).await.is_some(),
            Err(_bad_address) => false,
        }
    }

    async fn exchange(&self, request: Request) -> Option<Bytes> {
        let exchange = async {
            let (head, body) = self.http.request(request).await.ok()?.into_parts();
            let body = body.collect().await.ok()?.to_bytes();
            head.status.is_success().then_some(body)
        };
        timeout(SEARCH_TIMEOUT, exchange).await.ok()?
    }

    /// Returns true if the agent has a tunnel to another server.
    pub(crate) async fn is_connected(&self, agent: &str) -> bool {
        let peers = self.peers().into_iter();
        let requests = peers.map(|peer| self.request(&peer, agent, RelayRequest::Status));
        let responses = join_all(requests).await;
        let is_connected = |response| matches!(response, RelayResponse::Connected);
        responses.into_iter().any(is_connected)
    }

    /// Returns a connection to the agent through another server. Requests for one agent take turns,
    /// as they do for a tunnel to this server.
    ///
    /// # Errors
    /// No other server had or got a tunnel in time.
    pub(crate) async fn connect(&self, agent: &AgentTunnels) -> Result<Upgraded, NoTunnel> {
        let queued = Instant::now();
        let mut last = agent.last_search.lock().await;
        if let Some(failed) = last.as_ref().filter(|failed| failed.ended > queued) {
            return Err(failed.error);
        }
        let found = self.search(agent).await;
        *last = found.as_ref().err().map(|&error| FailedTunnelSearch {
            ended: Instant::now(),
            error,
        });
        found
    }

    async fn search(&self, agent: &AgentTunnels) -> Result<Upgraded, NoTunnel> {
        let peers = self.peers();
        let disconnected = AtomicUsize::new(0);
        let mut waits: FuturesUnordered<_> = peers
            .iter()
            .map(|peer| self.wait_at(peer, &agent.name, &disconnected))
            .collect();
        let give_up = async {
            sleep(RECONNECT_TIMEOUT).await;
            if disconnected.load(Ordering::Relaxed) == peers.len() && !agent.is_connected() {
                return NoTunnel::Disconnected;
            }
            sleep(SEARCH_TIMEOUT - RECONNECT_TIMEOUT).await;
            NoTunnel::TimedOut
        };
        tokio::select! {
            Some(tunnel) = waits.next() => Ok(tunnel),
            error = give_up => Err(error),
        }
    }

    /// Waits until this server relays a tunnel. Counts it in `disconnected` if it has none at first.
    async fn wait_at(&self, peer: &str, agent: &str, disconnected: &AtomicUsize) -> Upgraded {
        // In a task, because cancelling a request would close its pooled connection.
        let first = tokio::spawn(self.request(peer, agent, RelayRequest::Idle));
        match first.await.unwrap_or(RelayResponse::Failed) {
            RelayResponse::Tunnel(tunnel) => return tunnel,
            RelayResponse::Disconnected => _ = disconnected.fetch_add(1, Ordering::Relaxed),
            RelayResponse::Connected | RelayResponse::Failed => {}
        }
        sleep(HEAD_START).await;
        loop {
            match self.request(peer, agent, RelayRequest::Next).await {
                RelayResponse::Tunnel(tunnel) => return tunnel,
                RelayResponse::Disconnected => return pending().await,
                RelayResponse::Connected | RelayResponse::Failed => sleep(RETRY_BACKOFF).await,
            }
        }
    }

    fn request(
        &self,
        peer: &str,
        agent: &str,
        kind: RelayRequest,
    ) -> impl Future<Output = RelayResponse> + use<> {
        let wait = match kind {
            RelayRequest::Status | RelayRequest::Idle => Duration::ZERO,
            RelayRequest::Next => SEARCH_TIMEOUT,
        };
        let mut request = Request::get(format!(
            "https://{peer}/apis/{GROUP}/{VERSION}/agents/{agent}/relay?timeoutSeconds={}",
            wait.as_secs()
        ));
        if !matches!(kind, RelayRequest::Status) {
            request = request
                .header(header::CONNECTION, "Upgrade")
                .header(header::UPGRADE, TUNNEL_PROTOCOL);
        }
        let request = request.body(Body::empty());
        let pending = request.map(|request| self.http.request(request));
        let peer = peer.to_owned();
        async move {
            let exchange = async { read_response(pending?.await?).await };
            let response = timeout(wait + PEER_TIMEOUT, exchange).await;
            let response = response.unwrap_or_else(|late| Err(late.into()));
            response.unwrap_or_else(|error| {
                tracing::debug!(peer, %error, "a relay request failed");
                RelayResponse::Failed
            })
        }
    }
}

async fn read_response(
    response: http::Response<hyper::body::Incoming>,
) -> Result<RelayResponse, BoxError> {
    let status = response.status();
    if status == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(RelayResponse::Tunnel(hyper::upgrade::on(response).await?));
    }
    // The connection returns to the pool once the body is read.
    let body = response.into_body().collect().await?.to_bytes();
    match status {
        StatusCode::NO_CONTENT => Ok(RelayResponse::Connected),
        StatusCode::NOT_FOUND => Ok(RelayResponse::Disconnected),
        _ => Err(format!("{status}: {}", String::from_utf8_lossy(&body)).into()),
    }
}

/// Waits for a tunnel to lend to another server.
pub(crate) async fn claim(tunnels: &AgentTunnels, wait: Duration) -> Option<ClaimedTunnel> {
    let wait = wait.clamp(REPLACEMENT_TIMEOUT, SEARCH_TIMEOUT);
    timeout(wait, tunnels.claim()).await.ok()?.ok()
}

/// Copies bytes in both directions. The other server may have got a tunnel elsewhere, and then closes
/// the connection without sending any. That leaves the tunnel idle.
pub(crate) async fn splice(peer: Upgraded, tunnel: ClaimedTunnel) -> Option<()> {
    let mut peer = TokioIo::new(peer);
    let first = timeout(RECONNECT_TIMEOUT, peer.read_u8())
        .await
        .ok()?
        .ok()?;
    let (mut agent, _lease) = tunnel.into_parts();
    agent.write_u8(first).await.ok()?;
    let copied = copy_bidirectional(&mut peer, &mut agent).await;
    copied.ok().map(drop)
}
