//! One change, which is decoded and encoded at most once for all watches.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::selector::Selector;
use stoa_objects::selector::field_index::stored_value;
use stoa_objects::{keys, object};
use stoa_store::{KeyChange, KvItem, Revision};

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchEventType {
    /// The object was created, or now matches.
    Added,
    /// The object changed.
    Modified,
    /// The object was deleted, or no longer matches.
    Deleted,
}

impl WatchEventType {
    /// Its name in a watch event.
    #[must_use]
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

/// The value of a field before and after a change. `None` where the object does not exist.
type FieldValues = [Option<Arc<str>>; 2];

/// One change of one object.
#[derive(Debug)]
pub(crate) struct Event {
    change: Arc<KeyChange>,
    /// The last state with the revision of the deletion, for DELETED events.
    final_state: Option<KvItem>,
    /// The object before and after the change, with nothing but its labels.
    labels: [OnceLock<Value>; 2],
    /// The old and new value of each field that a watch has selected by.
    fields: Mutex<BTreeMap<String, FieldValues>>,
    frames: [OnceLock<Bytes>; 3],
}

impl Event {
    /// Wraps a change of the store.
    #[must_use]
    pub(crate) fn new(change: Arc<KeyChange>) -> Self {
        let final_state = change.old.clone().map(|old| KvItem {
            mod_revision: change.revision,
            ..old
        });
        Self {
            change,
            final_state,
            labels: Default::default(),
            fields: Mutex::default(),
            frames: [const { OnceLock::new() }; 3],
        }
    }

    /// The revision of the change.
    #[must_use]
    pub(crate) fn revision(&self) -> Revision {
        self.change.revision
    }

    /// The object's key.
    #[must_use]
    pub(crate) fn key(&self) -> &[u8] {
        &self.change.key
    }

    /// The parts of the object's key; none if it is no object.
    #[must_use]
    pub(crate) fn parts(&self) -> Option<keys::ObjectKeyParts<'_>> {
        keys::parse(&self.change.key)
    }

    /// True if the object was deleted.
    #[must_use]
    pub(crate) fn is_delete(&self) -> bool {
        self.change.new.is_none()
    }

    /// The bytes of the object before and after the change.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        let items = self.change.old.iter().chain(&self.change.new);
        items.map(|item| item.value.len()).sum()
    }

    /// Returns the values of a selectable field. Nothing else of the object is parsed.
    #[must_use]
    pub(crate) fn field_values(&self, path: &str) -> FieldValues {
        let mut fields = self.fields.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = fields.get(path) {
            return known.clone();
        }
        let items = [&self.change.old, &self.change.new];
        let values = items.map(|item| Some(stored_value(item.as_ref()?, path).into()));
        fields.insert(path.to_owned(), values.clone());
        values
    }

    /// Returns the event type for a watch with this selector, or `None` if it does not match. An
    /// object that starts to match is ADDED; one that stops matching is DELETED.
    #[must_use]
    pub(crate) fn kind_for(&self, selector: &Selector) -> Option<WatchEventType> {
        let has_labels = |item: &KvItem, labels: &OnceLock<Value>| {
            // A search in the text excludes most objects without parsing them.
            selector.labels.is_empty()
                || selector.may_match(object::stored_json(item))
                    && selector.matches_labels(labels.get_or_init(|| object::decode_labels(item)))
        };
        let old = self.change.old.as_ref();
        let new = self.change.new.as_ref();
        let mut old = old.is_some_and(|item| has_labels(item, &self.labels[0]));
        let mut new = new.is_some_and(|item| has_labels(item, &self.labels[1]));
        for field in &selector.fields {
            let [before, after] = self.field_values(&field.path);
            let accepts =
                |(value, item): (Arc<str>, &KvItem)| field.accepts(&value, || object::decode(item));
            old = old && before.zip(self.change.old.as_ref()).is_some_and(accepts);
            new = new && after.zip(self.change.new.as_ref()).is_some_and(accepts);
        }
        match (old, new) {
            (false, false) => None,
            (false, true) => Some(WatchEventType::Added),
            (true, true) => Some(WatchEventType::Modified),
            (true, false) => Some(WatchEventType::Deleted),
        }
    }

    /// The stored object that an event of this type contains.
    #[must_use]
    pub(crate) fn item(&self, kind: WatchEventType) -> Option<&KvItem> {
        match kind {
            WatchEventType::Added | WatchEventType::Modified => self.change.new.as_ref(),
            WatchEventType::Deleted => self.final_state.as_ref(),
        }
    }

    /// The encoded line, which is made once and shared by all watches.
    #[must_use]
    pub(crate) fn frame(&self, kind: WatchEventType) -> Bytes {
        let make = || match self.item(kind) {
            Some(item) => frame(kind.as_str(), |out| object::append_to(out, item)),
            None => Bytes::new(),
        };
        self.frames[kind as usize].get_or_init(make).clone()
    }
}

/// One line of a watch: `{"type":...,"object":...}`.
#[must_use]
pub(crate) fn frame(kind: &str, object: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::with_capacity(1024);
    out.extend_from_slice(b"{\"type\":\"");
    out.extend_from_slice(kind.as_bytes());
    out.extend_from_slice(b"\",\"object\":");
    object(&mut out);
    out.extend_from_slice(b"}\n");
    out.shrink_to_fit();
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use stoa_objects::registry::ResourceDescriptor;

    fn item(agent: &str, revision: u64) -> KvItem {
        let object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "x", "labels": {"a": agent}},
            "spec": {"agent": agent},
        });
        KvItem {
            key: Bytes::from_static(b"/stoa.dev/tasks/default/x"),
            value: object::encode(&object),
            create_revision: 1,
            mod_revision: revision,
            version: 1,
        }
    }

    fn event(old: Option<&str>, new: Option<&str>) -> Event {
        Event::new(Arc::new(KeyChange {
            revision: 9,
            key: Bytes::from_static(b"/stoa.dev/tasks/default/x"),
            old: old.map(|agent| item(agent, 5)),
            new: new.map(|agent| item(agent, 9)),
            stamp_ms: 0,
        }))
    }

    #[test]
    fn transitions() {
        let resource = ResourceDescriptor {
            selectable: vec!["spec.agent".into()],
            ..ResourceDescriptor::default()
        };
        let by_field = Selector::parse("", "spec.agent=a1", &resource).unwrap();
        let by_label = Selector::parse("a=a1", "", &resource).unwrap();
        for (old, new, filtered, all) in [
            (
                None,
                Some("a1"),
                Some(WatchEventType::Added),
                Some(WatchEventType::Added),
            ),
            (None, Some("a2"), None, Some(WatchEventType::Added)),
            (
                Some("a2"),
                Some("a1"),
                Some(WatchEventType::Added),
                Some(WatchEventType::Modified),
            ),
            (
                Some("a1"),
                Some("a1"),
                Some(WatchEventType::Modified),
                Some(WatchEventType::Modified),
            ),
            (
                Some("a1"),
                Some("a2"),
                Some(WatchEventType::Deleted),
                Some(WatchEventType::Modified),
            ),
            (
                Some("a1"),
                None,
                Some(WatchEventType::Deleted),
                Some(WatchEventType::Deleted),
            ),
            (Some("a2"), None, None, Some(WatchEventType::Deleted)),
        ] {
            let event = event(old, new);
            assert_eq!(event.kind_for(&by_field), filtered, "{old:?} {new:?}");
            assert_eq!(event.kind_for(&by_label), filtered, "{old:?} {new:?}");
            assert_eq!(event.kind_for(&Selector::default()), all, "{old:?} {new:?}");
        }
    }

    #[test]
    fn frames_are_single_lines_with_the_right_version() {
        let event = event(Some("a1"), Some("a2"));
        for (kind, agent) in [
            (WatchEventType::Added, "a2"),
            (WatchEventType::Modified, "a2"),
            (WatchEventType::Deleted, "a1"),
        ] {
            let line = event.frame(kind);
            assert_eq!(line.iter().filter(|&&byte| byte == b'\n').count(), 1);
            let value: Value = serde_json::from_slice(&line).unwrap();
            assert_eq!(value["type"], kind.as_str());
            assert_eq!(value["object"]["spec"]["agent"], agent);
            assert_eq!(value["object"]["metadata"]["resourceVersion"], "9");
            assert_eq!(line.as_ptr(), event.frame(kind).as_ptr(), "made once");
        }
    }
}
