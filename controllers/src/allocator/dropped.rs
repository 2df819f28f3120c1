//! Withholds the offers on which a Mesos framework's last dropped launch would be dropped again. The framework
//! cannot learn from the reason, and would repeat the launch until its retries are used up.

use std::sync::Arc;

use super::Allocator;
use super::externals::ExternalOfferState;
use super::round::{AllocationRound, OfferRecipient};
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::placement::{
    ColocatedRequest, HoldBypass, OfferedCapacity, PlacementObstacle, check_fit,
};

/// After this long, the framework may have other tasks to launch.
const REFUSAL_MS: u64 = 600_000;

#[derive(Debug)]
pub(super) enum DroppedLaunch {
    /// A task, for something that its offer does not show.
    Task(Arc<CachedTask>),
    /// A group, although this pool had that many tasks left below its cap.
    BeyondCap(ObjectName, Option<usize>),
    /// A task of any external framework, because it would not end before a reservation starts.
    Booked,
}

const fn is_hidden(obstacle: &PlacementObstacle) -> bool {
    matches!(
        obstacle,
        PlacementObstacle::InterTaskAffinity(_) | PlacementObstacle::NoAddress(_)
    )
}

impl ExternalOfferState {
    /// Whether the framework has lately tried to use booked capacity for a task that runs too long.
    pub(super) fn overruns_bookings(&self, framework: &ObjectKey) -> bool {
        matches!(
            self.refused.get(framework),
            Some((DroppedLaunch::Booked, _))
        )
    }

    /// A launch shows that the framework can use what the cap leaves.
    pub(super) fn record_launch(&mut self, framework: &ObjectKey) {
        if let Some((DroppedLaunch::BeyondCap(..), _)) = self.refused.get(framework) {
            self.refused.remove(framework);
            self.revive(framework);
        }
    }
}

impl Allocator {
    /// Remembers a refused task, if its framework would launch it again on a like offer.
    pub(crate) fn record_refusal(
        &mut self,
        task: &Arc<CachedTask>,
        pool: &ObjectName,
        obstacle: &PlacementObstacle,
    ) {
        let is_mesos = task.mesos.is_some();
        let dropped = if let PlacementObstacle::Booked(..) = obstacle {
            DroppedLaunch::Booked
        } else if is_mesos && let PlacementObstacle::MaxRunning(_) = obstacle {
            DroppedLaunch::BeyondCap(pool.clone(), self.shares.tasks_below_cap(pool, |_| 0))
        } else if is_mesos && is_hidden(obstacle) {
            DroppedLaunch::Task(Arc::clone(task))
        } else {
            return;
        };
        let refusal = (dropped, self.now_ms + REFUSAL_MS);
        self.external_state
            .refused
            .insert(task.framework.clone(), refusal);
    }
}

impl AllocationRound<'_> {
    /// Whether the framework's last dropped launch would be dropped on this agent too.
    pub(super) fn would_refuse_again(&self, to: &OfferRecipient, agent: &ObjectName) -> bool {
        match self.allocator.external_state.refused.get(&to.framework.key) {
            None | Some((DroppedLaunch::Booked, _)) => false,
            Some((DroppedLaunch::Task(task), _)) => self
                .obstacle_on(agent, &to.pool, task)
                .as_ref()
                .is_some_and(is_hidden),
            Some((DroppedLaunch::BeyondCap(pool, before), _)) => {
                let left = self.allocator.shares.tasks_below_cap(pool, |_| 0);
                *pool == to.pool && left.is_some() && left <= *before
            }
        }
    }

    /// Returns what keeps the task from an agent that is offered whole.
    fn obstacle_on(
        &self,
        agent: &ObjectName,
        pool: &ObjectName,
        task: &Arc<CachedTask>,
    ) -> Option<PlacementObstacle> {
        let member = ColocatedRequest::new(vec![task], None)?;
        let account = self.allocator.ledger.account(agent);
        let offered = OfferedCapacity {
            left: account.total().clone(),
            ..OfferedCapacity::default()
        };
        let mut request =
            member.placement(self.cache, self.cache.pools.get(pool)?, HoldBypass::NONE);
        request.offered = Some(&offered);
        check_fit(
            self.cache,
            self.cache.agents.get(agent)?,
            account,
            &request,
            self.now_ms,
        )
        .err()
    }
}
