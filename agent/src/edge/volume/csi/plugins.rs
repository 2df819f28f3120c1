//! Finds the plugins by their sockets, `csi/plugins/*/csi.sock`, and lists them in the Agent's status.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::Api;
use client::error_chain;
use csi::CsiError;
use csi::message::{
    self, CapabilitiesResponse, ControllerGetCapabilitiesRequest, CsiCall,
    GetPluginCapabilitiesRequest, GetPluginInfoRequest, NodeGetCapabilitiesRequest,
    NodeGetInfoRequest, ProbeRequest,
};
use futures::future::join_all;
use kube::api::{Patch, PatchParams};
use manifests::kinds::{Agent, CsiPlugin};
use manifests::names;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::CsiVolumes;
use crate::volume::csi::PluginDescription;

/// Interval between two scans of the directory.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Number of scans between two probes of a plugin that has responded.
const SCANS_PER_PROBE: u64 = 10;

/// Timeout of the calls that describe a plugin. The scan waits for them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of plugins. They are listed in the Agent object.
const PLUGINS_MAX: usize = 32;

/// A plugin that has responded.
#[derive(Debug, PartialEq)]
pub(super) struct PluginClient {
    dir: PathBuf,
    /// The inode of the socket and its change time. A restarted plugin is described again.
    socket: (u64, i64, i64),
    timeout: Duration,
    pub(super) description: PluginDescription,
}

impl PluginClient {
    pub(super) async fn call<C: CsiCall>(&self, request: C) -> Result<C::Response, CsiError> {
        csi::call(&self.dir, request, self.timeout).await
    }

    /// Makes a call that undoes an earlier one. If the volume is gone, there is nothing to undo.
    pub(super) async fn undo(&self, request: impl CsiCall) -> Result<(), String> {
        match self.call(request).await {
            Err(error) if !error.is_not_found() => Err(error.to_string()),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

impl CsiVolumes {
    /// Runs forever.
    pub(super) async fn track_plugins(
        &self,
        client: &kube::Client,
        agent: &str,
        mut cluster: watch::Receiver<String>,
        timeout: Duration,
    ) {
        let agents = Api::<Agent>::all(client.clone());
        let (mut problems, mut published) = (BTreeSet::new(), None);
        for scan in 0_u64.. {
            let must_probe = scan.is_multiple_of(SCANS_PER_PROBE);
            let found = self.scan(must_probe, timeout, &mut problems).await;
            let list = found.values().map(|it| it.description.published.clone());
            let list: Vec<CsiPlugin> = list.collect();
            self.plugins.send_replace(found);
            // A restore, or the deletion of the Agent, loses the status.
            if cluster.has_changed().unwrap_or(false) || (must_probe && !list.is_empty()) {
                cluster.mark_unchanged();
                published = None;
            }
            if published.as_ref() != Some(&list) {
                match publish(&agents, agent, &list).await {
                    Ok(()) => published = Some(list),
                    Err(error) => {
                        debug!(error = %error_chain(&error), "cannot list the CSI plugins")
                    }
                }
            }
            sleep(SCAN_INTERVAL).await;
        }
    }

    /// Returns the plugins that respond, by driver. `problems` are those that were logged.
    async fn scan(
        &self,
        must_probe: bool,
        timeout: Duration,
        problems: &mut BTreeSet<String>,
    ) -> BTreeMap<String, Arc<PluginClient>> {
        let entries = fs::read_dir(self.root().join("plugins")).into_iter();
        let sockets = entries.flatten().flatten().filter_map(|entry| {
            let socket = fs::metadata(entry.path().join("csi.sock")).ok()?;
            Some((
                entry.path(),
                (socket.ino(), socket.ctime(), socket.ctime_nsec()),
            ))
        });
        let sockets: BTreeMap<_, _> = sockets.collect();
        let known: Vec<_> = self.plugins.borrow().values().cloned().collect();
        let checks = sockets.into_iter().take(PLUGINS_MAX).map(|(dir, socket)| {
            let known = known
                .iter()
                .find(|it| (&it.dir, it.socket) == (&dir, socket));
            async move {
                let problem = |text| format!("the CSI plugin in {}: {text}", dir.display());
                if known.is_none() || must_probe {
                    probe(&dir).await.map_err(problem)?;
                }
                if let Some(known) = known {
                    return Ok(Arc::clone(known));
                }
                let description = describe(&dir).await.map_err(problem)?;
                info!(driver = description.published.driver, "found a CSI plugin");
                Ok(Arc::new(PluginClient {
                    dir,
                    socket,
                    timeout,
                    description,
                }))
            }
        });
        let (mut found, logged) = (BTreeMap::new(), std::mem::take(problems));
        for checked in join_all(checks).await {
            let problem = match checked {
                Ok(plugin) => {
                    let driver = plugin.description.published.driver.clone();
                    let other = found.insert(driver.clone(), plugin);
                    other.map(|_| {
                        format!("two sockets serve the CSI driver {driver}; using the last")
                    })
                }
                Err(problem) => Some(problem),
            };
            problems.extend(problem);
        }
        problems
            .difference(&logged)
            .for_each(|problem| warn!("{problem}"));
        found
    }
}

async fn publish(agents: &Api<Agent>, agent: &str, list: &[CsiPlugin]) -> kube::Result<()> {
    let stored = agents.get(agent).await?.status.unwrap_or_default();
    if stored.csi_plugins != list {
        let patch = json!({"status": {"csiPlugins": Some(list).filter(|all| !all.is_empty())}});
        let params = PatchParams::default();
        agents
            .patch_status(agent, &params, &Patch::Merge(patch))
            .await?;
    }
    Ok(())
}

async fn probe(dir: &Path) -> Result<(), String> {
    let response = csi::call(dir, ProbeRequest {}, PROBE_TIMEOUT).await;
    match response.map_err(|error| error.to_string())?.ready {
        Some(false) => Err("it is not ready".to_owned()),
        Some(true) | None => Ok(()),
    }
}

/// Makes a call that an instance of the plugin need not have.
async fn optional<C: CsiCall>(dir: &Path, request: C) -> Result<Option<C::Response>, String> {
    match csi::call(dir, request, PROBE_TIMEOUT).await {
        Err(error) if error.is_unimplemented() => Ok(None),
        response => response.map(Some).map_err(|error| error.to_string()),
    }
}

async fn describe(dir: &Path) -> Result<PluginDescription, String> {
    let services = |response: Option<&CapabilitiesResponse>| -> BTreeSet<i32> {
        let all = response.into_iter().flat_map(|it| &it.capabilities);
        all.filter_map(|one| Some(one.service.as_ref()?.value))
            .collect()
    };
    let driver = optional(dir, GetPluginInfoRequest {})
        .await?
        .unwrap_or_default()
        .name;
    let plugin = optional(dir, GetPluginCapabilitiesRequest {}).await?;
    let has_controller = services(plugin.as_ref()).contains(&message::CONTROLLER_SERVICE);
    let controller = match has_controller {
        true => optional(dir, ControllerGetCapabilitiesRequest {}).await?,
        false => None,
    };
    let node = optional(dir, NodeGetCapabilitiesRequest {}).await?;
    let info = optional(dir, NodeGetInfoRequest {})
        .await?
        .unwrap_or_default();
    let topology = info.accessible_topology.unwrap_or_default().segments;
    let mut labels = topology.iter();
    let invalid =
        labels.find_map(|(key, value)| names::label_key(key).or(names::label_value(value)));
    if let Some(problem) = invalid.or(names::label_key(&manifests::csi::driver_label(&driver))) {
        return Err(format!(
            "its name and its topology must be valid as labels: {problem}"
        ));
    }
    let calls = services(controller.as_ref());
    let capabilities = plugin.into_iter().flat_map(|plugin| plugin.capabilities);
    Ok(PluginDescription {
        published: CsiPlugin {
            driver,
            node_id: Some(info.node_id).filter(|id| !id.is_empty()),
            topology,
            controller: controller.is_some(),
            // Only the instance that has the controller service knows whether it attaches.
            attach_required: calls.contains(&message::PUBLISH_UNPUBLISH_VOLUME)
                || (has_controller && controller.is_none()),
        },
        expansion: capabilities
            .filter_map(|one| Some(one.volume_expansion?.value))
            .collect(),
        controller: calls,
        node: services(node.as_ref()),
    })
}
