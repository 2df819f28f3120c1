//! Holds back the stop signal of an endpoint until no agent sends it new connections.

use std::time::Duration;

use stoa_network::local_endpoints::LocalEndpointState;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::{Kill, RunId, RunSpec, StopReason};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::ServiceNetwork;

/// The longest delay. Only the leader removes an endpoint, so this allows for its replacement.
const DELAY_MAX_MS: u64 = 30_000;

/// The longest wait for the other agents. One that is down or slow must not hold up every rollout.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(4);

/// The time that the last connections get to send their requests and to receive the responses.
const LINGER: Duration = Duration::from_millis(500);

impl ServiceNetwork {
    /// Returns true if a stop for this reason may have to wait. A failed run does not wait, and one
    /// that stops with its agent only if `delays_shutdown` is set.
    pub(crate) fn may_delay(&self, kill: Kill, delays_shutdown: bool) -> bool {
        let is_planned = matches!(kill.stop, StopReason::Requested | StopReason::SpecChanged)
            || (delays_shutdown && kill.stop == StopReason::AgentStopped);
        is_planned && !self.endpoints.borrow().is_empty()
    }

    /// Waits until all agents have removed the run from their Services, for at most half of its grace
    /// period. Returns at once if it is no endpoint.
    pub(crate) async fn wait_until_removed(&self, id: &RunId, spec: &RunSpec, kill: Kill) {
        let uid = spec.pod().map_or(id.uid(), |pod| &pod.uid);
        let margin_ms = spec.policy().kill_margin_ms;
        let grace_ms = kill.deadline_ms.saturating_sub(clock::now_ms() + margin_ms);
        let delay_ms = (grace_ms / 2).min(DELAY_MAX_MS);
        let removed = timeout(Duration::from_millis(delay_ms), self.removed(uid));
        if removed.await != Ok(true) && delay_ms > 0 {
            info!(run = %id, "not all agents have confirmed the endpoint's removal; stopping it anyway");
        }
    }

    /// Returns false if an agent has not confirmed the removal in time.
    async fn removed(&self, uid: &str) -> bool {
        let mut endpoints = self.endpoints.subscribe();
        loop {
            let state = endpoints.borrow_and_update().state(uid, clock::now_ms());
            match state {
                LocalEndpointState::Absent => return true,
                LocalEndpointState::Ready => _ = endpoints.changed().await,
                LocalEndpointState::RemovedAt(revision) => {
                    let all = self.exchange.wait_for_all(revision);
                    let is_confirmed = timeout(CONFIRMATION_TIMEOUT, all).await.is_ok();
                    sleep(LINGER).await;
                    return is_confirmed;
                }
            }
        }
    }
}
