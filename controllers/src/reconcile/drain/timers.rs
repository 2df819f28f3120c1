//! `DrainTimers`: the time of each agent's next reconcile.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ObjectName;
use crate::time::UnixMillis;

/// The drain reconciler's timers, at most one per agent.
#[derive(Debug, Default)]
pub(super) struct DrainTimers {
    times: BTreeMap<ObjectName, UnixMillis>,
    order: BTreeSet<(UnixMillis, ObjectName)>,
}

impl DrainTimers {
    /// Sets or clears the agent's timer, replacing any earlier one.
    pub(super) fn set(&mut self, agent: &ObjectName, at: Option<UnixMillis>) {
        let before = match at {
            Some(at) => self.times.insert(agent.clone(), at),
            None => self.times.remove(agent),
        };
        if let Some(before) = before {
            self.order.remove(&(before, agent.clone()));
        }
        self.order.extend(at.map(|at| (at, agent.clone())));
    }

    /// Removes and returns the agents whose timers have expired.
    pub(super) fn pop_expired(&mut self, now: UnixMillis) -> Vec<ObjectName> {
        let mut due = Vec::new();
        while self.next_wake().is_some_and(|at| at <= now) {
            let Some((_, agent)) = self.order.pop_first() else {
                break;
            };
            self.times.remove(&agent);
            due.push(agent);
        }
        due
    }

    /// Returns the earliest expiry.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.order.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_has_at_most_one_timer() {
        let mut alarms = DrainTimers::default();
        let [a, b] = ["a", "b"].map(ObjectName::from);
        alarms.set(&a, Some(UnixMillis::from_ms(5)));
        alarms.set(&b, Some(UnixMillis::from_ms(7)));
        alarms.set(&a, Some(UnixMillis::from_ms(9)));
        assert_eq!(alarms.next_wake(), Some(UnixMillis::from_ms(7)));
        assert_eq!(alarms.pop_expired(UnixMillis::from_ms(8)), [b]);
        alarms.set(&a, None);
        assert_eq!(
            alarms.pop_expired(UnixMillis::from_ms(100)),
            [""; 0].map(ObjectName::from)
        );
        assert!(alarms.times.is_empty());
    }
}
