//! `Preemptor`: evicts tasks so that pending tasks can run. Revocable tasks are evicted first, then
//! lower-priority tasks and tasks that use resources borrowed from another pool's guarantee.
//!
//! The preemptor considers only scheduling units (a task or a gang) that lack free capacity, not
//! those blocked by a limit or by fair sharing. Victims are chosen only if evicting them lets the
//! unit fit. Their capacity is then nominated: the ledger holds it for the unit until the unit is
//! placed. If a nomination fails, only the victims' runs are lost. Nominations are not persisted,
//! so a new leader searches again.

mod candidate;
mod messages;
mod nomination;
mod victim_policy;
mod victim_search;

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::{Preemption, Scheduler};

use crate::budgets::DisruptionBudgets;
use crate::effect::{EventRecord, QueuedWrite, WriteTag};
use crate::evict::evict;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{CachedFramework, CachedPool, ObjectKey, ObjectName, saturating_add};
use crate::object_cache::ObjectCache;
use crate::queue::{SchedulingQueue, SchedulingUnit, TaskClass};
use nomination::{Nomination, NominationState};
use victim_policy::{NominatedByPool, VictimPolicy};
use victim_search::{PreemptionPlan, VictimSearch, VictimSearchResult};

/// Minimum interval between passes, long enough for recent bindings and terminations to reach the
/// cache.
const PASS_INTERVAL_MS: u64 = 250;

/// Maximum victim searches per pass. Each visits a bounded number of agents, so a pass takes a few
/// milliseconds.
const SEARCHES_MAX: usize = 16;

/// Maximum number of victims being evicted at once. It is enough to free a rack, but small enough
/// that a wrongly set priority can still be corrected.
const VICTIMS_MAX: usize = 128;

/// Maximum concurrent nominations per class.
const NOMINATIONS_MAX: usize = 16;

/// Initial backoff for a task class whose search found no eligible victims. The backoff doubles
/// after each failed search.
const BACKOFF_MS: u64 = 1_000;

/// Maximum backoff.
const BACKOFF_MAX_MS: u64 = 60_000;

/// A nomination whose victims have terminated, so that the pending scheduling unit can now be
/// placed.
#[derive(Clone, Debug)]
pub struct ReadyNomination {
    /// The framework of the pending unit.
    pub framework: ObjectKey,
    /// The pending scheduling unit, as it was when the nomination was made.
    pub unit: SchedulingUnit,
    /// The nominated agents.
    pub agents: BTreeSet<ObjectName>,
}

/// Evicts tasks on behalf of pending scheduling units, and holds the freed capacity for those
/// units.
#[derive(Debug, Default)]
pub(crate) struct Preemptor {
    sequence: u64,
    nominations: BTreeMap<ObjectKey, Nomination>,
    /// Classes whose last search found no victims.
    failed: BTreeMap<(ObjectKey, TaskClass), FailedSearch>,
    /// The framework at which the next pass starts.
    resume_at: Option<ObjectKey>,
    next_pass_ms: u64,
    /// When a pass is due even if no event arrives.
    due_ms: Option<u64>,
}

/// Backoff state after a search that found no victims.
#[derive(Debug)]
struct FailedSearch {
    /// The values of `Ledger::stamp` and `ObjectCache::task_churn` when the search failed. While
    /// both are unchanged, a new search would fail too.
    fingerprint: (u64, u64),
    until_ms: u64,
    backoff_ms: u64,
}

/// The inputs, remaining budget and outputs of one pass.
struct PreemptionPass<'a> {
    cache: &'a ObjectCache,
    shares: &'a Shares,
    queue: &'a SchedulingQueue,
    now_ms: u64,
    /// Computed lazily, on the first search.
    budgets: Option<DisruptionBudgets>,
    searches: usize,
    writes: Vec<QueuedWrite>,
    records: Vec<EventRecord>,
}

/// Whether a ledger hold belongs to a preemption nomination instead of a reservation.
#[must_use]
pub(crate) fn is_nomination(hold: &ObjectKey) -> bool {
    hold.namespace.is_empty() && hold.name.starts_with("promise-")
}

impl Preemptor {
    /// Runs one pass: searches for victims on behalf of the scheduling units that lack free
    /// capacity. Returns the eviction writes and the Events.
    pub(crate) fn run_pass(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        shares: &Shares,
        queue: &SchedulingQueue,
        now_ms: u64,
    ) -> (Vec<QueuedWrite>, Vec<EventRecord>) {
        if now_ms < self.next_pass_ms {
            self.due_ms = Some(self.next_pass_ms);
            return (Vec::new(), Vec::new());
        }
        self.next_pass_ms = now_ms + PASS_INTERVAL_MS;
        self.due_ms = None;
        self.release_idle(cache, ledger, queue);
        let revocable = cache
            .by_rank()
            .next()
            .is_some_and(|(rank, _)| !rank.non_revocable);
        if !revocable && !cache.pools.iter().any(|pool| may_preempt(pool)) {
            self.failed.clear();
            return (Vec::new(), Vec::new());
        }
        let oldest_ms = now_ms.saturating_sub(BACKOFF_MAX_MS);
        self.failed
            .retain(|_, failed_search| failed_search.until_ms > oldest_ms);
        let mut pass = PreemptionPass {
            cache,
            shares,
            queue,
            now_ms,
            budgets: None,
            searches: SEARCHES_MAX,
            writes: Vec::new(),
            records: Vec::new(),
        };
        let first = self
            .resume_at
            .take()
            .unwrap_or_else(|| ObjectKey::new("", ""));
        let later = cache.frameworks.iter_from(&first);
        let earlier = cache.frameworks.iter().take_while(|f| f.key < first);
        for framework in later.chain(earlier) {
            let known = cache.scheduling_pool(framework);
            let pool = known.filter(|pool| {
                let builtin = framework.scheduler == Scheduler::Builtin;
                builtin
                    && (revocable
                        || pool.preemption != Preemption::Never
                        || shares.is_under_guarantee(&pool.name))
            });
            if let Some(pool) = pool
                && !self.preempt_for_framework(&mut pass, ledger, framework, pool)
            {
                self.resume_at = Some(framework.key.clone());
                self.wake_at(self.next_pass_ms);
                break;
            }
        }
        (pass.writes, pass.records)
    }

    /// Searches for victims for each of the framework's task classes that lacks free capacity.
    /// Returns false if the pass has reached its limit on searches or victims.
    fn preempt_for_framework(
        &mut self,
        pass: &mut PreemptionPass<'_>,
        ledger: &mut Ledger,
        framework: &CachedFramework,
        pool: &CachedPool,
    ) -> bool {
        let queue = pass.queue;
        for (class, waiting) in queue.blocked_by_capacity(&framework.key, NOMINATIONS_MAX) {
            let id = (framework.key.clone(), class.clone());
            let fingerprint = (ledger.stamp(), pass.cache.task_churn());
            if !self.should_search(&id, fingerprint, pass.now_ms) {
                continue;
            }
            let Some(unit) = queue.peek_unit(pass.cache, &framework.key, class) else {
                continue;
            };
            let units = if unit.tasks.len() > 1 { 1 } else { waiting };
            let nominated = self
                .nominations
                .values()
                .filter(|nomination| nomination.is_for(&id));
            for _ in nominated.count()..units {
                if pass.searches == 0 || self.victim_count() >= VICTIMS_MAX {
                    return false;
                }
                pass.searches -= 1;
                let (stopped, nominated) = (self.victim_keys(), self.nominated_by_pool());
                match search_victims(pass, ledger, &stopped, nominated, pool, &unit) {
                    VictimSearchResult::Plan(plan) => {
                        self.nominate(pass, ledger, &id, &pool.name, &unit, plan)
                    }
                    // The unit will fit shortly without any eviction.
                    VictimSearchResult::FitsSoon => {
                        self.wake_at(pass.now_ms + BACKOFF_MS);
                        break;
                    }
                    VictimSearchResult::NoVictims => {
                        self.back_off(id.clone(), fingerprint, pass.now_ms);
                        break;
                    }
                }
            }
        }
        true
    }

    /// Whether to search for victims for this class. False if nothing has changed since the last
    /// failed search, or if the backoff after that search has not expired.
    fn should_search(
        &mut self,
        id: &(ObjectKey, TaskClass),
        fingerprint: (u64, u64),
        now_ms: u64,
    ) -> bool {
        let Some(failed_search) = self.failed.get(id) else {
            return true;
        };
        if failed_search.fingerprint == fingerprint {
            return false;
        }
        let until_ms = failed_search.until_ms;
        if now_ms < until_ms {
            self.wake_at(until_ms);
        }
        now_ms >= until_ms
    }

    /// Backs off preemption for the class, because its unit did not fit in the freed capacity after
    /// all.
    pub(crate) fn record_failed_nomination(&mut self, nomination: &ReadyNomination, now_ms: u64) {
        let id = (nomination.framework.clone(), nomination.unit.class.clone());
        self.back_off(id, (0, 0), now_ms);
    }

    fn back_off(&mut self, id: (ObjectKey, TaskClass), fingerprint: (u64, u64), now_ms: u64) {
        let last = self.failed.get(&id);
        let backoff_ms = last.map_or(BACKOFF_MS, |last| (last.backoff_ms * 2).min(BACKOFF_MAX_MS));
        let failed_search = FailedSearch {
            fingerprint,
            until_ms: now_ms + backoff_ms,
            backoff_ms,
        };
        self.failed.insert(id, failed_search);
    }

    /// Evicts the victims and holds their capacity in the ledger.
    fn nominate(
        &mut self,
        pass: &mut PreemptionPass<'_>,
        ledger: &mut Ledger,
        id: &(ObjectKey, TaskClass),
        pool: &ObjectName,
        unit: &SchedulingUnit,
        plan: PreemptionPlan,
    ) {
        self.sequence += 1;
        let hold = ObjectKey::new("", &format!("promise-{}", self.sequence));
        let budgets = pass
            .budgets
            .get_or_insert_with(|| DisruptionBudgets::from_cache(pass.cache));
        for (victim, cause) in &plan.victims {
            let message = messages::eviction_message(unit, victim, *cause);
            let operations = evict(victim, *cause, &message, pass.now_ms);
            budgets.record_eviction(victim);
            let token = WriteTag::Evict(victim.key.clone());
            pass.writes.push(QueuedWrite::background(token, operations));
            pass.records
                .push(messages::victim_event(victim, *cause, &message));
        }
        pass.records.extend(messages::preemptor_event(unit, &plan));
        let nomination = Nomination::new(id, pool, unit, plan, pass.now_ms);
        nomination.add_holds(&hold, ledger);
        self.nominations.insert(hold, nomination);
    }

    /// Returns the nominations whose capacity is now free, and releases their holds. The caller
    /// must place these units before allocating anything else.
    pub(crate) fn take_ready(
        &mut self,
        cache: &ObjectCache,
        ledger: &mut Ledger,
        now_ms: u64,
    ) -> Vec<ReadyNomination> {
        let mut ready = Vec::new();
        self.nominations.retain(|hold, nomination| {
            let state = nomination.update_state(hold, cache, ledger, now_ms);
            if state == NominationState::Waiting {
                return true;
            }
            nomination.release(hold, ledger);
            ready.extend((state == NominationState::Ready).then(|| nomination.to_ready()));
            false
        });
        ready
    }

    /// Handles the result of an eviction. If it was rejected, the victim keeps running and the
    /// nomination fails.
    pub(crate) fn on_write_result(&mut self, tag: &WriteTag, ok: bool) {
        if let WriteTag::Evict(victim) = tag
            && !ok
        {
            for nomination in self.nominations.values_mut() {
                nomination.record_rejection(victim);
            }
        }
    }

    /// Returns the earliest time at which a pass is due or a nomination expires.
    #[must_use]
    pub(crate) fn next_ms(&self) -> Option<u64> {
        let ends = self.nominations.values().map(Nomination::next_ms);
        ends.chain(self.due_ms).min()
    }

    /// Whether a timer has expired.
    #[must_use]
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.next_ms().is_some_and(|at| at <= now_ms)
    }

    /// Returns the tasks that are being evicted on behalf of this class. The explainer lists them.
    pub(crate) fn victims_of(
        &self,
        framework: &ObjectKey,
        class: &TaskClass,
    ) -> impl Iterator<Item = &ObjectKey> {
        let nominations = self.nominations.values();
        let own = nominations.filter(move |nomination| nomination.is_for_class(framework, class));
        own.flat_map(Nomination::victims)
    }

    /// Releases the nominations whose class has no pending task left.
    fn release_idle(&mut self, cache: &ObjectCache, ledger: &mut Ledger, queue: &SchedulingQueue) {
        self.nominations.retain(|hold, nomination| {
            let waits = nomination.has_pending_task(cache, queue);
            if !waits {
                nomination.release(hold, ledger);
            }
            waits
        });
    }

    fn victim_keys(&self) -> BTreeSet<ObjectKey> {
        let victims = self.nominations.values().flat_map(Nomination::victims);
        victims.cloned().collect()
    }

    /// Returns the nominated resources by pool.
    fn nominated_by_pool(&self) -> NominatedByPool {
        let mut nominated = NominatedByPool::new();
        for nomination in self.nominations.values() {
            let sum = nominated.entry(nomination.pool.clone()).or_default();
            *sum = saturating_add(sum, &nomination.amount());
        }
        nominated
    }

    fn victim_count(&self) -> usize {
        self.nominations.values().map(|p| p.victims().count()).sum()
    }

    fn wake_at(&mut self, at_ms: u64) {
        let earliest = self.due_ms.map_or(at_ms, |due| due.min(at_ms));
        self.due_ms = Some(earliest);
    }
}

/// Whether the pool can ever cause preemption: by priority, or to reclaim a guarantee.
fn may_preempt(pool: &CachedPool) -> bool {
    pool.preemption != Preemption::Never || !pool.guarantees.is_zero()
}

fn search_victims(
    pass: &mut PreemptionPass<'_>,
    ledger: &Ledger,
    stopped: &BTreeSet<ObjectKey>,
    nominated: NominatedByPool,
    pool: &CachedPool,
    unit: &SchedulingUnit,
) -> VictimSearchResult {
    let Some(policy) = VictimPolicy::new(pass.cache, pass.shares, pool, unit, nominated) else {
        return VictimSearchResult::NoVictims;
    };
    let (cache, now_ms) = (pass.cache, pass.now_ms);
    let budgets = pass
        .budgets
        .get_or_insert_with(|| DisruptionBudgets::from_cache(cache));
    VictimSearch::new(cache, ledger, budgets, policy, stopped, now_ms).run(unit)
}
