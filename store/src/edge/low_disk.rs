//! Handles low disk space: logs it, and transfers leadership to a voter that has space.

use std::sync::Arc;
use std::time::Duration;

use log_throttle::LogThrottle;
use tokio::time::Instant;

use crate::edge::core::ReplicaCore;
use crate::edge::wal::pool::LogSpace;
use crate::item::NodeId;
use crate::wire::MemberChange;

const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Monitors the log's disk space until the replica stops.
pub(crate) async fn run(core: Arc<ReplicaCore>) {
    let mut space = core.space.clone();
    let mut logged = LogSpace::Ample;
    let mut throttle = LogThrottle::new();
    loop {
        let now = *space.borrow_and_update();
        if now != logged {
            log_level_change(now);
            logged = now;
        }
        if now == LogSpace::Ample {
            if space.changed().await.is_err() {
                return;
            }
            continue;
        }
        core.yield_leadership(&mut throttle).await;
        if matches!(
            tokio::time::timeout(RECHECK_INTERVAL, space.changed()).await,
            Ok(Err(_ended))
        ) {
            return;
        }
    }
}

fn log_level_change(space: LogSpace) {
    match space {
        LogSpace::Ample => tracing::info!("the log has disk space again"),
        LogSpace::Tight | LogSpace::Low => {
            tracing::warn!(
                ?space,
                "the disk is full: only writes that need no space are accepted until space is freed"
            );
        }
        LogSpace::Exhausted => {
            tracing::error!("the disk is full: this replica cannot write until space is freed");
        }
    }
}

impl ReplicaCore {
    /// Transfers leadership to a voter with free disk space, if there is one.
    async fn yield_leadership(&self, throttle: &mut LogThrottle) {
        if !self.leadership.borrow().is_local {
            return;
        }
        let Some(successor) = self.voter_with_space().await else {
            return;
        };
        if let Err(refusal) = self
            .apply_member_change(MemberChange::Transfer(successor))
            .await
            && throttle.observe((), Instant::now().into_std()).is_some()
        {
            let successor = self.name_of(successor);
            tracing::warn!(
                successor,
                ?refusal,
                "cannot transfer leadership to a voter with free disk space; retrying"
            );
        }
    }

    async fn voter_with_space(&self) -> Option<NodeId> {
        let voters: Vec<NodeId> = self.membership().voter_ids().collect();
        for id in voters.into_iter().filter(|id| *id != self.id) {
            if let Some((status, _)) = self.fetch_status(id).await
                && status.has_space
            {
                return Some(id);
            }
        }
        None
    }
}
