//! Finds the endpoints of a Service for the server's own connections: webhooks and `services/proxy`.
//! They need neither DNS nor a route to the Pod, because its agent forwards them.

use std::fmt::Debug;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{ObjectReference, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use serde_json::Value;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_objects::{keys, object};
use stoa_registry::kinds::network::endpoints::SERVICE_NAME_LABEL;
use stoa_registry::kinds::network::service::ServiceSpecExt;
use stoa_store::StoreView;
use tokio::io::DuplexStream;

/// Opens connections to tasks through their agents.
pub(crate) trait PortForwarder: Debug + Send + Sync {
    /// Connects to the port. The error is a message for the user.
    fn forward<'a>(&'a self, port: &'a TaskPort) -> BoxFuture<'a, Result<DuplexStream, String>>;
}

/// A TCP port of one run of a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskPort {
    pub(crate) agent: String,
    /// Where the agent listens, if it has no tunnel to this server.
    pub(crate) agent_address: Option<String>,
    pub(crate) uid: String,
    pub(crate) attempt: u32,
    pub(crate) port: i32,
}

/// A ready endpoint of one port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceBackend {
    /// An address, or the name of an ExternalName Service.
    pub(crate) host: String,
    pub(crate) port: i32,
    /// The same port, if it belongs to a task in the Service's namespace.
    pub(crate) task: Option<TaskPort>,
}

impl TaskPort {
    /// Returns `None` if the task has no agent.
    pub(crate) fn new(view: &StoreView, task: &Task, port: i32) -> Option<Self> {
        let status = task.status.as_ref()?;
        let agent = status.agent.clone().or_else(|| task.spec.agent.clone())?;
        let object: Value =
            object::decode(&view.get(&keys::object(GROUP, "agents", None, &agent))?);
        Some(Self {
            agent,
            agent_address: object["status"]["address"].as_str().map(str::to_owned),
            uid: task.metadata.uid.clone()?,
            attempt: status.attempt,
            port,
        })
    }
}

/// Resolves a number or a name to a port of a task. Without either, its first port is used, or else
/// 80. On the host's network only the task's own ports are reachable.
pub(crate) fn resolve_task_port(task: &Task, text: &str) -> Option<i32> {
    let ports = task.status.as_ref().map_or(&[][..], |run| &run.ports);
    let mut declared = ports.iter().filter(|port| {
        text.is_empty()
            || port.name.as_deref() == Some(text)
            || text.parse() == Ok(port.container_port)
    });
    let other = if stoa_manifests::ports::uses_host_network(&task.spec) {
        None
    } else if text.is_empty() {
        Some(80)
    } else {
        text.parse::<u16>().ok().map(i32::from)
    };
    declared.next().map(|port| port.container_port).or(other)
}

/// Chooses one ready endpoint of a TCP port, which `port` gives by number or name. If it is empty,
/// the Service must have only one.
///
/// # Errors
/// The Service, the port or a ready endpoint is missing. The text is for the user.
pub(crate) fn choose(
    view: &StoreView,
    (namespace, name): (&str, &str),
    port: &str,
    random: u32,
) -> Result<ServiceBackend, String> {
    let stored = view.get(&keys::object("", "services", Some(namespace), name));
    let service = stored.and_then(|item| object::decode_as::<Service>(&item.value));
    let spec = service.and_then(|service| service.spec);
    let spec = spec.ok_or_else(|| format!("service {name:?} not found"))?;
    if !spec.has_cluster_ip()
        && let Some(host) = &spec.external_name
        && let Ok(port) = port.parse()
    {
        let host = host.clone();
        return Ok(ServiceBackend {
            host,
            port,
            task: None,
        });
    }
    let mut ports = spec.ports.unwrap_or_default();
    ports.retain(|own| own.protocol.as_deref() == Some("TCP"));
    let wanted = ports.iter().find(|own| {
        own.name.as_deref() == Some(port)
            || port.parse() == Ok(own.port)
            || port.is_empty() && ports.len() == 1
    });
    let wanted =
        wanted.ok_or_else(|| format!("no service port {port:?} found for service {name:?}"))?;
    let port_name = wanted.name.as_deref().unwrap_or_default();
    // The names of generated slices start with that of their Service, which saves most searches.
    let found = [name, ""]
        .into_iter()
        .map(|start| ready(view, (namespace, name), start, port_name));
    let mut found = found
        .into_iter()
        .find(|some| !some.is_empty())
        .ok_or_else(|| format!("no endpoints available for service {name:?}"))?;
    let (endpoint, port) = found.swap_remove(random as usize % found.len());
    let host = endpoint.addresses.into_iter().next().unwrap_or_default();
    let task = endpoint
        .target_ref
        .and_then(|target| task_port(view, namespace, &target, (&host, port)));
    Ok(ServiceBackend { host, port, task })
}

/// Returns the ready endpoints, each with its port, in the slices whose names have this start.
fn ready(
    view: &StoreView,
    (namespace, service): (&str, &str),
    start: &str,
    port_name: &str,
) -> Vec<(Endpoint, i32)> {
    let prefix = keys::object("discovery.k8s.io", "endpointslices", Some(namespace), start);
    let slices = view.prefix(&prefix);
    let mut found = Vec::new();
    for slice in slices.filter_map(|item| object::decode_as::<EndpointSlice>(&item.value)) {
        let owner = slice
            .metadata
            .labels
            .as_ref()
            .and_then(|all| all.get(SERVICE_NAME_LABEL));
        if owner.is_none_or(|owner| owner != service) {
            continue;
        }

        let mut ports = slice.ports.iter().flatten();
        let port = ports.find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        let Some(port) = port.and_then(|port| port.port) else {
            continue;
        };
        let is_ready =
            |one: &Endpoint| one.conditions.as_ref().and_then(|all| all.ready) != Some(false);
        found.extend(
            slice
                .endpoints
                .into_iter()
                .flatten()
                .filter(is_ready)
                .map(|one| (one, port)),
        );
    }
    found
}

/// A Pod's Task has the Pod's name. The reference's own namespace is ignored, because its author
/// may have no permission there.
fn task_port(
    view: &StoreView,
    namespace: &str,
    target: &ObjectReference,
    (address, port): (&str, i32),
) -> Option<TaskPort> {
    let is_task = matches!(target.kind.as_deref(), Some("Pod" | "Task"));
    if !is_task {
        return None;
    }

    let name = target.name.as_deref()?;
    let stored = view.get(&keys::object(GROUP, "tasks", Some(namespace), name))?;
    let task: Task = object::decode_as(&stored.value)?;
    let status = task.status.as_ref()?;
    // A task may be published under its host's address and a host port.
    let is_own_address = status.address.as_deref() == Some(address);
    let port = if is_own_address {
        port
    } else {
        status
            .ports
            .iter()
            .find(|published| published.host_port == Some(port))
            .map_or(port, |published| published.container_port)
    };
    TaskPort::new(view, &task, resolve_task_port(&task, &port.to_string())?)
}
