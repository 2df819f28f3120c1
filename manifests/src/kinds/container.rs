//! Container settings of a task: image, user, volumes, ports, probes and additional containers.
//!
//! Field names and types match Kubernetes where possible, so that parts of a Pod spec can be copied
//! unchanged.

use k8s_openapi::api::core::v1::{
    AppArmorProfile, CSIVolumeSource, Capabilities, ConfigMapVolumeSource, DownwardAPIVolumeSource,
    EmptyDirVolumeSource, HostPathVolumeSource, ImageVolumeSource, NFSVolumeSource,
    ProjectedVolumeSource, SeccompProfile, SecretVolumeSource,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::kubernetes;

/// The network configuration of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Network {
    /// `Host` (the default) uses the host's network. `None` provides only loopback. `Bridge` gives
    /// the task its own IP address, with published ports. Any other value names a CNI configuration
    /// on the agent.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub mode: String,
    /// The host name that the processes see. Defaults to the task's name, or to the host's name in
    /// `Host` mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// The name servers of a task in `Bridge` mode. Defaults to `ClusterFirst`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_policy: Option<TaskDnsPolicy>,
}

/// The name servers of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TaskDnsPolicy {
    /// The cluster's DNS, which forwards other names to the host's name servers.
    ClusterFirst,
    /// The host's name servers.
    Default,
}

/// Security settings for all processes of a task. A container can override them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Security {
    /// The uid to run as. Alternatively, set `user`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 4_294_967_294_i64))]
    pub run_as_user: Option<i64>,
    /// The gid to run as. Defaults to the user's primary group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 4_294_967_294_i64))]
    pub run_as_group: Option<i64>,
    /// If true, the task refuses to start as root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_as_non_root: Option<bool>,
    /// Additional group ids.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supplemental_groups: Vec<i64>,
    /// The group that owns the task's own volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 4_294_967_294_i64))]
    pub fs_group: Option<i64>,
    /// If true, the root file system is read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_root_filesystem: Option<bool>,
    /// If true, the processes have full root privileges on the host. Requires permission to run
    /// privileged tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileged: Option<bool>,
    /// If false, processes cannot gain privileges through exec (`no_new_privs`). Defaults to true,
    /// as in Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_privilege_escalation: Option<bool>,
    /// Capabilities to add to or drop from the default set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Capabilities>")]
    pub capabilities: Option<Capabilities>,
    /// The seccomp profile. Defaults to `RuntimeDefault` for images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<SeccompProfile>")]
    pub seccomp_profile: Option<SeccompProfile>,
    /// The AppArmor profile. Any type but `Unconfined`, the default, needs a host with AppArmor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<AppArmorProfile>")]
    pub app_armor_profile: Option<AppArmorProfile>,
}

/// A volume that containers can mount. Set at most one source; the default is an empty directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// The name that `volumeMounts` refer to.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// The keys of a ConfigMap as files, updated when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<ConfigMapVolumeSource>")]
    pub config_map: Option<ConfigMapVolumeSource>,
    /// The keys of a Secret as files in memory, updated when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<SecretVolumeSource>")]
    pub secret: Option<SecretVolumeSource>,
    /// An empty directory that lasts as long as the run, on disk or in memory, with an optional
    /// size limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<EmptyDirVolumeSource>")]
    pub empty_dir: Option<EmptyDirVolumeSource>,
    /// A file or directory on the host. Requires permission to mount host paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<HostPathVolumeSource>")]
    pub host_path: Option<HostPathVolumeSource>,
    /// A Volume, which outlives the task. The task runs on the Volume's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persistent: Option<super::VolumeReference>,
    /// A PersistentVolumeClaim. The task runs on an agent that can reach its volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persistent_volume_claim: Option<super::ClaimReference>,
    /// A volume that a CSI plugin provides for as long as the run lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<CSIVolumeSource>")]
    pub csi: Option<CSIVolumeSource>,
    /// An NFS export, which the host mounts. Requires permission to mount host paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<NFSVolumeSource>")]
    pub nfs: Option<NFSVolumeSource>,
    /// The files of a container image, read-only. It is pulled with the task's `imagePullSecrets`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<ImageVolumeSource>")]
    pub image: Option<ImageVolumeSource>,
    /// Fields of the task, exposed as files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "downwardAPI")]
    #[schemars(schema_with = "kubernetes::one::<DownwardAPIVolumeSource>")]
    pub downward_api: Option<DownwardAPIVolumeSource>,
    /// Several of these sources combined in one directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<ProjectedVolumeSource>")]
    pub projected: Option<ProjectedVolumeSource>,
    /// A file or directory in the sandbox. A missing one is created as a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxVolume>,
}

impl Volume {
    /// Whether it is a claim that containers get as a block device.
    #[must_use]
    pub fn is_block(&self) -> bool {
        let claim = self.persistent_volume_claim.as_ref();
        claim.is_some_and(|claim| claim.block)
    }

    /// Returns `readOnly` of a Volume, a claim, a CSI volume or an export, and `None` for any other source.
    #[must_use]
    pub fn persistent_read_only(&self) -> Option<bool> {
        let claim = self.persistent_volume_claim.as_ref();
        let direct = self.persistent.as_ref().map(|source| source.read_only);
        let inline = self.csi.as_ref().map(|it| it.read_only == Some(true));
        let export = self.nfs.as_ref().map(|it| it.read_only == Some(true));
        direct
            .or(claim.map(|source| source.read_only))
            .or(inline)
            .or(export)
    }
}

/// A path in a sandbox, as the source of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SandboxVolume {
    /// The path, relative to the sandbox. If another volume is mounted there, it means that volume.
    pub path: String,
    /// For a task of a Mesos task group: if true, the sandbox is that of the group's executor.
    #[serde(
        default,
        rename = "ofParent",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub parent: bool,
}
