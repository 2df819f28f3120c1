//! `LostAgentTimers`: the time of the next check of each unreachable agent.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ObjectName;

/// At most one timer per unreachable agent.
#[derive(Debug, Default)]
pub(super) struct LostAgentTimers {
    times: BTreeMap<ObjectName, u64>,
    order: BTreeSet<(u64, ObjectName)>,
}

impl LostAgentTimers {
    /// Schedules a check at `at_ms`, unless an earlier one is already scheduled.
    pub(super) fn schedule(&mut self, agent: &ObjectName, at_ms: u64) {
        if self.times.get(agent).is_some_and(|known| *known <= at_ms) {
            return;
        }
        self.cancel(agent);
        self.times.insert(agent.clone(), at_ms);
        self.order.insert((at_ms, agent.clone()));
    }

    pub(super) fn cancel(&mut self, agent: &ObjectName) {
        if let Some(at_ms) = self.times.remove(agent) {
            self.order.remove(&(at_ms, agent.clone()));
        }
    }

    /// Removes and returns an agent whose timer has expired.
    pub(super) fn pop_expired(&mut self, now_ms: u64) -> Option<ObjectName> {
        self.next_ms().filter(|at_ms| *at_ms <= now_ms)?;
        let (_, agent) = self.order.pop_first()?;
        self.times.remove(&agent);
        Some(agent)
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.order.first().map(|(at_ms, _)| *at_ms)
    }
}
