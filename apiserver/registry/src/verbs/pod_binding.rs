//! The subresource `binding` of a Pod, with which another scheduler chooses its node.

use k8s_openapi::api::core::v1::{Binding, Pod};
use serde_json::{Value, json};
use stoa_manifests::names;
use stoa_objects::status::{GroupResource, StatusError};

use super::{PlannedResult, admit, eviction, validation, versions};
use crate::draft::{self, DraftObject};
use crate::kinds::ObjectChange;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// `POST .../pods/NAME/binding`: names the node of a Pod. The allocator places it there once the node
/// has capacity.
///
/// # Errors
/// 400 for an invalid target, 404, 409 if the Pod has changed, has a node or cannot have one yet, 422
/// for labels or annotations that the Pod cannot have.
pub(crate) fn bind(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let body = write.input.value.clone();
    let (body, warnings) =
        admit::subresource(staged, write, context, ("v1", "Binding"), body, None)?;
    let binding: Binding = draft::decode(&body)?;
    let is_node = binding
        .target
        .kind
        .as_deref()
        .is_none_or(|kind| matches!(kind, "" | "Node"));
    let target = binding
        .target
        .name
        .filter(|name| is_node && names::dns_subdomain(name).is_none());
    let target = target.ok_or_else(|| StatusError::bad_request("target must name a Node"))?;
    let stored = versions::existing(staged, write, context)?;
    let mut pod: Pod = draft::decode(&with_binding_metadata(write, context, &body, &stored)?)?;
    let expected = binding
        .metadata
        .resource_version
        .filter(|version| !version.is_empty());
    let spec = pod.spec.get_or_insert_default();
    let problem = match &spec.node_name {
        _ if binding
            .metadata
            .uid
            .is_some_and(|uid| Some(uid) != pod.metadata.uid) =>
        {
            "it has another uid".to_owned()
        }
        _ if expected.is_some() && expected != pod.metadata.resource_version => {
            "it has another resourceVersion".to_owned()
        }
        Some(node) => format!("pod {} is already assigned to node {node:?}", write.name),
        None if pod.metadata.deletion_timestamp.is_some() => "it is being deleted".to_owned(),
        None if spec.scheduling_gates.is_some() => "it has scheduling gates".to_owned(),
        None => {
            spec.node_name = Some(target);
            staged.put(&write.key(), json!(pod));
            return Ok(eviction::success(write, warnings));
        }
    };
    Err(StatusError::conflict(
        &GroupResource::new("", "pods/binding"),
        &write.name,
        &problem,
    ))
}

/// Returns the Pod with the labels and annotations of a Binding added, as in Kubernetes.
fn with_binding_metadata(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    binding: &Value,
    stored: &Value,
) -> Result<Value, StatusError> {
    let mut pod = stored.clone();
    for field in ["labels", "annotations"] {
        let given = binding["metadata"][field].as_object();
        for (name, value) in given.into_iter().flatten() {
            pod["metadata"][field][name] = value.clone();
        }
    }
    let mut pod = DraftObject::from(pod);
    if *pod != *stored {
        ObjectChange::new(write, context, Some(stored)).prepare(&mut pod)?;
        validation::check(&write.resource, &pod, Some(stored))?;
    }
    Ok(pod.into_json())
}
