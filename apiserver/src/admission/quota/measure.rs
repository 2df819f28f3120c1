//! The entries of a quota: what each one counts, and how much of it a task uses.

use std::collections::BTreeMap;

use manifests::lifecycle::TaskState;
use manifests::resources::{CPUS, DISK, GPUS, MEM, Milli, QuantityError, amount_text, canonical};
use manifests::{kinds::TaskSpec, sizes};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::admission::limits::amounts;

/// What one entry of a quota counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum QuotaMeasure {
    /// Objects of a resource in any state: group and plural.
    Count(String, String),
    /// Non-terminal tasks.
    Tasks,
    /// Pods that have not ended.
    Pods,
    /// The sum of the requests of non-terminal tasks.
    Requests(String),
    /// The sum of the limits of non-terminal tasks.
    Limits(String),
    /// A Kubernetes resource that Stoa does not have. Its usage is always zero.
    Unsupported,
}

/// Core resources whose entries may leave out `count/`.
const CORE_RESOURCES: [&str; 6] = [
    "configmaps",
    "persistentvolumeclaims",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
];

/// Kubernetes quota resources that Stoa does not have.
const UNSUPPORTED: [&str; 5] = [
    "ephemeral-storage",
    "requests.ephemeral-storage",
    "requests.storage",
    "services.loadbalancers",
    "services.nodeports",
];

/// Parts of the names of entries for one storage class or device class. Stoa has neither.
const UNSUPPORTED_CLASSES: [&str; 2] = [
    ".storageclass.storage.k8s.io/",
    ".deviceclass.resource.k8s.io/",
];

impl QuotaMeasure {
    /// Parses the name of a quota entry. Returns `None` if the name is invalid.
    #[must_use]
    pub(crate) fn parse(name: &str) -> Option<Self> {
        if let Some(resource) = name.strip_prefix("count/") {
            let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
            return (!plural.is_empty()).then(|| Self::Count(group.to_owned(), plural.to_owned()));
        }
        if CORE_RESOURCES.contains(&name) {
            return Some(Self::Count(String::new(), name.to_owned()));
        }
        if UNSUPPORTED.contains(&name)
            || UNSUPPORTED_CLASSES.iter().any(|infix| name.contains(infix))
        {
            return Some(Self::Unsupported);
        }
        if name == "pods" {
            return Some(Self::Pods);
        }
        if name == "tasks" {
            return Some(Self::Tasks);
        }
        let wanted = |name: &str| (!name.is_empty()).then(|| canonical(name).to_owned());
        if let Some(resource) = name.strip_prefix("limits.") {
            return wanted(resource).map(Self::Limits);
        }
        if let Some(resource) = name.strip_prefix("requests.") {
            return wanted(resource).map(Self::Requests);
        }
        let own = [CPUS, MEM, DISK, GPUS, "network"].contains(&canonical(name));
        own.then(|| Self::Requests(canonical(name).to_owned()))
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
        let counts = matches!(self, Self::Count(..) | Self::Tasks | Self::Pods);
        if counts && amount.get() % 1_000 != 0 {
            return Err("must be an integer".to_owned());
        }
        Ok(amount)
    }

    /// An amount in the unit that suits this entry.
    #[must_use]
    pub(crate) fn format(&self, amount: Milli) -> String {
        match self {
            Self::Requests(name) | Self::Limits(name) => amount_text(name, amount),
            Self::Count(..) | Self::Tasks | Self::Pods | Self::Unsupported => amount.to_string(),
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
            Self::Requests(name) => live.map_or(Milli::ZERO, |usage| usage.request(name)),
            Self::Limits(name) => live.map_or(Milli::ZERO, |usage| usage.limit(name)),
            Self::Count(..) | Self::Tasks | Self::Pods | Self::Unsupported => Milli::ZERO,
        }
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
            Self::Count(..) | Self::Tasks | Self::Pods | Self::Unsupported => false,
        }
    }
}

pub(super) const ONE: Milli = match Milli::from_units(1) {
    Some(one) => one,
    None => Milli::ZERO,
};

/// The resources that a task uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TaskQuotaUsage {
    pub(super) live: bool,
    is_pod: bool,
    requests: BTreeMap<String, Milli>,
    limits: BTreeMap<String, Milli>,
}

impl TaskQuotaUsage {
    /// Returns the usage of a stored or incoming task.
    #[must_use]
    pub(crate) fn from_task(task: &Value) -> Self {
        let state = task.pointer("/status/state");
        let state: Option<TaskState> = state.and_then(|s| serde_json::from_value(s.clone()).ok());
        let is_pod = task["spec"].get("pod").is_some();
        let mut limits = BTreeMap::new();
        if is_pod && let Ok(spec) = TaskSpec::deserialize(&task["spec"]) {
            limits = amounts(Some(&json!(sizes::limits(&spec))));
        }
        limits.extend(amounts(task.pointer("/spec/limits")));
        Self {
            is_pod,
            live: !state.unwrap_or_default().is_terminal(),
            requests: amounts(task.pointer("/spec/resources")),
            limits,
        }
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
