//! Delays a dependant that has just been written. kubectl writes the objects of a file one by one, so
//! the change of its parent may be yet to come, and the parent's last result must not start it.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;

use super::work::WorkKey;
use crate::model::ObjectName;
use crate::time::{TimerQueue, UnixMillis};

/// The delay after the last such dependant of the namespace. A client's writes are milliseconds apart.
const DEBOUNCE: Span = Span::from_secs(2);

/// The longest delay, in a namespace whose dependants keep changing.
const DEBOUNCE_MAX: Span = Span::from_secs(10);

/// The delays of all dependants.
#[derive(Debug, Default)]
pub(super) struct DependantDebounce {
    /// When the delay of each has started, or `None` if it is over. One spec is delayed once.
    since: BTreeMap<WorkKey, Option<UnixMillis>>,
    /// When the delays of each namespace end.
    ends_at: BTreeMap<ObjectName, UnixMillis>,
    timers: TimerQueue<WorkKey>,
}

impl DependantDebounce {
    pub(super) fn ensure_started(&mut self, key: &WorkKey, now: UnixMillis) {
        if !self.since.contains_key(key) {
            let end = now + DEBOUNCE;
            self.since.insert(key.clone(), Some(now));
            self.ends_at.insert(key.1.namespace.clone(), end);
            self.timers.insert(end, key.clone());
        }
    }

    pub(super) fn forget(&mut self, key: &WorkKey) {
        self.since.remove(key);
    }

    pub(super) fn is_delayed(&self, key: &WorkKey) -> bool {
        self.since.get(key).is_some_and(Option::is_some)
    }

    /// Returns the dependants whose delay ends now.
    pub(super) fn take_due(&mut self, now: UnixMillis) -> Vec<WorkKey> {
        self.ends_at.retain(|_, end| *end > now);
        let mut due = Vec::new();
        while let Some(key) = self.timers.pop_due(now) {
            let Some(since) = self.since.get(&key).copied().flatten() else {
                continue;
            };
            let end = self.ends_at.get(&key.1.namespace).copied();
            let end = end.unwrap_or(now).min(since + DEBOUNCE_MAX);
            if end > now {
                self.timers.insert(end, key);
            } else {
                self.since.insert(key.clone(), None);
                due.push(key);
            }
        }
        due
    }

    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.timers.next_wake()
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::dependency::WorkKind;

    use super::*;
    use crate::model::ObjectKey;

    #[test]
    fn only_changes_in_its_namespace_prolong_a_delay_and_not_forever() {
        let key =
            |namespace: &str, n: u64| (WorkKind::Task, ObjectKey::new(namespace, &n.to_string()));
        let mut debounce = DependantDebounce::default();
        debounce.ensure_started(&key("quiet", 0), UnixMillis::EPOCH);
        let mut ends = Vec::new();
        for second in 0..=10 {
            debounce.ensure_started(&key("busy", second), UnixMillis::from_ms(second * 1_000));
            let due = debounce.take_due(UnixMillis::from_ms(second * 1_000));
            ends.extend(due.into_iter().map(|key| (second, key)));
        }
        assert_eq!(ends, [(2, key("quiet", 0)), (10, key("busy", 0))]);
    }
}
