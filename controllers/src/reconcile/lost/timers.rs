//! `LostAgentTimers`: the time of the next check of each unreachable agent.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ObjectName;
use crate::time::UnixMillis;

/// At most one timer per unreachable agent.
#[derive(Debug, Default)]
pub(super) struct LostAgentTimers {
    times: BTreeMap<ObjectName, UnixMillis>,
    order: BTreeSet<(UnixMillis, ObjectName)>,
}

impl LostAgentTimers {
    /// Schedules a check at `at`, unless an earlier one is already scheduled.
    pub(super) fn schedule(&mut self, agent: &ObjectName, at: UnixMillis) {
        if self.times.get(agent).is_some_and(|known| *known <= at) {
            return;
        }
        self.cancel(agent);
        self.times.insert(agent.clone(), at);
        self.order.insert((at, agent.clone()));
    }

    pub(super) fn cancel(&mut self, agent: &ObjectName) {
        if let Some(at) = self.times.remove(agent) {
            self.order.remove(&(at, agent.clone()));
        }
    }

    /// Removes and returns an agent whose timer has expired.
    pub(super) fn pop_expired(&mut self, now: UnixMillis) -> Option<ObjectName> {
        self.next_wake().filter(|at| *at <= now)?;
        let (_, agent) = self.order.pop_first()?;
        self.times.remove(&agent);
        Some(agent)
    }

    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.order.first().map(|(at, _)| *at)
    }
}
