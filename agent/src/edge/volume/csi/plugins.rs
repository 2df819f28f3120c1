//! Finds the plugins by their sockets, and lists them in the Agent's status. A socket is a plugin's own in
//! `csi/plugins/*`, or that of its registrar in the kubelet's directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kube::api::{Patch, PatchParams};
use stoa_client::Api;
use stoa_client::error_chain;
use stoa_csi::CsiError;
use stoa_csi::message::CsiCall;
use stoa_manifests::kinds::agent::ignored_label_warning;
use stoa_manifests::kinds::{Agent, CsiPlugin};

use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::{CsiVolumes, identity};
use crate::edge::kubelet_dirs;
use crate::volume::csi::PluginDescription;

/// Interval between two scans of the directory.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Number of scans between two probes of a plugin that has responded.
const SCANS_PER_PROBE: u64 = 10;

/// Maximum number of plugins. They are listed in the Agent object.
const PLUGINS_MAX: usize = 32;

/// A socket, with its inode and change time. A restarted plugin is described again.
type FoundSocket = (PathBuf, (u64, i64, i64));

/// A plugin that has responded.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PluginClient {
    socket: PathBuf,
    /// The socket of a second instance that has only the controller service.
    controller_socket: Option<PathBuf>,
    timeout: Duration,
    pub(super) description: PluginDescription,
}

/// What the last scan has found.
#[derive(Default)]
struct PluginScan {
    instances: BTreeMap<FoundSocket, PluginClient>,
    /// Those that were logged.
    problems: BTreeSet<String>,
}

impl PluginClient {
    pub(super) async fn call<C: CsiCall>(&self, request: C) -> Result<C::Response, CsiError> {
        let socket = if C::PATH.starts_with("/csi.v1.Controller/") {
            self.controller_socket.as_ref().unwrap_or(&self.socket)
        } else {
            &self.socket
        };
        stoa_csi::call(socket, request, self.timeout).await
    }

    async fn connect(found: &Path, is_registrar: bool, timeout: Duration) -> Result<Self, String> {
        let (socket, description) = if is_registrar {
            identity::register(found).await?
        } else {
            identity::probe(found).await?;
            (found.to_owned(), identity::describe(found).await?)
        };
        info!(driver = description.published.driver, "found a CSI plugin");
        Ok(Self {
            socket,
            controller_socket: None,
            timeout,
            description,
        })
    }

    /// Adds another instance of the same driver. Returns false if both have the node service, or neither.
    fn merge(&mut self, mut other: Self) -> bool {
        let has_node = |it: &Self| it.description.published.node_id.is_some();
        if !has_node(self) {
            std::mem::swap(self, &mut other);
        }
        let is_pair = has_node(self) && !has_node(&other);
        if is_pair && other.description.published.controller {
            self.description.add_controller(other.description);
            self.controller_socket = Some(other.socket);
        }
        is_pair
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
        let mut last = PluginScan::default();
        let mut published = None;
        for scan in 0..u64::MAX {
            let must_probe = scan.is_multiple_of(SCANS_PER_PROBE);
            let found = self.scan(must_probe, timeout, &mut last).await;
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

    /// Returns the plugins that respond, by driver.
    async fn scan(
        &self,
        must_probe: bool,
        timeout: Duration,
        last: &mut PluginScan,
    ) -> BTreeMap<String, Arc<PluginClient>> {
        let own = fs::read_dir(self.root().join("plugins"))
            .into_iter()
            .flatten()
            .flatten();
        let own = own
            .flat_map(|entry| sockets_in(&entry.path()))
            .map(|found| (found, false));
        let registrars = kubelet_dirs::plugin_registry(&self.data_dir)
            .into_iter()
            .flat_map(|dir| sockets_in(&dir));
        let sockets: BTreeMap<_, _> = own.chain(registrars.map(|found| (found, true))).collect();
        let checks = sockets
            .into_iter()
            .take(PLUGINS_MAX)
            .map(|(found, is_registrar)| {
                let known = last.instances.remove(&found);
                async move {
                    let checked = match known {
                        Some(known) if must_probe => {
                            identity::probe(&known.socket).await.map(|()| known)
                        }
                        Some(known) => Ok(known),
                        None => PluginClient::connect(&found.0, is_registrar, timeout).await,
                    };
                    (found, checked)
                }
            });
        let checked = join_all(checks).await;
        let mut drivers = BTreeMap::<_, PluginClient>::new();
        let logged = std::mem::take(last).problems;
        for (found, checked) in checked {
            let problem = checked.and_then(|plugin| {
                last.instances.insert(found.clone(), plugin.clone());
                let driver = plugin.description.published.driver.clone();
                match drivers.get_mut(&driver) {
                    Some(first) => first
                        .merge(plugin)
                        .then_some(())
                        .ok_or(format!("another socket has the same services of {driver}")),
                    None => Ok(_ = drivers.insert(driver, plugin)),
                }
            });
            last.problems.extend(
                problem
                    .err()
                    .map(|text| format!("the CSI plugin at {}: {text}", found.0.display())),
            );
        }
        last.problems
            .difference(&logged)
            .for_each(|problem| warn!("{problem}"));
        drivers
            .into_iter()
            .map(|(driver, plugin)| (driver, Arc::new(plugin)))
            .collect()
    }
}

fn sockets_in(dir: &Path) -> Vec<FoundSocket> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let sockets = entries.filter_map(|entry| {
        let file = fs::metadata(entry.path())
            .ok()
            .filter(|it| it.file_type().is_socket())?;
        Some((entry.path(), (file.ino(), file.ctime(), file.ctime_nsec())))
    });
    sockets.collect()
}

async fn publish(agents: &Api<Agent>, agent: &str, list: &[CsiPlugin]) -> kube::Result<()> {
    let stored = agents.get(agent).await?.status.unwrap_or_default();
    if stored.csi_plugins != list {
        let patch = json!({"status": {"csiPlugins": Some(list).filter(|all| !all.is_empty())}});
        let params = PatchParams::default();
        let written = agents
            .patch_status(agent, &params, &Patch::Merge(patch))
            .await?;
        let plugins = written.status.unwrap_or_default().csi_plugins;
        // A list with an ignored key is sent again after each probe, so only changes are logged.
        let changed = plugins.iter().filter(|it| !stored.csi_plugins.contains(it));
        for key in changed.flat_map(|plugin| &plugin.ignored_topology_keys) {
            warn!("CSI topology: {}", ignored_label_warning(key));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_instance_joins_the_node_instance_in_either_order() {
        let instance = |name: &str| {
            let mut description = PluginDescription::default();
            description.published.controller = name == "controller";
            description.published.node_id = (name == "node").then(String::new);
            PluginClient {
                socket: name.into(),
                controller_socket: None,
                timeout: Duration::ZERO,
                description,
            }
        };
        for [first, second] in [["node", "controller"], ["controller", "node"]] {
            let mut plugin = instance(first);
            assert!(plugin.merge(instance(second)) && !plugin.merge(instance("node")));
            assert!(plugin.description.published.separate_controller);
            assert_eq!(
                (plugin.socket, plugin.controller_socket),
                ("node".into(), Some("controller".into()))
            );
        }
    }
}
