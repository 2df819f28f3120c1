//! The placement check of a victim search, in which a task that leaves takes its anti-affinity along.
//!
//! As in Kubernetes, only the tasks of the agent itself can leave, even if the rule covers a zone.

use std::sync::Arc;

use super::{PlanDraft, VictimSearch};
use crate::ledger::AffinityViolation::{AntiAffinity, ExistingAntiAffinity};
use crate::ledger::{AgentAccount, ResourceSource};
use crate::model::{CachedAgent, CachedTask};
use crate::placement::PlacementObstacle::InterTaskAffinity;
use crate::placement::{PlacementRequest, check_capacity, check_fit};
use crate::preempt::candidate::VictimGroup;

/// How a request fits on an agent after evictions.
pub(super) struct FitAfterEvictions<'a> {
    pub(super) source: ResourceSource,
    /// The tasks that must have left before the anti-affinity rules allow it.
    pub(super) conflicts: Vec<&'a Arc<CachedTask>>,
}

impl<'a> VictimSearch<'a> {
    /// Checks the request against `account`, which is without the leaving tasks and `victims`.
    pub(super) fn fit(
        &self,
        draft: &PlanDraft<'a>,
        (agent, account): (&CachedAgent, &AgentAccount),
        victims: &[&VictimGroup<'a>],
        request: &PlacementRequest<'_>,
    ) -> Option<FitAfterEvictions<'a>> {
        // A nomination ends when it becomes an offer, so the victim could return before the accept.
        let may_evict = self.budgets.is_some()
            && !request.is_placeholder
            && (request.external_framework().is_none() || request.chosen_agent.is_some());
        match check_fit(self.cache, agent, account, request, self.now) {
            Ok(source) => {
                return Some(FitAfterEvictions {
                    source,
                    conflicts: Vec::new(),
                });
            }
            Err(InterTaskAffinity(AntiAffinity(..) | ExistingAntiAffinity(..))) if may_evict => {}
            Err(_) => return None,
        }
        let leaving = self.cache.tasks_on(&agent.name).filter(|task| {
            let mut chosen = victims.iter().flat_map(|group| &group.tasks);
            self.is_leaving(draft, task) || chosen.any(|victim| victim.key == task.key)
        });
        let conflicts = Vec::from_iter(leaving.filter(|task| self.policy.wins_anti_affinity(task)));
        let source = check_capacity(self.cache, agent, account, request, self.now).ok()?;
        self.ledger
            .admits_without(self.cache, &request.shapes, agent, &conflicts)
            .then_some(FitAfterEvictions { source, conflicts })
    }
}
