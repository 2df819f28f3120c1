//! Finds the watches that a change concerns.
//!
//! Each watch is indexed once, by namespace and most selective condition. A change reads only the index
//! entries that match it: a thousand agents that each watch their own tasks cost nothing for each
//! other's changes.

use std::collections::BTreeMap;

use objects::selector::Selector;
use objects::selector::field::value_at;

use super::event::Event;

/// What a watch covers.
#[derive(Clone, Debug, Default)]
pub struct Interest {
    /// API group.
    pub group: String,
    /// Plural.
    pub plural: String,
    /// Only this namespace.
    pub namespace: Option<String>,
    /// The selectors.
    pub selector: Selector,
}

impl Interest {
    /// True if the object may concern the watch. Its selector is not evaluated.
    #[must_use]
    pub fn covers(&self, event: &Event) -> bool {
        event.parts().is_some_and(|parts| {
            parts.group == self.group
                && parts.plural == self.plural
                && self
                    .namespace
                    .as_deref()
                    .is_none_or(|own| parts.namespace == Some(own))
        })
    }

    fn drawer(&self) -> Drawer {
        let condition = if let Some((path, value)) = self.selector.narrowest() {
            Condition::Field(path.to_owned(), value.to_owned())
        } else if let Some(name) = self.selector.exact_field("metadata.name") {
            Condition::Name(name.to_owned())
        } else {
            Condition::None
        };
        (self.namespace.clone(), condition)
    }
}

/// An entry of the index: the namespace of its watches (none for all), and their condition.
type Drawer = (Option<String>, Condition);

/// The most selective condition of a watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    None,
    Name(String),
    Field(String, String),
}

/// All watches by index entry. `W` is the hub's data about a watch.
#[derive(Debug)]
pub struct Index<W> {
    resources: BTreeMap<(String, String), Cabinet<W>>,
    next: u64,
}

/// The watches of one resource.
#[derive(Debug)]
struct Cabinet<W> {
    drawers: BTreeMap<Drawer, BTreeMap<u64, W>>,
    /// Fields by which watches select, with their number. Objects are parsed only for these.
    fields: BTreeMap<String, usize>,
}

impl<W> Default for Index<W> {
    fn default() -> Self {
        Self {
            resources: BTreeMap::new(),
            next: 0,
        }
    }
}

impl<W> Default for Cabinet<W> {
    fn default() -> Self {
        Self {
            drawers: BTreeMap::new(),
            fields: BTreeMap::new(),
        }
    }
}

impl<W> Index<W> {
    /// Adds a watch. Answers a number with which to remove it.
    pub fn insert(&mut self, interest: &Interest, watcher: W) -> u64 {
        self.next += 1;
        let cabinet = self.resources.entry(resource(interest)).or_default();
        let drawer = interest.drawer();
        if let Condition::Field(path, _) = &drawer.1 {
            *cabinet.fields.entry(path.clone()).or_default() += 1;
        }
        cabinet
            .drawers
            .entry(drawer)
            .or_default()
            .insert(self.next, watcher);
        self.next
    }

    /// Removes a watch, and the index entries that only it needed.
    pub fn remove(&mut self, interest: &Interest, id: u64) -> Option<W> {
        let cabinet = self.resources.get_mut(&resource(interest))?;
        let drawer = interest.drawer();
        let watchers = cabinet.drawers.get_mut(&drawer)?;
        let removed = watchers.remove(&id)?;
        if watchers.is_empty() {
            cabinet.drawers.remove(&drawer);
        }
        if let Condition::Field(path, _) = &drawer.1
            && let Some(count) = cabinet.fields.get_mut(path)
        {
            *count -= 1;
            if *count == 0 {
                cabinet.fields.remove(path);
            }
        }
        if cabinet.drawers.is_empty() {
            self.resources.remove(&resource(interest));
        }
        Some(removed)
    }

    /// The watches that a change may concern.
    pub fn route<'a>(&'a self, event: &Event) -> impl Iterator<Item = (u64, &'a W)> + use<'a, W> {
        let opened = self.opened(event);
        opened
            .into_iter()
            .flatten()
            .map(|(&id, watcher)| (id, watcher))
    }

    /// All watchers of a resource.
    pub fn of_resource(&self, group: &str, plural: &str) -> impl Iterator<Item = (u64, &W)> {
        let cabinet = self.resources.get(&(group.to_owned(), plural.to_owned()));
        let drawers = cabinet
            .into_iter()
            .flat_map(|cabinet| cabinet.drawers.values());
        drawers.flatten().map(|(&id, watcher)| (id, watcher))
    }

    /// All watchers.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &W)> {
        let drawers = self
            .resources
            .values()
            .flat_map(|cabinet| cabinet.drawers.values());
        drawers.flatten().map(|(&id, watcher)| (id, watcher))
    }

    fn opened(&self, event: &Event) -> Vec<&BTreeMap<u64, W>> {
        let Some(parts) = event.parts() else {
            return Vec::new();
        };
        let key = (parts.group.to_owned(), parts.plural.to_owned());
        let Some(cabinet) = self.resources.get(&key) else {
            return Vec::new();
        };
        let mut wanted = vec![Condition::None, Condition::Name(parts.name.to_owned())];
        for path in cabinet.fields.keys() {
            // Old and new value: a watch for the old one must learn that the object no longer
            // matches.
            let values = [event.new_value(), event.old_value()];
            let present = values.into_iter().flatten();
            wanted
                .extend(present.map(|value| Condition::Field(path.clone(), value_at(value, path))));
        }
        wanted.sort();
        wanted.dedup();
        let mut found = Vec::new();
        for condition in wanted {
            let mut drawer = (None, condition);
            found.extend(cabinet.drawers.get(&drawer));
            if let Some(namespace) = parts.namespace {
                drawer.0 = Some(namespace.to_owned());
                found.extend(cabinet.drawers.get(&drawer));
            }
        }
        found
    }
}

fn resource(interest: &Interest) -> (String, String) {
    (interest.group.clone(), interest.plural.clone())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use serde_json::json;
    use store::{Change, Item};

    use super::*;
    use objects::object;
    use objects::registry::Descriptor;

    fn event(namespace: &str, name: &str, old: Option<&str>, new: Option<&str>) -> Event {
        let key = Bytes::from(format!("/stoa.dev/tasks/{namespace}/{name}"));
        let item = |agent: &str| Item {
            key: key.clone(),
            value: object::encode(&json!({
                "kind": "Task", "apiVersion": "stoa.dev/v1",
                "metadata": {"name": name, "namespace": namespace}, "spec": {"agent": agent},
            })),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
        };
        let (old, new) = (old.map(item), new.map(item));
        Event::new(Arc::new(Change {
            revision: 2,
            key: key.clone(),
            old,
            new,
            stamp_ms: 0,
        }))
    }

    #[test]
    fn routing_opens_only_the_drawers_that_matter() {
        let resource = Descriptor {
            selectable: vec!["spec.agent".into()],
            ..Descriptor::default()
        };
        let interest = |plural: &str, namespace: Option<&str>, fields: &str| Interest {
            group: "stoa.dev".into(),
            plural: plural.into(),
            namespace: namespace.map(String::from),
            selector: Selector::parse("", fields, &resource).unwrap(),
        };
        let watchers = [
            ("all", interest("tasks", None, "")),
            ("ns", interest("tasks", Some("a"), "")),
            ("other-ns", interest("tasks", Some("b"), "")),
            ("name", interest("tasks", Some("a"), "metadata.name=x")),
            ("name-in-b", interest("tasks", Some("b"), "metadata.name=x")),
            ("a1-in-c", interest("tasks", Some("c"), "spec.agent=a1")),
            ("a1", interest("tasks", None, "spec.agent=a1")),
            (
                "a2",
                interest("tasks", None, "spec.agent=a2,metadata.name!=y"),
            ),
            ("not-a1", interest("tasks", None, "spec.agent!=a1")),
            ("offers", interest("offers", None, "")),
        ];
        let mut index = Index::default();
        let ids: Vec<u64> = watchers
            .iter()
            .map(|(name, interest)| index.insert(interest, *name))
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
        for (id, (name, interest)) in ids.iter().zip(&watchers) {
            assert_eq!(index.remove(interest, *id), Some(*name));
            assert_eq!(index.remove(interest, *id), None);
        }
        assert!(index.resources.is_empty(), "nothing is left behind");
    }
}
