//! `Nomination`: capacity held for a pending scheduling unit while the victims of its preemption
//! terminate.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use super::victim_search::PreemptionPlan;
use super::{PreemptionContext, ReadyNomination};
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{CachedTask, ObjectKey, ObjectName, ReservationHold};
use crate::time::UnixMillis;

use crate::placement::{ColocatedRequest, HoldBypass, check_agent};
use crate::queue::SchedulingUnit;
use crate::tracked_offers::TrackedOffer;

/// Maximum time to wait for the victims to terminate. A victim may use its full grace period, but
/// after this long its agent is probably broken, and another agent should be tried.
const VICTIM_TIMEOUT: Span = Span::from_mins(10);

/// Maximum time to wait for the ledger to show the freed capacity once the victims are gone. After
/// this long, other tasks are assumed to have taken the capacity.
const CAPACITY_TIMEOUT: Span = Span::from_secs(5);

/// The state of a nomination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NominationState {
    /// The capacity is not free yet.
    Waiting,
    /// The capacity is free.
    Ready,
    /// The nomination failed or expired.
    Failed,
}

/// Capacity held for a unit, and the victims that must terminate first.
#[derive(Debug)]
pub(super) struct Nomination {
    /// The unit that gets the capacity, even if others of its class are ahead of it by then.
    pub(super) target: ReadyNomination,
    /// The resources held on each agent.
    needed: BTreeMap<ObjectName, Resources>,
    /// See [`HoldBypass::leaves_at`].
    leaves_at: Option<UnixMillis>,
    victims: Vec<Arc<CachedTask>>,
    /// Tasks that were terminating already, and whose capacity the unit may need too.
    awaited: Vec<Arc<CachedTask>>,
    /// The tasks that must leave because of an anti-affinity.
    conflicts: Vec<Arc<CachedTask>>,
    /// The offers that are rescinded for the unit.
    offers: Vec<ObjectKey>,
    until: UnixMillis,
    /// Whether the victims and the awaited tasks have terminated.
    all_gone: bool,
    /// Whether a victim's eviction was rejected.
    eviction_rejected: bool,
}

impl Nomination {
    pub(super) fn new(
        framework: &ObjectKey,
        unit: SchedulingUnit,
        plan: PreemptionPlan,
        now: UnixMillis,
    ) -> Self {
        let is_free = plan.victims.is_empty() && plan.awaited.is_empty() && plan.offers.is_empty();
        Self {
            target: ReadyNomination {
                framework: framework.clone(),
                pool: plan.pool,
                unit,
                agents: plan.agents,
                later_holds: Vec::new(),
                only_offers: !plan.offers.is_empty()
                    && plan.victims.is_empty()
                    && plan.awaited.is_empty(),
                // An earlier leader may have evicted the tasks that it waits for.
                has_victims: !plan.victims.is_empty()
                    || plan.awaited.iter().any(|task| task.is_evicting()),
            },
            needed: plan.needed,
            leaves_at: plan.leaves_at,
            victims: plan
                .victims
                .into_iter()
                .flat_map(|(tasks, _)| tasks)
                .collect(),
            awaited: plan.awaited,
            conflicts: plan.conflicts,
            offers: plan.offers,
            until: if is_free { now } else { now + VICTIM_TIMEOUT },
            all_gone: false,
            eviction_rejected: false,
        }
    }

    pub(super) fn is_on(&self, agent: &ObjectName) -> bool {
        self.needed.contains_key(agent)
    }

    /// Notes a new nomination. Another pool could otherwise delay this one by a grace period with each.
    pub(super) fn record_later(&mut self, hold: &ObjectKey, later: &Self) {
        if later.target.pool != self.target.pool {
            let shared = self.needed.keys().filter(|agent| later.is_on(agent));
            self.target
                .later_holds
                .extend(shared.map(|agent| (agent.clone(), hold.clone())));
        }
    }

    /// Whether it only waits for offers to be rescinded, on behalf of this framework.
    pub(super) fn rescinds_for(&self, framework: &ObjectKey) -> bool {
        self.target.framework == *framework && self.target.only_offers
    }

    pub(super) fn victims(&self) -> impl Iterator<Item = &ObjectKey> {
        self.victims.iter().map(|task| &task.key)
    }

    pub(super) fn next_wake(&self) -> UnixMillis {
        self.until
    }

    /// Whether all tasks of the unit are still pending with the same request, and their agents can
    /// still take them.
    pub(super) fn is_wanted(&self, context: &PreemptionContext<'_>) -> bool {
        let PreemptionContext {
            cache,
            ledger,
            queue,
            now,
            ..
        } = context;
        let ReadyNomination {
            framework, unit, ..
        } = &self.target;
        if queue.has_class(framework, &unit.class)
            && queue.demand(framework, &unit.class).count() == 0
        {
            return false;
        }
        let is_usable = |task: &Arc<CachedTask>| {
            let agent = cache.agents.get(self.target.agents.get(&task.key)?)?;
            let member = ColocatedRequest::new(vec![task], None)?;
            let request =
                member.placement(cache, cache.pools.get(&self.target.pool)?, HoldBypass::NONE);
            check_agent(agent, ledger.account(&agent.name), &request, *now).ok()
        };
        self.target.unit.tasks.iter().all(|task| {
            let now = cache.queued_task(&task.key);
            now.is_some_and(|now| {
                now.is_pending()
                    && (now.shape.id, &now.framework) == (task.shape.id, &task.framework)
            }) && is_usable(task).is_some()
        })
    }

    /// Holds the capacity on the agents and under the pool's limits. The ledger holds have an empty
    /// pool name, so that no pool can use them as its own reservation.
    pub(super) fn add_holds(&self, hold: &ObjectKey, ledger: &mut Ledger, shares: &mut Shares) {
        for (agent, resources) in &self.needed {
            let held = ReservationHold {
                nominee_leaves_at: self.leaves_at.unwrap_or(UnixMillis::NEVER),
                ..ReservationHold::for_no_pool(resources.clone())
            };
            ledger.set_hold(agent, hold, Some(held));
        }
        shares.nominate(&self.target.pool, &self.target.unit.total(), true);
        self.set_anti_affinity(ledger, true);
    }

    /// Removes the holds.
    pub(super) fn release(&self, hold: &ObjectKey, ledger: &mut Ledger, shares: &mut Shares) {
        for agent in self.needed.keys() {
            ledger.set_hold(agent, hold, None);
        }
        shares.nominate(&self.target.pool, &self.target.unit.total(), false);
        self.set_anti_affinity(ledger, false);
    }

    /// The agent may have capacity to spare, so a hold would not keep a victim's replacement off it.
    fn set_anti_affinity(&self, ledger: &mut Ledger, applies: bool) {
        if self.conflicts.is_empty() {
            return;
        }
        for task in &self.target.unit.tasks {
            if let Some(agent) = self.target.agents.get(&task.key) {
                ledger.set_nominated(agent, task, applies);
            }
        }
    }

    /// Records that the eviction of this task was rejected.
    pub(super) fn record_rejection(&mut self, victim: &ObjectKey) {
        if self.victims().any(|known| known == victim) {
            self.eviction_rejected = true;
            self.until = UnixMillis::EPOCH;
        }
    }

    pub(super) fn update_state(
        &mut self,
        hold: &ObjectKey,
        context: &PreemptionContext<'_>,
    ) -> NominationState {
        let cache = context.cache;
        let now = context.now;
        let ledger = &*context.ledger;
        let shares = &*context.shares;
        if self.eviction_rejected {
            return NominationState::Failed;
        }
        let runs = |run: &Arc<CachedTask>| {
            let task = cache.tasks.get(&run.key);
            task.is_some_and(|task| {
                task.is_active() && task.meta.uid == run.meta.uid && task.attempt == run.attempt
            })
        };
        let is_open = |key: &ObjectKey| {
            context
                .offers
                .get(key)
                .is_some_and(TrackedOffer::may_be_accepted)
        };
        let victims_gone = !self.victims.iter().any(runs) && !self.offers.iter().any(is_open);
        if victims_gone && !self.all_gone && !self.awaited.iter().any(runs) {
            self.all_gone = true;
            // An offer releases its charge as it closes, unless it was accepted in time.
            self.until = now
                + if self.target.only_offers {
                    Span::ZERO
                } else {
                    CAPACITY_TIMEOUT
                };
        }
        let free = |(agent, capacity): (&ObjectName, &Resources)| {
            let account = ledger
                .get(agent)
                .map(|account| account.with_hold(hold, None));
            account.is_some_and(|mut account| {
                for (_, later) in self.target.later_holds.iter().filter(|(on, _)| on == agent) {
                    account = account.with_hold(later, None);
                }
                // A fixed port outside the agent's range is never among its free resources.
                let mut needed = capacity.clone();
                needed.set_ports(capacity.ports().intersection(account.total().ports()));
                let booked = account.booked(account.leaves_with_nominees(self.leaves_at));
                account
                    .free(&None)
                    .saturating_sub(&booked)
                    .contains(&needed)
            })
        };
        let within_limits =
            || shares.is_nominated_within_limits(&self.target.pool, &self.target.unit.total());
        let has_conflict = self
            .conflicts
            .iter()
            .any(|task| ledger.counts_for_affinity(task));
        if victims_gone && !has_conflict && self.needed.iter().all(free) && within_limits() {
            NominationState::Ready
        } else if now >= self.until {
            NominationState::Failed
        } else {
            NominationState::Waiting
        }
    }
}
