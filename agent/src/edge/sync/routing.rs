//! Exchanges revisions through heartbeats: how far this agent's routing of Services has come, and
//! how far that of all agents has.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_manifests::wire::RoutingProgress;
use tokio::sync::watch;
use tokio::time::sleep;

/// The shortest interval between early heartbeats, also after a failed one.
const INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Shared by the heartbeat loop and the routing of Services.
#[derive(Debug, Default)]
pub(crate) struct RoutingExchange {
    state: watch::Sender<RoutingRevisions>,
    /// The interval between early heartbeats that the servers want.
    interval: Mutex<Duration>,
}

#[derive(Clone, Copy, Debug, Default)]
struct RoutingRevisions {
    /// This agent's revision. `None` until it has listed.
    own: Option<u64>,
    /// The revision in the last heartbeat.
    sent: Option<u64>,
    /// The lowest revision of all agents.
    all: u64,
    /// The number of stop signals that wait for `all`.
    waiters: usize,
}

/// Counts a waiter until it is dropped.
struct RoutingWaiter<'a>(&'a watch::Sender<RoutingRevisions>);

impl Drop for RoutingWaiter<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|state| state.waiters -= 1);
    }
}

impl RoutingExchange {
    /// Records the revision that this agent has reached.
    pub(crate) fn set_own(&self, revision: u64) {
        self.state.send_modify(|state| state.own = Some(revision));
    }

    /// Waits until all agents have reached `revision`.
    pub(crate) async fn wait_for_all(&self, revision: u64) {
        self.state.send_modify(|state| state.waiters += 1);
        let _waiter = RoutingWaiter(&self.state);
        self.wait_until(|state| state.all >= revision).await;
    }

    /// Waits until there is a reason to send a heartbeat ahead of its time.
    pub(super) async fn early_heartbeat(&self) {
        self.wait_until(|state| state.own != state.sent || state.waiters > 0)
            .await;
        let interval = *self.interval();
        sleep(interval.max(INTERVAL_MIN)).await;
    }

    /// Returns the revision for the next heartbeat.
    pub(super) fn take_own(&self) -> Option<u64> {
        self.state.send_modify(|state| state.sent = state.own);
        self.state.borrow().sent
    }

    /// Takes the response to a heartbeat that had a revision.
    pub(super) fn on_ack(&self, progress: RoutingProgress) {
        *self.interval() = Duration::from_millis(progress.interval_ms);
        self.state
            .send_modify(|state| state.all = progress.revision);
    }

    /// Slows down early heartbeats while no server responds.
    pub(super) fn on_failure(&self) {
        *self.interval() = Duration::from_millis(500);
    }

    async fn wait_until(&self, is_reached: impl FnMut(&RoutingRevisions) -> bool) {
        let _sender_is_alive = self.state.subscribe().wait_for(is_reached).await.is_ok();
    }

    fn interval(&self) -> MutexGuard<'_, Duration> {
        self.interval.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_waiter_causes_heartbeats_until_all_agents_have_its_revision() {
        let exchange = RoutingExchange::default();
        let progress = |revision| RoutingProgress {
            revision,
            interval_ms: 0,
        };
        exchange.set_own(7);
        exchange.early_heartbeat().await;
        assert_eq!(exchange.take_own(), Some(7));
        let mut waiting = Box::pin(exchange.wait_for_all(7));
        exchange.on_ack(progress(6));
        assert!(waiting.as_mut().now_or_never().is_none());
        exchange.early_heartbeat().await;
        exchange.on_ack(progress(7));
        waiting.await;
        assert_eq!(exchange.state.borrow().waiters, 0);
    }
}
