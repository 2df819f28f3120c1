//! `PreemptionCandidate`: a minimal set of victims on one agent. Evicting them lets a pending
//! scheduling unit fit.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use manifests::resources::{Ratio, Resources};

use super::victim_search::VictimSearch;
use crate::evict::{EvictionCause, colocated_tasks};
use crate::ledger::AgentAccount;
use crate::model::{CachedAgent, CachedTask, ObjectKey, saturating_add};
use crate::object_cache::VictimRank;
use crate::placement::{PlacementRequest, check_fit};

/// Maximum victim groups considered per agent, cheapest first.
const GROUPS_MAX: usize = 64;

/// The cost of evicting a set of tasks. Costs are compared field by field: number of non-revocable
/// tasks, number of all tasks, highest priority, number of tasks that do not restart, and age of
/// the oldest task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EvictionCost {
    non_revocable: usize,
    count: usize,
    priority: i32,
    non_restarting: usize,
    created: Reverse<u64>,
}

impl EvictionCost {
    fn from_tasks<'t>(tasks: impl Iterator<Item = &'t Arc<CachedTask>>) -> Self {
        let none = Self {
            non_revocable: 0,
            count: 0,
            priority: i32::MIN,
            non_restarting: 0,
            created: Reverse(u64::MAX),
        };
        tasks.fold(none, |sum, task| Self {
            non_revocable: sum.non_revocable
                + usize::from(VictimRank::from_task(task).non_revocable),
            count: sum.count + 1,
            priority: sum.priority.max(task.priority),
            non_restarting: sum.non_restarting + usize::from(!task.restarts),
            created: sum.created.max(Reverse(task.meta.created_ms)),
        })
    }
}

/// Tasks that must be evicted together, usually just one.
#[derive(Debug)]
struct VictimGroup<'a> {
    tasks: Vec<&'a Arc<CachedTask>>,
    cost: EvictionCost,
    /// The largest fraction of any requested resource that evicting the group would free.
    size: Ratio,
}

/// A minimal set of victims on one agent. Evicting them lets a pending scheduling unit fit.
#[derive(Debug)]
pub(super) struct PreemptionCandidate<'a> {
    pub(super) victims: Vec<(&'a Arc<CachedTask>, EvictionCause)>,
    pub(super) cost: EvictionCost,
}

/// The result of a victim search on one agent.
#[derive(Debug)]
pub(super) enum AgentSearchResult<'a> {
    /// The unit fits once the tasks that are already terminating are gone.
    FitsSoon,
    /// The unit fits after these evictions.
    Candidate(PreemptionCandidate<'a>),
    /// The unit does not fit even if all eligible victims are evicted.
    NoFit,
}

/// Searches for the cheapest set of victims on one agent.
pub(super) fn search_agent<'a>(
    search: &VictimSearch<'a>,
    agent: &'a CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
) -> AgentSearchResult<'a> {
    let here: Vec<&'a Arc<CachedTask>> = search.cache.tasks_on(&agent.name).collect();
    let leaving = here.iter().filter(|task| search.is_terminating(task));
    let base = account.without_tasks(leaving.map(|task| &***task));
    let selector = VictimSelector {
        search,
        agent,
        request,
        base,
    };
    if selector.fits(&[]) {
        return AgentSearchResult::FitsSoon;
    }
    let mut groups = selector.groups(&here);
    groups.sort_by_key(|group| group.cost);
    groups.truncate(GROUPS_MAX);
    let all: Vec<&VictimGroup<'a>> = groups.iter().collect();
    if !selector.fits(&all) {
        return AgentSearchResult::NoFit;
    }
    // Try two greedy orders: cheapest first favours low priorities, largest first favours few
    // victims.
    let mut largest = all.clone();
    largest.sort_by_key(|group| (group.cost.non_revocable, Reverse(group.size), group.cost));
    let chosen = [all, largest]
        .into_iter()
        .filter_map(|order| selector.choose(order));
    let best = chosen.min_by_key(|candidate| candidate.cost);
    best.map_or(AgentSearchResult::NoFit, AgentSearchResult::Candidate)
}

/// The inputs of a victim search on one agent.
struct VictimSelector<'h, 'a> {
    search: &'h VictimSearch<'a>,
    agent: &'a CachedAgent,
    request: &'h PlacementRequest<'h>,
    /// The agent's account without the tasks that are already terminating.
    base: AgentAccount,
}

impl<'a> VictimSelector<'_, 'a> {
    /// Whether the request would fit without these victim groups.
    fn fits(&self, without: &[&VictimGroup<'a>]) -> bool {
        let tasks = without.iter().flat_map(|group| &group.tasks);
        let account = self.base.without_tasks(tasks.map(|task| &***task));
        let search = self.search;
        check_fit(
            search.cache,
            self.agent,
            &account,
            self.request,
            search.now_ms,
        )
        .is_ok()
    }

    /// Returns all eligible victims, grouped with the tasks that must be evicted with them.
    fn groups(&self, here: &[&'a Arc<CachedTask>]) -> Vec<VictimGroup<'a>> {
        let (mut groups, mut seen) = (Vec::new(), BTreeSet::<&ObjectKey>::new());
        for task in here {
            if seen.contains(&task.key) || self.search.eviction_cause(task).is_none() {
                continue;
            }
            let tasks = colocated_tasks(self.search.cache, task);
            seen.extend(tasks.iter().map(|task| &task.key));
            if !tasks
                .iter()
                .all(|task| self.search.eviction_cause(task).is_some())
            {
                continue;
            }
            let taken = tasks
                .iter()
                .map(|task| task.charged_resources().without_ports());
            let taken = taken.fold(Resources::default(), |sum, part| {
                saturating_add(&sum, &part)
            });
            let share = taken.dominant_share(self.request.resources);
            groups.push(VictimGroup {
                cost: EvictionCost::from_tasks(tasks.iter().copied()),
                size: share.map_or(Ratio::ZERO, |(_, share)| share),
                tasks,
            });
        }
        groups
    }

    /// Adds victims in the given order until the request fits. Then drops the victims that are not
    /// needed after all, starting with the most expensive.
    fn choose(&self, order: Vec<&VictimGroup<'a>>) -> Option<PreemptionCandidate<'a>> {
        let mut chosen: Vec<&VictimGroup<'a>> = Vec::new();
        let mut enough = false;
        for group in order {
            chosen.push(group);
            if !self.may_stop(&chosen) {
                chosen.pop();
                continue;
            }
            enough = self.fits(&chosen);
            if enough {
                break;
            }
        }
        if !enough {
            return None;
        }
        chosen.sort_by_key(|group| Reverse(group.cost));
        let mut index = 0;
        while index < chosen.len() {
            let group = chosen.remove(index);
            if !self.fits(&chosen) {
                chosen.insert(index, group);
                index += 1;
            }
        }
        let tasks = chosen.iter().flat_map(|group| group.tasks.iter().copied());
        let victims = tasks
            .clone()
            .filter_map(|task| Some((task, self.search.eviction_cause(task)?)));
        Some(PreemptionCandidate {
            victims: victims.collect(),
            cost: EvictionCost::from_tasks(tasks),
        })
    }

    fn may_stop(&self, chosen: &[&VictimGroup<'a>]) -> bool {
        let tasks = chosen.iter().flat_map(|group| group.tasks.iter().copied());
        self.search.may_stop(tasks)
    }
}
