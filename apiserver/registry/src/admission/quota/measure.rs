//! The entries of a quota: what each one counts, and how much of it a task or a claim uses.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Service};
use serde_json::Value;
use stoa_manifests::kinds::upload::Upload;
use stoa_manifests::kinds::{Task, TaskSpec, VolumeObject};
use stoa_manifests::resources::{
    CPUS, DISK, GPUS, MEM, Milli, QuantityError, canonical, quantity_text,
};
use stoa_manifests::{codec, lifecycle, sizes, storage, stored_bytes, task_quota};
use stoa_objects::{metadata, partial};

use super::CLAIMS;
use crate::admission::limits::{Amounts, TaskAmounts, amounts, amounts_of};
use crate::field::field;
use crate::task_fields::{TaskFields, decode_spec, decode_status, is_pod_task, is_waiting_launch};

/// What one entry of a quota counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QuotaMeasure {
    /// Objects of a resource in any state: group and plural.
    Count(String, String),
    /// Non-terminal tasks.
    Tasks,
    /// Pods and pilots that have not ended.
    Pods,
    /// Those, and the Mesos tasks that have started. The allocator counts the other tasks as it binds them.
    PodsAndLaunches,
    /// The sum of the requests of non-terminal tasks.
    Requests(String),
    /// The sum of the limits of non-terminal tasks.
    Limits(String),
    /// Services of type LoadBalancer.
    LoadBalancers,
    /// The node ports of Services.
    NodePorts,
    /// The PersistentVolumeClaims of one StorageClass.
    ClaimsOfClass(String),
    /// The sum of the sizes of all claims and Volumes, or of the claims of one StorageClass.
    Storage(Option<String>),
    /// The stored size of all objects.
    StoredBytes,
    /// The content of all Uploads.
    UploadedBytes,
    /// A Kubernetes resource that Stoa does not have. Its usage is always zero.
    Unsupported,
}

/// Core resources whose entries may leave out `count/`.
const CORE_RESOURCES: [&str; 6] = [
    "configmaps",
    CLAIMS,
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
];

/// What follows the name of the class in an entry for one StorageClass.
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";

/// The same for a device class, of which Stoa has none.
const DEVICE_CLASS_INFIX: &str = ".deviceclass.resource.k8s.io/";

impl QuotaMeasure {
    /// Parses the name of a quota entry. Returns `None` if the name is invalid.
    #[must_use]
    pub(crate) fn parse(name: &str) -> Option<Self> {
        if name == stored_bytes::QUOTA_ENTRY {
            return Some(Self::StoredBytes);
        }
        if name == Upload::QUOTA_ENTRY {
            return Some(Self::UploadedBytes);
        }
        if let Some(resource) = name.strip_prefix("count/") {
            let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
            return (!plural.is_empty()).then(|| Self::Count(group.to_owned(), plural.to_owned()));
        }
        if CORE_RESOURCES.contains(&name) {
            return Some(Self::Count(String::new(), name.to_owned()));
        }
        if let Some((class, entry)) = name.split_once(STORAGE_CLASS_INFIX) {
            return Some(match entry {
                CLAIMS => Self::ClaimsOfClass(class.to_owned()),
                "requests.storage" => Self::Storage(Some(class.to_owned())),
                _ => Self::Unsupported,
            });
        }
        match name {
            _ if name.contains(DEVICE_CLASS_INFIX) => return Some(Self::Unsupported),
            "requests.storage" => return Some(Self::Storage(None)),
            "pods" => return Some(Self::Pods),
            "tasks" => return Some(Self::Tasks),
            "services.loadbalancers" => return Some(Self::LoadBalancers),
            "services.nodeports" => return Some(Self::NodePorts),
            _ => {}
        }
        let wanted = |name| Some(canonical(name).to_owned()).filter(|name| !name.is_empty());
        if let Some(resource) = name.strip_prefix("limits.") {
            // A task gets exactly the GPUs that it requests.
            return match canonical(resource) {
                GPUS => wanted(resource).map(Self::Requests),
                _ => wanted(resource).map(Self::Limits),
            };
        }
        if let Some(resource) = name.strip_prefix("requests.") {
            return wanted(resource).map(Self::Requests);
        }
        let own = [CPUS, MEM, DISK, GPUS, "network"].contains(&canonical(name));
        own.then(|| Self::Requests(canonical(name).to_owned()))
    }

    /// Parses an entry of the quota with these entries. Without an entry for Tasks, `pods` counts all
    /// of them, so that a quota that was written for Kubernetes also limits them.
    pub(crate) fn in_quota(name: &str, hard: &Amounts) -> Option<Self> {
        if name == "pods" && task_quota::tasks_wait_for_pods(|entry| hard.contains_key(entry)) {
            return Some(Self::PodsAndLaunches);
        }
        let covers_tasks = name == "pods" && !hard.contains_key("tasks");
        Self::parse(if covers_tasks { "tasks" } else { name })
    }

    /// Returns the resource of agents that the entry counts, if it counts one.
    pub(crate) fn resource(&self) -> Option<&str> {
        let (Self::Requests(name) | Self::Limits(name)) = self else {
            return None;
        };
        Some(name)
    }

    /// Parses the quantity of an entry.
    ///
    /// # Errors
    /// The quantity is malformed, negative, or a fractional count.
    pub(crate) fn parse_amount(&self, value: &Value) -> Result<Milli, String> {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        let amount: Milli = text.parse().map_err(|error| {
            if matches!(error, QuantityError::Negative(_)) {
                "must be greater than or equal to 0".to_owned()
            } else {
                error.to_string()
            }
        })?;
        let counts = matches!(
            self,
            Self::Count(..)
                | Self::Tasks
                | Self::Pods
                | Self::PodsAndLaunches
                | Self::ClaimsOfClass(_)
                | Self::StoredBytes
        );
        if counts && amount.get() % 1_000 != 0 {
            return Err("must be an integer".to_owned());
        }
        Ok(amount)
    }

    /// An amount in the unit that suits this entry.
    #[must_use]
    pub(crate) fn format(&self, entry: &str, amount: Milli) -> String {
        match self {
            // Stoa's own name has Stoa's notation.
            Self::Requests(_) | Self::Limits(_) if entry.ends_with(CPUS) => amount.to_string(),
            Self::Requests(name) | Self::Limits(name) => quantity_text(name, amount),
            Self::Storage(_) | Self::StoredBytes | Self::UploadedBytes => amount.bytes_text(),
            Self::Count(..)
            | Self::Tasks
            | Self::Pods
            | Self::PodsAndLaunches
            | Self::LoadBalancers
            | Self::NodePorts
            | Self::ClaimsOfClass(_)
            | Self::Unsupported => amount.to_string(),
        }
    }

    /// Returns how much one object counts towards this entry.
    pub(super) fn usage_of(
        &self,
        group: &str,
        plural: &str,
        usage: Option<&TaskQuotaUsage>,
    ) -> Milli {
        let live = usage.filter(|usage| usage.live);
        match self {
            Self::Count(own_group, own_plural) if own_group == group && own_plural == plural => ONE,
            Self::Tasks if live.is_some() => ONE,
            Self::Pods if live.is_some_and(|usage| usage.is_pod) => ONE,
            Self::PodsAndLaunches if live.is_some_and(|usage| !usage.is_plain()) => ONE,
            Self::Requests(name) => live.map_or(Milli::ZERO, |usage| usage.request(name)),
            Self::Limits(name) => live.map_or(Milli::ZERO, |usage| usage.limit(name)),
            Self::Count(..)
            | Self::Tasks
            | Self::Pods
            | Self::PodsAndLaunches
            | Self::LoadBalancers
            | Self::NodePorts
            | Self::ClaimsOfClass(_)
            | Self::Storage(_)
            | Self::StoredBytes
            | Self::UploadedBytes
            | Self::Unsupported => Milli::ZERO,
        }
    }

    /// Returns how much a Service counts towards this entry, besides being one object.
    pub(super) fn usage_of_service(&self, service: &ServiceQuotaUsage) -> Milli {
        if *self == Self::NodePorts {
            return units(service.node_ports);
        }
        units((*self == Self::LoadBalancers && service.is_balanced).into())
    }

    /// Returns how much a claim counts towards this entry, besides being one object.
    pub(super) fn usage_of_claim(&self, claim: &ClaimQuotaUsage) -> Milli {
        if let Self::Storage(class) = self
            && class.as_ref().is_none_or(|class| *class == claim.class)
        {
            return claim.size;
        }
        let counts = matches!(self, Self::ClaimsOfClass(class) if *class == claim.class);
        units(counts.into())
    }

    /// Returns true if the entry depends on the type or the ports of Services.
    pub(super) const fn is_of_services(&self) -> bool {
        matches!(self, Self::LoadBalancers | Self::NodePorts)
    }

    /// Returns true if the entry depends on the class or the size of claims.
    pub(super) fn is_of_claims(&self) -> bool {
        matches!(self, Self::ClaimsOfClass(_) | Self::Storage(_))
    }

    /// Returns true if the entry is a sum over tasks, which a scope can restrict.
    #[must_use]
    pub(crate) fn is_of_tasks(&self) -> bool {
        matches!(
            self,
            Self::Tasks | Self::Pods | Self::PodsAndLaunches | Self::Requests(_) | Self::Limits(_)
        )
    }

    /// Returns true if the task does not specify this resource and would therefore escape the
    /// quota.
    pub(super) fn is_unspecified(&self, usage: &TaskQuotaUsage) -> bool {
        match self {
            Self::Requests(name) => {
                [CPUS, MEM].contains(&name.as_str()) && !usage.requests.contains_key(name)
            }
            Self::Limits(name) => {
                let by_request = !usage.is_pod && name == MEM && usage.requests.contains_key(MEM);
                !(usage.limits.contains_key(name) || by_request)
            }
            Self::Count(..)
            | Self::Tasks
            | Self::Pods
            | Self::PodsAndLaunches
            | Self::LoadBalancers
            | Self::NodePorts
            | Self::ClaimsOfClass(_)
            | Self::Storage(_)
            | Self::StoredBytes
            | Self::UploadedBytes
            | Self::Unsupported => false,
        }
    }
}

pub(super) fn units(count: usize) -> Milli {
    let units = i64::try_from(count).ok().and_then(Milli::from_units);
    units.unwrap_or(Milli::MAX)
}

pub(super) const ONE: Milli = match Milli::from_units(1) {
    Some(one) => one,
    None => Milli::ZERO,
};

/// Returns `spec.size` of a Volume, or zero if it is invalid.
pub(crate) fn volume_size(volume: &Value) -> Milli {
    let spec = field!(VolumeObject, spec).get(volume).unwrap_or_default();
    spec.size.parse().unwrap_or_default()
}

/// The load balancer and the node ports that a Service uses.
#[derive(Debug)]
pub(super) struct ServiceQuotaUsage {
    is_balanced: bool,
    node_ports: usize,
}

impl ServiceQuotaUsage {
    /// Returns `None` for a Service that has neither.
    pub(super) fn from_service(service: &Value) -> Option<Self> {
        let spec = codec::from_value::<Service>(service).ok()?.spec?;
        let type_ = spec.type_?;
        let is_balanced = type_ == "LoadBalancer";
        if !is_balanced && type_ != "NodePort" {
            return None;
        }

        let allocates = spec.allocate_load_balancer_node_ports != Some(false);
        let ports = spec.ports.iter().flatten();
        let node_ports = ports.filter(|port| allocates || port.node_port > Some(0));
        Some(Self {
            is_balanced,
            node_ports: node_ports.count(),
        })
    }
}

/// The storage that a claim or a Volume uses.
#[derive(Debug)]
pub(super) struct ClaimQuotaUsage {
    class: String,
    size: Milli,
}

impl ClaimQuotaUsage {
    /// An expansion that has begun counts even if the request is lowered again.
    pub(super) fn from_claim(claim: &Value) -> Self {
        let claim = codec::from_value::<PersistentVolumeClaim>(claim).unwrap_or_default();
        let status = claim.status.as_ref();
        let allocated = storage::size_in(status.and_then(|own| own.allocated_resources.as_ref()));
        Self {
            class: storage::class_name(&claim).to_owned(),
            size: storage::requested_size(&claim).max(allocated),
        }
    }

    /// A Volume counts as a claim without a class.
    pub(super) fn from_volume(volume: &Value) -> Self {
        Self {
            class: String::new(),
            size: volume_size(volume),
        }
    }
}

/// The resources that a task uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskQuotaUsage {
    /// It has not ended, or another run follows.
    pub(super) live: bool,
    /// A waiting launch counts only towards the stored bytes. Its binding is charged the rest.
    pub(super) is_waiting_launch: bool,
    /// It runs a Pod, or is a pilot. Both come from a Pod's spec, so quotas count them alike.
    pub(super) is_pod: bool,
    is_mesos: bool,
    pub(super) has_deadline: bool,
    pub(super) has_cross_namespace_affinity: bool,
    /// The `priorityClassName` of its Pod, which the task does not have.
    pub(super) priority_class: Option<String>,
    requests: BTreeMap<String, Milli>,
    limits: BTreeMap<String, Milli>,
}

impl TaskQuotaUsage {
    /// Returns the usage of a stored or incoming task.
    #[must_use]
    pub(crate) fn from_task(task: &Value) -> Self {
        let TaskFields { spec, status } = TaskFields::of(task);
        let json = field!(Task, spec).json(task);
        let is_waiting_launch = is_waiting_launch(task);
        let own: TaskAmounts = partial::read(json);
        let is_pilot = field!(Task, spec.pilot).is_set(task);
        let is_pod = spec.pod.is_some() || is_pilot;
        let mut limits = BTreeMap::new();
        if is_pod && let Some(whole) = decode_spec(task) {
            limits = amounts_of(&sizes::limits(&whole));
        }
        limits.extend(amounts(&own.limits));
        Self {
            is_pod,
            is_mesos: field!(Task, spec.mesos?).is_set(task),
            has_deadline: spec.pod.is_some_and(|pod| pod.active_deadline.is_some())
                || is_pilot && field!(Task, spec.max_run_time).is_set(task),
            has_cross_namespace_affinity: names_namespaces(field!(TaskSpec, affinity).json(json)),
            priority_class: None,
            live: !is_waiting_launch && (!status.state.is_terminal() || runs_again(task)),
            is_waiting_launch,
            requests: amounts(&own.resources),
            limits,
        }
    }

    /// Whether it is neither a Pod's, nor a pilot, nor a Mesos task.
    pub(super) const fn is_plain(&self) -> bool {
        !self.is_pod && !self.is_mesos
    }

    pub(super) fn is_best_effort(&self) -> bool {
        self.request(CPUS).is_zero() && self.request(MEM).is_zero()
    }

    fn request(&self, name: &str) -> Milli {
        self.requests.get(name).copied().unwrap_or_default()
    }

    /// Returns the limit of a resource. The memory limit defaults to the request.
    fn limit(&self, name: &str) -> Milli {
        let named = self.limits.get(name).copied();
        named.unwrap_or_else(|| {
            if name == MEM && !self.is_pod {
                self.request(MEM)
            } else {
                Milli::ZERO
            }
        })
    }
}

/// Returns true if the controllers will requeue this ended task. No quota refuses their write, so the
/// task counts already, and the update that causes the next run is the one that is charged.
fn runs_again(task: &Value) -> bool {
    // Most ended tasks are those of Pods, which run once and need not be decoded.
    if is_pod_task(task) || metadata::is_deleting(task) {
        return false;
    }
    let decoded = decode_spec(task).zip(decode_status(task));
    decoded.is_some_and(|(spec, status)| lifecycle::should_retry(&spec, &status, 0).is_some())
}

/// Returns true if any term of an affinity lists or selects namespaces.
fn names_namespaces(affinity: &Value) -> bool {
    if let Some(items) = affinity.as_array() {
        return items.iter().any(names_namespaces);
    }
    let mut fields = affinity.as_object().into_iter().flatten();
    fields.any(|(name, inner)| match name.as_str() {
        "namespaces" | "namespaceSelector" => true,
        "labelSelector" => false,
        _ => names_namespaces(inner),
    })
}
