//! Schemas of the variables `request` and `namespaceObject`, as Kubernetes defines them by hand
//! (`apiserver/pkg/admission/plugin/cel/compile.go`).

use std::sync::OnceLock;

use serde_json::{Value as Json, json};

fn string_schema() -> Json {
    json!({"type": "string"})
}

fn string_list_schema() -> Json {
    json!({"type": "array", "items": string_schema()})
}

/// Returns the schema of an object with these string fields, and some others.
fn object_schema(strings: &[&str], others: &[(&str, Json)]) -> Json {
    let strings = strings.iter().map(|name| (*name, string_schema()));
    let all: Json = strings.chain(others.iter().cloned()).collect();
    json!({"type": "object", "properties": all})
}

/// The schema of `request`.
pub(crate) fn request_schema() -> &'static Json {
    static SCHEMA: OnceLock<Json> = OnceLock::new();
    SCHEMA.get_or_init(|| {
        let kind = object_schema(&["group", "version", "kind"], &[]);
        let resource = object_schema(&["group", "version", "resource"], &[]);
        let extra = json!({"type": "object", "additionalProperties": string_list_schema()});
        let user = object_schema(
            &["username", "uid"],
            &[("groups", string_list_schema()), ("extra", extra)],
        );
        let strings = [
            "subResource",
            "requestSubResource",
            "name",
            "namespace",
            "operation",
        ];
        let others = [
            ("kind", kind.clone()),
            ("requestKind", kind),
            ("resource", resource.clone()),
            ("requestResource", resource),
            ("userInfo", user),
            ("dryRun", json!({"type": "boolean"})),
            // In a schema, this marks a value of dynamic type.
            ("options", json!({"x-kubernetes-int-or-string": true})),
        ];
        object_schema(&strings, &others)
    })
}

/// The schema of `namespaceObject`.
pub(crate) fn namespace_schema() -> &'static Json {
    static SCHEMA: OnceLock<Json> = OnceLock::new();
    SCHEMA.get_or_init(|| {
        let time = || json!({"type": "string", "format": "date-time"});
        let labels = || json!({"type": "object", "additionalProperties": string_schema()});
        let number = || json!({"type": "integer"});
        let strings = [
            "name",
            "generateName",
            "namespace",
            "uid",
            "resourceVersion",
        ];
        let others = [
            ("labels", labels()),
            ("annotations", labels()),
            ("creationTimestamp", time()),
            ("deletionTimestamp", time()),
            ("deletionGracePeriodSeconds", number()),
            ("generation", number()),
            ("finalizers", string_list_schema()),
        ];
        let metadata = object_schema(&strings, &others);
        let condition = object_schema(
            &["status", "type", "message", "reason"],
            &[("lastTransitionTime", time())],
        );
        let conditions = json!({"type": "array", "items": condition});
        let status = object_schema(&["phase"], &[("conditions", conditions)]);
        let spec = object_schema(&[], &[("finalizers", string_list_schema())]);
        object_schema(
            &[],
            &[("metadata", metadata), ("spec", spec), ("status", status)],
        )
    })
}
