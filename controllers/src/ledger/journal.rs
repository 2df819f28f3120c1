//! `CapacityJournal`: a log of the agents that may have gained free capacity.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::model::ObjectName;

/// Maximum number of journal entries. A reader that falls further behind scans all agents instead;
/// that costs little more than reading this many entries.
const ENTRIES_MAX: usize = 4_096;

/// The agents that may have gained free capacity. Only the latest entry per agent is kept.
#[derive(Clone, Debug, Default)]
pub(super) struct CapacityJournal {
    /// Stamp of the latest entry. Stamps start at 1.
    stamp: u64,
    /// Entries up to this stamp may have been dropped.
    dropped_up_to: u64,
    entries: BTreeMap<u64, ObjectName>,
}

impl CapacityJournal {
    pub(super) fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Records that the agent may have gained capacity. `last` is the stamp of the agent's previous
    /// entry, or 0 if it has none. Returns the stamp of the new entry.
    pub(super) fn record(&mut self, agent: &ObjectName, last: u64) -> u64 {
        self.entries.remove(&last);
        self.stamp += 1;
        self.entries.insert(self.stamp, agent.clone());
        if self.entries.len() > ENTRIES_MAX
            && let Some((stamp, _)) = self.entries.pop_first()
        {
            self.dropped_up_to = stamp;
        }
        self.stamp
    }

    /// Removes the entry of a deleted agent.
    pub(super) fn remove(&mut self, at: u64) {
        self.entries.remove(&at);
    }

    /// Returns the agents recorded after `stamp`, or `None` if some of those entries were dropped.
    pub(super) fn since(&self, stamp: u64) -> Option<impl Iterator<Item = &ObjectName>> {
        let later = (Bound::Excluded(stamp), Bound::Unbounded);
        (stamp >= self.dropped_up_to).then(|| self.entries.range(later).map(|(_, agent)| agent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_lists_each_agent_once_and_reports_overflow() {
        let mut journal = CapacityJournal::default();
        let names: Vec<ObjectName> = (0..=ENTRIES_MAX)
            .map(|n| n.to_string().as_str().into())
            .collect();
        let named = |journal: &CapacityJournal, since| {
            let some = journal.since(since);
            some.map(|some| some.map(ToString::to_string).collect::<Vec<_>>())
        };
        let first = journal.record(&names[0], 0);
        let second = journal.record(&names[1], 0);
        journal.record(&names[0], first);
        assert_eq!(named(&journal, 0).unwrap(), ["1", "0"]);
        assert_eq!(named(&journal, second).unwrap(), ["0"]);
        assert_eq!(named(&journal, journal.stamp()).unwrap(), [""; 0]);
        for name in &names[2..] {
            journal.record(name, 0);
        }
        assert_eq!(named(&journal, 0), None);
        assert_eq!(named(&journal, second).unwrap().len(), ENTRIES_MAX);
    }
}
