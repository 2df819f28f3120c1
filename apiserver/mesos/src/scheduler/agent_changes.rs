//! `AgentPhases`: derives the registrations and losses of agents from a watch of Agents.

use stoa_client::ListWatchUpdate;
use stoa_client::reflector::{Reflector, watched_key};
use stoa_manifests::kinds::agent::FRAMEWORKS_NOTIFIED;
use stoa_manifests::kinds::{Agent, AgentPhase};

/// A change in the set of agents that can run tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AgentChange {
    /// A new agent became ready.
    Registered,
    /// An unreachable agent became ready again.
    Reregistered,
    /// A ready agent became unreachable.
    Unreachable,
    /// A ready agent was deleted.
    Removed,
}

impl AgentChange {
    /// Returns true if frameworks get a FAILURE event for the change.
    pub(crate) const fn is_loss(self) -> bool {
        matches!(self, Self::Unreachable | Self::Removed)
    }
}

/// The last seen phases of the agents.
#[derive(Debug, Default)]
pub(crate) struct AgentPhases {
    /// True for a ready agent, false for an unreachable one.
    is_ready: Reflector<bool>,
}

impl AgentPhases {
    /// Takes the next update of the watch, and returns the changes by agent name.
    pub(crate) fn apply(&mut self, update: &ListWatchUpdate<Agent>) -> Vec<(String, AgentChange)> {
        // The agents of the first list are not new.
        let was_synced = self.is_ready.is_synced();
        let is_ready = if let ListWatchUpdate::Item(agent) = update {
            self.readiness(agent)
        } else {
            None
        };
        let changes = self.is_ready.apply(update, |_| is_ready).into_iter();
        let changes = changes.filter_map(|(key, before)| {
            let change = match (before, self.is_ready.records().get(&key)) {
                (None, Some(true)) if was_synced => AgentChange::Registered,
                (Some(false), Some(true)) => AgentChange::Reregistered,
                (Some(true), Some(false)) => AgentChange::Unreachable,
                (Some(true), None) => AgentChange::Removed,
                (_, _) => return None,
            };
            Some((key.1, change))
        });
        changes.collect()
    }

    /// An agent that registers again keeps its last phase meanwhile. One in a mass partition is not lost.
    fn readiness(&self, agent: &Agent) -> Option<bool> {
        let mut conditions = agent.status.iter().flat_map(|status| &status.conditions);
        let is_withheld = conditions.any(|one| one.kind == FRAMEWORKS_NOTIFIED);
        match agent.status.as_ref().map(|status| status.phase) {
            Some(AgentPhase::Ready) => Some(true),
            Some(AgentPhase::Unreachable) => Some(is_withheld),
            Some(AgentPhase::Registering) | None => self
                .is_ready
                .records()
                .get(&watched_key(&agent.metadata))
                .copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use ListWatchUpdate::{Deleted, Item, Reset, Synced};
    use stoa_manifests::kinds::{AgentSpec, AgentStatus};

    use super::*;

    fn agent(name: &str, phase: AgentPhase) -> Agent {
        let mut agent = Agent::new(name, AgentSpec::default());
        agent.status = Some(AgentStatus {
            phase,
            ..AgentStatus::default()
        });
        agent
    }

    #[test]
    fn each_loss_is_reported_once_even_across_lists() {
        let ready = |name| agent(name, AgentPhase::Ready);
        let silent = |name| agent(name, AgentPhase::Unreachable);
        let mut phases = AgentPhases::default();
        for (update, wanted) in [
            (Reset, ""),
            (Item(ready("a")), ""),
            (Item(silent("b")), ""),
            (Synced(String::new()), ""),
            (Item(ready("c")), "c Registered"),
            (Item(silent("a")), "a Unreachable"),
            (Item(silent("a")), ""),
            (Deleted(silent("a")), ""),
            (Reset, ""),
            (Item(ready("b")), ""),
            (Synced(String::new()), "b Reregistered, c Removed"),
            (Deleted(ready("b")), "b Removed"),
        ] {
            let changes = phases.apply(&update).into_iter();
            let changes: Vec<_> = changes
                .map(|(name, change)| format!("{name} {change:?}"))
                .collect();
            assert_eq!(changes.join(", "), wanted);
        }
    }
}
