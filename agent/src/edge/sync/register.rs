//! Registration: creates the Agent object on the first start and updates it on every restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kube::api::{Patch, PatchParams, PostParams};
use serde_json::{Map, Value, json};
use stoa_client::Api;
use stoa_manifests::kinds::agent::{NETWORK_PROBES, ignored_label_warning};
use stoa_manifests::kinds::{Agent, AgentSpec, HostDescription, Reserved};
use stoa_manifests::resources::{ResourceList, Resources};
use stoa_runtime::edge::kernel::host;
use tracing::warn;

use super::address::AddressTracker;
use super::instance::AgentInstance;
use super::shutdown_notice;
use crate::edge::http::kubelet_port::KubeletPortStatus;
use crate::edge::migrations::last_release;

/// The host information that the agent publishes in its Agent object.
#[derive(Clone, Debug)]
pub(crate) struct AgentRegistration {
    pub(crate) name: String,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) reserved: Vec<Reserved>,
    pub(crate) resources: Resources,
    pub(crate) address: AddressTracker,
    pub(crate) instance: Arc<AgentInstance>,
    pub(crate) not_enforced: Vec<String>,
    pub(crate) ingress_listeners: Vec<std::net::SocketAddr>,
    pub(crate) kubelet_port: KubeletPortStatus,
    /// Whether the agent responds to probes of the Pod network.
    pub(crate) has_network_probes: bool,
    /// Whether the Agent belongs to an AgentGroup. The registration sets it.
    pub(crate) is_in_group: Arc<AtomicBool>,
}

/// Creates the Agent object unless it is `present`, makes this process the holder of its identity,
/// and updates its attributes, reserved resources and status.
///
/// Returns `status.cluster`: the identity of the cluster that has received this agent's run
/// inventory. Returns an empty string if that field is not set.
pub(crate) async fn ensure_registered(
    client: &kube::Client,
    registration: &AgentRegistration,
    present: Option<Agent>,
) -> kube::Result<String> {
    let agents: Api<Agent> = Api::all(client.clone());
    let present = match present {
        Some(present) => present,
        None => {
            let spec = AgentSpec {
                attributes: registration.attributes.clone(),
                reserved: registration.reserved.clone(),
                ..AgentSpec::default()
            };
            agents
                .create(
                    &PostParams::default(),
                    &Agent::new(&registration.name, spec),
                )
                .await?
        }
    };
    let is_in_group = present.spec.group.is_some();
    registration
        .is_in_group
        .store(is_in_group, Ordering::Relaxed);
    let params = PatchParams::default();
    if (present.status.as_ref()).is_some_and(|status| status.boot_id.is_some()) {
        // Of two processes that have judged the same holder, only one passes this precondition.
        let takeover = Patch::Merge(json!({
            "metadata": {"resourceVersion": present.metadata.resource_version},
            "status": {"bootId": registration.instance.boot_id()},
        }));
        let name = &registration.name;
        agents.patch_status(name, &params, &takeover).await?;
    }
    let ignored = ensure_attributes(&agents, &present, registration).await?;
    for key in &ignored {
        warn!("{}", ignored_label_warning(key));
    }
    if present.spec.reserved != registration.reserved {
        let patch = Patch::Merge(json!({"spec": {"reserved": registration.reserved}}));
        agents.patch(&registration.name, &params, &patch).await?;
    }
    let mut status = json!({"status": status_patch(&present, registration)});
    let previous = present
        .status
        .as_ref()
        .and_then(|status| status.ip.as_ref()?.parse().ok());
    let advertised = registration.address.refresh(previous).await;
    status["status"]["address"] = json!(advertised.address);
    status["status"]["ip"] = json!(advertised.resolved);
    // The server only adds to this list: it cannot know that a flag has been removed.
    status["status"]["ignoredAttributes"] = json!(Some(ignored).filter(|all| !all.is_empty()));
    agents
        .patch_status(&registration.name, &params, &Patch::Merge(status))
        .await?;
    if shutdown_notice::is_present(&present) {
        shutdown_notice::clear(client, &registration.name).await?;
    }
    let synced_cluster = present.status.and_then(|status| status.cluster);
    Ok(synced_cluster.unwrap_or_default())
}

/// Updates the Agent's attributes. Returns the keys that the server has dropped as restricted.
async fn ensure_attributes(
    agents: &Api<Agent>,
    present: &Agent,
    registration: &AgentRegistration,
) -> kube::Result<Vec<String>> {
    let mut attributes = registration.attributes.clone();
    if present.spec.group.is_some() {
        // Work has waited for the attributes of the group's template.
        attributes.extend(present.spec.attributes.clone());
    }
    if present.spec.attributes == attributes {
        return Ok(Vec::new());
    }
    let wanted = attributes
        .iter()
        .map(|(name, value)| (name.clone(), json!(value)));
    let changes = replace_map_patch(present.spec.attributes.keys(), wanted.collect());
    let patch = Patch::Merge(json!({"spec": {"attributes": changes}}));
    let params = PatchParams::default();
    let stored = agents.patch(&registration.name, &params, &patch).await?;
    attributes.retain(|key, _| !stored.spec.attributes.contains_key(key));
    Ok(attributes.into_keys().collect())
}

fn status_patch(current: &Agent, registration: &AgentRegistration) -> Value {
    let empty = ResourceList::default();
    let before = current.status.as_ref();
    let (capacity, allocatable) = before.map_or((&empty, &empty), |status| {
        (&status.capacity, &status.allocatable)
    });
    let wanted = registration.resources.to_list();
    let not_enforced = if registration.not_enforced.is_empty() {
        Value::Null
    } else {
        json!(registration.not_enforced)
    };
    let mut abilities = host::features().abilities();
    last_release::add_implied_abilities(&mut abilities);
    abilities.extend(registration.ingress_listeners.first().map(|_| "Ingress"));
    abilities.extend(registration.has_network_probes.then_some(NETWORK_PROBES));
    let kept = before.map_or(&[][..], |status| &status.extended_resources);
    json!({
        "capacity": resources_patch(capacity, &wanted, kept),
        "allocatable": resources_patch(allocatable, &wanted, kept),
        "revocable": null,
        "portsInUse": null,
        "version": env!("CARGO_PKG_VERSION"),
        "host": describe_host(),
        "bootId": registration.instance.boot_id(),
        "notEnforced": not_enforced,
        "abilities": abilities,
        "kubeletPort": registration.kubelet_port.port,
        "kubeletPortProblem": registration.kubelet_port.problem,
        "ingressListeners": Some(&registration.ingress_listeners).filter(|all| !all.is_empty()),
    })
}

fn describe_host() -> HostDescription {
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    HostDescription {
        architecture: architecture.to_owned(),
        kernel_version: rustix::system::uname()
            .release()
            .to_string_lossy()
            .into_owned(),
        os_image: name.unwrap_or_default().trim_matches('"').to_owned(),
    }
}

fn resources_patch(before: &ResourceList, wanted: &ResourceList, kept: &[String]) -> Value {
    let wanted = wanted
        .iter()
        .map(|(name, amount)| (name.to_owned(), json!(amount)));
    let names: Vec<String> = before.iter().map(|(name, _)| name.to_owned()).collect();
    replace_map_patch(
        names.iter().filter(|name| !kept.contains(name)),
        wanted.collect(),
    )
}

/// Builds a merge patch that replaces a map's whole content with `wanted`. `before` lists the keys
/// that the map currently has.
fn replace_map_patch<'a>(
    before: impl Iterator<Item = &'a String>,
    wanted: Map<String, Value>,
) -> Value {
    let mut patch: Map<String, Value> = before.map(|key| (key.clone(), Value::Null)).collect();
    patch.extend(wanted);
    Value::Object(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_removes_obsolete_keys() {
        let before = ["a".to_owned(), "b".to_owned()];
        let wanted = Map::from_iter([("b".to_owned(), json!("2"))]);
        assert_eq!(
            replace_map_patch(before.iter(), wanted),
            json!({"a": null, "b": "2"})
        );
    }
}
