//! The LimitRange and the ResourceQuota of a new tenant, and their flags.

use serde_json::{Value, json};
use stoa_manifests::resources::{CPUS, MEM, ResourceList};
use stoa_manifests::stored_bytes;
use stoa_objects::registry::builtin::admission::RAISE_LIMITS_ANNOTATION;

use super::parse_resources;
use crate::command::write::key_value;

/// The name of both objects.
const NAME: &str = "tenant";

/// Removes a default.
const NONE: &str = "none";

const DEFAULT_OBJECTS_MAX: u32 = 1_000;

/// This bounds the backlog, and the ended runs that are kept before the oldest give way. The entry `pods`
/// bounds the tasks that run.
const DEFAULT_TASKS_MAX: &str = "10000";

const RESERVATIONS: &str = "count/reservations.stoa.dev";

/// The resources that the role `admin` can create, except Events, which expire.
const COUNTED: [&str; 25] = [
    "configmaps",
    "cronjobs.batch",
    "daemonsets.apps",
    "deployments.apps",
    "frameworks.stoa.dev",
    "horizontalpodautoscalers.autoscaling",
    "ingresses.networking.k8s.io",
    "jobs.batch",
    "leases.coordination.k8s.io",
    "networkpolicies.networking.k8s.io",
    "persistentvolumeclaims",
    "poddisruptionbudgets.policy",
    "podtemplates",
    "replicasets.apps",
    "replicationcontrollers",
    "reservations.stoa.dev",
    "rolebindings.rbac.authorization.k8s.io",
    "roles.rbac.authorization.k8s.io",
    "secrets",
    "serviceaccounts",
    "services",
    "statefulsets.apps",
    "taskgroups.stoa.dev",
    // Every Pod has a Task, so this bounds Pods too.
    "tasks.stoa.dev",
    "volumes.stoa.dev",
];

/// Entries for what all tenants take from one small supply: the store, Pod addresses, disks and ports.
const SHARED: [(&str, &str); 5] = [
    (stored_bytes::QUOTA_ENTRY, "256Mi"),
    ("pods", "250"),
    ("requests.storage", "100Gi"),
    ("services.loadbalancers", "10"),
    ("services.nodeports", "50"),
];

/// The flags that bound what a tenant's users create.
#[derive(Debug, clap::Args)]
pub(super) struct TenantBounds {
    /// Default requests of containers and tasks, or none; with --colleagues, one CPU and 1Gi
    // Without a small request, a container would request its whole limit of disk space.
    #[arg(long, default_value_if("colleagues", "true", "cpu=1,memory=1Gi,ephemeral-storage=1Mi"), default_value = "cpu=50m,memory=32Mi,ephemeral-storage=1Mi", value_parser = parse_defaults, value_name = "RESOURCES")]
    default_requests: ResourceList,
    /// Default limits of containers and tasks, or none
    #[arg(long, default_value = "memory=1Gi,ephemeral-storage=2Gi", value_parser = parse_defaults, value_name = "RESOURCES")]
    default_limits: ResourceList,
    /// Maximum number of objects of each kind [default: 1000, and 10000 Tasks]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    max_objects: Option<u32>,
    /// Entries of the ResourceQuota to set or remove, e.g. requests.storage=1Ti,pods=none
    #[arg(long, value_delimiter = ',', value_parser = key_value, value_name = "ENTRY=AMOUNT")]
    quota: Vec<(String, String)>,
}

impl TenantBounds {
    /// Returns the LimitRange, unless there are no defaults.
    pub(super) fn limit_range(&self, namespace: &str) -> Option<Value> {
        let requests = &self.default_requests;
        let limits = &self.default_limits;
        let item = json!({"type": "Container", "defaultRequest": requests, "default": limits});
        (!requests.is_empty() || !limits.is_empty()).then(|| {
            json!({
                "apiVersion": "v1", "kind": "LimitRange",
                "metadata": {
                    "name": NAME, "namespace": namespace,
                    "annotations": {RAISE_LIMITS_ANNOTATION: "true"},
                },
                "spec": {"limits": [item]},
            })
        })
    }

    /// Returns the ResourceQuota of a tenant whose pool has these limits.
    pub(super) fn resource_quota(&self, namespace: &str, pool_limits: &ResourceList) -> Value {
        json!({
            "apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": {"name": NAME, "namespace": namespace},
            "spec": {"hard": self.entries(pool_limits)},
        })
    }

    /// Returns the title and the value of each setting.
    pub(super) fn summary(&self, pool_limits: &ResourceList) -> [(&'static str, String); 4] {
        let entries = self.entries(pool_limits);
        let most = self.objects_max();
        let others = entries
            .iter()
            .filter(|(name, amount)| !name.starts_with("count/") || amount.to_string() != most);
        let others = others.map(|(name, amount)| (name, amount.to_string()));
        [
            ("default requests", describe(&self.default_requests)),
            ("default limits", describe(&self.default_limits)),
            ("objects of a kind", most.clone()),
            ("quota", describe(&others.collect())),
        ]
    }

    fn objects_max(&self) -> String {
        self.max_objects.unwrap_or(DEFAULT_OBJECTS_MAX).to_string()
    }

    fn entries(&self, pool_limits: &ResourceList) -> ResourceList {
        let counts = COUNTED.map(|name| (format!("count/{name}"), self.objects_max()));
        let mut all: ResourceList = counts.into_iter().collect();
        if self.max_objects.is_none() {
            all.insert("count/tasks.stoa.dev", DEFAULT_TASKS_MAX);
        }
        for (name, amount) in SHARED {
            all.insert(name, amount);
        }
        // Unlike tasks, a Reservation keeps idle capacity from other tenants. Only the pool's
        // limits bound its size.
        if !(pool_limits.names(CPUS) && pool_limits.names(MEM)) {
            all.insert(RESERVATIONS, "0");
        }
        for (name, amount) in &self.quota {
            all.insert(name, amount.as_str());
        }
        let all = all.iter().map(|(name, amount)| (name, amount.to_string()));
        all.filter(|(_, amount)| amount != NONE).collect()
    }
}

/// Formats a list as its flag takes it.
pub(super) fn describe(list: &ResourceList) -> String {
    let entries = list.iter().map(|(name, amount)| format!("{name}={amount}"));
    if list.is_empty() {
        NONE.to_owned()
    } else {
        entries.collect::<Vec<_>>().join(",")
    }
}

fn parse_defaults(text: &str) -> Result<ResourceList, String> {
    parse_resources(if text == NONE { "" } else { text })
}
