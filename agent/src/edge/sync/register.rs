//! Registration: creates the Agent object on the first start and updates it on every restart.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use client::Api;
use client::edge::join::server_host_port;
use kube::api::{Patch, PatchParams, PostParams};
use manifests::kinds::{Agent, AgentSpec, HostDescription, Reserved};
use manifests::resources::{ResourceList, Resources};
use runtime::edge::kernel::host;
use serde_json::{Map, Value, json};

use super::shutdown_notice;

/// Registration waits this long for DNS. Without a result, Mesos tasks report no address.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The host information that the agent publishes in its Agent object.
#[derive(Clone, Debug)]
pub(crate) struct AgentRegistration {
    pub(crate) name: String,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) reserved: Vec<Reserved>,
    pub(crate) resources: Resources,
    pub(crate) address: String,
    /// The URL of a server.
    pub(crate) server: String,
    pub(crate) boot_id: String,
    pub(crate) not_enforced: Vec<String>,
    pub(crate) serves_ingress: bool,
}

/// Creates the Agent object if it is missing, and updates its attributes, reserved resources and
/// status.
///
/// Returns `status.cluster`: the identity of the cluster that has received this agent's run
/// inventory. Returns an empty string if that field is not set.
pub(crate) async fn ensure_registered(
    client: &kube::Client,
    registration: &AgentRegistration,
) -> kube::Result<String> {
    let agents: Api<Agent> = Api::all(client.clone());
    let present = match agents.get_opt(&registration.name).await? {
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
    let params = PatchParams::default();
    if present.spec.attributes != registration.attributes {
        let wanted = registration
            .attributes
            .iter()
            .map(|(name, value)| (name.clone(), json!(value)));
        let attributes = replace_map_patch(present.spec.attributes.keys(), wanted.collect());
        let patch = Patch::Merge(json!({"spec": {"attributes": attributes}}));
        agents.patch(&registration.name, &params, &patch).await?;
    }
    if present.spec.reserved != registration.reserved {
        let patch = Patch::Merge(json!({"spec": {"reserved": registration.reserved}}));
        agents.patch(&registration.name, &params, &patch).await?;
    }
    let mut status = json!({"status": status_patch(&present, registration)});
    status["status"]["ip"] = json!(host_ip(registration).await);
    agents
        .patch_status(&registration.name, &params, &Patch::Merge(status))
        .await?;
    if shutdown_notice::is_present(&present) {
        shutdown_notice::clear(client, &registration.name).await?;
    }
    let synced_cluster = present.status.and_then(|status| status.cluster);
    Ok(synced_cluster.unwrap_or_default())
}

/// Returns the host's IP address, if the agent advertises a name. Many distributions resolve their
/// own name to loopback. Other hosts then need the address from which the agent reaches a server.
pub(crate) async fn host_ip(registration: &AgentRegistration) -> Option<IpAddr> {
    if registration.address.parse::<SocketAddr>().is_ok() {
        return None;
    }
    let resolved = resolve(&registration.address).await;
    if resolved.is_some_and(|ip| !ip.is_loopback()) {
        return resolved;
    }
    let server = resolve(&server_host_port(&registration.server)).await;
    let source = server.filter(|ip| !ip.is_loopback()).and_then(|server| {
        // Connecting a UDP socket chooses a route, and sends nothing.
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        socket.connect((server, 1)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    });
    source.or(resolved)
}

/// Returns the IP address for `host:port`, preferably of IPv4 as in Mesos.
async fn resolve(address: &str) -> Option<IpAddr> {
    let found = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(address)).await;
    found
        .ok()?
        .ok()?
        .map(|at| at.ip())
        .min_by_key(IpAddr::is_ipv6)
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
    abilities.extend(registration.serves_ingress.then_some("Ingress"));
    json!({
        "capacity": resources_patch(capacity, &wanted),
        "allocatable": resources_patch(allocatable, &wanted),
        "address": registration.address,
        "version": env!("CARGO_PKG_VERSION"),
        "host": describe_host(),
        "bootId": registration.boot_id,
        "notEnforced": not_enforced,
        "abilities": abilities,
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

fn resources_patch(before: &ResourceList, wanted: &ResourceList) -> Value {
    let wanted = wanted
        .iter()
        .map(|(name, amount)| (name.to_owned(), json!(amount)));
    let names: Vec<String> = before.iter().map(|(name, _)| name.to_owned()).collect();
    replace_map_patch(names.iter(), wanted.collect())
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
