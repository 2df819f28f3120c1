//! `Preemptor`: rescinds offers and evicts tasks so that pending tasks can run. `offer_victims.rs`
//! and `victim_policy.rs` say which may be taken for which.
//!
//! Victims are chosen only if evicting them lets a scheduling unit (a task or a gang) fit, on the
//! agents and under its pool's limits. Their capacity is then nominated: it is held for the unit
//! until the unit is placed. If a nomination fails, only the victims' runs are lost. Nominations
//! are not persisted: a new leader searches again, and counts on the victims that are still stopping.

mod backoff;
mod candidate;
mod external_demands;
mod idle_offers;
mod messages;
mod nomination;
mod offer_victims;
mod overtake;
mod ready;
mod rescind;
mod search;
mod successors;
mod victim_policy;
mod victim_search;

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;

pub(crate) use external_demands::ExternalDemands;
pub(crate) use victim_policy::{borrowed_by, may_preempt};
pub(crate) use victim_search::NoVictims;

use crate::budgets::DisruptionBudgets;
use crate::effect::{EventRecord, QueuedWrite, WriteTag};
use crate::evict::evict;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{CachedFramework, ObjectKey, ObjectName};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::queue::{SchedulingQueue, SchedulingUnit, TaskClass};
use crate::soft_holds::StarvationHolds;
use crate::time::UnixMillis;
use crate::tracked_offers::OfferIndex;
use backoff::{BACKOFF, FailedSearch};
use idle_offers::next_to_take;
use nomination::Nomination;
use offer_victims::SearchResult;
use successors::SuccessorHold;
use victim_policy::enables_preemption;
use victim_search::PreemptionPlan;

/// Minimum interval between passes, long enough for recent bindings and terminations to reach the
/// cache.
const PASS_INTERVAL: Span = Span::from_ms(250);

/// Maximum victim searches per pass. Each compares a bounded number of agents, so a pass takes a
/// few milliseconds.
const SEARCHES_MAX: usize = 16;

/// Maximum number of victims being evicted at once. It is enough to free a rack, but small enough
/// that a wrongly set priority can still be corrected.
const VICTIMS_MAX: usize = 128;

/// A nomination whose victims have terminated, so that the pending scheduling unit can now be
/// placed.
#[derive(Clone, Debug)]
pub(crate) struct ReadyNomination {
    /// The framework of the pending unit.
    pub framework: ObjectKey,
    /// The pool that will be charged.
    pub pool: ObjectName,
    /// The pending scheduling unit, as it was when the nomination was made.
    pub unit: SchedulingUnit,
    /// The nominated agent of each task. Empty if any agent will do.
    pub agents: BTreeMap<ObjectKey, ObjectName>,
    /// Whether tasks were evicted for the unit.
    pub has_victims: bool,
    /// Whether only offers were in its way, so that any agent will do as well.
    pub only_offers: bool,
    /// The holds of other pools' later nominations on its agents. It does not wait for their victims.
    pub later_holds: Vec<(ObjectName, ObjectKey)>,
}

/// Evicts tasks on behalf of pending scheduling units, and holds the freed capacity for those
/// units.
#[derive(Debug, Default)]
pub(crate) struct Preemptor {
    sequence: u64,
    nominations: BTreeMap<ObjectKey, Nomination>,
    /// The capacity that is kept for the successors of deleted Pods, by ledger hold.
    successors: BTreeMap<ObjectKey, SuccessorHold>,
    /// The class after which `rescind_for_blocked` resumes.
    rescind_cursor: Option<(ObjectKey, TaskClass)>,
    /// Classes whose last search found no victims.
    failed: BTreeMap<(ObjectKey, TaskClass), FailedSearch>,
    /// The framework at which the next pass starts.
    resume_at: Option<ObjectKey>,
    next_pass: UnixMillis,
    /// When a pass is due even if no event arrives.
    due_at: Option<UnixMillis>,
    /// Number of changes so far to pools and disruption budgets.
    policy_changes: u64,
    /// Whether the reason for which a search failed has changed.
    has_new_failure: bool,
}

/// The allocator's state, which a pass reads and adds nominations to.
#[derive(Debug)]
pub(crate) struct PreemptionContext<'a> {
    pub cache: &'a ObjectCache,
    pub ledger: &'a mut Ledger,
    pub shares: &'a mut Shares,
    pub starvation: &'a StarvationHolds,
    pub offers: &'a OfferIndex,
    pub queue: &'a SchedulingQueue,
    pub demands: &'a dyn ExternalDemands,
    pub now: UnixMillis,
}

impl PreemptionContext<'_> {
    /// Whether capacity is held for some unit, and some task has overrun held capacity.
    fn has_overruns(&self) -> bool {
        let mut overrun = self.cache.overrun_tasks(self.now);
        !self.starvation.units().is_empty() && overrun.next().is_some()
    }

    fn may_evict_overruns(&self, unit: &SchedulingUnit) -> bool {
        self.has_overruns() && self.starvation.holds_for(unit)
    }
}

/// The remaining budget and the outputs of one pass.
#[derive(Debug, Default)]
pub(crate) struct PreemptionPass {
    /// Computed lazily, on the first search.
    budgets: Option<DisruptionBudgets>,
    searches: usize,
    /// The evictions.
    pub writes: Vec<QueuedWrite>,
    /// The offers to rescind.
    pub offers: Vec<ObjectKey>,
    pub records: Vec<EventRecord>,
}

/// Returns the key of a ledger hold that keeps freed capacity for waiting work.
#[must_use]
pub(crate) fn nomination_hold(id: impl std::fmt::Display) -> ObjectKey {
    ObjectKey::new("", &format!("promise-{id}"))
}

/// Whether a ledger hold belongs to a preemption nomination instead of a reservation.
#[must_use]
pub(crate) fn is_nomination(hold: &ObjectKey) -> bool {
    hold.namespace.is_empty() && hold.name.starts_with("promise-")
}

impl Preemptor {
    /// Notes the changes that may let a failed search succeed although no capacity was freed.
    pub(crate) fn observe(&mut self, change: &CacheChange) {
        if matches!(change, CacheChange::Pool(_) | CacheChange::Budget(_))
            && !self.failed.is_empty()
        {
            self.policy_changes += 1;
            self.wake_at(self.next_pass);
        }
    }

    /// Runs one pass: searches for victims on behalf of the blocked scheduling units.
    pub(crate) fn run_pass(&mut self, context: &mut PreemptionContext<'_>) -> PreemptionPass {
        let cache = context.cache;
        let queue = context.queue;
        let mut pass = PreemptionPass::default();
        if context.now < self.next_pass {
            self.due_at = Some(self.next_pass);
            return pass;
        }
        self.next_pass = context.now + PASS_INTERVAL;
        self.due_at = None;
        let withdrawn = self
            .nominations
            .extract_if(.., |_, nomination| !nomination.is_wanted(context));
        withdrawn
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|(hold, nomination)| {
                nomination.release(&hold, context.ledger, context.shares)
            });
        // The capacity of the missing agents may be about to return.
        if cache.recovery.held_by(HoldScope::Cluster).is_some() {
            return pass;
        }
        self.due_at = if context.starvation.units().is_empty() {
            None
        } else {
            cache.next_overrun(context.now)
        };
        let is_open_to_all =
            cache.has_revocable() || !context.offers.is_empty() || context.has_overruns();
        if !is_open_to_all
            && !cache.has_any_pending_critical()
            && !cache.pools.iter().any(|pool| enables_preemption(pool))
        {
            self.failed.clear();
            return pass;
        }
        let is_served = |framework: &CachedFramework| {
            !framework.meta.deleting
                && cache.scheduling_pool(framework).is_some()
                && (is_open_to_all
                    || cache.has_pending_critical(&framework.key)
                    || framework.all_pools().any(|pool| may_preempt(cache, pool)))
        };
        self.failed.retain(|(framework, class), _| {
            queue.has_class(framework, class)
                && cache
                    .queued_framework(framework)
                    .is_some_and(|of| is_served(of))
        });
        let first = self.resume_at.take();
        let (earlier, later): (Vec<&ObjectKey>, Vec<&ObjectKey>) = queue
            .frameworks()
            .partition(|key| Some(*key) < first.as_ref());
        for framework in later
            .into_iter()
            .chain(earlier)
            .filter_map(|key| cache.queued_framework(key))
        {
            if context.demands.is_outdated(&framework.key) {
                self.wake_at(self.next_pass);
            } else if is_served(framework)
                && !self.preempt_for_framework(context, &mut pass, framework)
            {
                self.resume_at = Some(framework.key.clone());
                self.wake_at(self.next_pass);
                break;
            }
        }
        pass
    }

    /// Searches for victims for the units of each of the framework's blocked classes, in order.
    /// Returns false if the pass has reached its limit on searches or victims.
    fn preempt_for_framework<'a>(
        &mut self,
        context: &mut PreemptionContext<'a>,
        pass: &mut PreemptionPass,
        framework: &'a CachedFramework,
    ) -> bool {
        let cache = context.cache;
        let queue = context.queue;
        let now = context.now;
        let has_overruns = context.has_overruns();
        for class in queue.blocked_classes(&framework.key) {
            let id = (framework.key.clone(), class.clone());
            let fingerprint = context.fingerprint(self.policy_changes);
            let is_urgent =
                has_overruns && context.starvation.unit_in(&framework.key, class).is_some();
            if !self.should_search(&id, fingerprint, is_urgent, now) {
                continue;
            }
            // Of an external framework's class only some units wait, and the nominated ones need not be the first.
            let nominated = self.nominations_of(&framework.key, class).count();
            let mut wanted = queue
                .demand(&framework.key, class)
                .count()
                .saturating_sub(nominated);
            for unit in queue.peek_units(cache, &framework.key, class) {
                if wanted == 0 {
                    break;
                }
                if unit.tasks.iter().any(|task| self.is_nominated(&task.key)) {
                    continue;
                }
                if pass.searches >= SEARCHES_MAX || self.victims().count() >= VICTIMS_MAX {
                    return false;
                }
                let (found, unit) = self.search_sizes(context, pass, framework, unit);
                match found {
                    SearchResult::Plan(plan) => {
                        if self.failure_of(&id) != Some(&NoVictims::DidNotFit) {
                            self.failed.remove(&id);
                        }
                        self.nominate(context, pass, &framework.key, unit, plan);
                        wanted -= 1;
                    }
                    // The unit will fit shortly without any eviction.
                    SearchResult::FitsSoon => {
                        self.failed.remove(&id);
                        self.wake_at(now + BACKOFF);
                        break;
                    }
                    SearchResult::Failed(reason) => {
                        self.back_off(id.clone(), fingerprint, reason, now);
                        if !context.offers.is_empty() {
                            self.retry_by(&id, next_to_take(context, &framework.key, class));
                        }
                        break;
                    }
                }
            }
        }
        true
    }

    /// Rescinds the offers, evicts the victims, each group in one write, and holds their capacity.
    fn nominate(
        &mut self,
        context: &mut PreemptionContext<'_>,
        pass: &mut PreemptionPass,
        framework: &ObjectKey,
        unit: SchedulingUnit,
        plan: PreemptionPlan,
    ) {
        self.sequence += 1;
        let hold = nomination_hold(self.sequence);
        for (tasks, cause) in &plan.victims {
            let mut operations = Vec::new();
            for victim in tasks {
                let message = messages::eviction_message(&unit, victim, *cause);
                operations.extend(evict(victim, *cause, &message, context.now));
                pass.budgets
                    .iter_mut()
                    .for_each(|budgets| budgets.record_eviction(victim));
                pass.records
                    .push(messages::victim_event(victim, *cause, &message));
            }
            let tag = tasks
                .first()
                .map(|first| WriteTag::Evict(first.key.clone()));
            pass.writes
                .extend(tag.map(|tag| QueuedWrite::background(tag, operations)));
        }
        pass.offers.extend(plan.offers.iter().cloned());
        pass.records
            .extend(messages::preemptor_event(context.cache, &unit, &plan));
        let nomination = Nomination::new(framework, unit, plan, context.now);
        nomination.add_holds(&hold, context.ledger, context.shares);
        for earlier in self.nominations.values_mut() {
            earlier.record_later(&hold, &nomination);
        }
        self.nominations.insert(hold, nomination);
    }

    /// Fails the nomination whose victim keeps running, because its eviction was rejected.
    pub(crate) fn on_eviction_rejected(&mut self, victim: &ObjectKey) {
        for nomination in self.nominations.values_mut() {
            nomination.record_rejection(victim);
        }
    }

    /// Returns the earliest time at which a pass is due or a nomination expires.
    #[must_use]
    pub(crate) fn next_wake(&self) -> Option<UnixMillis> {
        let ends = self.nominations.values().map(Nomination::next_wake);
        let successors = self.successors.values().map(|hold| hold.until);
        ends.chain(successors).chain(self.due_at).min()
    }

    /// Whether a timer has expired.
    #[must_use]
    pub(crate) fn is_due(&self, now: UnixMillis) -> bool {
        self.next_wake().is_some_and(|at| at <= now)
    }

    /// Returns the nominated units of this class, each with its victims. The explainer lists them.
    pub(crate) fn nominations_of(
        &self,
        framework: &ObjectKey,
        class: &TaskClass,
    ) -> impl Iterator<Item = (&SchedulingUnit, impl Iterator<Item = &ObjectKey>)> {
        let own = self.nominations.values().filter(move |nomination| {
            nomination.target.framework == *framework && nomination.target.unit.class == *class
        });
        own.map(|nomination| (&nomination.target.unit, nomination.victims()))
    }

    /// Whether capacity is nominated for the task.
    #[must_use]
    pub(crate) fn is_nominated(&self, task: &ObjectKey) -> bool {
        self.nominations
            .values()
            .any(|nomination| nomination.target.agents.contains_key(task))
    }

    fn victims(&self) -> impl Iterator<Item = &ObjectKey> {
        self.nominations.values().flat_map(Nomination::victims)
    }

    fn wake_at(&mut self, at: UnixMillis) {
        let earliest = self.due_at.map_or(at, |due| due.min(at));
        self.due_at = Some(earliest);
    }
}
