//! The rules of CSI volumes that the server, the controllers and the agent share.
//!
//! A VolumeAttachment is the lock on a volume. It names the agent that must act next, so that each
//! agent needs one watch: a controller service attaches, the node stages and unstages, and a
//! controller service detaches.

use std::collections::BTreeMap;

use crate::codec;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeClaim,
    PersistentVolumeSpec, SecretReference,
};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

pub use crate::kinds::csi::driver_label;
use crate::kinds::{CsiVolumeSpec, CsiVolumeStatus};
use crate::storage::{LOCAL_DRIVER, NO_PROVISIONER};

/// On a claim: the agent of its first task, for which the volume is provisioned.
pub const SELECTED_NODE_ANNOTATION: &str = "volume.kubernetes.io/selected-node";

/// On a claim that no agent can provision: the provisioner that is to. Older ones read the second key.
pub const PROVISIONER_ANNOTATIONS: [&str; 2] = [
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
];

/// The parameters that give a plugin the claim's name, its namespace, and the volume's name. Drivers name
/// directories by them, so that without them all claims would share one.
pub const METADATA_PARAMETERS: [&str; 3] = [
    "csi.storage.k8s.io/pvc/name",
    "csi.storage.k8s.io/pvc/namespace",
    "csi.storage.k8s.io/pv/name",
];

/// The attributes that describe the task for which a volume is published, after [`RESERVED_PREFIX`].
pub const TASK_ATTRIBUTES: [&str; 6] = [
    "pod.name",
    "pod.namespace",
    "pod.uid",
    "serviceAccount.name",
    "ephemeral",
    TOKENS_ATTRIBUTE,
];

/// The attribute with the tokens that a CSIDriver requests, after [`RESERVED_PREFIX`].
pub const TOKENS_ATTRIBUTE: &str = "serviceAccount.tokens";

/// On a VolumeAttachment: the driver's own attacher sets its status.
pub const EXTERNAL_ATTACHER_ANNOTATION: &str = "stoa.dev/external-attacher";

/// On a Volume, until its PersistentVolume exists: `namespace/name` of its claim.
pub const PROVISIONING_ANNOTATION: &str = "stoa.dev/provisioning-for";

/// On a VolumeAttachment: the agent that must act next. A field selector cannot name a key with dots.
pub const ACTING_AGENT_ANNOTATION: &str = "stoa-acting-agent";

/// The field that selects the VolumeAttachments of [`ACTING_AGENT_ANNOTATION`].
pub const ACTING_AGENT_FIELD: &str = "metadata.annotations.stoa-acting-agent";

/// On a VolumeAttachment: the plugin's name for the host. The Agent may be deleted first.
pub const NODE_ID_ANNOTATION: &str = "stoa.dev/node-id";

/// On a VolumeAttachment: the spec of its PersistentVolume in JSON. That may be deleted first.
pub const VOLUME_SPEC_ANNOTATION: &str = "stoa.dev/volume-spec";

/// Keeps a VolumeAttachment while its node may have the volume staged.
pub const UNSTAGE_FINALIZER: &str = "stoa.dev/unstage";

/// Keeps a VolumeAttachment while the volume may be attached.
pub const DETACH_FINALIZER: &str = "stoa.dev/detach";

/// The prefix of the parameters of a StorageClass that are not for the plugin.
pub const RESERVED_PREFIX: &str = "csi.storage.k8s.io/";

/// The calls that a Secret is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CsiSecret {
    /// CreateVolume and DeleteVolume.
    Provisioner,
    /// ControllerPublishVolume and ControllerUnpublishVolume.
    ControllerPublish,
    /// ControllerExpandVolume.
    ControllerExpand,
    /// NodeStageVolume.
    NodeStage,
    /// NodePublishVolume.
    NodePublish,
    /// NodeExpandVolume.
    NodeExpand,
}

impl CsiVolumeSpec {
    /// Returns the Secret that the parameters name for these calls, as in Kubernetes.
    #[must_use]
    pub fn secret(&self, calls: CsiSecret) -> Option<SecretReference> {
        let prefix = match calls {
            CsiSecret::Provisioner => "provisioner",
            CsiSecret::ControllerPublish => "controller-publish",
            CsiSecret::ControllerExpand => "controller-expand",
            CsiSecret::NodeStage => "node-stage",
            CsiSecret::NodePublish => "node-publish",
            CsiSecret::NodeExpand => "node-expand",
        };
        Some(SecretReference {
            name: Some(self.reserved(&format!("{prefix}-secret-name"))?),
            namespace: self.reserved(&format!("{prefix}-secret-namespace")),
        })
    }

    /// Returns the file system that the parameters name.
    #[must_use]
    pub fn fs_type(&self) -> Option<String> {
        self.reserved("fstype")
    }

    /// Returns the source of the PersistentVolume that describes the provisioned volume.
    #[must_use]
    pub fn source(&self, status: &CsiVolumeStatus) -> CSIPersistentVolumeSource {
        CSIPersistentVolumeSource {
            driver: self.driver.clone(),
            volume_handle: status.handle.clone(),
            volume_attributes: Some(status.attributes.clone()).filter(|all| !all.is_empty()),
            fs_type: self.fs_type(),
            read_only: None,
            controller_publish_secret_ref: self.secret(CsiSecret::ControllerPublish),
            controller_expand_secret_ref: self.secret(CsiSecret::ControllerExpand),
            node_stage_secret_ref: self.secret(CsiSecret::NodeStage),
            node_publish_secret_ref: self.secret(CsiSecret::NodePublish),
            node_expand_secret_ref: self.secret(CsiSecret::NodeExpand),
        }
    }

    fn reserved(&self, name: &str) -> Option<String> {
        let key = format!("{RESERVED_PREFIX}{name}");
        self.parameters.get(&key).cloned()
    }
}

/// The condition of a claim whose volume a driver's resizer has enlarged, and whose node has not.
pub const RESIZE_PENDING: &str = "FileSystemResizePending";

/// Whether a driver's resizer waits for a node to enlarge the claim's file system.
#[must_use]
pub fn awaits_node_expansion(claim: &PersistentVolumeClaim) -> bool {
    let mut conditions = (claim.status.iter()).flat_map(|it| it.conditions.iter().flatten());
    conditions.any(|one| one.type_ == RESIZE_PENDING)
}

/// Whether the provisioner of a StorageClass is a CSI driver or an external provisioner.
#[must_use]
pub fn is_driver(provisioner: &str) -> bool {
    ![LOCAL_DRIVER, NO_PROVISIONER].contains(&provisioner)
}

/// Narrows the terms of which an agent must match one to the agents that have the driver. `None`
/// means any agent. A provisioner with a slash in its name is no CSI driver, and needs no plugin.
#[must_use]
pub fn with_driver(
    terms: Option<Vec<NodeSelectorTerm>>,
    driver: &str,
) -> Option<Vec<NodeSelectorTerm>> {
    if driver.contains('/') {
        return terms;
    }
    let mut terms = terms.unwrap_or_else(|| vec![NodeSelectorTerm::default()]);
    for term in &mut terms {
        let required = term.match_expressions.get_or_insert_default();
        required.push(requirement(driver_label(driver), "true".to_owned()));
    }
    Some(terms)
}

/// Returns the terms that select the agents in one of these topologies. `None` means any agent.
#[must_use]
pub fn topology_terms(topologies: &[BTreeMap<String, String>]) -> Option<Vec<NodeSelectorTerm>> {
    let terms = topologies.iter().map(|segments| {
        let required = segments.clone().into_iter();
        NodeSelectorTerm {
            match_expressions: Some(required.map(|(key, is)| requirement(key, is)).collect()),
            match_fields: None,
        }
    });
    let is_limited = !topologies.is_empty() && topologies.iter().all(|one| !one.is_empty());
    is_limited.then(|| terms.collect())
}

/// Returns the requirement that a label has this value.
#[must_use]
pub fn requirement(key: String, value: String) -> NodeSelectorRequirement {
    NodeSelectorRequirement {
        key,
        operator: "In".to_owned(),
        values: Some(vec![value]),
    }
}

/// Whether a volume with these access modes may be attached to several agents at once.
#[must_use]
pub fn is_multi_node(modes: &[String]) -> bool {
    modes.iter().any(|mode| mode == "ReadWriteMany") || modes == ["ReadOnlyMany"]
}

/// Returns the volume of a VolumeAttachment, or `None` if Stoa did not create that.
#[must_use]
pub fn attached_volume(attachment: &VolumeAttachment) -> Option<PersistentVolumeSpec> {
    codec::from_str(attachment.annotations().get(VOLUME_SPEC_ANNOTATION)?).ok()
}

/// Returns the agent that must act next on a VolumeAttachment. Empty until one is chosen.
#[must_use]
pub fn acting_agent(attachment: &VolumeAttachment) -> &str {
    let agent = attachment.annotations().get(ACTING_AGENT_ANNOTATION);
    agent.map_or("", String::as_str)
}

/// Whether the volume is attached, and its node has not released it.
#[must_use]
pub fn is_held_by_node(attachment: &VolumeAttachment) -> bool {
    let mut finalizers = attachment.finalizers().iter();
    finalizers.any(|one| one == UNSTAGE_FINALIZER)
}
