//! Sends a request to an agent: through its tunnel to this server, through its tunnel to another
//! server, or to its address, whichever connects first.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::select_ok;
use http::{HeaderMap, Method, Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use stoa_client::edge::dialler::{self, DialledStream};
use stoa_registry::authorize;
use stoa_store::ReplicatedStore;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::tunnels::relay::{HEAD_START, RelayClient};
use super::tunnels::{AgentTunnels, TunnelLease, TunnelRegistry};
use super::upgrade::set_keepalive;
use crate::pki::user_of;

/// The name in every agent's certificate, which servers check when they connect to agents.
pub(crate) const AGENT_NAME: &str = "stoa-agent";

/// Maximum number of connections tried for one request. The first may be stale tunnels, from an
/// agent that disappeared without closing them and has reconnected.
const ATTEMPTS_MAX: usize = 3;

/// Timeout for the TCP and TLS handshakes at an agent's address.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an agent may take to start its response. The TCP connection of an agent that
/// disappeared without closing it stays open for longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends requests to agents. Clones share the tunnels.
#[derive(Clone, Debug)]
pub(crate) struct AgentProxy {
    pub(crate) tunnels: TunnelRegistry,
    pub(crate) relay: RelayClient,
    tls: Arc<ClientConfig>,
}

/// A connection for one request.
struct AgentConnection {
    stream: Box<dyn DialledStream>,
    lease: Option<TunnelLease>,
}

impl AgentProxy {
    /// Connects with the certificate of the server, whose API has this address.
    pub(crate) fn new(tls: ClientConfig, store: &ReplicatedStore, address: &str) -> Self {
        Self {
            tunnels: TunnelRegistry::default(),
            relay: RelayClient::new(tls.clone(), store.servers(), address.to_owned()),
            tls: Arc::new(tls),
        }
    }

    /// Sends a request to an agent. It must be idempotent, because it is retried if a connection
    /// fails. The error is a message for the user.
    pub(crate) async fn send(
        &self,
        agent: &str,
        address: Option<&str>,
        (method, path, headers): (&Method, &str, &HeaderMap),
        body: Bytes,
    ) -> Result<Response<Incoming>, String> {
        let tunnels = self.tunnels.entry(agent);
        let mut errors = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let request = Request::builder().method(method).uri(path);
            let request = request.body(Body::from(body.clone()));
            let mut request = request.map_err(|error| format!("{path}: {error}"))?;
            request.headers_mut().clone_from(headers);
            match Box::pin(self.connect(&tunnels, agent, address)).await {
                Ok(connection) => match connection.send(request).await {
                    Ok(response) => return Ok(response),
                    Err(error) => errors.push(format!("the connection to it failed: {error}")),
                },
                Err(error) => {
                    errors.push(error);
                    break;
                }
            }
        }
        errors.dedup();
        Err(errors.join("; "))
    }

    /// Only connections race, and not requests, so that an exec does not run twice.
    async fn connect(
        &self,
        tunnels: &AgentTunnels,
        agent: &str,
        address: Option<&str>,
    ) -> Result<AgentConnection, String> {
        let indirect = async {
            tunnels.none_expected().await;
            self.relay_or_dial(tunnels, agent, address).await
        };
        tokio::select! {
            biased;
            claimed = tunnels.claim() => {
                let (stream, lease) = claimed.map_err(|full| full.to_string())?.into_parts();
                Ok(AgentConnection { stream: Box::new(stream), lease: Some(lease) })
            }
            stream = indirect => Ok(AgentConnection { stream: stream?, lease: None }),
        }
    }

    async fn relay_or_dial(
        &self,
        tunnels: &AgentTunnels,
        agent: &str,
        address: Option<&str>,
    ) -> Result<Box<dyn DialledStream>, String> {
        let mut not_relayed = String::new();
        let mut not_dialled = String::new();
        let relayed = async {
            let relayed = self.relay.connect(tunnels).await;
            let stream = relayed.map_err(|error| not_relayed = error.to_string())?;
            Ok::<Box<dyn DialledStream>, ()>(Box::new(TokioIo::new(stream)))
        };
        let dialled = async {
            sleep(HEAD_START).await;
            let dialled = self.dial(agent, address).await;
            let stream = dialled.map_err(|error| not_dialled = error)?;
            Ok::<Box<dyn DialledStream>, ()>(Box::new(stream))
        };
        let first = select_ok([relayed.boxed(), dialled.boxed()]).await;
        let first = first.map(|(stream, _slower)| stream);
        first.map_err(|()| format!("{not_relayed}; {not_dialled}"))
    }

    async fn dial(
        &self,
        agent: &str,
        address: Option<&str>,
    ) -> Result<TlsStream<TcpStream>, String> {
        let address = address.ok_or("it has not reported an address")?;
        let opened = timeout(DIAL_TIMEOUT, self.open_tls(agent, address)).await;
        let opened = opened.unwrap_or_else(|late| Err(late.into()));
        opened.map_err(|error| format!("{address}: {error}"))
    }

    async fn open_tls(&self, agent: &str, address: &str) -> io::Result<TlsStream<TcpStream>> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        set_keepalive(&tcp)?;
        let name = ServerName::try_from(AGENT_NAME).expect("a constant DNS name is valid");
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        let stream = connector.connect(name, tcp).await?;
        // All agents have that DNS name, and those behind NAT may have the same address.
        let chain = stream.get_ref().1.peer_certificates();
        let user = chain.and_then(<[_]>::first).and_then(user_of);
        if user.as_ref().and_then(authorize::agent_name) != Some(agent) {
            return Err(io::Error::other("another agent has this address"));
        }
        Ok(stream)
    }
}

impl AgentConnection {
    async fn send(self, request: Request<Body>) -> io::Result<Response<Incoming>> {
        let Self { stream, lease } = self;
        let (mut sender, driver) = dialler::handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            if let Err(error) = driver.await {
                tracing::debug!(%error, "the connection to an agent broke");
            }
            drop(lease);
        });
        let response = timeout(RESPONSE_TIMEOUT, sender.send_request(request)).await?;
        response.map_err(io::Error::other)
    }
}
