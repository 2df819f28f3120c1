//! Withholds the offers on which a Mesos framework's last dropped launch would be dropped again. The framework
//! cannot learn from the reason, and would repeat the launch until its retries are used up.

use std::sync::Arc;

use stoa_manifests::duration::Span;

use super::{ExternalFrameworks, OfferRecipient};
use crate::allocator::accounts::Accounts;
use crate::ledger::Ledger;
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::{
    ColocatedRequest, HoldBypass, OfferedCapacity, PlacementObstacle, check_fit,
};
use crate::time::UnixMillis;

/// After this long, the framework may have other tasks to launch.
const REFUSAL_TTL: Span = Span::from_mins(10);

#[derive(Debug)]
pub(super) enum DroppedLaunch {
    /// A task that met an obstacle which offers do not show: inter-task affinity, or no Pod
    /// address.
    Task(Arc<CachedTask>),
    /// A task of any external framework, because it would not end before a reservation starts.
    Booked,
}

/// Whether a framework cannot see this obstacle in an offer.
const fn is_hidden(obstacle: &PlacementObstacle) -> bool {
    matches!(
        obstacle,
        PlacementObstacle::InterTaskAffinity(_)
            | PlacementObstacle::NoAddress(_)
            | PlacementObstacle::NoFreeGpu(_)
    )
}

impl ExternalFrameworks {
    /// Remembers a refused task, if its framework would launch it again on a like offer.
    pub(in crate::allocator) fn record_refusal(
        &mut self,
        task: &Arc<CachedTask>,
        obstacle: &PlacementObstacle,
        now: UnixMillis,
    ) {
        let is_mesos = task.mesos.is_some();
        let dropped = if let PlacementObstacle::Booked(..) = obstacle {
            DroppedLaunch::Booked
        } else if is_mesos && is_hidden(obstacle) {
            DroppedLaunch::Task(Arc::clone(task))
        } else {
            return;
        };
        let refusal = (dropped, now + REFUSAL_TTL);
        self.refused.insert(task.framework.clone(), refusal);
    }

    /// Whether the framework's last dropped launch would be dropped on this agent too.
    pub(in crate::allocator) fn would_refuse_again(
        &self,
        cache: &ObjectCache,
        accounts: &Accounts,
        to: &OfferRecipient,
        agent: &ObjectName,
        now: UnixMillis,
    ) -> bool {
        match self.refused.get(&to.framework.key) {
            // After an overrun booking, the agent is still offered. `round/grant.rs` reduces the
            // amount instead.
            None | Some((DroppedLaunch::Booked, _)) => false,
            Some((DroppedLaunch::Task(task), _)) => {
                obstacle_on(cache, &accounts.ledger, agent, &to.pool, task, now)
                    .as_ref()
                    .is_some_and(is_hidden)
            }
        }
    }

    /// Returns the agents that are withheld because of a dropped task, each with the obstacle there, and
    /// when that ends.
    pub(crate) fn withheld_agents<'a>(
        &self,
        (cache, ledger): (&'a ObjectCache, &Ledger),
        framework: &CachedFramework,
        now: UnixMillis,
    ) -> Option<(Vec<(&'a ObjectName, PlacementObstacle)>, UnixMillis)> {
        let (DroppedLaunch::Task(task), until) = self.refused.get(&framework.key)? else {
            return None;
        };
        let agents = cache.agents.iter().filter_map(|agent| {
            let obstacle = framework.all_pools().find_map(|pool| {
                obstacle_on(cache, ledger, &agent.name, pool, task, now).filter(is_hidden)
            });
            Some((&agent.name, obstacle?))
        });
        Some((agents.collect(), *until))
    }

    /// Whether a launch of the framework was dropped lately.
    pub(crate) fn has_refusal(&self, framework: &ObjectKey) -> bool {
        self.refused.contains_key(framework)
    }

    /// Whether the framework has lately tried to use booked capacity for a task that runs too long.
    pub(crate) fn overruns_bookings(&self, framework: &ObjectKey) -> bool {
        matches!(
            self.refused.get(framework),
            Some((DroppedLaunch::Booked, _))
        )
    }
}

/// Returns what keeps the task from an agent that is offered whole.
fn obstacle_on(
    cache: &ObjectCache,
    ledger: &Ledger,
    agent: &ObjectName,
    pool: &ObjectName,
    task: &Arc<CachedTask>,
    now: UnixMillis,
) -> Option<PlacementObstacle> {
    let member = ColocatedRequest::new(vec![task], None)?;
    let account = ledger.account(agent);
    let offered = OfferedCapacity {
        left: account.total().clone(),
        ..OfferedCapacity::default()
    };
    let mut request = member.placement(cache, cache.pools.get(pool)?, HoldBypass::NONE);
    request.offered = Some(&offered);
    check_fit(cache, cache.agents.get(agent)?, account, &request, now).err()
}
