//! The objects of one history, and their normal form without generated names, hashes and times.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use super::flatten;
use super::history::{ComparedKind, NAME, VERSION_LABEL};
use crate::simulated_nodes::{OUTCOME_ANNOTATION, SimulatedNodes};
use crate::{TestResult, connect, error};

/// Kubernetes reports `terminatingReplicas` only since 1.35. The others are checked separately, or
/// are times.
const IGNORED_STATUS: [&str; 4] = [
    "terminatingReplicas",
    "observedGeneration",
    "startTime",
    "completionTime",
];

/// The labels whose values depend on a hash or a uid.
const GENERATED_LABELS: [&str; 4] = [
    "pod-template-hash",
    "controller-revision-hash",
    "controller-uid",
    "batch.kubernetes.io/controller-uid",
];

/// A workload and its children at one moment.
#[derive(Debug, PartialEq)]
pub(super) struct WorkloadSnapshot {
    kind: ComparedKind,
    /// Untyped, because all kinds are compared by the same code.
    pub(super) owner: Value,
    pub(super) replica_sets: Vec<ReplicaSet>,
    pub(super) revisions: Vec<ControllerRevision>,
    pods: Vec<Pod>,
}

impl WorkloadSnapshot {
    pub(super) async fn read(
        client: &Client,
        kind: ComparedKind,
        namespace: &str,
    ) -> TestResult<Self> {
        let (all, path) = (
            ListParams::default(),
            format!("{}/{NAME}", kind.path(namespace)),
        );
        let (mut replica_sets, mut revisions) = (Vec::new(), Vec::new());
        if kind == ComparedKind::Deployment {
            replica_sets = Api::namespaced(client.clone(), namespace)
                .list(&all)
                .await?
                .items;
        } else if kind != ComparedKind::Job {
            revisions = Api::namespaced(client.clone(), namespace)
                .list(&all)
                .await?
                .items;
        }
        Ok(Self {
            kind,
            owner: connect::get_json(client, &path).await?,
            replica_sets,
            revisions,
            pods: Api::namespaced(client.clone(), namespace)
                .list(&all)
                .await?
                .items,
        })
    }

    /// Returns one of the running Pods. Equal snapshots return Pods that are equal in normal form.
    pub(super) fn running_pod(&self, choice: usize) -> Option<&Pod> {
        let mut running: Vec<&Pod> = self
            .pods
            .iter()
            .filter(|pod| phase(pod) == "Running")
            .collect();
        running.sort_by_cached_key(|pod| self.describe(pod));
        running.get(choice.checked_rem(running.len())?).copied()
    }

    /// Fails with the reason if a controller or a node has work left, or the status is wrong.
    pub(super) fn ensure_settled(&self, nodes: &SimulatedNodes) -> TestResult<()> {
        let status = &self.owner["status"];
        let is_observed = status["observedGeneration"] == self.owner["metadata"]["generation"];
        error::ensure(is_observed || self.kind == ComparedKind::Job, || {
            "the status is outdated".into()
        })?;
        let replaces_ended = matches!(
            self.kind,
            ComparedKind::StatefulSet | ComparedKind::DaemonSet
        );
        for pod in &self.pods {
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
            let outcome = pod.annotations().get(OUTCOME_ANNOTATION);
            let is_final = match phase(pod) {
                "Running" => outcome.is_none_or(|outcome| outcome == "unready"),
                "Succeeded" | "Failed" => !replaces_ended && pod.finalizers().is_empty(),
                _ => false,
            };
            let stays = pod.metadata.deletion_timestamp.is_none()
                && node.is_some_and(|node| nodes.contains(node));
            error::ensure(is_final && stays, || {
                format!(
                    "Pod {} on {node:?} is changing: {}",
                    pod.name_any(),
                    self.describe(pod)
                )
            })?;
        }
        let field = match self.kind {
            ComparedKind::Deployment | ComparedKind::StatefulSet => "readyReplicas",
            ComparedKind::DaemonSet => {
                return self.ensure_count("currentNumberScheduled", self.desired_daemons());
            }
            ComparedKind::Job => return self.ensure_job_settled(),
        };
        self.ensure_count(
            field,
            self.pods.iter().filter(|pod| is_ready(pod)).count() as i64,
        )
    }

    fn desired_daemons(&self) -> i64 {
        self.owner["status"]["desiredNumberScheduled"]
            .as_i64()
            .unwrap_or(0)
    }

    fn ensure_count(&self, field: &str, expected: i64) -> TestResult<()> {
        let count = self.owner["status"][field].as_i64().unwrap_or(0);
        error::ensure(count == expected, || {
            format!("status.{field} is {count}, not {expected}")
        })
    }

    /// A Job that waits for its backoff is not settled, although nothing changes for a while.
    fn ensure_job_settled(&self) -> TestResult<()> {
        let job: Job = serde_json::from_value(self.owner.clone())?;
        let (spec, status) = (job.spec.unwrap_or_default(), job.status.unwrap_or_default());
        let mut conditions = status.conditions.iter().flatten();
        let is_stopped = spec.suspend == Some(true) || conditions.any(|one| one.type_ == "Failed");
        let left = spec.completions.unwrap_or(0) - status.succeeded.unwrap_or(0);
        let wanted = if is_stopped {
            0
        } else {
            left.min(spec.parallelism.unwrap_or(0))
        };
        self.ensure_count("active", wanted.into())?;
        self.ensure_count("ready", wanted.into())
    }

    /// Returns the compared values by path.
    pub(super) fn normal_form(&self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        let mut add = |path: String, value: Value| flatten(path, &value, &mut values);
        add(
            "annotations".into(),
            self.owner["metadata"]["annotations"].clone(),
        );
        add("template".into(), version_in(&self.owner).into());
        add("status".into(), self.status(self.owner["status"].clone()));
        for set in &self.replica_sets {
            let replicas = set.spec.as_ref().map(|spec| spec.replicas);
            let status = self.status(json!(set.status));
            let value =
                json!({"annotations": set.annotations(), "replicas": replicas, "status": status});
            add(format!("ReplicaSet {}", version_in(&json!(set))), value);
        }
        for revision in &self.revisions {
            let version = version_in(&json!(revision.data));
            add(
                format!("ControllerRevision {version}"),
                revision.revision.into(),
            );
        }
        let mut counts = BTreeMap::<String, usize>::new();
        for pod in &self.pods {
            *counts.entry(self.describe(pod)).or_default() += 1;
        }
        for (pod, count) in counts {
            add(format!("Pods {pod}"), count.into());
        }
        values
    }

    fn status(&self, status: Value) -> Value {
        let Value::Object(mut fields) = status else {
            return status;
        };
        // Go omits some zeros and keeps others. No client distinguishes them.
        fields.retain(|name, value| {
            !IGNORED_STATUS.contains(&&**name) && *value != 0 && *value != json!({})
        });
        for value in fields.values_mut() {
            if let Some(revision) = self.revisions.iter().find(|one| *value == one.name_any()) {
                *value = version_in(&json!(revision.data)).into();
            }
        }
        if let Some(Value::Array(conditions)) = fields.remove("conditions") {
            for one in conditions {
                let type_ = one["type"].as_str().unwrap_or_default();
                let state = json!({"status": one["status"], "reason": one["reason"]});
                fields.insert(format!("conditions[{type_}]"), state);
            }
        }
        fields.into()
    }

    fn describe(&self, pod: &Pod) -> String {
        let label = |(key, value): (&String, &String)| {
            if GENERATED_LABELS.contains(&&**key) {
                key.clone()
            } else {
                format!("{key}={value}")
            }
        };
        let labels: Vec<String> = pod.labels().iter().map(label).collect();
        let owners: Vec<&str> = pod
            .owner_references()
            .iter()
            .map(|owner| &*owner.kind)
            .collect();
        let hostname = pod.spec.as_ref().and_then(|spec| spec.hostname.as_deref());
        let readiness = if is_ready(pod) { "ready" } else { "unready" };
        // With a surge, it matters whether a daemon shares its node with another.
        let node = |pod: &'_ Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
        let is_beside =
            |other: &&Pod| self.kind == ComparedKind::DaemonSet && node(other) == node(pod);
        let on_node = self.pods.iter().filter(is_beside).count();
        format!(
            "{labels:?} {} {readiness}, hostname {hostname:?}, of {owners:?}, {on_node} daemons",
            phase(pod)
        )
    }
}

/// Returns the version of an object that has `spec.template`.
fn version_in(object: &Value) -> String {
    let labels = &object["spec"]["template"]["metadata"]["labels"];
    labels[VERSION_LABEL]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

fn phase(pod: &Pod) -> &str {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    phase.unwrap_or_default()
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| &status.conditions)
        .flatten();
    conditions.any(|one| one.type_ == "Ready" && one.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::differing_values;

    fn stateful_set(hash: &str, version: &str, ready: &str) -> TestResult<WorkloadSnapshot> {
        let name = format!("app-{hash}");
        let data =
            json!({"spec": {"template": {"metadata": {"labels": {VERSION_LABEL: version}}}}});
        let revision = json!({"metadata": {"name": name}, "revision": 1, "data": data});
        let pod = json!({
            "metadata": {"uid": hash, "labels": {"controller-revision-hash": name}},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]},
        });
        Ok(WorkloadSnapshot {
            kind: ComparedKind::StatefulSet,
            owner: json!({"status": {"updateRevision": name}}),
            replica_sets: Vec::new(),
            revisions: vec![serde_json::from_value(revision)?],
            pods: vec![serde_json::from_value(pod)?],
        })
    }

    #[test]
    fn the_normal_form_hides_hashes_but_not_what_they_stand_for() -> TestResult<()> {
        let stoa = stateful_set("x", "v1", "True")?.normal_form();
        let differences = |peer: WorkloadSnapshot| differing_values(&stoa, &peer.normal_form());
        assert_eq!(differences(stateful_set("y", "v1", "True")?), [""; 0]);
        assert_eq!(differences(stateful_set("x", "v1", "False")?).len(), 2);
        let line = r#"status.updateRevision: Stoa "v1", peer "v2""#.to_owned();
        assert!(differences(stateful_set("x", "v2", "True")?).contains(&line));
        Ok(())
    }
}
