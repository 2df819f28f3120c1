//! `AgentPhases`: derives the registrations and losses of agents from a watch of Agents.

use std::collections::{BTreeMap, BTreeSet};

use client::ListWatchUpdate;
use kube::ResourceExt;
use manifests::kinds::{Agent, AgentPhase};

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
    is_ready: BTreeMap<String, bool>,
    /// The known agents that the list in progress has not returned yet.
    unlisted: BTreeSet<String>,
    /// True once the first list is complete. The agents in it are not new.
    is_synced: bool,
}

impl AgentPhases {
    /// Takes the next update of the watch, and returns the changes by agent name.
    pub(crate) fn apply(&mut self, update: &ListWatchUpdate<Agent>) -> Vec<(String, AgentChange)> {
        let gone = match update {
            ListWatchUpdate::Item(agent) => return self.observe(agent).into_iter().collect(),
            ListWatchUpdate::Reset => {
                self.unlisted = self.is_ready.keys().cloned().collect();
                return Vec::new();
            }
            ListWatchUpdate::Deleted(agent) => BTreeSet::from([agent.name_any()]),
            ListWatchUpdate::Synced(_) => {
                self.is_synced = true;
                std::mem::take(&mut self.unlisted)
            }
        };
        gone.into_iter()
            .filter(|name| self.is_ready.remove(name) == Some(true))
            .map(|name| (name, AgentChange::Removed))
            .collect()
    }

    fn observe(&mut self, agent: &Agent) -> Option<(String, AgentChange)> {
        let name = agent.name_any();
        self.unlisted.remove(&name);
        let is_ready = match agent.status.as_ref()?.phase {
            AgentPhase::Registering => return None,
            AgentPhase::Ready => true,
            AgentPhase::Unreachable => false,
        };
        let change = match (self.is_ready.insert(name.clone(), is_ready), is_ready) {
            (None, true) if self.is_synced => AgentChange::Registered,
            (Some(false), true) => AgentChange::Reregistered,
            (Some(true), false) => AgentChange::Unreachable,
            (_, _) => return None,
        };
        Some((name, change))
    }
}

#[cfg(test)]
mod tests {
    use ListWatchUpdate::{Deleted, Item, Reset, Synced};
    use manifests::kinds::{AgentSpec, AgentStatus};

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
            (Item(ready("b")), "b Reregistered"),
            (Synced(String::new()), "c Removed"),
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
