//! Migrates field ownership (`managedFields`) from client-side to server-side apply. No I/O.

use objects::strategic::three_way;
use serde_json::Value;

/// The field manager for server-side apply.
pub(super) const MANAGER: &str = "stoa";

/// The field managers that stoa and kubectl use for client-side apply.
const CLIENT_SIDE: [&str; 2] = ["stoa-apply", "kubectl-client-side-apply"];

fn is_entry_of(entry: &Value, operation: &str, managers: &[&str]) -> bool {
    let is_subresource = entry["subresource"].as_str().is_some_and(|s| !s.is_empty());
    let manager = entry["manager"].as_str().unwrap_or_default();
    entry["operation"] == operation && !is_subresource && managers.contains(&manager)
}

/// Returns true if stoa applied the object server-side and it has no last-applied annotation. Only
/// the server then knows which fields to remove.
pub(super) fn is_server_side_applied(object: &Value) -> bool {
    let entries = object["metadata"]["managedFields"].as_array();
    let mut entries = entries.into_iter().flatten();
    three_way::last_applied(object).is_none()
        && entries.any(|entry| is_entry_of(entry, "Apply", &[MANAGER]))
}

/// Returns `managedFields` with the client-side apply fields transferred to [`MANAGER`], or `None`
/// if there are none.
pub(super) fn migrated(managed: &Value) -> Option<Value> {
    let entries = managed.as_array()?.iter().cloned();
    let (old, mut kept): (Vec<Value>, Vec<Value>) =
        entries.partition(|entry| is_entry_of(entry, "Update", &CLIENT_SIDE));
    let mut apply_entry = old.first()?.clone();
    if let Some(at) = kept
        .iter()
        .position(|e| is_entry_of(e, "Apply", &[MANAGER]))
    {
        apply_entry = kept.remove(at);
    }
    apply_entry["manager"] = MANAGER.into();
    apply_entry["operation"] = "Apply".into();
    // Field names differ between API versions.
    let version = apply_entry["apiVersion"].clone();
    for entry in old.iter().filter(|entry| entry["apiVersion"] == version) {
        merge_fields(&mut apply_entry["fieldsV1"], &entry["fieldsV1"]);
    }
    kept.push(apply_entry);
    Some(Value::Array(kept))
}

/// Merges the field set `other`, a tree of keys, into `fields`.
fn merge_fields(fields: &mut Value, other: &Value) {
    for (key, inner) in other.as_object().into_iter().flatten() {
        match fields.get_mut(key) {
            Some(existing) => merge_fields(existing, inner),
            None => fields[key.as_str()] = inner.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(manager: &str, operation: &str, fields: &Value) -> Value {
        json!({
            "manager": manager, "operation": operation, "apiVersion": "v1", "fieldsType": "FieldsV1",
            "fieldsV1": fields,
        })
    }

    #[test]
    fn fields_migrate_to_the_server_side_manager() {
        let a = json!({"f:data": {".": {}, "f:a": {}}});
        let b = json!({"f:data": {"f:b": {}}});
        let both = json!({"f:data": {".": {}, "f:a": {}, "f:b": {}}});
        let mut status = entry("stoa-apply", "Update", &a);
        status["subresource"] = "status".into();
        let other = entry("stoa-patch", "Update", &a);
        let table = [
            (json!([]), None),
            (json!([other, status]), None),
            (
                json!([entry("stoa-apply", "Update", &a), other]),
                Some(json!([other, entry("stoa", "Apply", &a)])),
            ),
            (
                json!([
                    entry("kubectl-client-side-apply", "Update", &a),
                    entry("stoa-apply", "Update", &b),
                ]),
                Some(json!([entry("stoa", "Apply", &both)])),
            ),
            (
                json!([
                    entry("stoa-apply", "Update", &a),
                    entry("stoa", "Apply", &b)
                ]),
                Some(json!([entry("stoa", "Apply", &both)])),
            ),
        ];
        for (managed, expected) in table {
            assert_eq!(migrated(&managed), expected, "{managed}");
        }
        assert_eq!(migrated(&Value::Null), None);
    }

    #[test]
    fn last_applied_annotation_takes_precedence() {
        let managed = json!([entry("stoa", "Apply", &json!({}))]);
        let served = json!({"metadata": {"managedFields": managed}});
        assert!(is_server_side_applied(&served));
        let mut recorded = served;
        recorded["metadata"]["annotations"] = json!({objects::metadata::LAST_APPLIED: "{}"});
        assert!(
            !is_server_side_applied(&recorded) && !is_server_side_applied(&json!({"metadata": {}}))
        );
    }
}
