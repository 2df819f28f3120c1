//! Chooses a run's devices, and requests from their plugins what its containers need to use them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use stoa_csi::message::{
    CsiCall, DeviceChoice, DeviceIdList, DeviceIdLists, DevicePluginOptionsRequest,
    PreferredDevicesRequest,
};
use stoa_runtime::RunId;
use stoa_runtime::container_spec::RunContainers;

use super::DevicePlugins;
use crate::device_plugin::{allocation_edits, run_share};
use crate::edge::device_records::DeviceRecords;
use crate::edge::gpu::{GpuSearchPaths, edits_for_ids, read_cdi_files};
use crate::gpu::DeviceEdits;
use crate::gpu::cdi::cdi_edits;

/// The kubelet's limit for `PreStartContainer`.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A plugin, and its devices at one time.
struct PluginSnapshot {
    socket: PathBuf,
    records: Arc<DeviceRecords>,
    devices: BTreeMap<String, bool>,
}

impl DevicePlugins {
    /// Returns what a container needs for its devices. The containers of a Pod get those that each
    /// requests, and those of a Task share all. A run keeps its devices until it ends.
    pub(crate) async fn allocate(
        &self,
        id: &RunId,
        run: &RunContainers,
        container: &str,
    ) -> Result<DeviceEdits, String> {
        let mut edits = DeviceEdits::default();
        for (name, count) in &run.extended_resources {
            let count = usize::try_from(*count).unwrap_or(usize::MAX);
            let share = run_share(run, container, name, count);
            if share.is_empty() || !self.provides(name) {
                continue;
            }
            let prepared = async {
                let plugin = self.snapshot(name)?;
                let own = plugin.choose(id, count).await?.into_iter();
                let ids = own.skip(share.start).take(share.len()).collect();
                plugin.prepare(ids).await
            };
            edits.merge(&(prepared.await).map_err(|problem| format!("{name}: {problem}"))?);
        }
        Ok(edits)
    }

    fn snapshot(&self, name: &str) -> Result<PluginSnapshot, String> {
        let found = self.resources().get(name).and_then(|resource| {
            Some(PluginSnapshot {
                socket: resource.plugin.as_ref()?.0.clone(),
                records: Arc::clone(&resource.records),
                devices: resource.devices.clone(),
            })
        });
        found.ok_or_else(|| {
            format!(
                "its device plugin has not registered; if it no longer has one, remove {} and restart the agent",
                self.resource_dir(name).display()
            )
        })
    }
}

impl PluginSnapshot {
    async fn choose(&self, id: &RunId, count: usize) -> Result<BTreeSet<String>, String> {
        let options = self.call(DevicePluginOptionsRequest {}).await?;
        let own = self.records.held_by(id);
        let usable = self.devices.iter();
        let usable = usable.filter(|(id, is_healthy)| **is_healthy || own.contains(*id));
        let mut usable = Vec::from_iter(usable.map(|(id, _)| id.clone()));
        let available = self.records.free_for(id, &usable);
        if options.get_preferred_allocation_available && own.is_empty() && available.len() > count {
            let count = i32::try_from(count).unwrap_or(i32::MAX);
            let containers = vec![DeviceChoice { available, count }];
            let response = self.call(PreferredDevicesRequest { containers }).await?;
            let preferred = BTreeSet::from_iter(response.containers.iter().flat_map(|it| &it.ids));
            usable.sort_by_key(|id| !preferred.contains(id));
        }
        self.records.assign(id, count, &usable)
    }

    async fn prepare(&self, ids: Vec<String>) -> Result<DeviceEdits, String> {
        if let Some(id) = ids.iter().find(|id| self.devices.get(*id) != Some(&true)) {
            return Err(format!("the device {id} is not healthy"));
        }
        let ids = DeviceIdList { ids };
        let containers = vec![ids.clone()];
        let mut response = self.call(DeviceIdLists { containers }).await?.containers;
        let (mut edits, named) =
            allocation_edits(response.pop().ok_or("Allocate returned nothing")?);
        if !named.is_empty() {
            let files = read_cdi_files(&GpuSearchPaths::default());
            for name in named {
                let missing = || format!("no CDI file of this host describes {name}");
                edits.merge(&cdi_edits(&files, &name).ok_or_else(missing)?);
            }
        } else if let Some(ids) = edits.env.get("NVIDIA_VISIBLE_DEVICES") {
            // By default, NVIDIA's plugin leaves the rest to NVIDIA's runtime.
            let mut named = edits_for_ids(&GpuSearchPaths::default(), ids);
            named.merge(&edits);
            edits = named;
        }
        if (self.call(DevicePluginOptionsRequest {}).await?).pre_start_required {
            self.call(ids).await?;
        }
        Ok(edits)
    }

    async fn call<C: CsiCall>(&self, request: C) -> Result<C::Response, String> {
        let response = stoa_csi::call(&self.socket, request, CALL_TIMEOUT).await;
        response.map_err(|error| error.to_string())
    }
}
