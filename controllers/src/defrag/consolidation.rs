//! Finds an under-used host of a group whose tasks may all move, and fit on agents that run anyway.

use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::resources::Ratio;

use super::{AGENTS_MAX, DefragMove, DefragSearch};
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::is_better_than_idle_agent;
use crate::time::{PausedDeadlines, UnixMillis};

/// Returns `consolidateAfter` of the agent's group, unless the agent is exempt.
fn consolidate_after(cache: &ObjectCache, agent: &str) -> Option<Span> {
    let host = cache.agents.get(agent)?.member.as_ref();
    let host = host.filter(|host| host.allows_consolidation)?;
    let group = cache.agent_groups.get(&ObjectKey::new("", &host.group))?;
    group.object.spec.consolidate_after
}

impl<'a> DefragSearch<'a> {
    /// Returns the least loaded agent that can be emptied and that `may_try` accepts, with the moves.
    pub(crate) fn consolidation(
        &self,
        may_try: impl Fn(&str) -> bool,
    ) -> Option<(&'a ObjectName, Vec<DefragMove>)> {
        let under_used = self
            .ledger
            .by_load()
            .take_while(|(load, _)| Some(*load) <= Ratio::new(1, 2));
        let removable = under_used
            .filter(|(_, agent)| self.ledger.account(agent).is_removable && may_try(agent));
        let candidates =
            removable.filter_map(|(load, agent)| Some((load, agent, self.movable_work(agent)?)));
        candidates
            .take(AGENTS_MAX)
            .find_map(|(load, agent, tasks)| {
                // Work moves only to fuller hosts, so it never moves back.
                let others = self.ledger.by_load().filter(|(theirs, other)| {
                    *other != agent
                        && (!self.ledger.account(other).is_removable
                            || *theirs >= load && self.cache.work_on(other).next().is_some())
                });
                let others: Vec<_> = others.map(|(_, other)| other).take(AGENTS_MAX).collect();
                let moves = self.find_destinations(&others, &tasks)?;
                moves
                    .iter()
                    .all(|task_move| self.avoids_idle_agents(task_move))
                    .then_some((agent, moves))
            })
    }

    /// Returns the agent's tasks, largest first, if all have run long enough and may be evicted now.
    fn movable_work(&self, agent: &'a str) -> Option<Vec<&'a Arc<CachedTask>>> {
        let after = consolidate_after(self.cache, agent)?;
        let mut tasks: Vec<_> = self.cache.work_on(agent).collect();
        let since = tasks.iter().map(|task| task.started_at).max()?;
        let due_at = self
            .cache
            .recovery
            .deadline(HoldScope::Cluster, since, after)?;
        let stopped: Vec<&CachedTask> = tasks.iter().map(|task| &***task).collect();
        if self.now < due_at
            || !tasks.iter().all(|task| self.may_consolidate(task))
            || self.budgets.may_stop_all(&stopped).is_err()
        {
            return None;
        }
        tasks.sort_by_key(|task| std::cmp::Reverse(self.share(task.charged_resources())));
        Some(tasks)
    }

    fn may_consolidate(&self, task: &CachedTask) -> bool {
        // A batch run would start from the beginning, which can cost more than its host. It ends anyway.
        let is_allowed = task.allows_consolidation.unwrap_or(task.is_service);
        let comes_back =
            task.restarts || task.is_replica() || task.workload_kind() == Some("StatefulSet");
        let min_end = self.cache.preemptible_at(task).unwrap_or(UnixMillis::EPOCH);
        is_allowed && comes_back && min_end <= self.now && self.can_move(task)
    }

    /// Whether the task would not rather take an idle host, which would then have to stay.
    fn avoids_idle_agents(&self, planned: &DefragMove) -> bool {
        let agent = self.cache.agents.get(&planned.destination);
        agent
            .zip(self.placement_request(&planned.task))
            .is_some_and(|(agent, request)| {
                is_better_than_idle_agent(self.cache, self.ledger, agent, &request, self.now)
            })
    }
}
