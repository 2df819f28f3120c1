//! Node: a view of the Agent with the same name. `view` derives it, and `apply` turns a change of
//! the Node into a change of the Agent.

mod written_status;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use k8s_openapi::api::core::v1::{
    DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeSpec, NodeStatus,
    NodeSystemInfo, Taint,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::kinds::agent::{UNREACHABLE_TAINT, starts_failing};
use stoa_manifests::kinds::{Agent, AgentPhase, AgentStatus};
use stoa_manifests::names;
use stoa_manifests::resources::ResourceList;

use serde_json::Value;
use stoa_manifests::validate::placement::EFFECTS;
use stoa_objects::status::StatusCause;

use super::causes::{FieldCauses, indexed};
use super::quantity::{self, Quantities};
use super::{AgeFormatter, KindStrategy};

/// The version of the kubelet whose behaviour the agent has. Tools parse this field.
const KUBELET_VERSION: &str = "v1.35.0+stoa";

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";

/// The taint that shows a cordon.
pub(super) const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";

/// The pressure conditions, and the taints that show them.
const PRESSURE_TAINTS: [(&str, &str); 3] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
];

impl KindStrategy for Node {
    fn set_defaults(&mut self) {
        self.spec.get_or_insert_default();
    }

    fn prepare_update(&mut self, old: &Self, subresource: &str, causes: &mut FieldCauses) {
        let [new, old_id] = [self, old].map(|node| {
            node.spec
                .as_ref()
                .and_then(|spec| spec.provider_id.as_ref())
        });
        if old_id.is_some() && new != old_id {
            causes.forbidden(
                "spec.providerID",
                "node updates may not change providerID except from \"\" to valid",
            );
        }
        if subresource == "status" {
            written_status::validate(causes, self, old);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let spec = self.spec.clone().unwrap_or_default();
        let mut seen = BTreeSet::new();
        for (path, taint) in indexed("spec.taints", spec.taints.as_ref()) {
            causes.required_name(format!("{path}.key"), &taint.key, names::label_key);
            causes.name(
                format!("{path}.value"),
                taint.value.as_deref(),
                names::label_value,
            );
            causes.one_of(format!("{path}.effect"), Some(&taint.effect), &EFFECTS);
            if !seen.insert((&taint.key, &taint.effect)) {
                causes.duplicate(path, &taint.key);
            }
        }
        let rest = NodeSpec {
            taints: None,
            unschedulable: None,
            pod_cidr: None,
            pod_cidrs: None,
            provider_id: None,
            ..spec
        };
        causes.unsupported(
            "spec",
            rest != NodeSpec::default(),
            "a Node has only taints, unschedulable and providerID",
        );
        causes.unsupported(
            "metadata.finalizers",
            self.metadata.finalizers.is_some(),
            "set them on the Agent",
        );
        causes.unsupported(
            "metadata.ownerReferences",
            self.metadata.owner_references.is_some(),
            "set them on the Agent",
        );
    }

    /// Status, Roles, Version, Internal-IP, External-IP, OS-Image, Kernel-Version, Container-Runtime.
    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let status = self.status.clone().unwrap_or_default();
        let is_ready = status
            .conditions
            .iter()
            .flatten()
            .any(|one| one.type_ == "Ready" && one.status == "True");
        let mut state = if is_ready { "Ready" } else { "NotReady" }.to_owned();
        if self
            .spec
            .as_ref()
            .is_some_and(|spec| spec.unschedulable == Some(true))
        {
            state += ",SchedulingDisabled";
        }
        let labels = self.metadata.labels.iter().flatten();
        let roles: Vec<&str> = labels
            .filter_map(|(key, _)| key.strip_prefix(ROLE_PREFIX))
            .collect();
        let ip = status
            .addresses
            .into_iter()
            .flatten()
            .find(|one| one.type_ == "InternalIP");
        let info = status.node_info.unwrap_or_default();
        let cells = [
            state,
            roles.join(","),
            info.kubelet_version,
            ip.map(|ip| ip.address).unwrap_or_default(),
            String::new(),
            info.os_image,
            info.kernel_version,
            info.container_runtime_version,
        ];
        cells
            .map(|text| {
                if text.is_empty() {
                    "<none>".into()
                } else {
                    text.into()
                }
            })
            .into()
    }
}

/// Updates a Node to show its Agent.
pub(crate) fn view(node: &mut Node, agent: &Agent) {
    node.metadata.labels = Some(labels(agent));
    node.metadata
        .annotations
        .clone_from(&agent.metadata.annotations);
    node.metadata
        .deletion_timestamp
        .clone_from(&agent.metadata.deletion_timestamp);
    node.spec = Some(NodeSpec {
        unschedulable: agent.spec.unschedulable.then_some(true),
        taints: Some(taints(agent)).filter(|all| !all.is_empty()),
        pod_cidr: pod_cidr(agent).cloned(),
        pod_cidrs: pod_cidr(agent).map(|block| vec![block.clone()]),
        provider_id: node.spec.take().and_then(|spec| spec.provider_id),
        ..NodeSpec::default()
    });
    let name = agent.metadata.name.clone().unwrap_or_default();
    node.status = Some(status(name, &agent.status.clone().unwrap_or_default()));
}

/// Copies what users may change from a Node to its Agent. Returns the labels that cannot change,
/// because the agent reports them. A new Node need not repeat those.
pub(crate) fn apply(agent: &mut Agent, node: &Node, is_new: bool) -> Vec<StatusCause> {
    let spec = node.spec.clone().unwrap_or_default();
    agent.spec.unschedulable = spec.unschedulable == Some(true);
    let stored = std::mem::replace(&mut agent.spec.taints, spec.taints.unwrap_or_default());
    let is_derived = |key: &str| {
        [UNSCHEDULABLE_TAINT, UNREACHABLE_TAINT].contains(&key)
            || PRESSURE_TAINTS.iter().any(|(_, taint)| *taint == key)
    };
    (agent.spec.taints).retain(|taint| !is_derived(&taint.key) || stored.contains(taint));
    agent
        .metadata
        .annotations
        .clone_from(&node.metadata.annotations);
    agent.metadata.labels = None;
    let reported = labels(agent);
    let mut own = node.metadata.labels.clone().unwrap_or_default();
    if !is_new
        && let Some(status) = &mut agent.status
        && let Some(written) = &node.status
    {
        written_status::apply(status, written);
    }
    let mut causes = FieldCauses::default();
    let mut blocks = spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten());
    if blocks.any(|block| Some(block) != pod_cidr(agent)) {
        causes.forbidden("spec.podCIDR", "the agent claims its block itself");
    }
    for (key, value) in reported {
        if own.remove(&key).map_or(!is_new, |given| given != value) {
            let text = format!(
                "the agent reports {value:?}; restart it with another --attribute or --name"
            );
            causes.forbidden(format!("metadata.labels[{key}]"), &text);
        }
    }
    agent.metadata.labels = Some(own).filter(|all| !all.is_empty());
    StatusCause::all(causes)
}

/// Returns the IP address in an agent's status.
#[must_use]
pub(crate) fn host_ip(status: &AgentStatus) -> Option<String> {
    match status.address.as_ref()?.parse::<SocketAddr>() {
        Ok(address) => Some(address.ip().to_string()),
        Err(_) => status.ip.clone(),
    }
}

fn pod_cidr(agent: &Agent) -> Option<&String> {
    agent.status.as_ref()?.pod_cidr.as_ref()
}

/// Returns the Agent's taints, and those that Kubernetes derives from a node's state.
fn taints(agent: &Agent) -> Vec<Taint> {
    let status = agent.status.as_ref();
    let silent = status.filter(|status| status.phase == AgentPhase::Unreachable);
    let derived = [
        (UNSCHEDULABLE_TAINT, "NoSchedule", agent.spec.unschedulable),
        (UNREACHABLE_TAINT, "NoSchedule", silent.is_some()),
        (UNREACHABLE_TAINT, "NoExecute", silent.is_some()),
    ];
    let pressures = PRESSURE_TAINTS.map(|(kind, key)| {
        let mut all = status.into_iter().flat_map(|status| &status.conditions);
        let applies = all.any(|one| one.kind == kind && one.status == "True");
        (key, "NoSchedule", applies)
    });
    let mut all = agent.spec.taints.clone();
    for (key, effect, applies) in derived.into_iter().chain(pressures) {
        if applies && !all.iter().any(|own| own.key == key && own.effect == effect) {
            all.push(Taint {
                key: key.to_owned(),
                effect: effect.to_owned(),
                time_added: if effect == "NoExecute" {
                    silent.and_then(|status| status.since.clone())
                } else {
                    None
                },
                value: None,
            });
        }
    }
    all
}

fn labels(agent: &Agent) -> BTreeMap<String, String> {
    let mut all = agent.placement_attributes();
    all.extend(
        agent
            .metadata
            .name
            .clone()
            .map(|name| ("kubernetes.io/hostname".to_owned(), name)),
    );
    all.retain(|key, value| {
        names::label_key(key)
            .or(names::label_value(value))
            .is_none()
    });
    all
}

fn status(name: String, status: &AgentStatus) -> NodeStatus {
    let host = status.host.clone().unwrap_or_default();
    let own_port = || status.address.as_ref()?.rsplit_once(':')?.1.parse().ok();
    let port = status.kubelet_port.map(i32::from).or_else(own_port);
    let addresses = [("InternalIP", host_ip(status)), ("Hostname", Some(name))].into_iter();
    let addresses = addresses.filter_map(|(type_, address)| {
        Some(NodeAddress {
            type_: type_.to_owned(),
            address: address?,
        })
    });
    NodeStatus {
        addresses: Some(addresses.collect()),
        capacity: Some(resources(&status.capacity, status)),
        allocatable: Some(resources(&status.allocatable, status)),
        conditions: Some(conditions(status)),
        daemon_endpoints: port.map(|port| NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port }),
        }),
        node_info: Some(NodeSystemInfo {
            architecture: host.architecture,
            kernel_version: host.kernel_version,
            os_image: host.os_image,
            operating_system: "linux".to_owned(),
            kubelet_version: KUBELET_VERSION.to_owned(),
            container_runtime_version: status
                .version
                .as_ref()
                .map(|version| format!("stoa://{version}"))
                .unwrap_or_default(),
            ..NodeSystemInfo::default()
        }),
        ..NodeStatus::default()
    }
}

fn resources(list: &ResourceList, status: &AgentStatus) -> Quantities {
    let mut all = quantity::from_list(list);
    all.insert(
        "pods".to_owned(),
        Quantity(status.pod_addresses().to_string()),
    );
    all
}

fn conditions(status: &AgentStatus) -> Vec<NodeCondition> {
    let is_shutting_down = status
        .conditions
        .iter()
        .any(|one| one.kind == "Ready" && one.status == "False");
    let (ready, reason, message) = match status.phase {
        AgentPhase::Ready if is_shutting_down => {
            ("False", "KubeletNotReady", "node is shutting down")
        }
        AgentPhase::Ready if starts_failing(&status.conditions).is_some() => {
            ("False", "KubeletNotReady", "the agent cannot start runs")
        }
        AgentPhase::Ready => ("True", "KubeletReady", "the agent sends heartbeats"),
        AgentPhase::Registering => (
            "False",
            "KubeletNotReady",
            "the agent has sent no heartbeat yet",
        ),
        AgentPhase::Unreachable => (
            "Unknown",
            "NodeStatusUnknown",
            "the agent has stopped sending heartbeats",
        ),
    };
    let ready = NodeCondition {
        type_: "Ready".to_owned(),
        status: ready.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: status.since.clone(),
        last_heartbeat_time: None,
    };
    let others = status
        .conditions
        .iter()
        .filter(|one| one.kind != "Ready")
        .map(|one| NodeCondition {
            type_: one.kind.clone(),
            status: one.status.clone(),
            reason: one.reason.clone(),
            message: one.message.clone(),
            last_transition_time: one.last_transition_time.clone(),
            last_heartbeat_time: None,
        });
    others.chain([ready]).collect()
}
