//! Transfers the leadership before a planned stop, and away from a replica that should not lead.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use stoa_log_throttle::LogThrottle;
use tokio::time::Instant;

use crate::edge::core::ReplicaCore;
use crate::item::NodeId;
use crate::leader_choice::LeadershipObstacles;
use crate::wire::MemberChange;

const INTERVAL: Duration = Duration::from_secs(1);

/// A transfer that fails interrupts the writes, so its repetitions get ever rarer, up to this delay.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Timeout for transferring leadership before a planned stop.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Logs this replica's obstacles, and hands over while it has any, until the replica stops.
pub(crate) async fn run(core: Arc<ReplicaCore>) {
    let mut throttle = LogThrottle::new();
    let mut backoff = INTERVAL;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let own = core.obstacles();
        log_obstacles(own, &mut throttle);
        let Some((successor, _)) = core.successor().filter(|(_, theirs)| *theirs < own) else {
            backoff = INTERVAL;
            continue;
        };
        let name = core.name_of(successor);
        match core
            .apply_member_change(MemberChange::Transfer(successor))
            .await
        {
            Ok(_) => tracing::info!(successor = name, "transferred the leadership"),
            Err(refusal) => {
                tracing::warn!(successor = name, ?refusal, "cannot transfer the leadership");
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }
}

fn log_obstacles(own: LeadershipObstacles, throttle: &mut LogThrottle<LeadershipObstacles>) {
    let now = Instant::now().into_std();
    if own == LeadershipObstacles::default() {
        if throttle.clear(now).is_some() {
            tracing::info!("this server can lead again");
        }
    } else if throttle.observe(own, now).is_some() {
        let reasons = Vec::from_iter(own.reasons()).join(", ");
        tracing::warn!(
            reasons,
            "this server leaves the leadership to a healthier one"
        );
    }
}

impl ReplicaCore {
    pub(crate) async fn hand_over_before_stop(&self) {
        let Some((successor, _)) = self.successor() else {
            return;
        };
        let transfer = self.apply_member_change(MemberChange::Transfer(successor));
        if !matches!(
            tokio::time::timeout(TRANSFER_TIMEOUT, transfer).await,
            Ok(Ok(_))
        ) {
            let successor = self.name_of(successor);
            tracing::warn!(
                successor,
                "leadership could not be handed over before the stop"
            );
        }
    }

    /// If this replica leads, returns the most up-to-date of the responding voters with the least
    /// obstacles.
    fn successor(&self) -> Option<(NodeId, LeadershipObstacles)> {
        if !self.leadership.borrow().is_local {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let candidates = metrics.membership_config.voter_ids().filter_map(|id| {
            let matched = metrics.replication.as_ref()?.get(&id).copied().flatten()?;
            Some((self.conditions.peer(id)?.obstacles, Reverse(matched), id))
        });
        candidates.min().map(|(obstacles, _, id)| (id, obstacles))
    }
}
