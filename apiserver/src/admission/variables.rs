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

fn object_schema(names: &[&str]) -> Json {
    let all = names
        .iter()
        .map(|name| ((*name).to_owned(), string_schema()));
    json!({"type": "object", "properties": all.collect::<serde_json::Map<_, _>>()})
}

/// The schema of `request`.
pub(crate) fn request_schema() -> &'static Json {
    static SCHEMA: OnceLock<Json> = OnceLock::new();
    SCHEMA.get_or_init(|| {
        let kind = object_schema(&["group", "version", "kind"]);
        let resource = object_schema(&["group", "version", "resource"]);
        let mut user = object_schema(&["username", "uid"]);
        user["properties"]["groups"] = string_list_schema();
        user["properties"]["extra"] =
            json!({"type": "object", "additionalProperties": string_list_schema()});
        let mut request = object_schema(&[
            "subResource",
            "requestSubResource",
            "name",
            "namespace",
            "operation",
        ]);
        for (name, schema) in [
            ("kind", kind.clone()),
            ("requestKind", kind),
            ("resource", resource.clone()),
            ("requestResource", resource),
            ("userInfo", user),
            ("dryRun", json!({"type": "boolean"})),
            // In a schema, this marks a value of dynamic type.
            ("options", json!({"x-kubernetes-int-or-string": true})),
        ] {
            request["properties"][name] = schema;
        }
        request
    })
}

/// The schema of `namespaceObject`.
pub(crate) fn namespace_schema() -> &'static Json {
    static SCHEMA: OnceLock<Json> = OnceLock::new();
    SCHEMA.get_or_init(|| {
        let time = || json!({"type": "string", "format": "date-time"});
        let labels = || json!({"type": "object", "additionalProperties": string_schema()});
        let number = || json!({"type": "integer"});
        let mut metadata = object_schema(&["name", "generateName", "namespace", "uid", "resourceVersion"]);
        for (name, schema) in [
            ("labels", labels()),
            ("annotations", labels()),
            ("creationTimestamp", time()),
            ("deletionTimestamp", time()),
            ("deletionGracePeriodSeconds", number()),
            ("generation", number()),
            ("finalizers", string_list_schema()),
        ] {
            metadata["properties"][name] = schema;
        }
        let mut condition = object_schema(&["status", "type", "message", "reason"]);
        condition["properties"]["lastTransitionTime"] = time();
        let mut status = object_schema(&["phase"]);
        status["properties"]["conditions"] = json!({"type": "array", "items": condition});
        let spec = json!({"type": "object", "properties": {"finalizers": string_list_schema()}});
        json!({"type": "object", "properties": {"metadata": metadata, "spec": spec, "status": status}})
    })
}
