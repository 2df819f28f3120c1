//! The rules of a claim that awaits an import, or has lost its data, that the server, the scheduler,
//! the agent and `why` share.

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeClaim,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;

use super::{AWAITS_IMPORT_ANNOTATION, allowed_terms};

/// On an unbound local claim: the only agent that may get its volume. Unlike the selected node, it
/// leaves the binding to the first task, so that its rules and its pool apply.
pub const IMPORT_AGENT_ANNOTATION: &str = "stoa.dev/import-agent";

/// The condition with which an agent reports that a Volume has got the import that it awaited.
pub const IMPORTED: &str = "Imported";

/// The reason of the condition `Ready` of a Volume whose Agent no longer exists.
pub const AGENT_DELETED: &str = "AgentDeleted";

/// The uid in the `claimRef` of a volume whose claim was imported on another agent. No claim has it.
pub const SUPERSEDED_UID: &str = "superseded";

/// Why no task is placed for a claim that no agent can import. It completes "the claim ...".
pub const AWAITS_DATA_PROBLEM: &str = "awaits its data, and is not local; restore that with the tools of its storage, then remove the \
     annotation stoa.dev/awaits-import, after which its tasks start even on an empty volume";

/// Returns the terms of which an agent must match one to get the new local volume of a claim.
#[must_use]
pub fn local_terms(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Option<Vec<NodeSelectorTerm>> {
    let allowed = allowed_terms(class);
    let Some(agent) = claim.annotations().get(IMPORT_AGENT_ANNOTATION) else {
        return allowed;
    };
    let mut terms = allowed.unwrap_or_else(|| vec![NodeSelectorTerm::default()]);
    for term in &mut terms {
        term.match_fields = Some(vec![NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![agent.clone()]),
        }]);
    }
    Some(terms)
}

/// Says how the wait of a local claim ends. It completes "the claim ...".
#[must_use]
pub fn awaiting_advice(namespace: &str, name: &str) -> String {
    format!(
        "awaits an import: run `stoa claim import {name} FILE -n {namespace}`, or start on an empty \
         volume with `stoa annotate pvc/{name} {AWAITS_IMPORT_ANNOTATION}- -n {namespace}`"
    )
}

/// Says what to do about a `Lost` local claim. It completes "the claim ...".
#[must_use]
pub fn lost_advice(claim: &PersistentVolumeClaim) -> String {
    format!(
        "has lost its data or its agent; `stoa claim import {} FILE -n {}` restores a backup; if you \
         delete the claim instead, its successor starts with an empty volume",
        claim.name_any(),
        claim.namespace().unwrap_or_default()
    )
}
