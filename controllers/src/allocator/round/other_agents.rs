//! Decides whether a run that cannot start on its agent gets another. Only the allocator knows whether one
//! exists, so the binding tells the agent to report `Dropped` or `Failed`.

use super::AllocationRound;
use super::binding::BindContext;
use crate::placement::check_agent;

/// The search stops after so many agents, so that a task which suits few costs little.
const COMPARED_AGENTS_MAX: usize = 256;

impl AllocationRound<'_> {
    /// Whether an agent suits the placed unit on which it has not failed to start. That agent may be busy.
    pub(super) fn has_other_agent(&self, context: &BindContext<'_>) -> bool {
        let ([task], [member]) = (&context.unit.tasks[..], context.members) else {
            return false;
        };
        // A Mesos framework launches a replacement itself, a group stays together, and nothing replaces a
        // bare Pod.
        let is_bare_pod = task.pod.is_some() && task.controller().is_none();
        if task.mesos.is_some() || task.group.is_some() || is_bare_pod {
            return false;
        }
        // The binding creates its local volume, which then keeps it on this agent.
        if !task.new_volume_disk.is_zero() {
            return false;
        }
        let Some(binding) = self.allocator.pending_bindings.get(&task.key) else {
            return false;
        };
        let failures = self.cache.start_failures();
        let Some(is_untried) = failures.untried(task, &binding.target.agent) else {
            return false;
        };

        let request = member.placement(self.cache, context.pool, &context.bypass);
        let ledger = self.allocator.ledger();
        // Hosts of one kind usually have similar names.
        let agents = &self.cache.agents;
        let agents = agents.iter_from(&binding.target.agent).chain(agents.iter());
        agents.take(COMPARED_AGENTS_MAX).any(|agent| {
            is_untried(&agent.name)
                && check_agent(agent, ledger.account(&agent.name), &request, self.now).is_ok()
        })
    }
}
