//! The three-way merge of client-side apply, between the last-applied, live and desired object.
//!
//! Follows `kubectl apply` with JSON merge patches: a field that was applied last time and is now
//! missing is removed, fields set by others are kept, and lists are replaced as a whole.

use serde_json::{Map, Value};

/// The last-applied annotation, shared with kubectl.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Maximum total size of an object's annotations, as in Kubernetes.
const ANNOTATION_BYTES_MAX: usize = 256 << 10;

/// Returns the object with [`LAST_APPLIED`] set to a copy of itself.
pub(crate) fn with_last_applied(object: &Value) -> Value {
    let record = format!("{}\n", without_last_applied(object));
    let mut object = object.clone();
    let Some(root) = object.as_object_mut() else {
        return object;
    };
    let metadata = entry(root, "metadata");
    entry(metadata, "annotations").insert(LAST_APPLIED.to_owned(), Value::String(record));
    object
}

fn entry<'a>(map: &'a mut Map<String, Value>, key: &str) -> &'a mut Map<String, Value> {
    let slot = map.entry(key).or_insert_with(|| Value::Object(Map::new()));
    if !slot.is_object() {
        *slot = Value::Object(Map::new());
    }
    slot.as_object_mut()
        .expect("the slot was just set to an object")
}

/// Removes the last-applied annotation. Like kubectl, leaves an empty `annotations` map, so that
/// kubectl's comparison still matches.
fn without_last_applied(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(root) = object.as_object_mut() {
        let annotations = entry(entry(root, "metadata"), "annotations");
        annotations.remove(LAST_APPLIED);
    }
    object
}

/// Returns the last-applied configuration of a live object, if it has one.
pub(crate) fn last_applied(live: &Value) -> Option<Value> {
    let text = live["metadata"]["annotations"][LAST_APPLIED].as_str()?;
    serde_json::from_str(text).ok()
}

/// Returns true if the resulting annotations are within the size limit. `wanted` is the result of
/// [`with_last_applied`].
pub(crate) fn annotations_fit(wanted: &Value, live: Option<&Value>) -> bool {
    let annotations = |object: &Value| {
        let annotations = object["metadata"]["annotations"].as_object();
        annotations.cloned().unwrap_or_default()
    };
    let mut all = live.map(annotations).unwrap_or_default();
    all.extend(annotations(wanted));
    let sizes = all
        .iter()
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len));
    sizes.sum::<usize>() <= ANNOTATION_BYTES_MAX
}

/// Changes a result of [`patch`] to remove the last-applied annotation instead of writing it.
/// Returns `None` if the patch has no other changes.
pub(crate) fn strip_last_applied(mut patch: Value, live: &Value) -> Option<Value> {
    if changes_only_last_applied(&patch) {
        return None;
    }
    let annotations = patch["metadata"]["annotations"].as_object_mut();
    if let Some(annotations) = annotations {
        annotations.remove(LAST_APPLIED);
        if live["metadata"]["annotations"].get(LAST_APPLIED).is_some() {
            annotations.insert(LAST_APPLIED.to_owned(), Value::Null);
        }
    }
    Some(patch)
}

/// Returns the merge patch from `live` to `wanted`, or `None` if nothing changes. `wanted` is the
/// result of [`with_last_applied`].
pub(crate) fn patch(last: Option<&Value>, live: &Value, wanted: &Value) -> Option<Value> {
    let last = last.unwrap_or(&Value::Null);
    let mut patch = three_way_diff(last, live, wanted);
    remove_unused_rolling_update(&mut patch, live);
    if changes_only_last_applied(&patch) && same_last_applied(live, wanted) {
        return None;
    }
    if let Some(metadata) = patch.get_mut("metadata").and_then(Value::as_object_mut)
        && metadata.is_empty()
    {
        patch
            .as_object_mut()
            .expect("has metadata")
            .remove("metadata");
    }
    (!patch.as_object().is_none_or(Map::is_empty)).then_some(patch)
}

/// A workload that changes to another strategy must lose the defaults of `RollingUpdate`, which no
/// manifest has named.
fn remove_unused_rolling_update(patch: &mut Value, live: &Value) {
    if live["apiVersion"] != "apps/v1" {
        return;
    }
    for path in ["/spec/strategy", "/spec/updateStrategy"] {
        if let Some(Value::Object(strategy)) = patch.pointer_mut(path)
            && strategy
                .get("type")
                .is_some_and(|kind| kind == "Recreate" || kind == "OnDelete")
        {
            strategy.entry("rollingUpdate").or_insert(Value::Null);
        }
    }
}

/// Returns true if the last-applied annotations differ only in formatting (key order, newline).
fn same_last_applied(live: &Value, wanted: &Value) -> bool {
    match (last_applied(live), last_applied(wanted)) {
        (Some(a), Some(b)) => without_last_applied(&a) == without_last_applied(&b),
        (Some(_), None) | (None, Some(_) | None) => false,
    }
}

fn changes_only_last_applied(patch: &Value) -> bool {
    let Some(root) = patch.as_object() else {
        return false;
    };
    let annotations = &patch["metadata"]["annotations"];
    root.len() == 1
        && patch["metadata"].as_object().is_some_and(|m| m.len() == 1)
        && annotations
            .as_object()
            .is_some_and(|a| a.len() == 1 && a.contains_key(LAST_APPLIED))
}

/// Returns a merge patch with the fields of `wanted` that differ from `live`, and a null for each
/// field that is in `last` and `live` but not in `wanted`.
fn three_way_diff(last: &Value, live: &Value, wanted: &Value) -> Value {
    let mut patch = Map::new();
    let empty = Map::new();
    let live = live.as_object().unwrap_or(&empty);
    let wanted_map = wanted.as_object().unwrap_or(&empty);
    for (key, want) in wanted_map {
        match live.get(key) {
            Some(have) if have.is_object() && want.is_object() => {
                let inner = three_way_diff(&last[key.as_str()], have, want);
                if !inner.as_object().is_none_or(Map::is_empty) {
                    patch.insert(key.clone(), inner);
                }
            }
            Some(have) if have == want => {}
            None if want.is_null() => {}
            Some(_) | None => {
                patch.insert(key.clone(), want.clone());
            }
        }
    }
    for key in last.as_object().unwrap_or(&empty).keys() {
        if !wanted_map.contains_key(key) && live.contains_key(key) {
            patch.insert(key.clone(), Value::Null);
        }
    }
    Value::Object(patch)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Applies `first`, merges `others` as another client, and returns the patch for applying
    /// `second`.
    fn second_apply_patch(first: &Value, others: &Value, second: &Value) -> Option<Value> {
        let mut live = with_last_applied(first);
        merge(&mut live, others);
        let wanted = with_last_applied(second);
        let mut patch = patch(last_applied(&live).as_ref(), &live, &wanted)?;
        if let Some(metadata) = patch.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("annotations");
            if metadata.is_empty() {
                patch.as_object_mut().unwrap().remove("metadata");
            }
        }
        Some(patch)
    }

    fn merge(target: &mut Value, patch: &Value) {
        let Some(patch) = patch.as_object() else {
            target.clone_from(patch);
            return;
        };
        for (key, value) in patch {
            merge(&mut target[key.as_str()], value);
        }
    }

    #[test]
    fn three_way_merge_yields_the_expected_patch() {
        let nothing = json!({});
        let table = [
            // no change
            (
                json!({"spec": {"a": 1}}),
                &nothing,
                json!({"spec": {"a": 1}}),
                None,
            ),
            // a changed field
            (
                json!({"spec": {"a": 1}}),
                &nothing,
                json!({"spec": {"a": 2}}),
                Some(json!({"spec": {"a": 2}})),
            ),
            // an omitted field is removed
            (
                json!({"spec": {"a": 1, "b": 1}}),
                &nothing,
                json!({"spec": {"a": 1}}),
                Some(json!({"spec": {"b": null}})),
            ),
            // an omitted subtree is removed
            (
                json!({"spec": {"a": {"x": 1}}}),
                &nothing,
                json!({"spec": {}}),
                Some(json!({"spec": {"a": null}})),
            ),
            // lists are replaced whole
            (
                json!({"spec": {"a": [1, 2]}}),
                &nothing,
                json!({"spec": {"a": [2]}}),
                Some(json!({"spec": {"a": [2]}})),
            ),
        ];
        for (first, others, second, expected) in table {
            assert_eq!(
                second_apply_patch(&first, others, &second),
                expected,
                "{first} then {second}"
            );
        }
    }

    #[test]
    fn fields_set_by_others_are_kept() {
        let others = json!({"spec": {"agent": "a1"}, "status": {"state": "Running"}});
        assert_eq!(
            second_apply_patch(
                &json!({"spec": {"a": 1}}),
                &others,
                &json!({"spec": {"a": 1}})
            ),
            None
        );
        let patch = second_apply_patch(
            &json!({"spec": {"a": 1}}),
            &others,
            &json!({"spec": {"a": 2}}),
        );
        assert_eq!(patch, Some(json!({"spec": {"a": 2}})));
    }

    #[test]
    fn another_strategy_removes_the_defaults_of_a_rolling_update() {
        let defaults =
            json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {}}}});
        let second = json!({"apiVersion": "apps/v1", "spec": {"strategy": {"type": "Recreate"}}});
        assert_eq!(
            second_apply_patch(&json!({"apiVersion": "apps/v1"}), &defaults, &second),
            Some(json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}))
        );
    }

    #[test]
    fn applied_fields_changed_by_others_are_restored() {
        let others = json!({"spec": {"a": 9}});
        let patch = second_apply_patch(
            &json!({"spec": {"a": 1}}),
            &others,
            &json!({"spec": {"a": 1}}),
        );
        assert_eq!(patch, Some(json!({"spec": {"a": 1}})));
    }

    #[test]
    fn an_oversized_last_applied_annotation_is_omitted() {
        let large = json!({"data": {"a": "x".repeat(200 << 10)}});
        let wanted = with_last_applied(&large);
        assert!(annotations_fit(&wanted, None));
        let other = json!({"metadata": {"annotations": {"b": "x".repeat(60 << 10)}}});
        assert!(!annotations_fit(&wanted, Some(&other)));
        assert!(
            annotations_fit(&wanted, Some(&wanted)),
            "the record is replaced"
        );

        let live = with_last_applied(&json!({"data": {"a": "1", "b": "2"}}));
        let wanted = with_last_applied(&json!({"data": {"a": "3"}}));
        let whole = patch(last_applied(&live).as_ref(), &live, &wanted).unwrap();
        let expected = json!({
            "data": {"a": "3", "b": null},
            "metadata": {"annotations": {LAST_APPLIED: null}},
        });
        assert_eq!(strip_last_applied(whole, &live), Some(expected));
        let bare = json!({"data": {"a": "3"}});
        let record = patch(None, &bare, &wanted).unwrap();
        assert_eq!(strip_last_applied(record, &bare), None);
    }

    #[test]
    fn object_not_created_by_apply_gets_the_annotation() {
        let live = json!({"metadata": {"name": "x", "uid": "u"}, "spec": {"a": 1}});
        let wanted = with_last_applied(&json!({"metadata": {"name": "x"}, "spec": {"a": 1}}));
        let patch = patch(None, &live, &wanted).unwrap();
        assert!(changes_only_last_applied(&patch));
    }
}
