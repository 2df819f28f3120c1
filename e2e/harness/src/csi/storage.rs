//! The storage system behind the test plugin. It records every call that the CSI specification
//! forbids in the volume's state.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use stoa_csi::message::{self, StringMap};

/// The value that the Secret of every class has under [`SECRET_KEY`].
pub(super) const SECRET: &str = "csi-secret-value";
pub(super) const SECRET_KEY: &str = "password";

/// Volumes that every node can reach. A volume's id is its name.
#[derive(Debug, Default)]
pub(super) struct TestStorage {
    pub(super) dir: PathBuf,
    pub(super) volumes: BTreeMap<String, StoredVolume>,
    pub(super) violations: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StoredVolume {
    pub(super) bytes: i64,
    /// What the volume is on each node that it is attached to.
    pub(super) nodes: BTreeMap<String, NodeUse>,
    /// The context of the last NodePublishVolume.
    pub(super) context: StringMap,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NodeUse {
    pub(super) file_system_bytes: i64,
    is_staged: bool,
    targets: BTreeSet<String>,
}

/// The outcome of a call: an error is a violation.
pub(super) type StorageResult<T = ()> = Result<T, &'static str>;

fn require(is_met: bool, violation: &'static str) -> StorageResult {
    is_met.then_some(()).ok_or(violation)
}

fn authenticate(secrets: &StringMap) -> StorageResult {
    require(
        secrets.get(SECRET_KEY).is_some_and(|it| it == SECRET),
        "no secret",
    )
}

impl TestStorage {
    pub(super) fn create(
        &mut self,
        _node: &str,
        call: &message::CreateVolumeRequest,
    ) -> StorageResult<message::CreateVolumeResponse> {
        authenticate(&call.secrets)?;
        let [claim, namespace, volume] = stoa_manifests::csi::METADATA_PARAMETERS;
        require(
            call.parameters
                .keys()
                .eq([volume, claim, namespace, "tier"]),
            "wrong parameters",
        )?;
        let bytes = call
            .capacity_range
            .as_ref()
            .ok_or("no size")?
            .required_bytes;
        let topology = call
            .accessibility_requirements
            .as_ref()
            .ok_or("no topology")?;
        self.add(&call.name)?.bytes = bytes;
        let volume = Some(message::CreatedVolume {
            capacity_bytes: bytes,
            volume_id: call.name.clone(),
            volume_context: call.parameters.clone(),
            accessible_topology: topology.requisite.clone(),
        });
        Ok(message::CreateVolumeResponse { volume })
    }

    pub(super) fn delete(
        &mut self,
        _node: &str,
        call: &message::DeleteVolumeRequest,
    ) -> StorageResult {
        authenticate(&call.secrets)?;
        let volume = self.volumes.remove(&call.volume_id).unwrap_or_default();
        require(volume.nodes.is_empty(), "deleted while attached")
    }

    pub(super) fn attach(
        &mut self,
        _node: &str,
        call: &message::ControllerPublishVolumeRequest,
    ) -> StorageResult<message::ControllerPublishVolumeResponse> {
        authenticate(&call.secrets)?;
        let mode = call
            .volume_capability
            .as_ref()
            .and_then(|it| it.access_mode.as_ref());
        let is_shared = mode.ok_or("no mode")?.mode == message::MULTI_NODE_MULTI_WRITER;
        let nodes = &mut self.volume(&call.volume_id)?.nodes;
        nodes.entry(call.node_id.clone()).or_default();
        require(is_shared || nodes.len() == 1, "attached to two nodes")?;
        let publish_context = [("node".to_owned(), call.node_id.clone())].into();
        Ok(message::ControllerPublishVolumeResponse { publish_context })
    }

    pub(super) fn detach(
        &mut self,
        _node: &str,
        call: &message::ControllerUnpublishVolumeRequest,
    ) -> StorageResult {
        authenticate(&call.secrets)?;
        let used = self.volume(&call.volume_id)?.nodes.remove(&call.node_id);
        require(
            used.is_none_or(|used| !used.is_staged),
            "detached while staged",
        )
    }

    pub(super) fn expand(
        &mut self,
        _node: &str,
        call: &message::ControllerExpandVolumeRequest,
    ) -> StorageResult<message::ControllerExpandVolumeResponse> {
        let capacity_bytes = call
            .capacity_range
            .as_ref()
            .ok_or("no size")?
            .required_bytes;
        self.volume(&call.volume_id)?.bytes = capacity_bytes;
        Ok(message::ControllerExpandVolumeResponse {
            capacity_bytes,
            node_expansion_required: true,
        })
    }

    pub(super) fn stage(
        &mut self,
        node: &str,
        call: &message::NodeStageVolumeRequest,
    ) -> StorageResult {
        authenticate(&call.secrets)?;
        require(
            call.publish_context.values().eq([node]),
            "wrong publish context",
        )?;
        require(
            fs::read_dir(&call.staging_target_path).is_ok(),
            "no staging directory",
        )?;
        self.attached(&call.volume_id, node)?.is_staged = true;
        Ok(())
    }

    pub(super) fn unstage(
        &mut self,
        node: &str,
        call: &message::NodeUnstageVolumeRequest,
    ) -> StorageResult {
        let used = self.attached(&call.volume_id, node)?;
        used.is_staged = false;
        require(used.targets.is_empty(), "unstaged while published")
    }

    /// The target is a symlink, which needs no privileges.
    pub(super) fn publish(
        &mut self,
        node: &str,
        call: &message::NodePublishVolumeRequest,
    ) -> StorageResult {
        let is_inline = call.staging_target_path.is_empty();
        if is_inline {
            self.add(&call.volume_id)?
                .nodes
                .entry(node.to_owned())
                .or_default();
        }
        self.volume(&call.volume_id)?.context = call.volume_context.clone();
        let used = self.attached(&call.volume_id, node)?;
        require(used.is_staged != is_inline, "published before it is staged")?;
        let is_new = used.targets.insert(call.target_path.clone());
        let data = self.dir.join(&call.volume_id);
        require(
            !is_new || symlink(data, &call.target_path).is_ok(),
            "cannot create the target",
        )
    }

    pub(super) fn unpublish(
        &mut self,
        node: &str,
        call: &message::NodeUnpublishVolumeRequest,
    ) -> StorageResult {
        _ = fs::remove_file(&call.target_path);
        if call.volume_id.starts_with("csi-") {
            self.volumes.remove(&call.volume_id);
        } else {
            self.attached(&call.volume_id, node)?
                .targets
                .remove(&call.target_path);
        }
        Ok(())
    }

    pub(super) fn expand_on_node(
        &mut self,
        node: &str,
        call: &message::NodeExpandVolumeRequest,
    ) -> StorageResult {
        let bytes = self.volume(&call.volume_id)?.bytes;
        let used = self.attached(&call.volume_id, node)?;
        require(
            used.targets.contains(&call.volume_path),
            "enlarged where it is not published",
        )?;
        used.file_system_bytes = call
            .capacity_range
            .as_ref()
            .ok_or("no size")?
            .required_bytes;
        require(
            used.file_system_bytes <= bytes,
            "enlarged beyond the volume",
        )
    }

    /// A host that is switched off has nothing staged.
    pub(super) fn power_off(&mut self, node: &str) {
        let uses = self
            .volumes
            .values_mut()
            .filter_map(|it| it.nodes.get_mut(node));
        uses.for_each(|used| *used = NodeUse::default());
    }

    pub(super) fn add(&mut self, id: &str) -> StorageResult<&mut StoredVolume> {
        if !self.volumes.contains_key(id) {
            require(
                fs::create_dir(self.dir.join(id)).is_ok(),
                "created again after its deletion",
            )?;
        }
        Ok(self.volumes.entry(id.to_owned()).or_default())
    }

    fn volume(&mut self, id: &str) -> StorageResult<&mut StoredVolume> {
        self.volumes.get_mut(id).ok_or("no such volume")
    }

    fn attached(&mut self, id: &str, node: &str) -> StorageResult<&mut NodeUse> {
        self.volume(id)?.nodes.get_mut(node).ok_or("not attached")
    }
}
