//! Translates a Pod into the spec of its Task.

mod annotations;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Toleration, TopologySpreadConstraint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{
    ClaimReference, Constraint, ConstraintOperator, DebugContainer, HOST_TOPOLOGY_KEYS, KillPolicy,
    Network, PodSettings, RestartPolicy, Security, TaskSpec, Unreachable, Volume,
};
use stoa_manifests::sizes;
use stoa_manifests::validate::container::is_confining_label;
use stoa_manifests::workload::pod_has_peers;

pub(crate) use self::annotations::PodAnnotations;
use super::volumes::ephemeral_claim_name;
use super::{DEFAULT_SCHEDULER, SYSTEM_PRIORITIES, as_container, containers, runs_processes};
use crate::kinds::defaulting::convert;
use crate::kinds::node::UNSCHEDULABLE_TAINT;

/// The domain of the names of Pods that have a subdomain.
const CLUSTER_DOMAIN: &str = "cluster.local";

/// The kernel's maximum length of a hostname.
const HOSTNAME_MAX: usize = 63;

/// The kinds of owners whose Pods are spread by default.
const REPLICATING_KINDS: [&str; 3] = ["ReplicaSet", "ReplicationController", "StatefulSet"];

/// The labels in which the Pods of one StatefulSet differ.
const PER_POD_LABELS: [&str; 3] = [
    "apps.kubernetes.io/pod-index",
    "controller-revision-hash",
    "statefulset.kubernetes.io/pod-name",
];

/// Returns the spec of the Pod's Task. It lacks what the Pod does not determine: the framework, the
/// runtime handler, the binding, and the confinement by admission.
#[must_use]
pub(crate) fn task_spec(pod: &Pod) -> TaskSpec {
    #[cfg(test)]
    crate::testing::count("TaskSpec");
    let no_spec = PodSpec::default();
    let spec = pod.spec.as_ref().unwrap_or(&no_spec);
    let annotations = PodAnnotations::of(pod);
    let container = |container: &Container| task_container(container.clone(), spec, &annotations);
    let grace_s = pod
        .metadata
        .deletion_grace_period_seconds
        .or(spec.termination_grace_period_seconds);
    let settings = settings(pod, spec);
    let network = network(pod, spec);
    let mut task = TaskSpec {
        init_containers: spec
            .init_containers
            .iter()
            .flatten()
            .map(container)
            .collect(),
        containers: spec.containers.iter().map(container).collect(),
        volumes: task_volumes(pod, spec),
        image_pull_secrets: spec.image_pull_secrets.clone().unwrap_or_default(),
        security_context: Some(convert::<Box<Security>>(&spec.security_context))
            .filter(|context| **context != Security::default()),
        host_users: spec.host_users,
        network: Some(network),
        priority: spec.priority.unwrap_or(0),
        constraints: constraints(spec),
        affinity: spec.affinity.clone().map(Box::new),
        topology_spread_constraints: (spec.topology_spread_constraints.clone())
            .unwrap_or_else(|| default_spread(&pod.metadata, spec)),
        tolerations: tolerations(spec),
        unreachable: Some(Unreachable {
            replace_after: None,
            wait: true,
        }),
        kill_policy: Some(KillPolicy {
            grace_period: grace_s.map(seconds),
        }),
        killed: pod.metadata.deletion_timestamp.is_some(),
        pod: Some(Box::new(settings)),
        bid: annotations.bid,
        expect_oom_kills: annotations.expects_oom_kills,
        revocable: annotations.is_revocable,
        expected_duration: annotations.expected_duration,
        uris: annotations.uris,
        rlimits: annotations.rlimits,
        submission: annotations.submission,
        gpu_selector: annotations.gpu_selector,
        ..TaskSpec::default()
    };
    (task.resources, task.limits) =
        sizes::of_pod(&task, spec.resources.as_ref(), spec.overhead.as_ref());
    task
}

/// As in Kubernetes, the replicas of a workload prefer different nodes. Another Pod without requests
/// prefers the node with the fewest tasks of its namespace, because it adds to no node's load.
fn default_spread(metadata: &ObjectMeta, spec: &PodSpec) -> Vec<TopologySpreadConstraint> {
    let mut owners = metadata.owner_references.iter().flatten();
    let is_replica = owners.any(|owner| REPLICATING_KINDS.contains(&owner.kind.as_str()));
    let mut labels = if is_replica {
        metadata.labels.clone()
    } else {
        None
    };
    if let Some(labels) = &mut labels {
        labels.retain(|key, _| !PER_POD_LABELS.contains(&key.as_str()));
    }
    let is_free = spec.node_name.is_none() && spec.affinity.is_none();
    let is_weightless = is_free && super::resources::qos_class(spec) == "BestEffort";
    let spread = TopologySpreadConstraint {
        max_skew: 1,
        topology_key: "kubernetes.io/hostname".to_owned(),
        when_unsatisfiable: "ScheduleAnyway".to_owned(),
        label_selector: Some(LabelSelector {
            match_labels: labels,
            match_expressions: None,
        }),
        ..TopologySpreadConstraint::default()
    };
    Vec::from_iter((is_replica || is_weightless).then_some(spread))
}

pub(crate) fn seconds(count: i64) -> Span {
    Span::from_secs(count.clamp(0, i32::MAX.into()).unsigned_abs())
}

fn task_container(
    mut container: Container,
    spec: &PodSpec,
    annotations: &PodAnnotations,
) -> Container {
    if runs_processes(spec) {
        container.image = None;
    }
    super::resources::remove_huge_pages(&mut container);
    for port in container.ports.iter_mut().flatten() {
        if port
            .name
            .as_ref()
            .is_some_and(|name| annotations.host_ports.contains(name))
        {
            port.host_port = Some(0);
        }
    }
    container
}

/// Returns what keeps the scheduler from placing the Pod yet, if anything does. `framework` is that
/// of its Task.
#[must_use]
pub(crate) fn gate(spec: &PodSpec, framework: &str) -> Option<String> {
    if let Some(gates) = &spec.scheduling_gates {
        let names: Vec<&str> = gates.iter().map(|gate| &*gate.name).collect();
        return Some(format!("it has the scheduling gates {}", names.join(", ")));
    }
    let scheduler = other_scheduler(spec).filter(|name| *name != framework)?;
    Some(format!("it waits for the scheduler {scheduler} to bind it"))
}

/// Returns the scheduler that is to choose the Pod's node, unless that is Stoa's own.
#[must_use]
pub(crate) fn other_scheduler(spec: &PodSpec) -> Option<&str> {
    let scheduler = spec.scheduler_name.as_deref()?;
    (spec.node_name.is_none() && scheduler != DEFAULT_SCHEDULER).then_some(scheduler)
}

fn task_volumes(pod: &Pod, spec: &PodSpec) -> Vec<Volume> {
    let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
    let volumes = spec.volumes.iter().flatten().map(|volume| {
        let mut converted: Volume = convert(volume);
        if let Some(claim_name) = ephemeral_claim_name(pod_name, volume) {
            converted.persistent_volume_claim = Some(ClaimReference {
                claim_name,
                ephemeral: true,
                ..ClaimReference::default()
            });
        }
        if let Some(claim) = &mut converted.persistent_volume_claim {
            let mut devices = containers(spec).flat_map(|it| it.volume_devices.iter().flatten());
            claim.block = devices.any(|device| device.name == volume.name);
        }
        converted
    });
    volumes.collect()
}

fn settings(pod: &Pod, spec: &PodSpec) -> PodSettings {
    let security = spec.security_context.clone().unwrap_or_default();
    let ephemeral = spec
        .ephemeral_containers
        .iter()
        .flatten()
        .map(|one| DebugContainer {
            container: task_container(as_container(one), spec, &PodAnnotations::default()),
            target: one.target_container_name.clone(),
        });
    let of_containers =
        containers(spec).filter_map(|one| one.security_context.as_ref()?.se_linux_options.as_ref());
    let mut labels = of_containers.chain(&security.se_linux_options);
    let annotations = PodAnnotations::of(pod);
    let scheduler = spec.scheduler_name.as_deref().unwrap_or(DEFAULT_SCHEDULER);
    PodSettings {
        critical: is_critical(&pod.metadata, spec),
        replaced_by: replaced_by(&pod.metadata),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        restart_policy: convert::<RestartPolicy>(&spec.restart_policy),
        service_account_name: spec.service_account_name.clone().unwrap_or_default(),
        gated: gate(spec, "").is_some(),
        scheduled_by_other: spec.node_name.is_some() && scheduler != DEFAULT_SCHEDULER,
        never_preempts: spec.preemption_policy.as_deref() == Some("Never"),
        runtime_handler: None,
        selinux_labels: labels.any(is_confining_label),
        active_deadline: spec.active_deadline_seconds.map(seconds),
        ephemeral_containers: ephemeral.collect(),
        host_pid: spec.host_pid == Some(true),
        host_ipc: spec.host_ipc == Some(true),
        share_process_namespace: spec.share_process_namespace == Some(true),
        fqdn: fqdn(pod, spec),
        host_aliases: spec.host_aliases.clone().unwrap_or_default(),
        dns_policy: spec.dns_policy.clone().unwrap_or_default(),
        dns_config: spec.dns_config.clone(),
        no_service_links: spec.enable_service_links == Some(false),
        sysctls: security.sysctls.unwrap_or_default(),
        strict_groups: security.supplemental_groups_policy.as_deref() == Some("Strict"),
        retry: annotations.is_retry,
        earlier_pods: annotations
            .submission
            .is_some()
            .then_some(annotations.earlier_pods),
        rank: annotations.index.filter(|_| pod_has_peers(&pod.metadata)),
        gang: annotations.gang,
        job_deadline: annotations.job_deadline,
    }
}

/// Any user may name a system PriorityClass, so it counts across tenants only in `kube-system`.
fn is_critical(metadata: &ObjectMeta, spec: &PodSpec) -> bool {
    let mut system = SYSTEM_PRIORITIES.iter();
    metadata.namespace.as_deref() == Some("kube-system")
        && system.any(|(_, value)| spec.priority == Some(*value))
}

/// Returns the Pod's controller, unless that is a Job. A rollout replaces a Pod with one of another
/// ReplicaSet, so a ReplicaSet named `DEPLOYMENT-HASH` stands for its Deployment.
fn replaced_by(metadata: &ObjectMeta) -> Option<String> {
    let mut owners = metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true))?;
    let deployment = || {
        let hash = metadata.labels.as_ref()?.get("pod-template-hash")?;
        owner.name.strip_suffix(hash)?.strip_suffix('-')
    };
    match (&*owner.api_version, &*owner.kind, deployment()) {
        ("batch/v1", "Job", _) => None,
        ("apps/v1", "ReplicaSet", Some(name)) => Some(format!("Deployment/{name}")),
        (_, kind, _) => Some(format!("{kind}/{}", owner.name)),
    }
}

fn hostname(pod: &Pod, spec: &PodSpec) -> String {
    let name = spec.hostname.as_ref().or(pod.metadata.name.as_ref());
    hostname_of(name.map_or("", String::as_str))
}

/// Shortens a name to a valid hostname.
pub(crate) fn hostname_of(name: &str) -> String {
    let cut: String = name.chars().take(HOSTNAME_MAX).collect();
    cut.trim_end_matches(['-', '.']).to_owned()
}

fn fqdn(pod: &Pod, spec: &PodSpec) -> Option<String> {
    if spec.hostname_override.is_some() {
        return None;
    }

    let subdomain = spec.subdomain.as_ref()?;
    let namespace = pod.metadata.namespace.as_ref()?;
    Some(format!(
        "{}.{subdomain}.{namespace}.svc.{CLUSTER_DOMAIN}",
        hostname(pod, spec)
    ))
}

fn network(pod: &Pod, spec: &PodSpec) -> Network {
    if spec.host_network == Some(true) || runs_processes(spec) {
        return Network {
            mode: "Host".to_owned(),
            hostname: None,
            dns_policy: None,
        };
    }
    let long = if spec.set_hostname_as_fqdn == Some(true) {
        fqdn(pod, spec)
    } else {
        None
    };
    let hostname = spec
        .hostname_override
        .clone()
        .or(long)
        .unwrap_or_else(|| hostname(pod, spec));
    Network {
        mode: "Bridge".to_owned(),
        hostname: Some(hostname),
        dns_policy: None,
    }
}

fn constraints(spec: &PodSpec) -> Vec<Constraint> {
    let [agent, _] = HOST_TOPOLOGY_KEYS;
    let selected = spec.node_selector.iter().flatten().map(|(key, value)| {
        if HOST_TOPOLOGY_KEYS.contains(&key.as_str()) {
            (agent, value)
        } else {
            (key.as_str(), value)
        }
    });
    let all = selected.chain(spec.node_name.as_ref().map(|name| (agent, name)));
    let constraint = |(attribute, value): (&str, &String)| Constraint {
        attribute: attribute.to_owned(),
        operator: ConstraintOperator::In,
        values: vec![value.clone()],
    };
    all.map(constraint).collect()
}

/// A Pod that names its node is not subject to the node's `NoSchedule` taints. The allocator lets a
/// task onto a cordoned agent only if a toleration names that taint.
fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let tolerate = |key: Option<&str>| Toleration {
        key: key.map(str::to_owned),
        operator: Some("Exists".to_owned()),
        effect: Some("NoSchedule".to_owned()),
        ..Toleration::default()
    };
    let mut all = spec.tolerations.clone().unwrap_or_default();
    all.extend(spec.node_name.as_ref().map(|_| tolerate(None)));
    let is_for_all = |one: &Toleration| {
        one.key.is_none() && matches!(one.effect.as_deref(), None | Some("NoSchedule"))
    };
    if all.iter().any(is_for_all) {
        all.push(tolerate(Some(UNSCHEDULABLE_TAINT)));
    }
    all
}
