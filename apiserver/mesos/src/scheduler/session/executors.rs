//! The executors of a framework on each agent, as offers and calls refer to them.

use std::collections::BTreeSet;

use stoa_manifests::kinds::Offer;
use stoa_manifests::lifecycle::TaskState;

use super::{SchedulerSession, SessionTask};

/// How long a planned executor is remembered. Its launch has succeeded or failed long before.
const PLANNED_FOR_MS: u64 = 60_000;

/// An executor that an ACCEPT may start, and whose Task has not been observed yet. Offers and tasks
/// arrive on separate watches, so the next offer may overtake that Task.
#[derive(Debug)]
pub(super) struct PlannedExecutor {
    agent: String,
    id: String,
    /// Whether an accepted offer lists its Task.
    is_launched: bool,
    pub(super) until_ms: u64,
}

impl SessionTask {
    fn is_stopping(&self) -> bool {
        self.killed || self.state == TaskState::Killing
    }
}

impl SchedulerSession {
    /// Records the Task name that an ACCEPT has chosen for a new executor.
    pub(crate) fn plan_executor(&mut self, name: &str, agent: &str, id: &str, now_ms: u64) {
        let planned = PlannedExecutor {
            agent: agent.to_owned(),
            id: id.to_owned(),
            is_launched: false,
            until_ms: now_ms.saturating_add(PLANNED_FOR_MS),
        };
        self.planned_executors.insert(name.to_owned(), planned);
    }

    /// Notes the planned executors that were launched with this offer.
    pub(super) fn note_launched_executors(&mut self, offer: &Offer) {
        for task in offer.status.iter().flat_map(|status| &status.launched) {
            if let Some(planned) = self.planned_executors.get_mut(&task.name) {
                planned.is_launched = true;
            }
        }
    }

    /// Returns the ids of the executors on an agent that can take more tasks.
    pub(super) fn executor_ids(&self, agent: &str) -> BTreeSet<&str> {
        let known = self.executors_on(agent);
        let known = known.filter(|(_, task)| !task.is_stopping());
        let known = known.filter_map(|(_, task)| task.executor.as_deref());
        let launched = self.launched_executors(agent).map(|(_, id)| id);
        known.chain(launched).collect()
    }

    /// Returns the Task name of a non-terminal executor on an agent. While one stops, its successor
    /// with the same id may already run, and is preferred.
    #[must_use]
    pub(crate) fn executor_task_name(&self, agent: &str, id: &str) -> Option<&str> {
        let launched = self.launched_executors(agent).find(|(_, own)| *own == id);
        let known = self.executors_on(agent);
        let known = known.filter(|(_, task)| task.executor.as_deref() == Some(id));
        let known = known.min_by_key(|(_, task)| task.is_stopping());
        let launched = launched.map(|(name, _)| name);
        launched.or(known.map(|(name, _)| name))
    }

    /// Returns the non-terminal executors on an agent, each with its Task name.
    fn executors_on(&self, agent: &str) -> impl Iterator<Item = (&str, &SessionTask)> + use<'_> {
        let names = self.executors_by_agent.get(agent).into_iter().flatten();
        let known = names.filter_map(|name| Some((name.as_str(), self.tasks.get(name)?)));
        known.filter(|(_, task)| !task.state.is_terminal())
    }

    /// Returns the Task name and id of each executor that is launched but not yet observed.
    fn launched_executors<'a>(&'a self, agent: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let planned = self.planned_executors.iter();
        let launched = planned.filter(move |(_, one)| one.is_launched && one.agent == agent);
        launched.map(|(name, one)| (name.as_str(), one.id.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::SessionEffect;
    use super::*;

    fn offer(session: &mut SchedulerSession, name: &str, status: &Value) -> Value {
        let offer = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Offer", "metadata": {"name": name}, "status": status,
            "spec": {"framework": "f", "pool": "default", "agent": "a1", "resources": {"cpus": "1"}},
        });
        let effect = session.on_offer(&serde_json::from_value(offer).unwrap(), "");
        let Some(SessionEffect::Send(event)) = effect else {
            return Value::Null;
        };
        event["offers"]["offers"][0]["executor_ids"].clone()
    }

    fn observe(session: &mut SchedulerSession, name: &str, state: &str) {
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name}, "status": {"state": state},
            "spec": {"framework": "f", "agent": "a1", "mesos": {"executor": {"executor_id": {"value": "E"}}}},
        });
        session.on_task(&serde_json::from_value(task).unwrap(), 0);
    }

    #[test]
    fn offers_name_an_executor_from_its_launch_until_it_stops() {
        let mut session = SchedulerSession::new("s", &Default::default());
        let open = json!({});
        let named = json!([{"value": "E"}]);
        session.plan_executor("e0", "a1", "E", 0);
        assert_eq!(offer(&mut session, "1", &open), Value::Null);
        let accepted = json!({"phase": "Accepted", "launched": [{"name": "e0", "uid": "u"}]});
        offer(&mut session, "1", &accepted);
        assert_eq!(offer(&mut session, "2", &open), named);
        observe(&mut session, "e0", "Running");
        assert_eq!(offer(&mut session, "3", &open), named);
        observe(&mut session, "e0", "Killing");
        assert_eq!(offer(&mut session, "4", &open), Value::Null);
        observe(&mut session, "e1", "Staging");
        assert_eq!(session.executor_task_name("a1", "E"), Some("e1"));
    }
}
