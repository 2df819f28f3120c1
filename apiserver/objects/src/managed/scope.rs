//! The part of an object that a request can write. A request on the main resource excludes the
//! status, and one on a subresource excludes everything else. Fields that only the server writes
//! have no owner.

use serde_json::{Map as Fields, Value};

use super::compare::{FieldChangeKind, FieldChanges, FieldDiff, compare_maps};
use super::element::Element;
use super::set::FieldSet;
use super::types::{MergeMap, MergeType};
use super::walk::specified_in_map;

/// Metadata fields that have no owner (`managedfields/internal/stripmeta.go`).
const UNOWNED: [&str; 8] = [
    "creationTimestamp",
    "generation",
    "managedFields",
    "name",
    "namespace",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// The writable part of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteScope {
    /// The whole object.
    Whole,
    /// Everything except the status.
    Main,
    /// Only this field.
    Only(&'static str),
    /// The status and the metadata.
    StatusAndMetadata,
}

impl WriteScope {
    /// Whether metadata fields can be owned in this scope.
    fn includes_metadata(self) -> bool {
        self.includes("metadata")
    }

    fn includes(self, field: &str) -> bool {
        match self {
            Self::Whole => true,
            Self::Main => field != "status",
            Self::Only(one) => field == one,
            Self::StatusAndMetadata => matches!(field, "status" | "metadata"),
        }
    }

    /// Whether the field is in this scope and is not `apiVersion`, `kind` or `metadata`.
    fn is_content(self, field: &str) -> bool {
        !matches!(field, "apiVersion" | "kind" | "metadata") && self.includes(field)
    }

    /// Returns the field paths that an object sets.
    #[must_use]
    pub fn owned(self, type_: &MergeType, object: &Value) -> FieldSet {
        let Some(map) = &type_.map else {
            return FieldSet::default();
        };
        let Some(fields) = object.as_object() else {
            return FieldSet::default();
        };

        let mut set = specified_in_map(map, fields, |name| self.is_content(name));
        if self.includes_metadata()
            && let Some(map) = metadata_type(map)
            && let Some(fields) = metadata(object)
        {
            let below = specified_in_map(map, fields, is_owned);
            set.add(Element::field("metadata"), false, below);
        }
        set
    }

    /// Returns the differences from the old object, which is `None` for a new one.
    #[must_use]
    pub fn changes(self, type_: &MergeType, old: Option<&Value>, new: &Value) -> FieldChanges {
        let Some(map) = &type_.map else {
            return FieldChanges::default();
        };
        let before = old.and_then(Value::as_object);
        let mut changes = compare_maps(map, before, new.as_object(), |name| self.is_content(name));
        if self.includes_metadata()
            && let Some(map) = metadata_type(map)
        {
            let below = compare_maps(map, old.and_then(metadata), metadata(new), is_owned);
            let change: Option<FieldChangeKind> = None;
            changes.add(&Element::field("metadata"), FieldDiff { change, below });
        }
        changes
    }
}

fn is_owned(field: &str) -> bool {
    !UNOWNED.contains(&field)
}

fn metadata_type(map: &MergeMap) -> Option<&MergeMap> {
    map.field("metadata").map.as_ref()
}

fn metadata(object: &Value) -> Option<&Fields<String, Value>> {
    object.get("metadata")?.as_object()
}
