//! OpenAPI v3 documents, generated from the schemas used for validation. `kubectl explain` prints
//! them, and kubectl learns from them that the server validates fields. `edge` serves and caches
//! them.

pub mod protobuf;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Map, Value, json};

use crate::discovery;
use crate::managed::lists::MergeRules;
use crate::registry::{ResourceDescriptor, ResourceRegistry};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";

/// Builds `/openapi/v3`: the URL of each group version's document, with a hash of its content.
#[must_use]
pub fn index(documents: &[OpenApiDocument]) -> Value {
    let paths = documents.iter().map(|document| {
        let url = format!("/openapi/v3/{}?hash={}", document.path, document.hash);
        (document.path.clone(), json!({ "serverRelativeURL": url }))
    });
    json!({ "paths": paths.collect::<Map<String, Value>>() })
}

/// One group version's document.
#[derive(Clone, Debug)]
pub struct OpenApiDocument {
    /// `api/v1` or `apis/GROUP/VERSION`.
    pub path: String,
    /// Hexadecimal digest of the text.
    pub hash: String,
    /// JSON.
    pub text: Bytes,
    resources: Vec<Arc<ResourceDescriptor>>,
}

/// Returns all documents. Those of `earlier` whose resources have not changed are not built again.
#[must_use]
pub fn documents(registry: &ResourceRegistry, earlier: &[OpenApiDocument]) -> Vec<OpenApiDocument> {
    let mut documents = Vec::new();
    for (group, version) in discovery::group_versions(registry) {
        let resources = registry
            .iter()
            .filter(|it| it.group == group && it.version == version);
        let resources: Vec<_> = resources.cloned().collect();
        let unchanged = earlier.iter().find(|it| {
            let described = it.resources.iter().map(Arc::as_ptr);
            described.eq(resources.iter().map(Arc::as_ptr))
        });
        documents.push(match unchanged {
            Some(unchanged) => unchanged.clone(),
            None => document(resources, &group, &version),
        });
    }
    documents
}

fn document(
    resources: Vec<Arc<ResourceDescriptor>>,
    group: &str,
    version: &str,
) -> OpenApiDocument {
    let mut paths = Map::new();
    let mut schemas = Map::new();
    let mut head = object_meta();
    MergeRules::of_object_meta().publish(&mut head);
    schemas.insert(OBJECT_META.into(), head);
    schemas.insert(LIST_META.into(), list_meta());
    for resource in &resources {
        let reference = json!({"$ref": format!("#/components/schemas/{}", schema_name(resource))});
        paths.extend(paths_of(resource, &reference));
        schemas.insert(schema_name(resource), schema(resource));
        if resource.serves("list") {
            schemas.insert(list_name(resource), list_schema(resource, &reference));
        }
    }
    let value = json!({
        "openapi": "3.0.0", "info": {"title": "Stoa", "version": version},
        "paths": paths, "components": {"schemas": schemas},
    });
    let text = value.to_string();
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    let path = root(group, version).trim_start_matches('/').to_owned();
    OpenApiDocument {
        path,
        hash: format!("{:016X}", hasher.finish()),
        text: text.into(),
        resources,
    }
}

/// Builds `/openapi/v2`, which has the definitions of all kinds but no paths.
#[must_use]
pub fn v2_document(registry: &ResourceRegistry) -> Value {
    let mut head = object_meta();
    MergeRules::of_object_meta().publish(&mut head);
    let mut definitions = Map::from_iter([(OBJECT_META.into(), head)]);
    for resource in registry.iter() {
        let mut schema = schema(resource);
        schema["properties"]["metadata"] = json!({"$ref": format!("#/definitions/{OBJECT_META}")});
        if schema["x-kubernetes-preserve-unknown-fields"] == true {
            // As in Kubernetes: a client would reject the fields that the schema does not list.
            schema = json!({"type": "object", "x-kubernetes-group-version-kind": [gvk(resource)]});
        }
        downgrade_to_v2(&mut schema);
        definitions.insert(schema_name(resource), schema);
    }
    json!({
        "swagger": "2.0", "info": {"title": "Stoa", "version": "v1"}, "paths": {},
        "definitions": definitions,
    })
}

/// Removes what version 2 cannot express, so that the schema still accepts every valid object.
fn downgrade_to_v2(schema: &mut Value) {
    let Some(node) = schema.as_object_mut() else {
        return;
    };
    let is_nullable = node.remove("nullable").is_some_and(|flag| flag == true);
    let is_open = node.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true));
    node.retain(|keyword, _| match keyword.as_str() {
        "allOf" | "anyOf" | "oneOf" | "not" => false,
        "type" | "items" | "properties" => !is_nullable && !is_open,
        _ => true,
    });
    for (keyword, below) in node {
        match (keyword.as_str(), below) {
            ("properties", Value::Object(fields)) => fields.values_mut().for_each(downgrade_to_v2),
            ("items" | "additionalProperties", below) => downgrade_to_v2(below),
            _ => {}
        }
    }
}

fn root(group: &str, version: &str) -> String {
    if group.is_empty() {
        format!("/api/{version}")
    } else {
        format!("/apis/{group}/{version}")
    }
}

/// `dev.stoa.v1.TaskList`.
fn list_name(resource: &ResourceDescriptor) -> String {
    let name = schema_name(resource);
    let words = name.strip_suffix(&resource.kind).unwrap_or(&name);
    format!("{words}{}", resource.list_kind)
}

/// Returns a schema name such as `dev.stoa.v1.Task`, with the group reversed as in Kubernetes.
fn schema_name(resource: &ResourceDescriptor) -> String {
    let group = if resource.group.is_empty() {
        "core.api.k8s.io"
    } else {
        &resource.group
    };
    let words: Vec<&str> = group.split('.').rev().collect();
    format!("{}.{}.{}", words.join("."), resource.version, resource.kind)
}

fn paths_of(resource: &ResourceDescriptor, reference: &Value) -> Vec<(String, Value)> {
    let root = root(&resource.group, &resource.version);
    let scope = if resource.namespaced {
        "/namespaces/{namespace}"
    } else {
        ""
    };
    let collection = format!("{root}{scope}/{}", resource.plural);
    let object = format!("{collection}/{{name}}");
    let post = operation(resource, "post", reference);
    if !resource.serves("get") {
        return vec![(collection, json!({ "post": post }))];
    }
    let mut paths = vec![
        (
            collection,
            json!({
                "get": operation(resource, "list", &list_reference(resource)),
                "post": post,
            }),
        ),
        (object.clone(), object_operations(resource, reference)),
    ];
    if resource.subresources.status {
        paths.push((
            format!("{object}/status"),
            object_operations(resource, reference),
        ));
    }
    paths
}

fn object_operations(resource: &ResourceDescriptor, reference: &Value) -> Value {
    json!({
        "get": operation(resource, "get", reference),
        "put": operation(resource, "put", reference),
        "patch": operation(resource, "patch", reference),
        "delete": operation(resource, "delete", reference),
    })
}

fn operation(resource: &ResourceDescriptor, action: &str, reference: &Value) -> Value {
    let response =
        json!({"description": "OK", "content": {"application/json": {"schema": reference}}});
    let mut operation = json!({
        "responses": {"200": response},
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": gvk(resource),
    });
    let body = match action {
        "post" | "put" => vec!["application/json", "application/yaml"],
        "patch" => resource.patch_types().to_vec(),
        _ => return operation,
    };
    // kubectl leaves validation to servers whose PATCH has the parameter `fieldValidation`.
    let parameters = ["dryRun", "fieldManager", "fieldValidation"]
        .map(|name| json!({"name": name, "in": "query", "schema": {"type": "string"}}));
    let body = body
        .into_iter()
        .map(|media| (media.to_owned(), json!({ "schema": reference })));
    operation["parameters"] = parameters.into_iter().collect();
    operation["requestBody"] = json!({ "content": body.collect::<Map<String, Value>>() });
    operation
}

fn gvk(resource: &ResourceDescriptor) -> Value {
    json!({"group": resource.group, "version": resource.version, "kind": resource.kind})
}

/// The structural schema with the fields that every object has.
fn schema(resource: &ResourceDescriptor) -> Value {
    let described = resource.schema().and_then(Value::as_object).cloned();
    let mut schema = described.unwrap_or_default();
    schema.entry("type").or_insert_with(|| "object".into());
    schema.insert(
        "x-kubernetes-group-version-kind".into(),
        json!([gvk(resource)]),
    );
    let properties = schema.entry("properties").or_insert_with(|| json!({}));
    properties["apiVersion"] =
        string_schema("APIVersion defines which version of the schema this object has.");
    properties["kind"] = string_schema("The kind of this object.");
    properties["metadata"] = json!({
        "description": "Standard object's metadata, such as the name and labels.",
        "default": {}, "allOf": [{"$ref": format!("#/components/schemas/{OBJECT_META}")}],
    });
    let mut schema = Value::from(schema);
    resource.merge_rules().publish(&mut schema);
    schema
}

/// The schema of a list. Clients generated from these documents expect one.
fn list_schema(resource: &ResourceDescriptor, item: &Value) -> Value {
    let gvk = json!({
        "group": resource.group, "version": resource.version, "kind": resource.list_kind,
    });
    json!({
        "type": "object",
        "description": format!("{} is a list of {}", resource.list_kind, resource.kind),
        "required": ["items"],
        "properties": {
            "apiVersion": string_schema("The API version of this list's schema."),
            "kind": string_schema("The kind of this list."),
            "metadata": {
                "description": "Standard list metadata: the resource version and the continue token.",
                "default": {}, "allOf": [{"$ref": format!("#/components/schemas/{LIST_META}")}],
            },
            "items": {"type": "array", "items": item, "description": "The objects."},
        },
        "x-kubernetes-group-version-kind": [gvk],
    })
}

fn list_reference(resource: &ResourceDescriptor) -> Value {
    json!({"$ref": format!("#/components/schemas/{}", list_name(resource))})
}

fn list_meta() -> Value {
    json!({
        "type": "object",
        "description": "Metadata that every list has.",
        "properties": {
            "continue": string_schema("A token to send in the next request to get the next page of items."),
            "remainingItemCount": {
                "type": "integer", "format": "int64",
                "description": "The number of items after this page, if known.",
            },
            "resourceVersion": string_schema("The version of the store that this list reflects."),
        },
    })
}

fn string_schema(description: &str) -> Value {
    json!({"type": "string", "description": description})
}

fn object_meta() -> Value {
    let map = |description: &str| {
        json!({
            "type": "object", "additionalProperties": {"type": "string"}, "description": description,
        })
    };
    let time = |description: &str| json!({"type": "string", "format": "date-time", "description": description});
    let number = |description: &str| json!({"type": "integer", "format": "int64", "description": description});
    json!({
        "type": "object",
        "description": "Metadata that every object has.",
        "properties": {
            "name": string_schema("Unique within the namespace, or in the cluster for cluster-scoped kinds."),
            "generateName": string_schema("The prefix of a name that the server generates if name is empty."),
            "namespace": string_schema("The namespace within which the name is unique."),
            "labels": map("Key-value pairs that selectors can match."),
            "annotations": map("Key-value pairs in which tools store arbitrary metadata."),
            "uid": string_schema("A unique ID that the server generates and never reuses."),
            "resourceVersion": string_schema("Changes on every write. Send it with an update to detect concurrent changes."),
            "generation": number("Incremented on every change of the desired state."),
            "creationTimestamp": time("CreationTimestamp is a timestamp of when the object was created."),
            "deletionTimestamp": time("When its deletion was requested."),
            "deletionGracePeriodSeconds": number("The seconds allowed for graceful termination."),
            "selfLink": string_schema("Deprecated. The server does not set it."),
            "managedFields": {
                "type": "array", "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
                "description": "Which client manages which fields.",
            },
            "finalizers": { "type": "array", "items": {"type": "string"},
                "description": "Cleanup steps that must complete before the object is removed.",
            },
            "ownerReferences": owner_references(),
        },
    })
}

fn owner_references() -> Value {
    json!({
        "type": "array",
        "description": "The objects that own this one. It is garbage-collected when all of them are deleted.",
        "items": {
            "type": "object",
            "required": ["apiVersion", "kind", "name", "uid"],
            "properties": {
                "apiVersion": string_schema("The owner's API version."),
                "kind": string_schema("The owner's kind."),
                "name": string_schema("The owner's name."),
                "uid": string_schema("The owner's UID."),
                "controller": {"type": "boolean", "description": "Whether the owner manages this object."},
                "blockOwnerDeletion": {
                    "type": "boolean",
                    "description": "Whether a foreground deletion of the owner waits for this object.",
                },
            },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_has_no_keywords_of_version_3() {
        let mut schema = json!({"type": "object", "properties": {
            "not": {"type": "array", "items": {"type": "string", "anyOf": [{"pattern": "a"}]}},
            "maybe": {"type": "string", "nullable": true, "description": "d"},
        }});
        downgrade_to_v2(&mut schema);
        let fields = json!({
            "not": {"type": "array", "items": {"type": "string"}}, "maybe": {"description": "d"},
        });
        assert_eq!(schema, json!({"type": "object", "properties": fields}));
    }

    #[test]
    fn documents_have_the_fields_that_kubectl_needs() {
        let task = ResourceDescriptor {
            group: "stoa.dev".into(),
            version: "v1".into(),
            kind: "Task".into(),
            plural: "tasks".into(),
            namespaced: true,
            list_kind: "TaskList".into(),
            verbs: vec!["get".into(), "list".into()],
            schema: Some(crate::registry::lazy_schema::LazySchema::from_value(
                &json!({"type": "object", "properties": {"spec": {"type": "object"}}}),
            )),
            ..ResourceDescriptor::default()
        };
        let registry = ResourceRegistry::new(vec![Arc::new(task)], 1);
        let documents = documents(&registry, &[]);
        let url = &index(&documents)["paths"]["apis/stoa.dev/v1"]["serverRelativeURL"];
        assert_eq!(
            *url,
            format!("/openapi/v3/apis/stoa.dev/v1?hash={}", documents[0].hash)
        );
        let value: Value = serde_json::from_slice(&documents[0].text).unwrap();
        let patch =
            &value["paths"]["/apis/stoa.dev/v1/namespaces/{namespace}/tasks/{name}"]["patch"];
        assert_eq!(patch["x-kubernetes-group-version-kind"]["kind"], "Task");
        let names: Vec<_> = patch["parameters"]
            .as_array()
            .unwrap()
            .iter()
            .map(|p| p["name"].as_str())
            .collect();
        assert!(names.contains(&Some("fieldValidation")) && names.contains(&Some("dryRun")));
        let bodies = patch["requestBody"]["content"].as_object().unwrap();
        assert!(!bodies.contains_key("application/strategic-merge-patch+json"));
        let schema = &value["components"]["schemas"]["dev.stoa.v1.Task"];
        assert_eq!(schema["x-kubernetes-group-version-kind"][0]["kind"], "Task");
        assert_eq!(schema["properties"]["spec"]["type"], "object");
        let get = &value["paths"]["/apis/stoa.dev/v1/namespaces/{namespace}/tasks"]["get"];
        let response = &get["responses"]["200"]["content"]["application/json"]["schema"]["$ref"];
        assert_eq!(response, "#/components/schemas/dev.stoa.v1.TaskList");
        let list = &value["components"]["schemas"]["dev.stoa.v1.TaskList"];
        assert_eq!(
            list["properties"]["items"]["items"]["$ref"],
            "#/components/schemas/dev.stoa.v1.Task"
        );
        assert_eq!(
            list["x-kubernetes-group-version-kind"][0]["kind"],
            "TaskList"
        );
    }
}
