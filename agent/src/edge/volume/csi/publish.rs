//! The calls of a plugin's node service for a volume that is attached to this agent.

use std::io;
use std::path::Path;
use std::sync::Arc;

use stoa_csi::message::{
    self, CapacityRange, NodeExpandVolumeRequest, NodePublishVolumeRequest, NodeStageVolumeRequest,
    VolumeCapability,
};
use stoa_manifests::csi::{CsiSecret, RESERVED_PREFIX, TASK_ATTRIBUTES};
use stoa_manifests::wire::{CsiResponse, CsiVolumeAccess};
use tokio::task::spawn_blocking;

use super::node::{CsiVolumeDir, path_text};
use super::plugins::PluginClient;
use super::secrets;
use crate::edge::volume::fs_group;
use crate::volume::csi::{CsiUser, is_read_only, takes_fs_group};

/// A volume that is attached to this agent.
pub(super) struct AttachedVolume {
    pub(super) plugin: Arc<PluginClient>,
    pub(super) access: CsiVolumeAccess,
    pub(super) response: CsiResponse,
}

impl AttachedVolume {
    /// Staging is repeated for each run. It is idempotent, and a reboot may have undone it.
    pub(super) async fn publish(
        &self,
        dir: &CsiVolumeDir,
        target: &Path,
        user: &CsiUser,
    ) -> Result<(), String> {
        let plugin = &self.plugin;
        let access = &self.access;
        let readonly = !user.is_writable || is_read_only(&access.volume);
        let mut group = if readonly { None } else { user.fs_group };
        let mut capability = self.capability();
        let sets_group = (plugin.description.node).contains(&message::VOLUME_MOUNT_GROUP);
        if sets_group && let Some(mount) = capability.mount.as_mut() {
            let text = group.take().map(|group| group.to_string());
            mount.volume_mount_group = text.unwrap_or_default();
        }
        let source = access.volume.csi.clone().unwrap_or_default();
        let request = NodePublishVolumeRequest {
            volume_id: dir.record.handle.clone(),
            publish_context: access.publish_context.clone(),
            staging_target_path: dir.staging_argument(),
            target_path: path_text(target),
            volume_capability: Some(capability),
            readonly,
            secrets: secrets(
                &self.response,
                CsiSecret::NodePublish,
                source.node_publish_secret_ref,
            )?,
            volume_context: source.volume_attributes.unwrap_or_default(),
        };
        if dir.record.may_be_staged {
            let mut volume_context = request.volume_context.clone();
            volume_context.retain(|key, _| {
                !key.strip_prefix(RESERVED_PREFIX)
                    .is_some_and(|name| TASK_ATTRIBUTES.contains(&name))
            });
            let stage = NodeStageVolumeRequest {
                volume_id: request.volume_id.clone(),
                publish_context: request.publish_context.clone(),
                staging_target_path: request.staging_target_path.clone(),
                volume_capability: request.volume_capability.clone(),
                secrets: secrets(
                    &self.response,
                    CsiSecret::NodeStage,
                    source.node_stage_secret_ref,
                )?,
                volume_context,
            };
            plugin
                .call(stage)
                .await
                .map_err(|error| error.to_string())?;
        }
        plugin
            .call(request)
            .await
            .map_err(|error| error.to_string())?;
        if !target.exists() {
            return Err(format!(
                "the plugin has published it, but {} does not exist; a plugin in a container needs a Bidirectional mount of that path",
                target.display()
            ));
        }
        if takes_fs_group(access)
            && let Some(group) = group
        {
            let target = target.to_owned();
            let applied = spawn_blocking(move || fs_group::apply(&target, group)).await;
            let applied = applied.map_err(io::Error::other).flatten();
            applied.map_err(|error| format!("cannot give it to the group {group}: {error}"))?;
        }
        Ok(())
    }

    /// Enlarges the file system that is published at `target`, if the volume has grown.
    pub(super) async fn expand(&self, dir: &mut CsiVolumeDir, target: &Path) -> Result<(), String> {
        let wanted = self.access.node_expansion_bytes;
        let can_expand = self
            .plugin
            .description
            .node
            .contains(&message::NODE_EXPAND_VOLUME);
        if wanted <= dir.record.expanded_bytes || !can_expand {
            return Ok(());
        }
        let source = self.access.volume.csi.clone().unwrap_or_default();
        let request = NodeExpandVolumeRequest {
            volume_id: dir.record.handle.clone(),
            volume_path: path_text(target),
            capacity_range: wanted.map(|required_bytes| CapacityRange { required_bytes }),
            staging_target_path: dir.staging_argument(),
            volume_capability: Some(self.capability()),
            secrets: secrets(
                &self.response,
                CsiSecret::NodeExpand,
                source.node_expand_secret_ref,
            )?,
        };
        self.plugin
            .call(request)
            .await
            .map_err(|error| error.to_string())?;
        dir.update(|record| record.expanded_bytes = wanted)
    }

    fn capability(&self) -> VolumeCapability {
        self.plugin.description.capability(&self.access.volume)
    }
}
