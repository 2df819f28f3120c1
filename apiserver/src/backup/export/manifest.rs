//! Turns a stored object into a manifest, by removing what the cluster has added.

use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::csi::PROVISIONER_ANNOTATIONS;
use stoa_manifests::dependency::{
    Dependency, DependencyState, RequiredEnd, WorkKind, annotation_entries,
};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::storage::{
    BIND_COMPLETED_ANNOTATION, RESTORED_FROM_ANNOTATION, STATEFUL_SET_ANNOTATION,
};
use stoa_manifests::stored_bytes;
use stoa_objects::metadata;

use super::{ExportedResource, elements};

const KEPT_METADATA: [&str; 4] = ["name", "namespace", "labels", "annotations"];

const ADDED_ANNOTATIONS: [&str; 12] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "kubernetes.io/service-account.uid",
    "stoa.dev/waits-for",
    "stoa.dev/provisioning-for",
    "volume.kubernetes.io/selected-node",
    "pv.kubernetes.io/bound-by-controller",
    BIND_COMPLETED_ANNOTATION,
    STATEFUL_SET_ANNOTATION,
    stored_bytes::FULL_ANNOTATION,
    PROVISIONER_ANNOTATIONS[0],
    PROVISIONER_ANNOTATIONS[1],
];

const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

pub(super) fn from_stored(resource: ExportedResource<'_>, mut stored: Value) -> Value {
    let object = &mut stored;
    match resource {
        ("", "namespaces") => remove(object, "", &["spec"]),
        ("", "services") => remove_allocations(object),
        ("", "persistentvolumeclaims") => {
            if let Some(uid) = object["metadata"].get("uid").cloned() {
                object["metadata"]["annotations"][RESTORED_FROM_ANNOTATION] = uid;
            }
            remove(
                object,
                "/spec",
                &["volumeName", "dataSource", "dataSourceRef"],
            );
        }
        ("", "secrets") if object["type"] == "kubernetes.io/service-account-token" => {
            remove(object, "/data", &["token", "ca.crt", "namespace"]);
        }
        ("", "pods") => {
            if !is_set_by_client(object, "/f:nodeName") {
                remove(object, "/spec", &["nodeName"]);
            }
            remove(
                object,
                "/spec",
                &["priority", "overhead", "ephemeralContainers"],
            );
        }
        ("batch", "jobs") if object["spec"]["manualSelector"] != true => {
            remove(object, "/spec", &["selector"]);
            remove(object, "/metadata/labels", &JOB_UID_LABELS);
            remove(object, "/spec/template/metadata/labels", &JOB_UID_LABELS);
        }
        (GROUP, "tasks") => remove(
            object,
            "/spec",
            &[
                "agent",
                "reservation",
                "pool",
                "namespaceUid",
                "namespaceIdentity",
                "submitter",
            ],
        ),
        (GROUP, "taskgroups") => {
            let members = object
                .pointer_mut("/spec/tasks")
                .and_then(Value::as_array_mut);
            for member in members.into_iter().flatten() {
                remove(member, "/spec", &["submitter"]);
            }
        }
        _ => {}
    }
    let work = [WorkKind::Task, WorkKind::TaskGroup, WorkKind::Job];
    if let Some(kind) = work.into_iter().find(|kind| kind.resource() == resource) {
        remove_met_dependencies(object, kind);
    }
    remove(object, "", &["status"]);
    remove(object, "/metadata/annotations", &ADDED_ANNOTATIONS);
    metadata::map_mut(object).retain(|field, value| {
        KEPT_METADATA.contains(&field.as_str()) && value.as_object().is_none_or(|it| !it.is_empty())
    });
    stored
}

/// Finished parents are left out, so their dependants would wait for them forever.
fn remove_met_dependencies(object: &mut Value, kind: WorkKind) {
    let conditions: Vec<Condition> =
        codec::from_value(&object["status"]["conditions"]).unwrap_or_default();
    for required in RequiredEnd::ALL {
        let is_met = |text: &str| {
            Dependency::parse(text, kind, required).is_ok_and(|dependency| {
                dependency.recorded(&conditions) == Some(DependencyState::Met)
            })
        };
        if let Some(Value::Array(parents)) =
            object.pointer_mut(&format!("/spec/after/{}", required.field()))
        {
            parents.retain(|parent| !parent.as_str().is_some_and(is_met));
        }
        let key = required.annotation();
        if let Some(text) = object["metadata"]["annotations"][key].as_str() {
            let unmet =
                Vec::from_iter(annotation_entries(text).filter(|parent| !is_met(parent))).join(",");
            if unmet.is_empty() {
                remove(object, "/metadata/annotations", &[key])
            } else {
                object["metadata"]["annotations"][key] = unmet.into();
            }
        }
    }
}

/// Removes the addresses and ports that the user did not choose: another Service may have them now.
fn remove_allocations(service: &mut Value) {
    if service["spec"]["clusterIP"] != "None" && !is_set_by_client(service, "/f:clusterIP") {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
    }
    if !is_set_by_client(service, "/f:healthCheckNodePort") {
        remove(service, "/spec", &["healthCheckNodePort"]);
    }
    let ports = service["spec"]["ports"].clone();
    for (n, port) in elements(&ports).enumerate() {
        let field = format!(
            r#"/f:ports/k:{{"port":{},"protocol":{}}}/f:nodePort"#,
            port["port"], port["protocol"]
        );
        if !is_set_by_client(service, &field) {
            remove(service, &format!("/spec/ports/{n}"), &["nodePort"]);
        }
    }
}

/// Returns true if this field of the spec has a field manager. What the server allocates has none.
pub(super) fn is_set_by_client(object: &Value, field: &str) -> bool {
    elements(&object["metadata"]["managedFields"]).any(|entry| {
        entry["subresource"].is_null() && entry["fieldsV1"]["f:spec"].pointer(field).is_some()
    })
}

fn remove(object: &mut Value, path: &str, fields: &[&str]) {
    if let Some(map) = object.pointer_mut(path).and_then(Value::as_object_mut) {
        map.retain(|field, _| !fields.contains(&field.as_str()));
    }
}
