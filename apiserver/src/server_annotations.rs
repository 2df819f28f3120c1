//! The annotations in which the servers keep their own state in users' objects. Users get those objects
//! without them, because a tool that finds an annotation that it has not written removes it at each run.
//!
//! They are stored in the object so that they change in one transaction with it, and reach its watchers in
//! order. Each is computed again after a write that lacks it.

use serde_json::Value;
use stoa_manifests::wire::{
    CLASS_ALIAS_ANNOTATION, DESIRED_CUSTOM_REPLICAS, DESIRED_REPLICAS, WAITS_FOR_ANNOTATION,
};
use stoa_objects::object::{self, ResponseObject};
use stoa_objects::registry::ResourceDescriptor;
use stoa_registry::plugins::login::ISSUED_AT;
use stoa_store::KvItem;

/// The keys that a response leaves out. By default there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerAnnotations(&'static [&'static str]);

impl ServerAnnotations {
    pub(crate) fn of(resource: &ResourceDescriptor) -> Self {
        Self(match resource.id() {
            ("networking.k8s.io", "ingresses") => &[CLASS_ALIAS_ANNOTATION, WAITS_FOR_ANNOTATION],
            ("", "services") => &[WAITS_FOR_ANNOTATION],
            ("policy", "poddisruptionbudgets") => &[DESIRED_REPLICAS, DESIRED_CUSTOM_REPLICAS],
            ("", "secrets") => &[ISSUED_AT],
            _ => &[],
        })
    }

    /// Returns the item without them, or `None` if it can be sent as it is.
    pub(crate) fn removed_from(self, item: &KvItem) -> Option<KvItem> {
        if self.0.is_empty() {
            return None;
        }
        // Few objects have any, and a search of the text is much cheaper than decoding it.
        let text = std::str::from_utf8(object::stored_json(item)).ok()?;
        self.0.iter().find(|key| text.contains(**key))?;

        let mut value = object::decode(item);
        self.remove(&mut value);
        Some(KvItem {
            value: object::encode(&value),
            ..item.clone()
        })
    }

    pub(crate) fn remove_from_response(self, response: &mut ResponseObject) {
        match response {
            ResponseObject::Stored(item) => {
                if let Some(shown) = self.removed_from(item) {
                    *item = shown;
                }
            }
            ResponseObject::Value(value) => self.remove(value),
        }
    }

    fn remove(self, object: &mut Value) {
        let Some(Value::Object(metadata)) = object.get_mut("metadata") else {
            return;
        };
        if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            let count = annotations.len();
            annotations.retain(|key, _| !self.0.contains(&key.as_str()));
            if annotations.is_empty() && count > 0 {
                metadata.remove("annotations");
            }
        }
    }
}
