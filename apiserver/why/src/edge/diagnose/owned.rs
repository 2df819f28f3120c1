//! Follows a custom resource to the Tasks, groups, Pods and workloads that it owns.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use serde::de::DeserializeOwned;
use stoa_manifests::kinds::{Task, TaskGroup};
use stoa_manifests::lifecycle::TaskState;

use super::{CAUSES_MAX, Diagnosis, SEARCH_MAX, nested};
use crate::edge::read;
use crate::explain;
use crate::finding::{Finding, Phrase, finding};
use crate::url::with_query;
use crate::workload::{PodOwnerKind, WorkloadPhase, is_owned_by};

impl Diagnosis<'_> {
    /// Counts what an object owns in its namespace, and explains what neither runs nor has succeeded.
    pub(in crate::edge) async fn owned(self, owner: &ObjectMeta) -> Vec<Finding> {
        let mut findings = self.owned_tasks(owner).await;
        let pods: Vec<Pod> = self.search("api/v1", "pods", owner).await;
        if !pods.is_empty() {
            let headline = vec![finding!(
                OwnedObjects,
                "owns {pods}",
                pods = Phrase::count(pods.len(), "Pod")
            )];
            findings.extend(nested([headline, self.pod_causes(&pods).await].concat()));
        }
        findings.extend(self.owned_groups(owner).await);
        findings.extend(self.owned_workloads(owner).await);
        findings
    }

    async fn owned_tasks(self, owner: &ObjectMeta) -> Vec<Finding> {
        let mut tasks: Vec<Task> = self.search("apis/stoa.dev/v1", "tasks", owner).await;
        // Pods are counted separately, so leave out the Tasks that run them.
        tasks.retain(|task| task.spec.pod.is_none());
        if tasks.is_empty() {
            return Vec::new();
        }

        let mut states = BTreeMap::new();
        let mut causes = BTreeMap::new();
        for task in &tasks {
            let state = explain::state(task);
            *states.entry(state.to_string()).or_insert(0) += 1;
            if !matches!(state, TaskState::Running | TaskState::Finished) {
                causes
                    .entry(explain::cause_key(task))
                    .or_insert((task, 0))
                    .1 += 1;
            }
        }

        let states = states
            .iter()
            .map(|(state, count)| format!("{count} {state}"));
        let states = states.collect::<Vec<_>>().join(", ");
        let mut findings = vec![finding!(
            OwnedObjects,
            "owns {tasks}: {states}",
            tasks = Phrase::count(tasks.len(), "Task"),
            states
        )];
        for (example, count) in causes.into_values().take(CAUSES_MAX) {
            let mut cause = self.task(example).await;
            cause.extend((count > 1).then(|| {
                finding!(
                    Omitted,
                    "and {others} more for the same reason",
                    others = count - 1
                )
            }));
            findings.extend(nested(cause));
        }
        nested(findings)
    }

    async fn owned_groups(self, owner: &ObjectMeta) -> Vec<Finding> {
        let mut groups: Vec<TaskGroup> = self.search("apis/stoa.dev/v1", "taskgroups", owner).await;
        if groups.is_empty() {
            return Vec::new();
        }

        let mut findings = vec![finding!(
            OwnedObjects,
            "owns {taskgroups}",
            taskgroups = Phrase::count(groups.len(), "TaskGroup")
        )];
        groups.retain(|group| {
            let phase = group
                .status
                .as_ref()
                .and_then(|status| status.phase.as_deref());
            !matches!(phase, Some("Running" | "Finished"))
        });

        for group in groups.iter().take(CAUSES_MAX) {
            findings.extend(nested(self.group(group).await.unwrap_or_default()));
        }
        nested(findings)
    }

    async fn owned_workloads(self, owner: &ObjectMeta) -> Vec<Finding> {
        use PodOwnerKind::{DaemonSet, Deployment, Job, StatefulSet};
        let mut workloads = Vec::new();
        for kind in [Deployment, StatefulSet, DaemonSet, Job] {
            let all = self.workloads(kind).await.into_iter();
            workloads.extend(all.filter(|workload| is_owned_by(&workload.metadata, owner)));
        }

        if workloads.is_empty() {
            return Vec::new();
        }
        let mut findings = vec![finding!(
            OwnedObjects,
            "owns {workloads}",
            workloads = Phrase::count(workloads.len(), "workload")
        )];
        workloads.retain(|workload| workload.phase() != WorkloadPhase::Done);

        for workload in workloads.iter().take(CAUSES_MAX) {
            findings.extend(nested(self.workload(workload).await));
        }
        nested(findings)
    }

    /// Returns the owner's objects among the first `SEARCH_MAX` of one kind in the namespace.
    /// Returns none if the list fails.
    async fn search<K: Resource + DeserializeOwned>(
        self,
        api: &str,
        plural: &str,
        owner: &ObjectMeta,
    ) -> Vec<K> {
        let limit = SEARCH_MAX.to_string();
        let path = with_query(&self.path(api, plural), &[("limit", &limit)]);
        let mut all: Vec<K> = read::list(self.client, &path).await.unwrap_or_default();
        all.retain(|object| is_owned_by(object.meta(), owner));
        all
    }
}
