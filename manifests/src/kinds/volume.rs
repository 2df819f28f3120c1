//! `Volume`: a directory on an agent that outlives the tasks that mount it.

use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::kubernetes;
use crate::condition::Condition;
use crate::resources::Milli;

/// Keeps a Volume until its agent has deleted the data. The server adds it to every new Volume.
pub const VOLUME_FINALIZER: &str = "stoa.dev/volume";

/// A directory of a fixed size on one agent. Its data is deleted only when the Volume is.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Volume",
    root = "VolumeObject",
    plural = "volumes",
    singular = "volume",
    shortname = "vol",
    category = "stoa",
    namespaced,
    status = "VolumeStatus",
    derive = "PartialEq",
    selectable = ".spec.agent",
    validation = kube::core::Rule::new(
        "(has(self.spec.csi) || self.spec.agent == oldSelf.spec.agent) && self.spec.pool == oldSelf.spec.pool"
    )
    .field_path(".spec")
    .message("agent and pool are immutable; create another volume instead"),
    validation = kube::core::Rule::new(kubernetes::immutable_rule("reservation"))
        .field_path(".spec.reservation")
        .message("reservation is immutable; create another volume instead"),
    validation = kube::core::Rule::new(kubernetes::immutable_rule("shared"))
        .field_path(".spec.shared")
        .message("shared is immutable; create another volume instead"),
    validation = kube::core::Rule::new(kubernetes::immutable_rule("csi"))
        .field_path(".spec.csi")
        .message("csi is immutable; create another volume instead"),
    printcolumn(name = "Agent", type_ = "string", json_path = ".spec.agent"),
    printcolumn(name = "Pool", type_ = "string", json_path = ".spec.pool"),
    printcolumn(name = "Size", type_ = "string", json_path = ".spec.size"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSpec {
    /// The agent that stores the data. Tasks that mount the volume run there.
    #[schemars(length(min = 1))]
    pub agent: String,
    /// The pool that is charged for the disk space.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// The size, such as `10Gi`. It can be changed.
    pub size: String,
    /// If true, several tasks may mount the volume at the same time. Default false: a second task
    /// waits for the first to end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The reservation (`namespace/name`) that provides the disk space. If unset, the space is
    /// unreserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<String>,
    /// For a volume of a Mesos framework: the `Resource` that it was created with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::any_object")]
    pub mesos: Option<Value>,
    /// For a volume that a CSI plugin provisions. `agent` is then the agent that calls the plugin's
    /// controller service, and no pool is charged. Only in the namespace `kube-system`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub csi: Option<super::CsiVolumeSpec>,
}

/// The observed state of a volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeStatus {
    /// Pending, Ready or Lost. The agent sets it, or the control plane once the Agent is deleted.
    #[serde(default)]
    pub phase: VolumePhase,
    /// The size that is charged. The control plane sets it to `spec.size` once that fits on the agent
    /// and within the pool's limits. The agent creates and resizes the volume to this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allocated: Option<String>,
    /// Why `allocated` differs from `spec.size`. The control plane sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// The current size. The agent sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
    /// Why the agent cannot create, resize, find or delete the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Descriptions of the limits that the host could not enforce.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
    /// What the CSI plugin has created. The agent sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub csi: Option<super::CsiVolumeStatus>,
    /// `Ready`, for `kubectl wait`. The agent sets it, or the control plane while the agent cannot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// The phase of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum VolumePhase {
    /// The agent has not created it yet.
    #[default]
    Pending,
    /// Tasks can mount it.
    Ready,
    /// The agent no longer has the data, or was deleted. It is never replaced by an empty directory.
    Lost,
}

impl VolumeObject {
    /// Returns `spec.size`, or zero if it is invalid.
    #[must_use]
    pub fn requested_size(&self) -> Milli {
        self.spec.size.parse().unwrap_or_default()
    }

    /// Whether it was created for a claim that still awaits an import.
    #[must_use]
    pub fn awaits_import(&self) -> bool {
        let annotations = self.metadata.annotations.as_ref();
        annotations.is_some_and(|all| all.contains_key(AWAITS_IMPORT_ANNOTATION))
    }

    /// Returns the condition of this type.
    #[must_use]
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        let conditions = &self.status.as_ref()?.conditions;
        conditions.iter().find(|one| one.kind == kind)
    }

    /// Returns `status.allocated`.
    #[must_use]
    pub fn allocated_size(&self) -> Option<Milli> {
        self.status.as_ref()?.allocated.as_ref()?.parse().ok()
    }
}

/// Mounts a Volume of the task's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeReference {
    /// The name of the Volume.
    #[schemars(length(min = 1))]
    pub name: String,
    /// If true, every mount of the volume is read-only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

/// Mounts a PersistentVolumeClaim of the task's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClaimReference {
    /// The name of the claim.
    #[schemars(length(min = 1))]
    pub claim_name: String,
    /// If true, every mount of the volume is read-only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// If true, the task waits unless its Pod owns the claim. It is set for a Pod's `ephemeral`
    /// volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
    /// If true, the claim has `volumeMode: Block`, and containers name the volume in `volumeDevices`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub block: bool,
}

/// Where the data of a claim was when a run was bound. The server sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BoundClaim {
    /// The name of the claim's PersistentVolume.
    pub persistent_volume: String,
    /// For a local volume: the name of its Volume, which is in the namespace `kube-system`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// For a PersistentVolume with the source `local` or `hostPath`: its path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_path: Option<String>,
    /// What must be at `hostPath`, as in the `type` of a `hostPath` volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_path_type: Option<String>,
    /// If true, the source is `local`, so that `fsGroup` applies to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// If true, the agent requests the source from the servers: it is `csi` or `nfs`, or not provisioned yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub csi: bool,
}

/// On a claim, with the value `true`: no task starts on it before an import has completed. The server
/// then removes it.
pub const AWAITS_IMPORT_ANNOTATION: &str = "stoa.dev/awaits-import";
