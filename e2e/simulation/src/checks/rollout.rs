//! No rollout exceeds its surge or its unavailability.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{PodFacts, PodTransition, ensure};
use crate::fields::number;
use crate::scenario::{AGENT_NAMES, ScenarioKind, VERSION_LABEL};
use crate::transport::ApiClient;

/// The bounds on a workload's Pods, from a moment at which it was complete. The controllers may act
/// on any state since then.
#[derive(Debug)]
pub(super) struct RolloutBounds {
    kind: ScenarioKind,
    surge: usize,
    replicas: usize,
    active_max: usize,
    available_min: usize,
}

fn replicas(kind: ScenarioKind, workload: &Value) -> usize {
    if kind == ScenarioKind::DaemonSet {
        AGENT_NAMES.len()
    } else {
        number(&workload["spec"]["replicas"])
    }
}

impl RolloutBounds {
    pub(super) fn new(kind: ScenarioKind, workload: &Value) -> Self {
        let (spec, replicas) = (&workload["spec"], replicas(kind, workload));
        let rolling = &spec.get("strategy").unwrap_or(&spec["updateStrategy"])["rollingUpdate"];
        let surge = number(&rolling["maxSurge"]);
        let unavailable = rolling.get("maxUnavailable").map_or(1, number);
        Self {
            kind,
            surge,
            replicas,
            active_max: replicas + surge,
            available_min: replicas.saturating_sub(unavailable),
        }
    }

    /// Widens the bounds by what the user has scaled, and by the Pods that have become unavailable
    /// for another reason than the rollout.
    pub(super) fn observe(&mut self, client: ApiClient, pods: &[PodTransition], workload: &Value) {
        let replicas = replicas(self.kind, workload);
        let removed = std::mem::replace(&mut self.replicas, replicas).saturating_sub(replicas);
        let lost = pods
            .iter()
            .filter(|it| it.old.is_available && !it.new.is_available);
        let is_rolled = |pod: &PodFacts| {
            matches!(client, ApiClient::Workloads(_)) && pod.is_deleted && !pod.is_disrupted
        };
        let lost = lost.filter(|it| !is_rolled(&it.new)).count();
        self.available_min = self.available_min.saturating_sub(removed + lost);
        self.active_max = self.active_max.max(replicas + self.surge);
        // A DaemonSet's surge does not limit the replacement of Pods that are unavailable anyway.
        if self.kind == ScenarioKind::DaemonSet && self.surge > 0 {
            self.active_max += lost;
        }
    }

    /// A DaemonSet wants no Pod on an agent that has become unreachable. As in Kubernetes, its
    /// `desiredNumberScheduled` falls by one, and the unavailability is counted from that number.
    pub(super) fn observe_lost_agents(&mut self, count: usize) {
        if self.kind == ScenarioKind::DaemonSet {
            self.available_min = self.available_min.saturating_sub(count);
        }
    }

    pub(super) fn check(&self, pods: &BTreeMap<String, PodFacts>) -> Result<(), String> {
        let active = pods.values().filter(|pod| pod.is_active()).count();
        let available = pods.values().filter(|pod| pod.is_available).count();
        ensure(active <= self.active_max, || {
            format!(
                "{active} Pods exceed the surge, which allows {}",
                self.active_max
            )
        })?;
        ensure(available >= self.available_min, || {
            format!(
                "{available} Pods are available, but {} must be",
                self.available_min
            )
        })
    }
}

/// Checks that exactly the wanted Pods are available, and that the status says so.
pub(super) fn check_complete(
    kind: ScenarioKind,
    workload: &Value,
    pods: &BTreeMap<String, PodFacts>,
) -> Result<(), String> {
    let (status, wanted) = (&workload["status"], replicas(kind, workload));
    let version = &workload["spec"]["template"]["metadata"]["labels"][VERSION_LABEL];
    let live = || {
        pods.values()
            .filter(|pod| pod.is_active() || pod.is_deleted)
    };
    let is_current = live().all(|pod| pod.is_available && *version == *pod.version);
    ensure(is_current && live().count() == wanted, || {
        format!("{wanted} Pods of version {version} are wanted: {pods:?}")
    })?;
    let counts = if kind == ScenarioKind::DaemonSet {
        [
            "currentNumberScheduled",
            "updatedNumberScheduled",
            "numberAvailable",
        ]
    } else {
        ["replicas", "updatedReplicas", "availableReplicas"]
    };
    let is_observed = status["observedGeneration"] == workload["metadata"]["generation"];
    let is_counted = counts.iter().all(|field| number(&status[field]) == wanted);
    ensure(is_observed && is_counted, || {
        format!("the status is {status}")
    })
}
