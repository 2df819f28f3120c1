//! `DrainTimers`: the time of each agent's next reconcile.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ObjectName;

/// The drain reconciler's timers, at most one per agent.
#[derive(Debug, Default)]
pub(super) struct DrainTimers {
    times: BTreeMap<ObjectName, u64>,
    order: BTreeSet<(u64, ObjectName)>,
}

impl DrainTimers {
    /// Sets or clears the agent's timer, replacing any earlier one.
    pub(super) fn set(&mut self, agent: &ObjectName, at_ms: Option<u64>) {
        let before = match at_ms {
            Some(at_ms) => self.times.insert(agent.clone(), at_ms),
            None => self.times.remove(agent),
        };
        if let Some(before) = before {
            self.order.remove(&(before, agent.clone()));
        }
        self.order.extend(at_ms.map(|at_ms| (at_ms, agent.clone())));
    }

    /// Removes and returns the agents whose timers have expired.
    pub(super) fn pop_expired(&mut self, now_ms: u64) -> Vec<ObjectName> {
        let mut due = Vec::new();
        while self.next_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            let Some((_, agent)) = self.order.pop_first() else {
                break;
            };
            self.times.remove(&agent);
            due.push(agent);
        }
        due
    }

    /// Returns the earliest expiry.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.order.first().map(|(at_ms, _)| *at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_has_at_most_one_timer() {
        let mut alarms = DrainTimers::default();
        let [a, b] = ["a", "b"].map(ObjectName::from);
        alarms.set(&a, Some(5));
        alarms.set(&b, Some(7));
        alarms.set(&a, Some(9));
        assert_eq!(alarms.next_ms(), Some(7));
        assert_eq!(alarms.pop_expired(8), [b]);
        alarms.set(&a, None);
        assert_eq!(alarms.pop_expired(100), [""; 0].map(ObjectName::from));
        assert!(alarms.times.is_empty());
    }
}
