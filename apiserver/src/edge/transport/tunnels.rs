//! Reverse tunnels: connections that agents open to this server, so that it can send requests to
//! agents behind NAT.
//!
//! Every agent keeps one idle tunnel open. A tunnel carries a single request; the agent then opens
//! the next one. This avoids head-of-line blocking, and an idle tunnel needs no buffer (decision
//! 028).

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use client::edge::dialler;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use manifests::wire::TUNNEL_PROTOCOL;
use objects::status::StatusError;
use registry::authorize;
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::upgrade::ProtocolUpgrade;
use crate::edge::auth::reauthorizer::ReauthorizationGuard;
use crate::edge::context::ApiContext;
use crate::edge::handlers::resources::RequestInfo;

/// Maximum number of requests queued for one agent's tunnels. Each takes a few hundred bytes, and a
/// new tunnel arrives within milliseconds.
const WAITING_MAX: usize = 4_096;

/// How long an agent may take to start its response. The TCP connection of an agent that
/// disappeared without closing it stays open for longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a used tunnel stays registered, so that requests wait for the agent's next tunnel. A
/// quick response arrives before that one is open.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(1);

type TunnelResponse = http::Response<Incoming>;

/// The tunnels of all agents. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct TunnelRegistry(Arc<Mutex<HashMap<Box<str>, Arc<AgentTunnels>>>>);

/// The request queue of one agent, from which its tunnels take requests.
#[derive(Debug)]
struct AgentTunnels {
    queue: mpsc::Sender<TunnelRequest>,
    receiver: AsyncMutex<mpsc::Receiver<TunnelRequest>>,
    /// The number of open tunnels. It changes only while the registry is locked.
    open: AtomicUsize,
}

/// A request, and the channel for its response.
#[derive(Debug)]
struct TunnelRequest {
    request: Request,
    response: oneshot::Sender<Result<TunnelResponse, TunnelRequestError>>,
}

/// Sends requests to one agent.
#[derive(Debug)]
pub(crate) struct TunnelClient(mpsc::Sender<TunnelRequest>);

/// Why a request through a tunnel failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelRequestError {
    /// The agent's request queue is full.
    #[error("too many requests are queued for it")]
    Busy,
    /// The agent's last tunnel closed before it took the request.
    #[error("its tunnel to this server has closed")]
    Closed,
    /// The tunnel failed during the request.
    #[error("its tunnel to this server failed: {0}")]
    Failed(hyper::Error),
    /// The agent did not start its response in time.
    #[error("its tunnel to this server timed out")]
    TimedOut,
}

/// An open tunnel. Dropping it removes it from the registry.
struct RegisteredTunnel {
    tunnels: TunnelRegistry,
    name: Box<str>,
    agent: Arc<AgentTunnels>,
}

impl TunnelRegistry {
    /// Returns a client for the agent, or `None` if it has no tunnel to this server.
    pub(crate) fn client_for(&self, agent: &str) -> Option<TunnelClient> {
        let all = self.lock();
        all.get(agent)
            .map(|agent| TunnelClient(agent.queue.clone()))
    }

    fn open(&self, name: &str) -> RegisteredTunnel {
        let mut all = self.lock();
        let agent = all.entry(name.into()).or_insert_with(|| {
            let (queue, receiver) = mpsc::channel(WAITING_MAX);
            let receiver = AsyncMutex::new(receiver);
            let open = AtomicUsize::new(0);
            Arc::new(AgentTunnels {
                queue,
                receiver,
                open,
            })
        });
        agent.open.fetch_add(1, Ordering::Relaxed);
        RegisteredTunnel {
            tunnels: self.clone(),
            name: name.into(),
            agent: Arc::clone(agent),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Box<str>, Arc<AgentTunnels>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for RegisteredTunnel {
    fn drop(&mut self) {
        let mut all = self.tunnels.lock();
        if self.agent.open.fetch_sub(1, Ordering::Relaxed) == 1 {
            all.remove(&self.name);
        }
    }
}

impl TunnelClient {
    /// Sends a request over the next idle tunnel.
    ///
    /// # Errors
    /// There is no tunnel, the queue is full, or the tunnel fails or times out before the response
    /// starts.
    pub(crate) async fn send(self, request: Request) -> Result<TunnelResponse, TunnelRequestError> {
        let (response, receiver) = oneshot::channel();
        self.0
            .try_send(TunnelRequest { request, response })
            .map_err(|refused| match refused {
                mpsc::error::TrySendError::Full(_) => TunnelRequestError::Busy,
                mpsc::error::TrySendError::Closed(_) => TunnelRequestError::Closed,
            })?;
        receiver
            .await
            .map_err(|_dropped| TunnelRequestError::Closed)?
    }
}

impl RegisteredTunnel {
    /// Waits for a request, sends it to the agent, and relays the response.
    async fn serve(
        &self,
        tunnel: Upgraded,
        guard: &ReauthorizationGuard,
        shutdown: &CancellationToken,
    ) {
        let mut tunnel = TokioIo::new(tunnel);
        let queued = tokio::select! {
            queued = self.next() => queued,
            // An agent sends nothing before a request, so this is the end of the connection.
            _ended = tunnel.read_u8() => None,
            () = guard.revoked() => None,
            () = shutdown.cancelled() => None,
        };
        if let Some(queued) = queued {
            // Boxed, so that idle tunnels stay small.
            let carried = Box::pin(forward(queued, tunnel.into_inner())).await;
            if let Err(error) = carried {
                tracing::debug!(agent = self.name, %error, "tunnel closed");
            } else {
                sleep(REPLACEMENT_TIMEOUT).await;
            }
        }
    }

    /// Returns the next request whose caller is still waiting.
    async fn next(&self) -> Option<TunnelRequest> {
        let mut next = self.agent.receiver.lock().await;
        loop {
            let queued = next.recv().await?;
            if !queued.response.is_closed() {
                return Some(queued);
            }
        }
    }
}

async fn forward(queued: TunnelRequest, tunnel: Upgraded) -> hyper::Result<()> {
    let TunnelRequest {
        request,
        mut response,
    } = queued;
    let (mut agent, connection) = match dialler::handshake(Box::new(TokioIo::new(tunnel))).await {
        Ok(ready) => ready,
        Err(error) => {
            response.send(Err(TunnelRequestError::Failed(error))).ok();
            return Ok(());
        }
    };
    let exchange = async move {
        tokio::select! {
            responded = agent.send_request(request) => {
                response.send(responded.map_err(TunnelRequestError::Failed)).ok();
            }
            () = sleep(RESPONSE_TIMEOUT) => {
                response.send(Err(TunnelRequestError::TimedOut)).ok();
            }
            () = response.closed() => {}
        }
    };
    let (ended, ()) = tokio::join!(connection, exchange);
    ended
}

/// Accepts a tunnel from an agent.
///
/// # Errors
/// 403 for anyone but that agent, 400 if the request has no matching `Upgrade` header.
pub(crate) fn handle(
    context: &ApiContext,
    agent: &str,
    info: RequestInfo,
    request: &Request,
) -> Result<Response, StatusError> {
    // A tunnel receives the requests meant for the agent, so not even administrators may open one.
    let is_own = info
        .grant
        .certificate_user()
        .and_then(authorize::agent_name)
        == Some(agent);
    if !is_own {
        return Err(StatusError::forbidden_text(
            "only the agent itself may open its tunnel, using its client certificate",
        ));
    }
    let upgrade = ProtocolUpgrade::from_request(TUNNEL_PROTOCOL, request).ok_or_else(|| {
        StatusError::bad_request(format!(
            "a tunnel requires HTTP/1.1 with Upgrade: {TUNNEL_PROTOCOL}"
        ))
    })?;
    upgrade.enable_keepalive().map_err(StatusError::internal)?;
    let guard = context.reauthorizer.register(info.grant);
    let (tunnel, shutdown) = (context.agents.tunnels.open(agent), context.shutdown.clone());
    Ok(upgrade.accept(TUNNEL_PROTOCOL, move |upgraded| async move {
        tunnel.serve(upgraded, &guard, &shutdown).await;
    }))
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn concurrently_closed_tunnels_leave_no_registry_entry() {
        let tunnels = TunnelRegistry::default();
        for _ in 0..1_000 {
            let (one, other) = (tunnels.open("a1"), tunnels.open("a1"));
            assert!(tunnels.client_for("a1").is_some());
            thread::scope(|scope| {
                scope.spawn(|| drop(one));
                scope.spawn(|| drop(other));
            });
            assert!(tunnels.client_for("a1").is_none());
        }
    }
}
