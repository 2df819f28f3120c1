//! The order in which `stoa apply` and the console write the objects of a file.
//!
//! Three rules decide it, the strongest first:
//!
//! 1. An object follows what it needs to be admitted, such as its Namespace, wherever that stands.
//! 2. An object follows what stands before it in the file, if admission reads that for it.
//! 3. Objects follow those of lower stages, which they may use once they run.
//!
//! Objects that no rule relates share a batch, whose writes may be concurrent.

mod entry;

use std::collections::BTreeMap;

use self::entry::{ApplyEntry, UNNAMED};
pub use self::entry::{ApplyObject, ApplyResource};
pub use crate::plugins::workload::is_workload;
pub use crate::verbs::admit::admission_inputs;

/// Returns the indexes of the objects, in batches that must be written one after the other.
/// `namespace` is that of the objects without one, if it is known.
#[must_use]
pub fn batches(objects: &[ApplyObject<'_>], namespace: Option<&str>) -> Vec<Vec<usize>> {
    let entries = entry::describe(objects, namespace);
    let mut sections = sections(&entries);
    move_prerequisites(&entries, &mut sections);
    let mut order = Vec::from_iter(0..entries.len());
    order.sort_by_key(|&n| (sections[n], entries[n].class.stage));
    let mut batches: BTreeMap<BatchKey, Vec<usize>> = BTreeMap::new();
    for (n, key) in batch_keys(&entries, &order).into_iter().enumerate() {
        batches.entry(key).or_default().push(n);
    }
    batches.into_values().collect()
}

/// A stage, and the position of a batch in it.
type BatchKey = (usize, usize);

/// Splits the file into sections that can be sorted by stage without breaking rule 2. Returns the
/// section of each object.
fn sections(entries: &[ApplyEntry<'_>]) -> Vec<usize> {
    let mut ends_section = vec![false; entries.len()];
    let mut earlier = ClassMaxima::<usize>::default();
    for (n, entry) in entries.iter().enumerate() {
        let would_overtake =
            |other: &ApplyEntry<'_>| other.class.stage > entry.class.stage && entry.reads(other);
        if let Some(input) = earlier.max(entry, would_overtake) {
            ends_section[input] = true;
        }
        if !entry.is_deferred {
            earlier.insert(entry, n);
        }
    }
    let last = ends_section.iter().filter(|ends| **ends).count();
    let mut current = 0;
    let mut sections = Vec::new();
    for (entry, ends) in entries.iter().zip(ends_section) {
        sections.push(if entry.is_deferred { last } else { current });
        current += usize::from(ends);
    }
    sections
}

/// Moves each object to the first section that needs it (rule 1).
fn move_prerequisites(entries: &[ApplyEntry<'_>], sections: &mut [usize]) {
    let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (n, entry) in entries.iter().enumerate().filter(|(n, _)| sections[*n] > 0) {
        by_name.entry(entry.referred_to_as).or_default().push(n);
    }
    if by_name.is_empty() {
        return;
    }
    // Higher stages go first, so that a moved object takes its own prerequisites along.
    let mut order = Vec::from_iter(0..entries.len());
    order.sort_by_key(|&n| entries[n].class.stage);
    for n in order.into_iter().rev() {
        let names = entries[n]
            .possible_references()
            .into_iter()
            .chain([UNNAMED]);
        for &other in names.filter_map(|name| by_name.get(name)).flatten() {
            if sections[other] > sections[n] && entries[n].may_need(&entries[other]) {
                sections[other] = sections[n];
            }
        }
    }
}

/// Gives each object the earliest batch after those of the related objects before it in `order`.
fn batch_keys(entries: &[ApplyEntry<'_>], order: &[usize]) -> Vec<BatchKey> {
    let mut keys = vec![BatchKey::default(); entries.len()];
    let mut earlier = ClassMaxima::<BatchKey>::default();
    let mut last_queued = BatchKey::default();
    for &n in order {
        let entry = &entries[n];
        let mut key = (entry.class.stage, 0);
        if let Some((stage, position)) = earlier.max(entry, |other| entry.waits_for(other)) {
            key = key.max((stage, position + 1));
        }
        // A pool's queue spans namespaces.
        if entry.is_queued() {
            key = key.max(last_queued);
            last_queued = key;
        }
        earlier.insert(entry, key);
        keys[n] = key;
    }
    keys
}

/// The largest value so far for each class of objects, with one object of that class. It spares
/// comparing every pair of objects.
#[derive(Default)]
struct ClassMaxima<'a, T> {
    all: MaximumByClass<'a, T>,
    by_scope: BTreeMap<Option<&'a str>, MaximumByClass<'a, T>>,
}

type MaximumByClass<'a, T> = BTreeMap<entry::ApplyClass<'a>, (&'a ApplyEntry<'a>, T)>;

impl<'a, T: Copy + Ord> ClassMaxima<'a, T> {
    fn insert(&mut self, entry: &'a ApplyEntry<'a>, value: T) {
        for maxima in [&mut self.all, self.by_scope.entry(entry.scope).or_default()] {
            let (_, max) = maxima.entry(entry.class).or_insert((entry, value));
            *max = value.max(*max);
        }
    }

    /// Returns the largest value of the selected classes, among the objects in the scope of `entry`.
    fn max(&self, entry: &ApplyEntry<'a>, select: impl Fn(&ApplyEntry<'_>) -> bool) -> Option<T> {
        let visible = match entry.scope {
            Some(_) => [self.by_scope.get(&entry.scope), self.by_scope.get(&None)],
            None => [Some(&self.all), None],
        };
        let classes = visible.into_iter().flatten().flat_map(BTreeMap::values);
        classes
            .filter(|(other, _)| select(other))
            .map(|(_, value)| *value)
            .max()
    }
}

#[cfg(test)]
mod tests;
