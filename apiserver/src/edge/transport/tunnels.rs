//! Reverse tunnels: connections that agents open to this server, so that it can send requests to
//! agents behind NAT.
//!
//! Every agent keeps one idle tunnel open. A tunnel carries a single request; the agent then opens
//! the next one. This avoids head-of-line blocking, and an idle tunnel needs no buffer (decision
//! 028). A tunnel that ends at another server is used through `relay.rs`.

pub(crate) mod relay;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::edge::auth::reauthorizer::ReauthorizationGuard;

/// Maximum number of requests that wait for one agent's tunnels. Each takes a few hundred bytes, and
/// a new tunnel arrives within milliseconds.
const WAITING_MAX: usize = 4_096;

/// How long an agent may take to replace a used tunnel. A quick response arrives before the next
/// one is open.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an idle tunnel may take to reach the request that waits for it.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(10);

type TunnelStream = TokioIo<Upgraded>;

/// The agents that have a tunnel to this server, or for which a request waits. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct TunnelRegistry(Arc<Mutex<HashMap<Box<str>, Weak<AgentTunnels>>>>);

/// The tunnels of one agent, and the requests that wait for them.
#[derive(Debug)]
pub(crate) struct AgentTunnels {
    registry: TunnelRegistry,
    name: Box<str>,
    /// Senders wait in the order of their arrival, and leave nothing behind if they give up.
    queue: mpsc::Sender<oneshot::Sender<ClaimedTunnel>>,
    receiver: AsyncMutex<mpsc::Receiver<oneshot::Sender<ClaimedTunnel>>>,
    waiting: Semaphore,
    counts: Mutex<TunnelCounts>,
    /// Held by the one request that searches the other servers.
    last_search: AsyncMutex<Option<relay::FailedTunnelSearch>>,
}

#[derive(Debug, Default)]
struct TunnelCounts {
    /// Tunnels that are idle, in use, or were used a moment ago.
    open: usize,
    idle: usize,
    /// Until when the agent's next tunnel is expected at this server.
    replacement_due: Option<Instant>,
}

/// A tunnel that is reserved for one request. It is idle again if it is dropped unused.
#[derive(Debug)]
pub(crate) struct ClaimedTunnel(Option<(TunnelStream, TunnelLease)>);

/// Keeps a used tunnel counted as a connection of this server, until it is dropped.
#[derive(Debug)]
pub(crate) struct TunnelLease(oneshot::Sender<TunnelStream>);

/// The agent's request queue is full.
#[derive(Debug, thiserror::Error)]
#[error("too many requests are queued for it")]
pub(crate) struct TunnelQueueFull;

/// An open tunnel.
pub(crate) struct RegisteredTunnel {
    agent: Arc<AgentTunnels>,
    /// Whether the agent dialled this server's own address. Through a load balancer, its next
    /// tunnel can arrive at any server.
    is_direct: bool,
    is_idle: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl TunnelRegistry {
    /// Returns true if the agent has a tunnel to this server, idle or not.
    pub(crate) fn is_connected(&self, agent: &str) -> bool {
        // Dropping the entry locks the registry, so it must outlive the guard.
        let found = lock(&self.0).get(agent).and_then(Weak::upgrade);
        found.is_some_and(|tunnels| tunnels.is_connected())
    }

    /// Returns the agent's entry, which exists for as long as anything holds it.
    pub(crate) fn entry(&self, agent: &str) -> Arc<AgentTunnels> {
        let mut all = lock(&self.0);
        if let Some(found) = all.get(agent).and_then(Weak::upgrade) {
            return found;
        }
        let (queue, receiver) = mpsc::channel(1);
        let created = Arc::new(AgentTunnels {
            registry: self.clone(),
            name: agent.into(),
            queue,
            receiver: AsyncMutex::new(receiver),
            waiting: Semaphore::new(WAITING_MAX),
            counts: Mutex::default(),
            last_search: AsyncMutex::default(),
        });
        all.insert(agent.into(), Arc::downgrade(&created));
        created
    }
}

impl Drop for AgentTunnels {
    fn drop(&mut self) {
        let mut all = lock(&self.registry.0);
        // Another thread may have replaced the entry already.
        if all.get(&self.name).is_some_and(|it| it.strong_count() == 0) {
            all.remove(&self.name);
        }
    }
}

impl AgentTunnels {
    /// Waits for the next idle tunnel to this server, however long that takes.
    ///
    /// # Errors
    /// Too many requests are waiting.
    pub(crate) async fn claim(&self) -> Result<ClaimedTunnel, TunnelQueueFull> {
        let permit = self.waiting.try_acquire();
        let _permit = permit.map_err(|_none| TunnelQueueFull)?;
        loop {
            let (sender, claimed) = oneshot::channel();
            // This holds the receiver, so the channel is open.
            self.queue.send(sender).await.ok();
            if let Ok(tunnel) = claimed.await {
                return Ok(tunnel);
            }
        }
    }

    /// Completes once no tunnel is idle at this server, or about to arrive at it.
    pub(crate) async fn none_expected(&self) {
        while let Some(due) = self.expected_until(Instant::now()) {
            sleep_until(due).await;
        }
    }

    fn expected_until(&self, now: Instant) -> Option<Instant> {
        let counts = lock(&self.counts);
        let handover = (counts.idle > 0).then(|| now + HANDOVER_TIMEOUT);
        handover.or(counts.replacement_due.filter(|due| *due > now))
    }

    pub(crate) fn is_connected(&self) -> bool {
        lock(&self.counts).open > 0
    }

    pub(crate) fn has_idle(&self) -> bool {
        lock(&self.counts).idle > 0
    }

    /// Returns the next request that is still waiting.
    async fn next_request(&self) -> Option<oneshot::Sender<ClaimedTunnel>> {
        let mut receiver = self.receiver.lock().await;
        loop {
            let request = receiver.recv().await?;
            if !request.is_closed() {
                return Some(request);
            }
        }
    }
}

impl ClaimedTunnel {
    /// Uses up the tunnel.
    pub(crate) fn into_parts(mut self) -> (TunnelStream, TunnelLease) {
        self.0.take().expect("only this method and `drop` empty it")
    }
}

impl Drop for ClaimedTunnel {
    fn drop(&mut self) {
        if let Some((stream, TunnelLease(owner))) = self.0.take() {
            // At shutdown, the owner is gone and the tunnel closes.
            owner.send(stream).ok();
        }
    }
}

impl RegisteredTunnel {
    pub(crate) fn new(agent: Arc<AgentTunnels>, is_direct: bool) -> Self {
        lock(&agent.counts).open += 1;
        let mut tunnel = Self {
            agent,
            is_direct,
            is_idle: false,
        };
        tunnel.mark_idle();
        tunnel
    }

    /// Offers the tunnel to the waiting requests, until one has used it or it ends.
    pub(crate) async fn serve(mut self, mut stream: TunnelStream, guard: &ReauthorizationGuard) {
        loop {
            let request = tokio::select! {
                biased;
                // An agent sends nothing before a request, so this is the end of the connection.
                _ended = stream.read_u8() => None,
                () = guard.revoked() => None,
                request = self.agent.next_request() => request,
            };
            let Some(request) = request else { return };
            self.mark_claimed();
            let (owner, returned) = oneshot::channel();
            let claimed = ClaimedTunnel(Some((stream, TunnelLease(owner))));
            // If the request has just given up, this drops the claim.
            request.send(claimed).ok();
            match returned.await {
                Ok(unused) => stream = unused,
                Err(_used) => return sleep(REPLACEMENT_TIMEOUT).await,
            }
            self.mark_idle();
        }
    }

    fn mark_idle(&mut self) {
        self.is_idle = true;
        lock(&self.agent.counts).idle += 1;
    }

    fn mark_claimed(&mut self) {
        self.is_idle = false;
        let mut counts = lock(&self.agent.counts);
        counts.idle -= 1;
        if self.is_direct {
            counts.replacement_due = Some(Instant::now() + REPLACEMENT_TIMEOUT);
        }
    }
}

impl Drop for RegisteredTunnel {
    fn drop(&mut self) {
        let mut counts = lock(&self.agent.counts);
        counts.open -= 1;
        counts.idle -= usize::from(self.is_idle);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn concurrently_closed_tunnels_leave_no_registry_entry() {
        let tunnels = TunnelRegistry::default();
        let open = || RegisteredTunnel::new(tunnels.entry("a1"), true);
        for _ in 0..1_000 {
            let one = open();
            let other = open();
            assert!(tunnels.is_connected("a1"));
            thread::scope(|scope| {
                scope.spawn(|| drop(one));
                scope.spawn(|| drop(other));
            });
            assert!(lock(&tunnels.0).is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_direct_tunnel_is_replaced_at_the_same_server() {
        for (is_direct, expected) in [(true, REPLACEMENT_TIMEOUT), (false, Duration::ZERO)] {
            let agent = TunnelRegistry::default().entry("a1");
            let mut tunnel = RegisteredTunnel::new(Arc::clone(&agent), is_direct);
            let started = Instant::now();
            assert!(agent.expected_until(started).is_some());
            tunnel.mark_claimed();
            agent.none_expected().await;
            assert_eq!(started.elapsed(), expected);
        }
    }
}
