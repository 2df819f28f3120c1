//! Gives containers their GPUs and the devices of plugins.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use stoa_manifests::kinds::gpu::GpuDemand;
use stoa_manifests::resources::GPUS;
use stoa_runtime::container_spec::{PreparedResources, RunContainers};
use stoa_runtime::{RunId, RunSpec};

use super::RunPreparer;
use crate::device_plugin::run_share;
use crate::edge::gpu::{GpuRequest, GpuSearchPaths, edits_for_ids, edits_problem};
use crate::gpu::DeviceEdits;

/// The runtime handler whose containers must get NVIDIA's driver.
pub(super) const NVIDIA_HANDLER: &str = "nvidia";

impl RunPreparer {
    /// `selected` is one container of a Pod, or all of a Task.
    pub(super) async fn assign_devices(
        &self,
        id: &RunId,
        (spec, selected): (&RunSpec, &RunContainers),
        resources: &mut PreparedResources,
    ) -> Result<(), String> {
        let Some(run) = &spec.container_spec else {
            return Ok(());
        };
        let Some(first) = selected.containers.first() else {
            return Ok(());
        };
        let count = spec.requests.as_ref().map_or(0, |requested| requested.gpus);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let handler = run
            .pod
            .as_ref()
            .and_then(|pod| pod.runtime_handler.as_deref());
        let selective = spec
            .requests
            .as_ref()
            .and_then(|requested| requested.gpu_demand.clone());
        let request = GpuRequest {
            demand: selective.unwrap_or_else(|| GpuDemand {
                count,
                ..GpuDemand::default()
            }),
            share: run_share(run, &first.spec.name, GPUS, count),
            has_image: selected.containers.iter().any(|it| it.spec.image.is_some()),
            needs_driver: handler == Some(NVIDIA_HANDLER),
        };
        let mut given = self
            .device_plugins
            .allocate(id, run, &first.spec.name)
            .await?;
        if !self.device_plugins.provides(GPUS) && !request.share.is_empty() {
            self.gpus.ensure_queried().await;
            given.merge(&self.gpus.allocate(id, &request)?);
        }
        // An exporter or a device plugin requests no GPU. If it is privileged, it has their files anyway.
        let is_privileged = first
            .spec
            .security_context
            .as_ref()
            .and_then(|it| it.privileged)
            == Some(true);
        if request.needs_driver && request.share.is_empty() && is_privileged {
            given.merge(&edits_for_ids(&GpuSearchPaths::default(), "all"));
        }
        if request.has_image
            && let Some(problem) = edits_problem(&given)
        {
            return Err(problem);
        }
        for env in resources.env.values_mut() {
            env.extend(given.env.clone());
        }
        resources.device_groups = gpu_groups(&given, &spec.host_gpus);
        // On the host, the group of another kind of device, such as `disk`, would open all of its kind.
        if request.has_image {
            resources.device_groups.extend(given.groups);
        }
        resources.nvidia_cards = given.nvidia_cards;
        resources.devices = given.devices;
        resources.device_files = given.files;
        resources.mounts = given.mounts;
        resources.device_hooks = given.hooks;
        Ok(())
    }
}

/// Returns the groups that a user needs in order to open the given GPUs, such as `render` for AMD's.
fn gpu_groups(given: &DeviceEdits, host_gpus: &[PathBuf]) -> Vec<u32> {
    const WRITABLE_BY_ALL: u32 = 0o002;

    let renamed = given.files.iter().map(|file| &file.path);
    let groups: BTreeSet<u32> = (given.devices.iter().chain(renamed))
        .filter(|path| host_gpus.contains(path))
        .filter_map(|path| fs::metadata(path).ok())
        // Root's group would open much more than the device.
        .filter(|file| file.mode() & WRITABLE_BY_ALL == 0 && file.gid() != 0)
        .map(|file| file.gid())
        .collect();
    Vec::from_iter(groups)
}
