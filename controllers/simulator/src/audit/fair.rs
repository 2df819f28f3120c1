//! Audit rule 5: a round gives no framework or pool more than one task above its water-filling
//! (weighted max-min fair) share.
//!
//! At each level of the pool tree, the allocations of all siblings rise in proportion to their
//! weights. Each starts at its previous allocation or its guarantee, and is capped by its demand or
//! limit. A pool's total is redistributed this way over its children and compared with their actual
//! allocations. The smallest share is served first, so an excess of more than one task is a
//! violation. Shortfalls need no check, because the total is the same.
//!
//! The rule applies only if all tasks are identical, so that they can be counted, and only shares
//! decide: no external frameworks, reservations, groups, ports, constraints, taints, bids or
//! preemption.

use std::collections::{BTreeMap, BTreeSet};

use controllers::core::ControllerCore;
use controllers::model::{CachedFramework, CachedPool, CachedTask, ObjectKey};
use controllers::queue::QueuePosition;
use manifests::kinds::{Preemption, QueuePolicy, Scheduler};
use manifests::resources::Resources;

use super::is_below;

/// Bisection steps for finding the water level.
const HALVINGS: usize = 60;

/// Returns the tasks with a pending binding.
pub(crate) fn in_flight(core: &ControllerCore) -> BTreeSet<ObjectKey> {
    if core.allocator.pending_bindings.is_empty() {
        return BTreeSet::new();
    }
    let keys = core.cache.tasks.iter().map(|task| &task.key);
    let in_flight = keys.filter(|key| core.allocator.pending_bindings.get(key).is_some());
    in_flight.cloned().collect()
}

/// Checks the fairness of the bindings made since `before`. Returns the violations.
pub(crate) fn fairness_violations(
    core: &ControllerCore,
    before: &BTreeSet<ObjectKey>,
) -> Vec<String> {
    let after = in_flight(core);
    let given: BTreeSet<&ObjectKey> = after.difference(before).collect();
    if given.is_empty() || !shares_decide(core) {
        return Vec::new();
    }
    let Some(size) = size(core) else {
        return Vec::new();
    };
    // A guarantee of a resource that no task requests is never met, so the check does not apply.
    let guarantees = core.cache.pools.iter();
    let mut guarantees = guarantees.flat_map(|pool| pool.guarantees.scalars());
    if guarantees.any(|(resource, _)| size.get(resource).is_zero()) {
        return Vec::new();
    }
    let mut judge = FairnessChecker {
        core,
        size,
        participants: BTreeMap::new(),
        faults: Vec::new(),
    };
    for task in core.cache.tasks.iter() {
        judge.count(task, after.contains(&task.key), given.contains(&task.key));
    }
    judge.check_subtree("");
    judge.faults
}

/// Whether only shares, limits and guarantees determine the allocation.
fn shares_decide(core: &ControllerCore) -> bool {
    let cache = &core.cache;
    let plain_pool = |pool: &CachedPool| {
        pool.preemption == Preemption::Never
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

/// Returns the request of each task, if all tasks are identical and have no other requirements.
fn size(core: &ControllerCore) -> Option<&Resources> {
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
            && task.fault.is_none()
            && !task.retries_now
            && core.cache.frameworks.get(&task.framework).is_some()
    };
    let all = core.cache.tasks.iter();
    let mut all = all.filter(|task| !task.state.is_terminal() || task.retries_now);
    (size.ports().is_empty() && all.all(|task| alike(task))).then_some(size)
}

/// A framework, a pool, or a pool's own frameworks as one. All amounts are numbers of tasks.
#[derive(Clone, Debug, Default)]
struct FairShareParticipant {
    name: String,
    weight: f64,
    /// Allocation before the round.
    had: f64,
    has: f64,
    /// Allocation with unlimited capacity: the demand, capped by limits.
    most: f64,
    /// The guarantee, which counts only up to the demand.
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
    fn of(name: String, weight: f64, parts: &[Self]) -> Self {
        let sum = |amount: fn(&Self) -> f64| -> f64 { parts.iter().map(amount).sum() };
        Self {
            had: sum(|part| part.had),
            has: sum(|part| part.has),
            most: sum(|part| part.most),
            guaranteed: sum(|part| part.guaranteed),
            ..Self::new(name, weight)
        }
    }

    /// Returns the starting allocation once guarantees are honoured.
    fn kept(&self) -> f64 {
        self.had.max(self.guaranteed.min(self.most))
    }
}

struct FairnessChecker<'a> {
    core: &'a ControllerCore,
    size: &'a Resources,
    participants: BTreeMap<ObjectKey, FairShareParticipant>,
    faults: Vec<String>,
}

impl FairnessChecker<'_> {
    fn count(&mut self, task: &CachedTask, flies: bool, given: bool) {
        let holds = flies || task.is_active();
        let standing = self.core.queue.position(&task.key);
        let waits = !holds && matches!(standing, Some(QueuePosition::Queued { .. }));
        let key = task.framework.clone();
        let name = format!("framework {key}");
        let participant = self.participants.entry(key);
        let participant = participant.or_insert_with(|| FairShareParticipant::new(name, 1.0));
        participant.has += f64::from(u8::from(holds));
        participant.had += f64::from(u8::from(holds && !given));
        participant.most += f64::from(u8::from(holds || waits));
    }

    /// Checks the subtree of this pool, and returns it as one participant.
    fn check_subtree(&mut self, name: &str) -> FairShareParticipant {
        let cache = &self.core.cache;
        let homes = self.participants.iter().filter(|(key, _)| {
            let framework = cache.frameworks.get(*key);
            framework.is_some_and(|framework| *framework.pool == *name)
        });
        let own: Vec<FairShareParticipant> =
            homes.map(|(_, participant)| participant.clone()).collect();
        self.compare(&own);
        // A pool's own frameworks compete with its children as one child of weight 1.
        let own = FairShareParticipant::of(format!("the frameworks of {name}"), 1.0, &own);
        let mut level = vec![own];
        for child in self.children(name) {
            level.push(self.check_subtree(&child));
        }
        self.compare(&level);
        let pool = self.core.cache.pools.get(name);
        let weight = pool.map_or(1_000, |pool| pool.weight_milli);
        let weight = f64::from(u32::try_from(weight).unwrap_or(u32::MAX)) / 1_000.0;
        let mut all = FairShareParticipant::of(format!("pool {name}"), weight, &level);
        if let Some(pool) = pool {
            let guaranteed = self.guaranteed(pool);
            all.guaranteed = all.guaranteed.max(guaranteed);
            all.most = all.most.min(self.limit(pool)).max(all.has);
        }
        all
    }

    /// Returns the names of the direct children, even those without a pool object.
    fn children(&self, above: &str) -> BTreeSet<String> {
        let pools = self.core.cache.pools.iter();
        let below = pools.filter_map(|pool| {
            let rest = if above.is_empty() {
                &*pool.name
            } else if is_below(&pool.name, above) {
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
    fn limit(&self, pool: &CachedPool) -> f64 {
        let counts = self.size.scalars().filter_map(|(name, each)| {
            let limit = pool.limits.get(name)?;
            u32::try_from(limit / each.get()).ok()
        });
        counts.min().map_or(f64::INFINITY, f64::from)
    }

    /// Returns the pool's guarantee as a fractional number of tasks.
    fn guaranteed(&self, pool: &CachedPool) -> f64 {
        let parts = pool.guarantees.scalars().map(|(name, guaranteed)| {
            let each = self.size.get(name);
            // A guarantee of an unused resource is never met, so the pool always goes first.
            if each.is_zero() {
                f64::INFINITY
            } else {
                wide(guaranteed.get()) / wide(each.get())
            }
        });
        parts.fold(0.0, f64::max)
    }

    /// Redistributes the siblings' total by water-filling, and reports any excess.
    fn compare(&mut self, level: &[FairShareParticipant]) {
        let total: f64 = level.iter().map(|participant| participant.has).sum();
        let guarantees: f64 = level.iter().map(FairShareParticipant::kept).sum();
        // Guarantees come first. If the total does not cover them, no participant gets more than
        // its guarantee.
        let range = |participant: &FairShareParticipant| {
            if guarantees > total {
                (participant.had, participant.kept())
            } else {
                (participant.kept(), participant.most)
            }
        };
        let participants: Vec<(f64, f64, f64)> = level
            .iter()
            .map(|participant| {
                let (least, most) = range(participant);
                (participant.weight, least, most)
            })
            .collect();
        let height = height(&participants, total);
        for (participant, (weight, least, most)) in level.iter().zip(participants) {
            let due = filled(weight, least, most, height);
            if participant.has > participant.had && participant.has > due + 1.001 {
                self.faults.push(format!(
                    "{} was given {} tasks and has {} now, where water-filling gives it {due:.2}",
                    participant.name,
                    participant.has - participant.had,
                    participant.has
                ));
            }
        }
    }
}

/// Converts thousandths to a float. Exact for the amounts used in scenarios.
fn wide(milli: i64) -> f64 {
    f64::from(i32::try_from(milli / 1_000).unwrap_or(i32::MAX))
        + f64::from(i32::try_from(milli % 1_000).unwrap_or_default()) / 1_000.0
}

/// Returns a participant's allocation at this water level.
fn filled(weight: f64, least: f64, most: f64, height: f64) -> f64 {
    (weight * height).min(most).max(least)
}

/// Returns the water level at which the allocations sum to `total`. Each participant is (weight,
/// minimum, maximum).
fn height(participants: &[(f64, f64, f64)], total: f64) -> f64 {
    let weights = participants.iter().map(|(weight, ..)| *weight);
    let lightest = weights.fold(f64::INFINITY, f64::min).max(0.001);
    let (mut low, mut high) = (0.0, total / lightest + 1.0);
    for _ in 0..HALVINGS {
        let middle = f64::midpoint(low, high);
        let parts = participants
            .iter()
            .map(|(w, least, most)| filled(*w, *least, *most, middle));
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
            let height = height(&participants, total);
            let found = participants
                .iter()
                .map(|(w, least, most)| filled(*w, *least, *most, height));
            for (found, expected) in found.zip(expected) {
                assert!(
                    (found - expected).abs() < 0.01,
                    "{participants:?} {found} {expected}"
                );
            }
        }
    }
}
