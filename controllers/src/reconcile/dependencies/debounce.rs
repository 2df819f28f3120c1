//! Delays a dependant that has just been written. kubectl writes the objects of a file one by one, so
//! the change of its parent may be yet to come, and the parent's last result must not start it.

use std::collections::{BTreeMap, BTreeSet};

use super::work::WorkKey;
use crate::model::ObjectName;

/// The delay after the last such dependant of the namespace. A client's writes are milliseconds apart.
const DEBOUNCE_MS: u64 = 2_000;

/// The longest delay, in a namespace whose dependants keep changing.
const DEBOUNCE_MAX_MS: u64 = 10_000;

/// The delays of all dependants.
#[derive(Debug, Default)]
pub(super) struct DependantDebounce {
    /// When the delay of each has started, or `None` if it is over. One spec is delayed once.
    since_ms: BTreeMap<WorkKey, Option<u64>>,
    /// When the delays of each namespace end.
    ends_ms: BTreeMap<ObjectName, u64>,
    timers: BTreeSet<(u64, WorkKey)>,
}

impl DependantDebounce {
    pub(super) fn ensure_started(&mut self, key: &WorkKey, now_ms: u64) {
        if !self.since_ms.contains_key(key) {
            let end_ms = now_ms + DEBOUNCE_MS;
            self.since_ms.insert(key.clone(), Some(now_ms));
            self.ends_ms.insert(key.1.namespace.clone(), end_ms);
            self.timers.insert((end_ms, key.clone()));
        }
    }

    pub(super) fn forget(&mut self, key: &WorkKey) {
        self.since_ms.remove(key);
    }

    pub(super) fn is_delayed(&self, key: &WorkKey) -> bool {
        self.since_ms.get(key).is_some_and(Option::is_some)
    }

    /// Returns the dependants whose delay ends now.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Vec<WorkKey> {
        self.ends_ms.retain(|_, end_ms| *end_ms > now_ms);
        let mut due = Vec::new();
        while self.next_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && let Some((_, key)) = self.timers.pop_first()
        {
            let Some(since_ms) = self.since_ms.get(&key).copied().flatten() else {
                continue;
            };
            let end_ms = self.ends_ms.get(&key.1.namespace).copied();
            let end_ms = end_ms.unwrap_or(now_ms).min(since_ms + DEBOUNCE_MAX_MS);
            if end_ms > now_ms {
                self.timers.insert((end_ms, key));
            } else {
                self.since_ms.insert(key.clone(), None);
                due.push(key);
            }
        }
        due
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }
}

#[cfg(test)]
mod tests {
    use manifests::dependency::WorkKind;

    use super::*;
    use crate::model::ObjectKey;

    #[test]
    fn only_changes_in_its_namespace_prolong_a_delay_and_not_forever() {
        let key =
            |namespace: &str, n: u64| (WorkKind::Task, ObjectKey::new(namespace, &n.to_string()));
        let mut debounce = DependantDebounce::default();
        debounce.ensure_started(&key("quiet", 0), 0);
        let mut ends = Vec::new();
        for second in 0..=10 {
            debounce.ensure_started(&key("busy", second), second * 1_000);
            let due = debounce.take_due(second * 1_000);
            ends.extend(due.into_iter().map(|key| (second, key)));
        }
        assert_eq!(ends, [(2, key("quiet", 0)), (10, key("busy", 0))]);
    }
}
