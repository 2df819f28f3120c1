//! Strategic merge patches for the built-in kinds: merge patches that merge lists by key and
//! support directives (k8s.io/apimachinery `pkg/util/strategicpatch`). `managed/lists.rs` defines
//! which lists are merged, and by which key.

mod list;

mod duplicate_keys;

pub mod three_way;

use std::cell::{Cell, RefCell};

use serde_json::{Map, Value};
use stoa_manifests::schema::PATH_NAME_CHARS_MAX;

use crate::managed::lists::ListMergeType;
pub use crate::managed::lists::MergeRules;
use crate::status::StatusError;

/// Directive that replaces, merges or deletes a whole map or list entry.
const PATCH_DIRECTIVE: &str = "$patch";

/// Directive that lists the fields that a map keeps.
const RETAIN_KEYS: &str = "$retainKeys";

/// Prefix of the directive that removes values from the primitive list named after the slash.
const DELETE_PREFIX: &str = "$deleteFromPrimitiveList/";

/// Prefix of the directive that orders the list named after the slash.
const ORDER_PREFIX: &str = "$setElementOrder/";

/// Maximum list entries that one patch may visit. It can name an entry any number of times, and each
/// time merges the lists in it again.
const VISITS_MAX: usize = 1_000_000;

/// Applies a strategic merge patch to an object of this kind. Returns a warning for each patch
/// entry that matched several list entries.
///
/// # Errors
/// 400 for an unknown or contradictory directive, 413 for too much work.
pub fn merge(
    api_version: &str,
    kind: &str,
    object: &mut Value,
    patch: &Value,
) -> Result<Vec<String>, StatusError> {
    let Some(patch) = patch.as_object() else {
        return Err(StatusError::bad_request("a merge patch must be an object"));
    };
    let warnings = RefCell::default();
    let context = PatchContext {
        rules: MergeRules::of_kind(api_version, kind),
        path: String::new(),
        warnings: &warnings,
        visits: &Cell::new(0),
    };
    merge_map(&context, object, patch)?;
    Ok(warnings.take())
}

/// The current position in the object: the field path and its merge rules.
#[derive(Clone, Debug)]
struct PatchContext<'a> {
    rules: MergeRules,
    path: String,
    warnings: &'a RefCell<Vec<String>>,
    visits: &'a Cell<usize>,
}

impl PatchContext<'_> {
    fn child(&self, field: &str) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        Self {
            rules: self.rules.field(field),
            path: format!("{:.PATH_NAME_CHARS_MAX$}{dot}{field}", self.path),
            ..*self
        }
    }

    fn visit(&self, entries: usize) -> Result<(), StatusError> {
        self.visits.set(self.visits.get() + entries);
        if self.visits.get() <= VISITS_MAX {
            return Ok(());
        }
        Err(StatusError::too_large(format!(
            "{}: the patch merges too many list entries; split it, or use server-side apply",
            self.path
        )))
    }

    /// Returns the merge key of the list at this path. It is empty for a list of primitives, which
    /// is merged as a set.
    fn merge_key(&self) -> Option<&'static str> {
        self.rules.merge_key()
    }

    /// Returns the fields that, in addition to the merge key, identify an entry of the list at this
    /// path.
    fn secondary_keys(&self) -> Vec<&'static str> {
        let Some(ListMergeType::Keyed(keys)) = self.rules.list_type() else {
            return Vec::new();
        };
        let names = keys.into_iter().map(|(name, _default)| name);
        names
            .filter(|name| Some(*name) != self.merge_key())
            .collect()
    }
}

/// Returns the value of the `$patch` directive, if any.
fn directive(patch: &Map<String, Value>) -> Result<Option<&str>, StatusError> {
    let Some(value) = patch.get(PATCH_DIRECTIVE) else {
        return Ok(None);
    };
    match value.as_str() {
        Some(word @ ("delete" | "replace" | "merge")) => Ok(Some(word)),
        _ => {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), String::from);
            let text = format!("unknown patch type found: {value}");
            Err(StatusError::bad_request(text))
        }
    }
}

/// Returns the patch without its directives, for use as a new value.
fn without_directives(patch: &Map<String, Value>) -> Value {
    let kept = patch.iter().filter(|(key, _)| !key.starts_with('$'));
    kept.map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// Merges a patch into the map `object`.
fn merge_map(
    context: &PatchContext<'_>,
    object: &mut Value,
    patch: &Map<String, Value>,
) -> Result<(), StatusError> {
    match directive(patch)? {
        Some("replace") => {
            *object = without_directives(patch);
            return Ok(());
        }
        Some("delete") => {
            *object = Value::Object(Map::new());
            return Ok(());
        }
        Some(_) | None => {}
    }
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    let Some(map) = object.as_object_mut() else {
        return Ok(());
    };
    apply_retain_keys(map, patch)?;
    for (key, value) in patch {
        if let Some(field) = key.strip_prefix(DELETE_PREFIX) {
            context.visit(map.get(field).and_then(Value::as_array).map_or(0, Vec::len))?;
            list::delete_primitives(map, field, key, value)?;
        } else if !key.starts_with('$') {
            merge_field(context, map, key, value, patch)?;
        } else if !key.starts_with(ORDER_PREFIX) && key != PATCH_DIRECTIVE && key != RETAIN_KEYS {
            return Err(StatusError::bad_request(format!(
                "unknown directive {key:?}"
            )));
        }
    }
    list::order_untouched(context, map, patch)
}

/// Applies `$retainKeys`, which lists all fields that the map keeps and must include those that the
/// patch sets.
fn apply_retain_keys(
    map: &mut Map<String, Value>,
    patch: &Map<String, Value>,
) -> Result<(), StatusError> {
    let Some(keys) = patch.get(RETAIN_KEYS) else {
        return Ok(());
    };
    let kept = list::directive_strings(RETAIN_KEYS, keys)?;
    let stray = patch
        .iter()
        .filter(|(key, value)| !key.starts_with('$') && !value.is_null())
        .find(|(key, _)| !kept.contains(&key.as_str()));
    if stray.is_some() {
        const TEXT: &str = "the fields of the patch are not all named in its $retainKeys list";
        return Err(StatusError::bad_request(TEXT));
    }
    map.retain(|key, _| kept.contains(&key.as_str()));
    Ok(())
}

fn merge_field(
    context: &PatchContext<'_>,
    map: &mut Map<String, Value>,
    key: &str,
    value: &Value,
    patch: &Map<String, Value>,
) -> Result<(), StatusError> {
    let below = context.child(key);
    match value {
        Value::Null => _ = map.remove(key),
        Value::Object(inner) => {
            if directive(inner)? == Some("delete") {
                map.remove(key);
            } else if below.rules.is_replaced_by_patches() {
                map.insert(key.to_owned(), without_directives(inner));
            } else {
                merge_map(&below, map.entry(key).or_insert(Value::Null), inner)?;
            }
        }
        Value::Array(entries) => {
            let order = patch.get(&format!("{ORDER_PREFIX}{key}"));
            list::merge(
                &below,
                map.entry(key).or_insert(Value::Null),
                entries,
                order,
            )?;
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            map.insert(key.to_owned(), value.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
