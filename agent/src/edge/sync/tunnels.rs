//! Reverse tunnels: connections from the agent to the servers, over which the servers send requests
//! to the agent.
//!
//! Because the agent opens the tunnels, it can run behind NAT. The agent keeps one idle tunnel open
//! to every server. A tunnel carries a single request. When that request arrives, the agent opens
//! the next tunnel (decision 028). These attempts also show which servers the agent can reach.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::{Request, StatusCode, header};
use hyper::body::Incoming;
use hyper::client::conn::http1 as http1_client;
use hyper::server::conn::http1 as http1_server;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use stoa_client::edge::join::server_host_port;
use stoa_client::{Backoff, SharedServerList, pin};
use stoa_manifests::wire::TUNNEL_PROTOCOL;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tower::ServiceExt;
use tracing::debug;

/// A server counts as unreachable while its TCP handshake takes longer. The agent's requests would
/// time out too.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for opening a tunnel.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum backoff between attempts to open a tunnel. The backoff is reset if a tunnel stayed open
/// for longer than this.
const BACKOFF_MAX_MS: u64 = 5_000;

/// Retry delay after a permanent (4xx) rejection.
const REJECTED_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Interval and number of TCP keepalive probes. The probes also keep NAT mappings alive. A tunnel
/// closes after `KEEPALIVE_PROBES` lost probes, or when data stays unacknowledged for the time that
/// those probes would take.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 3;

/// Opens tunnels and serves the requests that arrive on them.
#[derive(Clone, Debug)]
pub(crate) struct TunnelDialer {
    agent: String,
    tls: watch::Receiver<Arc<rustls::ClientConfig>>,
    router: Router,
    slots: Arc<Semaphore>,
}

/// A server whose reachability the dialer records.
struct ProbedServer {
    url: String,
    list: SharedServerList,
}

/// The result of an attempt to open a tunnel.
enum TunnelDialOutcome {
    Tunnel(Upgraded),
    Refused(StatusCode),
}

impl TunnelDialer {
    /// Creates a dialer that serves requests with `router`, at most `limit` at a time.
    pub(crate) fn new(
        agent: String,
        tls: watch::Receiver<Arc<rustls::ClientConfig>>,
        router: Router,
        limit: usize,
    ) -> Self {
        Self {
            agent,
            tls,
            router,
            slots: Arc::new(Semaphore::new(limit)),
        }
    }

    /// Keeps an idle tunnel open to every known server, forever.
    pub(crate) async fn run(self, servers: SharedServerList) {
        let mut tasks = JoinSet::new();
        let mut running: BTreeMap<String, AbortHandle> = BTreeMap::new();
        let mut changes = servers.subscribe();
        loop {
            while tasks.try_join_next().is_some() {}
            let all = servers.all();
            for (_, left) in running.extract_if(.., |server, _| !all.contains(server)) {
                left.abort();
            }
            for server in all {
                let tunnels = self.clone();
                running.entry(server.clone()).or_insert_with(|| {
                    tasks.spawn(tunnels.run_for_server(server, servers.clone()))
                });
            }
            // This holds a sender, so waiting cannot fail.
            changes.changed().await.ok();
        }
    }

    /// Keeps an idle tunnel open to this server.
    async fn run_for_server(self, server: String, list: SharedServerList) {
        let url = server.clone();
        let probed = ProbedServer { url, list };
        let mut backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        let mut busy = JoinSet::new();
        while let Ok(permit) = Arc::clone(&self.slots).acquire_owned().await {
            while busy.try_join_next().is_some() {}
            let attempt = timeout(CONNECT_TIMEOUT, self.open(&probed)).await;
            match attempt.unwrap_or_else(|late| Err(late.into())) {
                Ok(TunnelDialOutcome::Tunnel(tunnel)) => {
                    let since = Instant::now();
                    let (on_request, was_used) = oneshot::channel();
                    busy.spawn(serve_tunnel(
                        tunnel,
                        self.router.clone(),
                        on_request,
                        permit,
                    ));
                    let was_used = was_used.await.is_ok();
                    if was_used || since.elapsed().as_millis() > u128::from(BACKOFF_MAX_MS) {
                        backoff.reset();
                    }
                    if was_used {
                        continue;
                    }
                }
                Ok(TunnelDialOutcome::Refused(status)) => {
                    debug!(server, %status, "the server rejected the tunnel");
                    drop(permit);
                    // Wait longer only after a permanent rejection. A server that is overloaded or
                    // has no leader yet will accept a tunnel soon.
                    if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS {
                        sleep(REJECTED_RETRY_DELAY).await;
                    }
                }
                Err(error) => debug!(server, %error, "cannot open a tunnel"),
            }
            backoff.sleep().await;
        }
    }

    async fn open(&self, server: &ProbedServer) -> io::Result<TunnelDialOutcome> {
        let host_port = server_host_port(&server.url);
        let stream = server.connect().await?;
        stream.set_nodelay(true)?;
        set_keepalive(&stream)?;
        let connector = TlsConnector::from(Arc::clone(&self.tls.borrow()));
        let stream = connector.connect(pin::server_name(), stream).await?;
        let handshake = http1_client::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(io::Error::other)?;
        // This task finishes once the upgrade succeeds or is rejected.
        tokio::spawn(connection.with_upgrades());
        let request = Request::get(format!("/apis/stoa.dev/v1/agents/{}/line", self.agent))
            .header(header::HOST, &host_port)
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, TUNNEL_PROTOCOL)
            .body(Body::empty())
            .map_err(io::Error::other)?;
        let response = sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(TunnelDialOutcome::Refused(response.status()));
        }
        let tunnel = hyper::upgrade::on(response).await;
        Ok(TunnelDialOutcome::Tunnel(tunnel.map_err(io::Error::other)?))
    }
}

impl ProbedServer {
    /// Connects to the server, and records in the list whether that works.
    async fn connect(&self) -> io::Result<TcpStream> {
        let mut connecting = pin!(TcpStream::connect(server_host_port(&self.url)));
        let connected = match timeout(REACHABLE_TIMEOUT, &mut connecting).await {
            Ok(connected) => connected,
            Err(_slow) => {
                self.list.set_reachable(&self.url, false);
                connecting.await
            }
        };
        self.list.set_reachable(&self.url, connected.is_ok());
        connected
    }
}

impl Drop for ProbedServer {
    /// Without further probes, requests must try the server themselves.
    fn drop(&mut self) {
        self.list.set_reachable(&self.url, true);
    }
}

/// Serves the single request of a tunnel. Signals `on_request` when the request arrives.
async fn serve_tunnel(
    tunnel: Upgraded,
    router: Router,
    on_request: oneshot::Sender<()>,
    permit: OwnedSemaphorePermit,
) {
    let on_request = Mutex::new(Some(on_request));
    let service = service_fn(|request: Request<Incoming>| {
        let on_request = on_request
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(on_request) = on_request {
            // The receiver is gone if the server has left the cluster.
            on_request.send(()).ok();
        }
        router.clone().oneshot(request.map(Body::new))
    });
    let mut http = http1_server::Builder::new();
    let connection = http.keep_alive(false).serve_connection(tunnel, service);
    if let Err(error) = connection.with_upgrades().await {
        debug!(%error, "tunnel closed with an error");
    }
    drop(permit);
}

fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    let unacknowledged = KEEPALIVE_INTERVAL * KEEPALIVE_PROBES;
    Ok(sockopt::set_tcp_user_timeout(
        stream,
        unacknowledged.as_millis() as u32,
    )?)
}
