//! Decisions about CSI volumes: which ones a run mounts, what the agent records about each, and the
//! arguments of its calls. `edge/volume/csi.rs` makes the calls.

use std::collections::{BTreeMap, BTreeSet};

use std::path::PathBuf;

use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use serde::{Deserialize, Serialize};
use stoa_csi::message::{self, CsiAccessMode, MountVolume, VolumeCapability};
use stoa_manifests::kinds::{CsiPlugin, VolumeObject};
use stoa_manifests::resources::Milli;
use stoa_manifests::storage::{READ_WRITE_ONCE_POD, is_block_volume};
use stoa_manifests::wire::CsiVolumeAccess;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::RunContainers;

/// Starts the key of an inline volume. The key of any other is the name of its PersistentVolume.
pub(crate) const INLINE_PREFIX: char = '_';

/// What a plugin has said about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PluginDescription {
    pub(crate) published: CsiPlugin,
    /// The kinds of expansion that it supports.
    pub(crate) expansion: BTreeSet<i32>,
    /// The capabilities of its controller service.
    pub(crate) controller: BTreeSet<i32>,
    /// The capabilities of its node service.
    pub(crate) node: BTreeSet<i32>,
}

/// What a plugin may have done with a volume on this agent. It is on disk before each call, and a
/// step leaves it only once the opposite call has succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CsiRecord {
    pub(crate) driver: String,
    pub(crate) handle: String,
    pub(crate) may_be_staged: bool,
    /// The staging path, if it is in the kubelet's directory.
    pub(crate) staging: Option<PathBuf>,
    /// Whether it is an NFS export or a local disk, which the agent mounts without a plugin.
    pub(crate) is_export: bool,
    /// Whether the driver must publish it again regularly.
    pub(crate) requires_republish: bool,
    /// The size to which the file system has been enlarged.
    pub(crate) expanded_bytes: Option<i64>,
    /// The runs that have, or wait for, the volume, by [`RunId`].
    pub(crate) users: BTreeMap<String, CsiUser>,
}

/// A run that has a CSI volume, or waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CsiUser {
    pub(crate) namespace: String,
    pub(crate) task: String,
    /// A name of the volume in the task's `volumes`.
    pub(crate) volume: String,
    pub(crate) publication: CsiPublication,
    /// The target path, if it is in the kubelet's directory.
    #[serde(default)]
    pub(crate) target: Option<PathBuf>,
    #[serde(default)]
    pub(crate) pod_uid: Option<String>,
    #[serde(default)]
    pub(crate) is_writable: bool,
    #[serde(default)]
    pub(crate) fs_group: Option<u32>,
}

/// Whether a volume is published for a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum CsiPublication {
    NotRequested,
    Unknown,
    /// Until the host with this boot id restarts.
    Published(String),
}

/// A CSI volume that a run mounts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WantedCsiVolume {
    /// Its names in the task's `volumes`.
    pub(crate) names: Vec<String>,
    pub(crate) is_writable: bool,
}

/// The next step for a Volume that a plugin provisions. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProvisionStep {
    Keep,
    /// Also for a deleted Volume without a handle: an earlier call may have created it.
    Create(i64),
    Expand(i64),
    Delete,
    /// Holds the message for the status.
    AwaitDetach(&'static str),
}

/// Returns the CSI volumes of a run by key, which is the order of locking.
pub(crate) fn wanted_volumes(id: &RunId, pod: &RunContainers) -> BTreeMap<String, WantedCsiVolume> {
    let mut wanted = BTreeMap::<_, WantedCsiVolume>::new();
    for volume in pod.volumes.iter().filter(|volume| pod.is_csi(volume)) {
        let claimed = pod.csi_claims.get(&volume.name).cloned();
        let key = claimed.unwrap_or_else(|| format!("{INLINE_PREFIX}{id}.{}", volume.name));
        let entry = wanted.entry(key).or_default();
        entry.names.push(volume.name.clone());
        entry.is_writable |= volume.persistent_read_only() != Some(true);
    }
    wanted
}

pub(crate) fn next_step(
    volume: &VolumeObject,
    is_attached: bool,
    plugin: &PluginDescription,
) -> ProvisionStep {
    let status = volume.status.clone().unwrap_or_default();
    let size = status.size.and_then(|size| size.parse::<Milli>().ok());
    let wanted = volume.requested_size();
    let bytes = i64::try_from(wanted.floor()).unwrap_or(i64::MAX);
    if status.csi.is_none() {
        ProvisionStep::Create(bytes)
    } else if volume.metadata.deletion_timestamp.is_some() {
        if is_attached {
            ProvisionStep::AwaitDetach("it is deleted once it is detached")
        } else {
            ProvisionStep::Delete
        }
    } else if size >= Some(wanted) {
        ProvisionStep::Keep
    } else if is_attached && plugin.expansion.contains(&message::OFFLINE_EXPANSION) {
        ProvisionStep::AwaitDetach("the plugin enlarges it only while no task uses it")
    } else {
        ProvisionStep::Expand(bytes)
    }
}

impl PluginDescription {
    /// Takes the controller service from an instance that has only that.
    pub(crate) fn add_controller(&mut self, other: Self) {
        (self.controller, self.expansion) = (other.controller, other.expansion);
        let own = &mut self.published;
        (own.controller, own.separate_controller) = (true, true);
        own.attach_required = other.published.attach_required;
    }

    /// Returns how a volume is used. One with several access modes is used in the widest.
    pub(crate) fn capability(&self, volume: &PersistentVolumeSpec) -> VolumeCapability {
        let modes = volume.access_modes.as_deref().unwrap_or_default();
        let has = |mode: &str| modes.iter().any(|one| one == mode);
        let counts_writers = self.controller.contains(&message::CONTROLLER_MULTI_WRITER)
            || self.node.contains(&message::NODE_MULTI_WRITER);
        let mode = if has("ReadWriteMany") {
            message::MULTI_NODE_MULTI_WRITER
        } else if stoa_manifests::csi::is_multi_node(modes) {
            message::MULTI_NODE_READER_ONLY
        } else if !counts_writers {
            message::SINGLE_NODE_WRITER
        } else if has(READ_WRITE_ONCE_POD) {
            message::SINGLE_NODE_SINGLE_WRITER
        } else {
            message::SINGLE_NODE_MULTI_WRITER
        };
        let fs_type = volume.csi.as_ref().and_then(|it| it.fs_type.clone());
        let is_block = is_block_volume(volume);
        VolumeCapability {
            block: is_block.then_some(()),
            mount: (!is_block).then(|| MountVolume {
                fs_type: fs_type.unwrap_or_default(),
                mount_flags: volume.mount_options.clone().unwrap_or_default(),
                volume_mount_group: String::new(),
            }),
            access_mode: Some(CsiAccessMode { mode }),
        }
    }
}

/// Whether no task may write to the volume.
pub(crate) fn is_read_only(volume: &PersistentVolumeSpec) -> bool {
    let modes = volume.access_modes.as_deref().unwrap_or_default();
    modes == ["ReadOnlyMany"]
        || volume
            .nfs
            .as_ref()
            .is_some_and(|it| it.read_only == Some(true))
        || volume
            .csi
            .as_ref()
            .is_some_and(|it| it.read_only == Some(true))
}

/// Whether the CSIDriver lets the agent give the volume's files to a task's `fsGroup`.
pub(crate) fn takes_fs_group(access: &CsiVolumeAccess) -> bool {
    let volume = &access.volume;
    match access.fs_group_policy.as_deref() {
        _ if is_block_volume(volume) => false,
        Some("File") => true,
        Some("None") => false,
        _ => {
            let fs_type = volume.csi.as_ref().and_then(|it| it.fs_type.as_ref());
            let modes = volume.access_modes.as_deref().unwrap_or_default();
            fs_type.is_some_and(|name| !name.is_empty())
                && !stoa_manifests::csi::is_multi_node(modes)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_is_created_enlarged_and_deleted_only_when_that_is_safe() {
        let offline = PluginDescription {
            expansion: [message::OFFLINE_EXPANSION].into(),
            ..PluginDescription::default()
        };
        for (size, is_deleted, is_attached, expected) in [
            (None, false, false, "Create(2048)"),
            (None, true, false, "Create(2048)"),
            (Some("2Ki"), false, true, "Keep"),
            (Some("3Ki"), false, false, "Keep"),
            (Some("1Ki"), false, false, "Expand(2048)"),
            (Some("1Ki"), false, true, "AwaitDetach"),
            (Some("1Ki"), true, true, "AwaitDetach"),
            (Some("1Ki"), true, false, "Delete"),
        ] {
            let volume = serde_json::from_value(json!({
                "metadata": {"deletionTimestamp": is_deleted.then_some("2026-01-01T00:00:00Z")},
                "spec": {"agent": "a", "pool": "p", "size": "2Ki"},
                "status": {"size": size, "csi": size.map(|_| json!({"handle": "h"}))},
            }));
            let step = format!("{:?}", next_step(&volume.unwrap(), is_attached, &offline));
            assert!(
                step.starts_with(expected),
                "{size:?} {is_deleted} {is_attached}: {step}"
            );
        }
    }

    #[test]
    fn access_modes_decide_the_capability_and_the_fs_group() {
        let counting = PluginDescription {
            node: [message::NODE_MULTI_WRITER].into(),
            ..PluginDescription::default()
        };
        for (modes, expected, takes_group) in [
            ("ReadWriteOnce", [1, 7], true),
            ("ReadWriteOncePod", [1, 6], true),
            ("ReadOnlyMany ReadWriteOnce", [1, 7], true),
            ("ReadOnlyMany", [3, 3], false),
            ("ReadWriteOnce ReadWriteMany", [5, 5], false),
        ] {
            let modes: Vec<_> = modes.split(' ').collect();
            let source = json!({"driver": "d", "volumeHandle": "h", "fsType": "xfs"});
            let access = json!({"volume": {"accessModes": modes, "csi": source}});
            let access: CsiVolumeAccess = serde_json::from_value(access).unwrap();
            let found = [&PluginDescription::default(), &counting]
                .map(|plugin| plugin.capability(&access.volume).access_mode.unwrap().mode);
            assert_eq!(
                (found, takes_fs_group(&access)),
                (expected, takes_group),
                "{modes:?}"
            );
        }
    }
}
