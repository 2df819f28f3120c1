//! The fields of Agents and Volumes that concern CSI plugins.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A CSI plugin on an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CsiPlugin {
    /// The name of its driver.
    pub driver: String,
    /// The plugin's name for this host. Unset if it has no node service here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// Where the host is, in the plugin's terms. These are also labels of the Node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topology: BTreeMap<String, String>,
    /// The keys that are left out of `topology`, because only an administrator may set these labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_topology_keys: Vec<String>,
    /// How many volumes it can attach to this host. Unset means no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_volumes: Option<i32>,
    /// If true, it has the controller service here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub controller: bool,
    /// If true, a controller service must attach a volume before it is mounted here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub attach_required: bool,
    /// If true, its controller service here is another instance than its node service, and so is not
    /// limited to this host's volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub separate_controller: bool,
    /// If true, it has registered as with a kubelet. Its own sidecars then provision and attach volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub registered: bool,
}

impl CsiPlugin {
    /// Returns the labels that the plugin gives its agent.
    pub(super) fn labels(&self) -> impl Iterator<Item = (String, String)> {
        let can_mount = self.node_id.as_ref();
        let label = can_mount.map(|_| (driver_label(&self.driver), "true".to_owned()));
        self.topology.clone().into_iter().chain(label)
    }
}

/// What a CSI plugin is to provision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CsiVolumeSpec {
    /// The name of the driver.
    pub driver: String,
    /// The parameters of the StorageClass. The plugin does not get those that start with
    /// `csi.storage.k8s.io/` and name the file system or Secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    /// The access modes of the claim.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access_modes: Vec<String>,
    /// If true, the claim has `volumeMode: Block`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub block: bool,
    /// The mount options of the StorageClass.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mount_options: Vec<String>,
    /// From where the volume must be accessible.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topology: BTreeMap<String, String>,
    /// From where else it may be accessible, by the class's `allowedTopologies`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_topologies: Vec<BTreeMap<String, String>>,
}

/// What a CSI plugin has provisioned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CsiVolumeStatus {
    /// The plugin's id of the volume.
    pub handle: String,
    /// What the plugin wants back in later calls.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    /// From where the volume is accessible. Empty means from everywhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topologies: Vec<BTreeMap<String, String>>,
    /// The size in bytes to which an agent must enlarge the file system when it mounts the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_expansion_bytes: Option<i64>,
}

/// Returns the label of the agents that can mount the volumes of a driver.
#[must_use]
pub fn driver_label(driver: &str) -> String {
    format!("csi.stoa.dev/{driver}")
}
