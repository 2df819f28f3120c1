//! Migrates field ownership (`managedFields`) from client-side to server-side apply. No I/O.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use serde_json::Value;
use stoa_objects::strategic::three_way;

use crate::header::object_meta;

/// The field manager for server-side apply.
pub(super) const MANAGER: &str = "stoa";

/// The field managers that stoa and kubectl use for client-side apply.
const CLIENT_SIDE: [&str; 2] = ["stoa-apply", "kubectl-client-side-apply"];

fn is_entry_of(entry: &ManagedFieldsEntry, operation: &str, managers: &[&str]) -> bool {
    entry.operation.as_deref() == Some(operation)
        && entry.subresource.as_deref().is_none_or(str::is_empty)
        && managers.contains(&entry.manager.as_deref().unwrap_or_default())
}

/// Returns true if stoa applied the object server-side and it has no last-applied annotation. Only
/// the server then knows which fields to remove.
pub(super) fn is_server_side_applied(object: &Value) -> bool {
    let mut entries = object_meta(object).managed_fields.into_iter().flatten();
    three_way::last_applied(object).is_none()
        && entries.any(|entry| is_entry_of(&entry, "Apply", &[MANAGER]))
}

/// Returns `managedFields` with the client-side apply fields transferred to [`MANAGER`], or `None`
/// if there are none.
pub(super) fn migrated(
    managed: Option<Vec<ManagedFieldsEntry>>,
) -> Option<Vec<ManagedFieldsEntry>> {
    let entries = managed?.into_iter();
    let (old, mut kept): (Vec<_>, Vec<_>) =
        entries.partition(|entry| is_entry_of(entry, "Update", &CLIENT_SIDE));
    let mut apply_entry = old.first()?.clone();
    if let Some(at) = kept
        .iter()
        .position(|e| is_entry_of(e, "Apply", &[MANAGER]))
    {
        apply_entry = kept.remove(at);
    }
    apply_entry.manager = Some(MANAGER.to_owned());
    apply_entry.operation = Some("Apply".to_owned());
    // Field names differ between API versions.
    let same_version = old
        .iter()
        .filter(|entry| entry.api_version == apply_entry.api_version);
    for fields in same_version.flat_map(|entry| &entry.fields_v1) {
        merge_fields(
            &mut apply_entry.fields_v1.get_or_insert_default().0,
            &fields.0,
        );
    }
    kept.push(apply_entry);
    Some(kept)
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
            let found = migrated(stoa_manifests::codec::from_value(&managed).unwrap());
            assert_eq!(found.map(|all| json!(all)), expected, "{managed}");
        }
        assert_eq!(migrated(None), None);
    }

    #[test]
    fn last_applied_annotation_takes_precedence() {
        let managed = json!([entry("stoa", "Apply", &json!({}))]);
        let served = json!({"metadata": {"managedFields": managed}});
        assert!(is_server_side_applied(&served));
        let mut recorded = served;
        recorded["metadata"]["annotations"] = json!({stoa_objects::metadata::LAST_APPLIED: "{}"});
        assert!(
            !is_server_side_applied(&recorded) && !is_server_side_applied(&json!({"metadata": {}}))
        );
    }
}
