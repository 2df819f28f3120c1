//! Audit rule 5: a round gives no framework or pool more than one task above its water-filling
//! (weighted max-min fair) share.
//!
//! At each level of the pool tree, the allocations of all siblings rise in proportion to their
//! weights. Each starts at its previous allocation or its guarantee, and is capped by its demand or
//! limit. A pool's total is redistributed this way over its children and compared with their actual
//! allocations. The smallest share is served first, so an excess of more than one task is a
//! violation. The exception is if no sibling lacks a whole task, since past usage then decides.
//!
//! The rule applies only if all tasks are identical, so that they can be counted, and only shares
//! decide: no external frameworks, reservations, groups, ports, constraints, taints, bids or
//! preemption.

use std::collections::{BTreeMap, BTreeSet};

use stoa_controllers::core::ControllerCore;
use stoa_controllers::model::{CachedFramework, CachedPool, CachedTask, ObjectKey};
use stoa_controllers::queue::QueuePosition;
use stoa_manifests::kinds::{Preemption, QueuePolicy, Scheduler};
use stoa_manifests::resources::Resources;

use super::is_in_subtree;

/// Bisection steps for finding the water level.
const BISECTION_STEPS: usize = 60;

/// Returns the tasks with a pending binding.
pub(crate) fn pending_bindings(core: &ControllerCore) -> BTreeSet<ObjectKey> {
    if core.allocator.pending_bindings().is_empty() {
        return BTreeSet::new();
    }
    let keys = core.cache.tasks.iter().map(|task| &task.key);
    let in_flight = keys.filter(|key| core.allocator.pending_bindings().get(key).is_some());
    in_flight.cloned().collect()
}

/// Checks the fairness of the new bindings and returns the violations. `before` lists the tasks
/// whose binding was already pending before the round.
pub(crate) fn fairness_violations(
    core: &ControllerCore,
    before: &BTreeSet<ObjectKey>,
) -> Vec<String> {
    let after = pending_bindings(core);
    let given: BTreeSet<&ObjectKey> = after.difference(before).collect();
    if given.is_empty() || !only_shares_decide(core) {
        return Vec::new();
    }
    let Some(task_request) = uniform_request(core) else {
        return Vec::new();
    };
    // A guarantee of a resource that no task requests is never met, so the check does not apply.
    let guarantees = core.cache.pools.iter();
    let mut guarantees = guarantees.flat_map(|pool| pool.guarantees.scalars());
    if guarantees.any(|(resource, _)| task_request.get(resource).is_zero()) {
        return Vec::new();
    }
    let mut checker = FairnessChecker {
        core,
        task_request,
        participants: BTreeMap::new(),
        violations: Vec::new(),
    };
    for task in core.cache.tasks.iter() {
        checker.count_task(task, after.contains(&task.key), given.contains(&task.key));
    }
    checker.check_subtree("");
    checker.violations
}

/// Whether only shares, limits and guarantees determine the allocation.
fn only_shares_decide(core: &ControllerCore) -> bool {
    let cache = &core.cache;
    let plain_pool = |pool: &CachedPool| {
        pool.preemption == Preemption::Never
            && !pool.preempts_for_share
            && pool.weight_range_milli.is_none()
            && pool.max_running.is_none()
            && pool.policy != QueuePolicy::LimitedPrice
            && !pool.lends
            && pool.guarantees.scalars().count() < 2
            // A nested guarantee is served first regardless of its ancestors' shares, and lifts
            // them above theirs.
            && (pool.guarantees.is_zero() || !pool.name.contains('.'))
    };
    let plain_framework = |framework: &CachedFramework| {
        framework.scheduler == Scheduler::Builtin
            && framework.pools.is_empty()
            && framework.policy != Some(QueuePolicy::LimitedPrice)
            && !framework.meta.deleting
            && cache.pools.get(&framework.pool).is_some()
    };
    cache.reservations.is_empty()
        && cache.pools.iter().all(|pool| plain_pool(pool))
        && cache.frameworks.iter().all(|of| plain_framework(of))
        && cache.agents.iter().all(|agent| {
            agent.taints.is_empty() && agent.maintenance.is_empty() && agent.reserved.is_empty()
        })
}

/// Returns the resource request that all tasks have in common. Returns `None` if the tasks differ
/// or have other requirements.
fn uniform_request(core: &ControllerCore) -> Option<&Resources> {
    let tasks = core.cache.tasks.iter();
    let mut tasks = tasks.filter(|task| !task.state.is_terminal() || task.retries_now);
    let size = &tasks.next()?.shape.resources;
    let alike = |task: &CachedTask| {
        let shape = &task.shape;
        task.charged_resources() == size
            && shape.resources == *size
            && shape.ports.is_empty()
            && shape.constraints.is_empty()
            && shape.rules.is_none()
            && task.group.is_none()
            && task.eviction.is_none()
            && task.request_error.is_none()
            && !task.retries_now
            && core.cache.frameworks.get(&task.framework).is_some()
    };
    let all = core.cache.tasks.iter();
    let mut all = all.filter(|task| !task.state.is_terminal() || task.retries_now);
    (size.ports().is_empty() && all.all(|task| alike(task))).then_some(size)
}

/// One competitor for a fair share: a framework, a pool, or all frameworks directly in a pool taken
/// together. All amounts are numbers of tasks.
#[derive(Clone, Debug, Default)]
struct FairShareParticipant {
    name: String,
    weight: f64,
    /// Allocation before the round.
    before: f64,
    after: f64,
    /// Number of tasks that the participant would get with unlimited capacity: its demand, capped
    /// by limits.
    demand: f64,
    /// The guaranteed number of tasks. Any part that exceeds the demand is ignored.
    guaranteed: f64,
}

impl FairShareParticipant {
    fn new(name: String, weight: f64) -> Self {
        Self {
            name,
            weight,
            ..Self::default()
        }
    }

    /// Combines several participants into one.
    fn combine(name: String, weight: f64, parts: &[Self]) -> Self {
        let sum = |amount: fn(&Self) -> f64| -> f64 { parts.iter().map(amount).sum() };
        Self {
            before: sum(|part| part.before),
            after: sum(|part| part.after),
            demand: sum(|part| part.demand),
            guaranteed: sum(|part| part.guaranteed),
            ..Self::new(name, weight)
        }
    }

    /// Returns the starting allocation once guarantees are honoured.
    fn baseline(&self) -> f64 {
        self.before.max(self.guaranteed.min(self.demand))
    }
}

struct FairnessChecker<'a> {
    core: &'a ControllerCore,
    task_request: &'a Resources,
    participants: BTreeMap<ObjectKey, FairShareParticipant>,
    violations: Vec<String>,
}

impl FairnessChecker<'_> {
    fn count_task(&mut self, task: &CachedTask, binding_pending: bool, newly_bound: bool) {
        let holds = binding_pending || task.is_active();
        let position = self.core.queue.position(&task.key);
        let waits = !holds && matches!(position, Some(QueuePosition::Queued { .. }));
        let key = task.framework.clone();
        let name = format!("framework {key}");
        let participant = self.participants.entry(key);
        let participant = participant.or_insert_with(|| FairShareParticipant::new(name, 1.0));
        participant.after += f64::from(u8::from(holds));
        participant.before += f64::from(u8::from(holds && !newly_bound));
        participant.demand += f64::from(u8::from(holds || waits));
    }

    /// Checks fairness within the subtree of pool `name`. Returns the subtree's totals as one
    /// participant.
    fn check_subtree(&mut self, name: &str) -> FairShareParticipant {
        let cache = &self.core.cache;
        let homes = self.participants.iter().filter(|(key, _)| {
            let framework = cache.frameworks.get(*key);
            framework.is_some_and(|framework| *framework.pool == *name)
        });
        let own: Vec<FairShareParticipant> =
            homes.map(|(_, participant)| participant.clone()).collect();
        self.check_siblings(&own);
        // A pool's own frameworks compete with its children as one child of weight 1.
        let own = FairShareParticipant::combine(format!("the frameworks of {name}"), 1.0, &own);
        let mut level = vec![own];
        for child in self.children(name) {
            level.push(self.check_subtree(&child));
        }
        self.check_siblings(&level);
        let pool = self.core.cache.pools.get(name);
        let weight = pool.map_or(1_000, |pool| pool.weight_milli);
        let weight = f64::from(u32::try_from(weight).unwrap_or(u32::MAX)) / 1_000.0;
        let mut all = FairShareParticipant::combine(format!("pool {name}"), weight, &level);
        if let Some(pool) = pool {
            let guaranteed = self.guarantee_in_tasks(pool);
            all.guaranteed = all.guaranteed.max(guaranteed);
            all.demand = all.demand.min(self.limit_in_tasks(pool)).max(all.after);
        }
        all
    }

    /// Returns the names of the direct children of pool `above`, including children that have no
    /// pool object.
    fn children(&self, above: &str) -> BTreeSet<String> {
        let pools = self.core.cache.pools.iter();
        let below = pools.filter_map(|pool| {
            let rest = if above.is_empty() {
                &*pool.name
            } else if is_in_subtree(&pool.name, above) {
                pool.name.get(above.len() + 1..)?
            } else {
                return None;
            };
            let first = rest.split('.').next()?;
            Some(if above.is_empty() {
                first.to_owned()
            } else {
                format!("{above}.{first}")
            })
        });
        below.collect()
    }

    /// Returns the pool's limit as a number of tasks.
    fn limit_in_tasks(&self, pool: &CachedPool) -> f64 {
        let counts = self.task_request.scalars().filter_map(|(name, each)| {
            let limit = pool.limits.get(name)?;
            u32::try_from(limit / each.get()).ok()
        });
        counts.min().map_or(f64::INFINITY, f64::from)
    }

    /// Returns the pool's guarantee as a fractional number of tasks.
    fn guarantee_in_tasks(&self, pool: &CachedPool) -> f64 {
        let parts = pool.guarantees.scalars().map(|(name, guaranteed)| {
            let each = self.task_request.get(name);
            // A guarantee of an unused resource is never met, so the pool always goes first.
            if each.is_zero() {
                f64::INFINITY
            } else {
                milli_to_f64(guaranteed.get()) / milli_to_f64(each.get())
            }
        });
        parts.fold(0.0, f64::max)
    }

    /// Redistributes the siblings' total allocation by water-filling. Reports each sibling that was
    /// given more than one task above its resulting share.
    fn check_siblings(&mut self, level: &[FairShareParticipant]) {
        let total: f64 = level.iter().map(|participant| participant.after).sum();
        let guarantees: f64 = level.iter().map(FairShareParticipant::baseline).sum();
        // Guarantees come first. If the total does not cover them, no participant gets more than
        // its guarantee.
        let range = |participant: &FairShareParticipant| {
            if guarantees > total {
                (participant.before, participant.baseline())
            } else {
                (participant.baseline(), participant.demand)
            }
        };
        let participants: Vec<(f64, f64, f64)> = level
            .iter()
            .map(|participant| {
                let (min, max) = range(participant);
                (participant.weight, min, max)
            })
            .collect();
        let height = water_level(&participants, total);
        let dues = participants
            .iter()
            .map(|(weight, min, max)| allocation_at(*weight, *min, *max, height));
        if level
            .iter()
            .zip(dues)
            .all(|(participant, due)| participant.after > due - 0.999)
        {
            return;
        }
        for (participant, (weight, min, max)) in level.iter().zip(participants) {
            let due = allocation_at(weight, min, max, height);
            if participant.after > participant.before && participant.after > due + 1.001 {
                self.violations.push(format!(
                    "{} was given {} tasks and has {} now, where water-filling gives it {due:.2}",
                    participant.name,
                    participant.after - participant.before,
                    participant.after
                ));
            }
        }
    }
}

/// Converts thousandths to a float. Exact for the amounts used in scenarios.
fn milli_to_f64(milli: i64) -> f64 {
    f64::from(i32::try_from(milli / 1_000).unwrap_or(i32::MAX))
        + f64::from(i32::try_from(milli % 1_000).unwrap_or_default()) / 1_000.0
}

/// Returns a participant's allocation at this water level.
fn allocation_at(weight: f64, min: f64, max: f64, height: f64) -> f64 {
    (weight * height).min(max).max(min)
}

/// Returns the water level at which the allocations sum to `total`. Each participant is (weight,
/// minimum, maximum).
fn water_level(participants: &[(f64, f64, f64)], total: f64) -> f64 {
    let weights = participants.iter().map(|(weight, ..)| *weight);
    let lightest = weights.fold(f64::INFINITY, f64::min).max(0.001);
    let (mut low, mut high) = (0.0, total / lightest + 1.0);
    for _ in 0..BISECTION_STEPS {
        let middle = f64::midpoint(low, high);
        let parts = participants
            .iter()
            .map(|(w, min, max)| allocation_at(*w, *min, *max, middle));
        if parts.sum::<f64>() < total {
            low = middle;
        } else {
            high = middle;
        }
    }
    high
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn water_filling_follows_weights_between_allocation_and_demand() {
        for (participants, total, expected) in [
            (vec![(1.0, 0.0, 9.0), (3.0, 0.0, 9.0)], 8.0, [2.0, 6.0]),
            (vec![(1.0, 0.0, 9.0), (3.0, 0.0, 3.0)], 8.0, [5.0, 3.0]),
            (vec![(1.0, 5.0, 9.0), (3.0, 0.0, 9.0)], 8.0, [5.0, 3.0]),
            (vec![(1.0, 0.0, 2.0), (1.0, 0.0, 2.0)], 4.0, [2.0, 2.0]),
        ] {
            let height = water_level(&participants, total);
            let found = participants
                .iter()
                .map(|(w, min, max)| allocation_at(*w, *min, *max, height));
            for (found, expected) in found.zip(expected) {
                assert!(
                    (found - expected).abs() < 0.01,
                    "{participants:?} {found} {expected}"
                );
            }
        }
    }
}
