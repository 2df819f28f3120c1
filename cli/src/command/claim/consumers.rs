//! Finds the workload that mounts a claim, because its rules decide where the claim may be.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use stoa_manifests::kinds::Task;
use stoa_manifests::{storage, workload};

use crate::cluster::ClusterConnection;
use crate::exit::CliResult;

/// What mounts a claim.
#[derive(Debug)]
pub(in crate::command) struct ClaimConsumer {
    /// It has a Pod or a Task, or its controller is about to create one.
    pub(in crate::command) is_active: bool,
    /// The Pod that its workload would create.
    pub(super) pod: Option<Pod>,
    stateful_set: Option<String>,
}

/// The consumers of a namespace's claims.
#[derive(Debug, Default)]
pub(in crate::command) struct ClaimConsumers {
    by_claim: BTreeMap<String, ClaimConsumer>,
    /// The claims of the Pods and Tasks that a controller would create again.
    pub(in crate::command) controlled: BTreeSet<String>,
    /// Whether each claim that exists is bound.
    is_bound: BTreeMap<String, bool>,
}

impl ClaimConsumers {
    pub(in crate::command) async fn find(cluster: &ClusterConnection) -> CliResult<Self> {
        let mut all = Self::default();
        for claim in list::<PersistentVolumeClaim>(cluster).await? {
            all.is_bound
                .insert(claim.name_any(), storage::is_bound(&claim));
        }
        let mut owned_pods = BTreeSet::new();
        for mut pod in list::<Pod>(cluster).await? {
            if pod.owner_references().is_empty() {
                // Its agent may be the one that was lost.
                pod.spec.get_or_insert_default().node_name = None;
                all.add(pod, false, None);
            } else {
                owned_pods.insert(pod.name_any());
            }
        }
        for spec in list::<Job>(cluster)
            .await?
            .into_iter()
            .filter_map(|it| it.spec)
        {
            all.add(pod_of(spec.template), false, None);
        }
        for cron in list::<CronJob>(cluster).await? {
            if let Some(spec) = cron.spec.job_template.spec {
                all.add(pod_of(spec.template), false, None);
            }
        }
        for spec in list::<Deployment>(cluster)
            .await?
            .into_iter()
            .filter_map(|it| it.spec)
        {
            let is_active = spec.replicas != Some(0) && spec.paused != Some(true);
            all.add(pod_of(spec.template), is_active, None);
        }
        for set in list::<StatefulSet>(cluster).await? {
            all.add_replicas(&set);
        }
        // Every Pod has a Task of its name.
        for task in list::<Task>(cluster).await? {
            let is_controlled = task.spec.group.is_some() || owned_pods.contains(&task.name_any());
            all.add_task(task, is_controlled);
        }
        Ok(all)
    }

    pub(in crate::command) fn of(&self, claim: &str) -> Option<&ClaimConsumer> {
        self.by_claim.get(claim)
    }

    /// Whether both claims belong to one StatefulSet.
    pub(in crate::command) fn are_replicas(&self, first: &str, second: &str) -> bool {
        let set = |claim| self.of(claim)?.stateful_set.as_ref();
        set(first).is_some() && set(first) == set(second)
    }

    /// Returns the other replicas of the claim's StatefulSet that do not run, but have a host.
    pub(super) fn idle_replicas(&self, claim: &str) -> impl Iterator<Item = &Pod> {
        let set = self.of(claim).and_then(|own| own.stateful_set.as_ref());
        let mut pods = BTreeMap::new();
        for (name, other) in &self.by_claim {
            let is_replica = set.is_some() && other.stateful_set.as_ref() == set;
            if is_replica && !other.is_active && self.is_bound.get(name) == Some(&true) {
                pods.extend(other.pod.iter().map(|pod| (pod.name_any(), pod)));
            }
        }
        if let Some(own) = self.of(claim).and_then(|own| own.pod.as_ref()) {
            pods.remove(&own.name_any());
        }
        pods.into_values()
    }

    /// Keeps of the Pod's volumes only the claims that exist.
    fn add(&mut self, mut pod: Pod, is_active: bool, stateful_set: Option<&str>) {
        let volumes = pod
            .spec
            .get_or_insert_default()
            .volumes
            .get_or_insert_default();
        let mut names = Vec::new();
        volumes.retain(|volume| {
            let name = volume
                .persistent_volume_claim
                .as_ref()
                .map(|it| &it.claim_name);
            let name = name.filter(|name| self.is_bound.contains_key(*name));
            names.extend(name.cloned());
            name.is_some()
        });
        for name in names {
            if self.of(&name).is_none_or(|other| !other.is_active) {
                let consumer = ClaimConsumer {
                    is_active,
                    pod: Some(pod.clone()),
                    stateful_set: stateful_set.map(str::to_owned),
                };
                self.by_claim.insert(name, consumer);
            }
        }
    }

    /// Adds the first replica, and those that may have a claim, also beyond `replicas`.
    fn add_replicas(&mut self, set: &StatefulSet) {
        let Some(spec) = &set.spec else { return };
        let name = set.name_any();
        let first = i64::from(spec.ordinals.as_ref().and_then(|it| it.start).unwrap_or(0));
        let active = first..first + i64::from(spec.replicas.unwrap_or(1));
        let claimed = self.is_bound.keys().filter_map(|claim| {
            let (prefix, ordinal) = claim.rsplit_once('-')?;
            if !prefix.ends_with(&name) {
                return None;
            }
            ordinal.parse().ok()
        });
        for ordinal in Vec::from_iter(claimed.chain([first])) {
            let mut pod = pod_of(spec.template.clone());
            pod.metadata.name = Some(format!("{name}-{ordinal}"));
            workload::set_ordinal(&mut pod, spec, ordinal);
            self.add(pod, active.contains(&ordinal), Some(&name));
        }
    }

    fn add_task(&mut self, task: Task, is_controlled: bool) {
        let has_ended = task.status.is_some_and(|status| status.state.is_terminal());
        if has_ended || task.metadata.deletion_timestamp.is_some() {
            return;
        }
        for claim in task
            .spec
            .volumes
            .into_iter()
            .filter_map(|it| it.persistent_volume_claim)
        {
            if is_controlled {
                self.controlled.insert(claim.claim_name.clone());
            }
            let without_template = ClaimConsumer {
                is_active: true,
                pod: None,
                stateful_set: None,
            };
            self.by_claim
                .entry(claim.claim_name)
                .or_insert(without_template)
                .is_active = true;
        }
    }
}

fn pod_of(template: PodTemplateSpec) -> Pod {
    Pod {
        metadata: template.metadata.unwrap_or_default(),
        spec: template.spec,
        status: None,
    }
}

/// Lists a kind in the connection's namespace. It is empty for a user who may not.
pub(in crate::command) async fn list<K: Resource<DynamicType = ()> + DeserializeOwned>(
    cluster: &ClusterConnection,
) -> CliResult<Vec<K>> {
    let path = K::url_path(&(), Some(&cluster.namespace));
    let mut all = Vec::new();
    match cluster.for_each_item(&path, |item| all.push(item)).await {
        Ok(()) => Ok(all),
        // An import needs no permission for workloads.
        Err(error) if error.code() == Some(403) => Ok(Vec::new()),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}
