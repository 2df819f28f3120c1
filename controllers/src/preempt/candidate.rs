//! `VictimSelector`: chooses the least important victims that cover a shortage: those of the lowest
//! priority, and then as few as possible.

use std::cmp::Reverse;
use std::sync::Arc;

use stoa_manifests::resources::Resources;

use crate::model::{CachedTask, ObjectName, sum_scalars};
use crate::object_cache::VictimRank;
use crate::time::UnixMillis;

/// Maximum victim groups considered for one shortage, cheapest first.
const GROUPS_MAX: usize = 128;

/// Maximum number of sets tried in the search for one that is smaller than the greedy choice.
const SETS_MAX: usize = 2_000;

/// The cost of evicting a set of tasks. Costs are compared field by field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EvictionCost {
    /// The highest rank among the tasks.
    pub(super) rank: VictimRank,
    /// False if all tasks are beyond the minimum of their PodGroups.
    pub(super) is_essential: bool,
    /// The highest rank and preemption cost among the tasks of the one framework whose costs apply.
    pub(super) stated: Option<(VictimRank, i32)>,
    non_revocable: usize,
    pub(super) count: usize,
    priority_sum: i64,
    stated_sum: i64,
    non_restarting: usize,
    /// When the oldest task was created.
    created: Reverse<UnixMillis>,
}

impl EvictionCost {
    pub(super) fn from_tasks<'t>(tasks: impl IntoIterator<Item = &'t Arc<CachedTask>>) -> Self {
        let none = Self {
            rank: VictimRank {
                non_revocable: false,
                priority: i32::MIN,
            },
            is_essential: true,
            stated: None,
            stated_sum: 0,
            non_revocable: 0,
            count: 0,
            priority_sum: 0,
            non_restarting: 0,
            created: Reverse(UnixMillis::NEVER),
        };
        tasks.into_iter().fold(none, |sum, task| Self {
            rank: sum.rank.max(VictimRank::from_task(task)),
            non_revocable: sum.non_revocable
                + usize::from(VictimRank::from_task(task).non_revocable),
            count: sum.count + 1,
            priority_sum: sum.priority_sum + i64::from(task.priority),
            non_restarting: sum.non_restarting + usize::from(!task.restarts),
            created: sum.created.max(Reverse(task.meta.created_at)),
            ..none
        })
    }

    pub(super) fn from_groups<'g, 'a: 'g>(
        groups: impl IntoIterator<Item = &'g VictimGroup<'a>>,
    ) -> Self {
        let mut is_essential = false;
        let mut stated = None;
        let mut stated_sum = 0;
        let groups = groups.into_iter().inspect(|group| {
            is_essential |= group.cost.is_essential;
            stated = stated.max(group.cost.stated);
            stated_sum += group.cost.stated.map_or(0, |(_, cost)| i64::from(cost));
        });
        let cost = Self::from_tasks(groups.flat_map(|group| group.tasks.iter().copied()));
        Self {
            is_essential,
            stated,
            stated_sum,
            ..cost
        }
    }
}

/// Tasks that must be evicted together: one task, or a gang.
#[derive(Clone, Debug)]
pub(super) struct VictimGroup<'a> {
    pub(super) tasks: Vec<&'a Arc<CachedTask>>,
    /// The pool that is charged for them.
    pub(super) pool: &'a ObjectName,
    /// The scalars that they hold.
    pub(super) total: Resources,
    /// The part of `total` that counts towards the shortage.
    pub(super) frees: Resources,
    pub(super) cost: EvictionCost,
}

type VictimSet<'g, 'a> = Vec<&'g VictimGroup<'a>>;

/// What a set of victims must achieve.
pub(super) struct VictimSelector<'s, 'a> {
    /// The scalars that it must free.
    pub(super) shortage: &'s Resources,
    /// Whether a set that covers the shortage is enough, considering ports and reservations too.
    pub(super) suffices: &'s dyn Fn(&[&VictimGroup<'a>]) -> bool,
    /// Whether guarantees and disruption budgets allow evicting a set.
    pub(super) is_allowed: &'s dyn Fn(&[&VictimGroup<'a>]) -> bool,
}

impl<'a> VictimSelector<'_, 'a> {
    /// Returns the cheapest set found among `groups`.
    pub(super) fn select<'g>(&self, groups: &'g [VictimGroup<'a>]) -> Option<VictimSet<'g, 'a>> {
        let mut all: VictimSet<'g, 'a> = groups.iter().collect();
        all.sort_by_key(|group| group.cost);
        all.truncate(GROUPS_MAX);
        let mut count = 0;
        all.chunk_by(|a, b| {
            a.cost.rank == b.cost.rank
                && a.cost.is_essential == b.cost.is_essential
                && a.cost.stated == b.cost.stated
        })
        .find_map(|same_rank| {
            count += same_rank.len();
            self.select_among(all.get(..count)?)
        })
    }

    fn select_among<'g>(
        &self,
        cheapest_first: &[&'g VictimGroup<'a>],
    ) -> Option<VictimSet<'g, 'a>> {
        if !self.is_enough(cheapest_first) {
            return None;
        }
        let mut largest_first = cheapest_first.to_vec();
        largest_first.sort_by_cached_key(|group| {
            let size = group
                .frees
                .dominant_share(self.shortage)
                .map(|(_, share)| share);
            (group.cost.non_revocable, Reverse(size))
        });
        let greedy = [cheapest_first, &largest_first].map(|order| self.choose_greedily(order));
        let mut best = greedy.into_iter().flatten().min_by_key(|set| cost(set));
        if best.as_ref().is_none_or(|best| cost(best).count > 1) {
            self.improve(&largest_first, &mut Vec::new(), &mut best, &mut 0);
        }
        best
    }

    fn is_enough(&self, set: &[&VictimGroup<'a>]) -> bool {
        sum_scalars(set.iter().map(|group| &group.frees)).contains(self.shortage)
            && (self.suffices)(set)
    }

    /// Adds victims in the given order until they are enough. Then drops the victims that are not
    /// needed after all, starting with the most expensive.
    fn choose_greedily<'g>(&self, order: &[&'g VictimGroup<'a>]) -> Option<VictimSet<'g, 'a>> {
        let mut chosen = Vec::new();
        let mut order = order.iter();
        while !self.is_enough(&chosen) {
            chosen.push(*order.next()?);
            if !(self.is_allowed)(&chosen) {
                chosen.pop();
            }
        }
        chosen.sort_by_key(|group| Reverse(group.cost));
        let mut index = 0;
        while index < chosen.len() {
            let group = chosen.remove(index);
            if !self.is_enough(&chosen) {
                chosen.insert(index, group);
                index += 1;
            }
        }
        Some(chosen)
    }

    /// Extends `chosen` with groups from `rest` in search of a set with fewer tasks than `best`.
    fn improve<'g>(
        &self,
        rest: &[&'g VictimGroup<'a>],
        chosen: &mut VictimSet<'g, 'a>,
        best: &mut Option<VictimSet<'g, 'a>>,
        tried: &mut usize,
    ) {
        for (at, group) in rest.iter().enumerate() {
            // Of like groups that are next to each other, only the first starts a set.
            let is_repeat = at
                .checked_sub(1)
                .and_then(|before| rest.get(before))
                .is_some_and(|before| {
                    before.pool == group.pool
                        && before.total == group.total
                        && before.frees == group.frees
                        && before.tasks.len() == group.tasks.len()
                        && before
                            .tasks
                            .iter()
                            .zip(&group.tasks)
                            .all(|(a, b)| a.labels == b.labels)
                });
            *tried += 1;
            if is_repeat || *tried > SETS_MAX {
                continue;
            }
            chosen.push(group);
            let size = |set: &[&VictimGroup<'a>]| (cost(set).non_revocable, cost(set).count);
            let is_better = best.as_ref().is_none_or(|best| {
                size(chosen) < size(best) && cost(chosen).stated <= cost(best).stated
            });
            if is_better {
                if !self.is_enough(chosen) {
                    self.improve(rest.get(at + 1..).unwrap_or_default(), chosen, best, tried);
                } else if (self.is_allowed)(chosen) {
                    *best = Some(chosen.clone());
                }
            }
            chosen.pop();
        }
    }
}

fn cost(set: &[&VictimGroup<'_>]) -> EvictionCost {
    EvictionCost::from_groups(set.iter().copied())
}
