//! `IndexNumbers`: a number for each index, stored as one set for each distinct number.

use std::collections::BTreeMap;

use stoa_manifests::workload::{IndexGroup, IndexSet};

/// The number of most indexes is 0, which takes no space.
#[derive(Debug, Default)]
pub(super) struct IndexNumbers {
    groups: BTreeMap<i64, IndexSet>,
    /// What `groups` does not show yet. A set is rebuilt once for a plan, and not for each row.
    changes: BTreeMap<i32, i64>,
}

impl IndexNumbers {
    pub(super) fn parse(groups: &[IndexGroup]) -> Self {
        let parse =
            |group: &IndexGroup| (group.value, IndexSet::parse(Some(&group.indexes), i32::MAX));
        Self {
            groups: groups.iter().map(parse).collect(),
            changes: BTreeMap::new(),
        }
    }

    pub(super) fn get(&self, index: i32) -> i64 {
        if let Some(value) = self.changes.get(&index) {
            return *value;
        }
        let mut groups = self.groups.iter();
        let group = groups.find(|(_, indexes)| indexes.contains(index));
        group.map_or(0, |(value, _)| *value)
    }

    pub(super) fn set(&mut self, index: i32, value: i64) {
        self.changes.insert(index, value);
    }

    /// Adds 1 to the number of an index, and returns the sum.
    pub(super) fn increment(&mut self, index: i32) -> i64 {
        let value = self.get(index) + 1;
        self.set(index, value);
        value
    }

    /// Applies the changes, and forgets these indexes.
    pub(super) fn settle(&mut self, forgotten: &IndexSet) {
        let changes = std::mem::take(&mut self.changes);
        let changed = IndexSet::default().with(changes.keys().copied());
        let mut added = BTreeMap::<i64, Vec<i32>>::new();
        for (index, value) in changes {
            added.entry(value).or_default().push(index);
            self.groups.entry(value).or_default();
        }
        self.groups.retain(|value, indexes| {
            let new = added.remove(value).unwrap_or_default();
            *indexes = indexes
                .without(&changed)
                .with(new.into_iter())
                .without(forgotten);
            !indexes.is_empty()
        });
    }

    /// Gives these settled indexes the highest of their numbers, so that they need only one set.
    pub(super) fn level(&mut self, indexes: &IndexSet) {
        let mut groups = self.groups.iter();
        let highest = groups.rfind(|(_, group)| !group.intersection(indexes).is_empty());
        let Some(highest) = highest.map(|(value, _)| *value) else {
            return;
        };
        self.groups.retain(|value, group| {
            *group = if *value == highest {
                group.union(indexes)
            } else {
                group.without(indexes)
            };
            !group.is_empty()
        });
    }

    /// Forgets the settled indexes whose number is outside these bounds.
    pub(super) fn keep_within(&mut self, bounds: &std::ops::RangeInclusive<i64>) {
        self.groups.retain(|value, _| bounds.contains(value));
    }

    /// Returns the lowest number of the settled indexes.
    pub(super) fn lowest(&self) -> Option<i64> {
        self.groups.keys().next().copied()
    }

    /// Returns the settled indexes that have a number.
    pub(super) fn indexes(&self) -> IndexSet {
        IndexSet::union_of(self.groups.values())
    }

    /// Returns the settled numbers as they are stored.
    pub(super) fn to_groups(&self) -> Vec<IndexGroup> {
        let group = |(value, indexes): (&i64, &IndexSet)| IndexGroup {
            value: *value,
            indexes: indexes.to_string(),
        };
        self.groups.iter().map(group).collect()
    }
}
