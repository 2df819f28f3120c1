//! The devices that a container gets at paths of their own: block volumes, and those of device plugins.

use std::path::Path;

use k8s_openapi::api::core::v1::VolumeDevice;

use super::PlanContext;
use super::privileges::ContainerPrivileges;
use crate::IsolationStep;
use crate::confine::rootfs::{DeviceFile, MountTree};

impl PlanContext<'_> {
    /// Returns the devices to mount. A container with the host's `/dev` already has those of plugins.
    pub(super) fn device_files(
        &self,
        privileges: &ContainerPrivileges,
    ) -> Result<Vec<DeviceFile>, String> {
        let has_host_dev = privileges.privileged || self.image.is_none();
        let of_plugins = self.prepared.device_files.iter().cloned();
        let of_plugins = of_plugins
            .filter(|file| self.image.is_some() && !(has_host_dev && file.at.starts_with("/dev")));
        let volumes = self.container.spec.volume_devices.iter().flatten();
        let volumes = volumes.map(|wanted| {
            self.block_volume(wanted, has_host_dev)
                .map_err(|problem| format!("volumeDevices: {}: {problem}", wanted.name))
        });
        volumes.chain(of_plugins.map(Ok)).collect()
    }

    /// Adds the hooks of the devices to the files of an image.
    pub(super) fn with_device_hooks(
        &self,
        mut tree: MountTree,
        privileges: &ContainerPrivileges,
    ) -> MountTree {
        if tree.has_layers() && !self.prepared.device_hooks.is_empty() {
            tree.hooks.clone_from(&self.prepared.device_hooks);
            if let Some(IsolationStep::AppArmor { profile }) = self.app_armor_step(privileges) {
                tree.profile_after_hooks = Some(profile);
            }
        }
        tree
    }

    fn block_volume(&self, wanted: &VolumeDevice, has_host_dev: bool) -> Result<DeviceFile, &str> {
        let missing = "the task has no volume of this name";
        let volume = self
            .pod
            .volumes
            .iter()
            .find(|volume| volume.name == wanted.name)
            .ok_or(missing)?;
        let path = self.prepared.volumes.get(&wanted.name).ok_or(missing)?;
        let at = self.container_path(&wanted.device_path);
        if has_host_dev && at.starts_with(Path::new("/dev")) {
            return Err("this container has the host's /dev; choose a devicePath outside it");
        }
        Ok(DeviceFile {
            at,
            path: path.clone(),
            read_only: volume.persistent_read_only() == Some(true),
        })
    }
}
