//! Finds the watches that a change may match.
//!
//! Each watch is indexed once, by namespace and by its most selective condition. A change reads
//! only the index entries that match it, so a thousand agents that each watch their own tasks cost
//! nothing for each other's changes.

use std::collections::BTreeMap;

use stoa_objects::keys;
use stoa_objects::selector::Selector;

use super::event::Event;

/// The objects that a watch selects.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchFilter {
    /// API group.
    pub group: String,
    /// Plural.
    pub plural: String,
    /// Only this namespace.
    pub namespace: Option<String>,
    /// The selectors.
    pub selector: Selector,
}

impl WatchFilter {
    /// Returns true if the object has the watch's resource and namespace. The selector is not
    /// evaluated.
    #[must_use]
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        keys::parse(key).is_some_and(|parts| {
            parts.group == self.group
                && parts.plural == self.plural
                && self
                    .namespace
                    .as_deref()
                    .is_none_or(|own| parts.namespace == Some(own))
        })
    }

    fn bucket(&self) -> WatchBucketKey {
        let condition = if let Some((path, value)) = self.selector.index_field() {
            IndexedCondition::Field(path.to_owned(), value.to_owned())
        } else if let Some(name) = self.selector.exact_field("metadata.name") {
            IndexedCondition::Name(name.to_owned())
        } else {
            IndexedCondition::None
        };
        (self.namespace.clone(), condition)
    }
}

/// The key of an index entry: the namespace of its watches (`None` for all) and their condition.
type WatchBucketKey = (Option<String>, IndexedCondition);

/// The most selective condition of a watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum IndexedCondition {
    None,
    Name(String),
    Field(String, String),
}

/// All watches by index entry. `W` is the hub's data about a watch.
#[derive(Debug)]
pub(crate) struct WatchIndex<W> {
    /// By plural and group.
    resources: BTreeMap<(String, String), ResourceWatches<W>>,
    next_id: u64,
}

/// The watches of one resource.
#[derive(Debug)]
struct ResourceWatches<W> {
    buckets: BTreeMap<WatchBucketKey, BTreeMap<u64, W>>,
    /// The fields that watches select by, with a count for each. Objects are parsed only for these.
    fields: BTreeMap<String, usize>,
}

impl<W> Default for WatchIndex<W> {
    fn default() -> Self {
        Self {
            resources: BTreeMap::new(),
            next_id: 0,
        }
    }
}

impl<W> Default for ResourceWatches<W> {
    fn default() -> Self {
        Self {
            buckets: BTreeMap::new(),
            fields: BTreeMap::new(),
        }
    }
}

impl<W> WatchIndex<W> {
    /// Adds a watch. Returns the id with which to remove it.
    pub(crate) fn insert(&mut self, filter: &WatchFilter, watcher: W) -> u64 {
        self.next_id += 1;
        let per_resource = self.resources.entry(resource(filter)).or_default();
        let bucket = filter.bucket();
        if let IndexedCondition::Field(path, _) = &bucket.1 {
            *per_resource.fields.entry(path.clone()).or_default() += 1;
        }
        per_resource
            .buckets
            .entry(bucket)
            .or_default()
            .insert(self.next_id, watcher);
        self.next_id
    }

    /// Removes a watch, and the index entries that only it needed.
    pub(crate) fn remove(&mut self, filter: &WatchFilter, id: u64) -> Option<W> {
        let per_resource = self.resources.get_mut(&resource(filter))?;
        let bucket = filter.bucket();
        let watchers = per_resource.buckets.get_mut(&bucket)?;
        let removed = watchers.remove(&id)?;
        if watchers.is_empty() {
            per_resource.buckets.remove(&bucket);
        }
        if let IndexedCondition::Field(path, _) = &bucket.1
            && let Some(count) = per_resource.fields.get_mut(path)
        {
            *count -= 1;
            if *count == 0 {
                per_resource.fields.remove(path);
            }
        }
        if per_resource.buckets.is_empty() {
            self.resources.remove(&resource(filter));
        }
        Some(removed)
    }

    /// Returns the watches that a change may match.
    pub(crate) fn route<'a>(
        &'a self,
        event: &Event,
    ) -> impl Iterator<Item = (u64, &'a W)> + use<'a, W> {
        let opened = self.matching_buckets(event);
        opened
            .into_iter()
            .flatten()
            .map(|(&id, watcher)| (id, watcher))
    }

    /// All watchers of a resource.
    pub(crate) fn of_resource(&self, group: &str, plural: &str) -> impl Iterator<Item = (u64, &W)> {
        let per_resource = self.resources.get(&(plural.to_owned(), group.to_owned()));
        let buckets = per_resource
            .into_iter()
            .flat_map(|per_resource| per_resource.buckets.values());
        buckets.flatten().map(|(&id, watcher)| (id, watcher))
    }

    /// All watchers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &W)> {
        let buckets = self
            .resources
            .values()
            .flat_map(|per_resource| per_resource.buckets.values());
        buckets.flatten().map(|(&id, watcher)| (id, watcher))
    }

    fn matching_buckets(&self, event: &Event) -> Vec<&BTreeMap<u64, W>> {
        let Some(parts) = event.parts() else {
            return Vec::new();
        };
        let key = (parts.plural.to_owned(), parts.group.to_owned());
        let Some(per_resource) = self.resources.get(&key) else {
            return Vec::new();
        };
        let mut wanted = vec![
            IndexedCondition::None,
            IndexedCondition::Name(parts.name.to_owned()),
        ];
        for path in per_resource.fields.keys() {
            // Old and new value: a watch for the old one must learn that the object no longer
            // matches.
            let values = event.field_values(path).into_iter().flatten();
            wanted.extend(
                values.map(|value| IndexedCondition::Field(path.clone(), value.to_string())),
            );
        }
        wanted.sort();
        wanted.dedup();
        let mut found = Vec::new();
        for condition in wanted {
            let mut bucket = (None, condition);
            found.extend(per_resource.buckets.get(&bucket));
            if let Some(namespace) = parts.namespace {
                bucket.0 = Some(namespace.to_owned());
                found.extend(per_resource.buckets.get(&bucket));
            }
        }
        found
    }
}

fn resource(filter: &WatchFilter) -> (String, String) {
    (filter.plural.clone(), filter.group.clone())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use serde_json::json;
    use stoa_store::{KeyChange, KvItem};

    use super::*;
    use stoa_objects::object;
    use stoa_objects::registry::ResourceDescriptor;

    fn event(namespace: &str, name: &str, old: Option<&str>, new: Option<&str>) -> Event {
        let key = Bytes::from(format!("/stoa.dev/tasks/{namespace}/{name}"));
        let item = |agent: &str| KvItem {
            key: key.clone(),
            value: object::encode(&json!({
                "kind": "Task", "apiVersion": "stoa.dev/v1",
                "metadata": {"name": name, "namespace": namespace}, "spec": {"agent": agent},
            })),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
        };
        let old = old.map(item);
        let new = new.map(item);
        Event::new(Arc::new(KeyChange {
            revision: 2,
            key: key.clone(),
            old,
            new,
            stamp_ms: 0,
        }))
    }

    #[test]
    fn routing_reads_only_matching_buckets() {
        let resource = ResourceDescriptor {
            selectable: vec!["spec.agent".into()],
            ..ResourceDescriptor::default()
        };
        let filter = |plural: &str, namespace: Option<&str>, fields: &str| WatchFilter {
            group: "stoa.dev".into(),
            plural: plural.into(),
            namespace: namespace.map(String::from),
            selector: Selector::parse("", fields, &resource).unwrap(),
        };
        let watchers = [
            ("all", filter("tasks", None, "")),
            ("ns", filter("tasks", Some("a"), "")),
            ("other-ns", filter("tasks", Some("b"), "")),
            ("name", filter("tasks", Some("a"), "metadata.name=x")),
            ("name-in-b", filter("tasks", Some("b"), "metadata.name=x")),
            ("a1-in-c", filter("tasks", Some("c"), "spec.agent=a1")),
            ("a1", filter("tasks", None, "spec.agent=a1")),
            (
                "a2",
                filter("tasks", None, "spec.agent=a2,metadata.name!=y"),
            ),
            ("not-a1", filter("tasks", None, "spec.agent!=a1")),
            ("offers", filter("offers", None, "")),
        ];
        let mut index = WatchIndex::default();
        let ids: Vec<u64> = watchers
            .iter()
            .map(|(name, filter)| index.insert(filter, *name))
            .collect();
        for (event, expected) in [
            (event("a", "x", None, Some("a1")), "a1 all name not-a1 ns"),
            (
                event("b", "y", Some("a1"), Some("a2")),
                "a1 a2 all not-a1 other-ns",
            ),
            (event("c", "y", Some("a3"), None), "all not-a1"),
        ] {
            let mut found: Vec<_> = index.route(&event).map(|(_, name)| *name).collect();
            found.sort_unstable();
            assert_eq!(found.join(" "), expected);
        }
        assert_eq!(index.of_resource("stoa.dev", "offers").count(), 1);
        for (id, (name, filter)) in ids.iter().zip(&watchers) {
            assert_eq!(index.remove(filter, *id), Some(*name));
            assert_eq!(index.remove(filter, *id), None);
        }
        assert!(index.resources.is_empty(), "nothing is left behind");
    }
}
