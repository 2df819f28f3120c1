//! Stops a namespace's workloads while their claims are overwritten, and starts them again.
//!
//! A stopped workload has an annotation with its earlier settings, so any later restore can start it.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{PodTemplateSpec, ReplicationController};
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_why::STOPPED_FOR_RESTORE_ANNOTATION as STOPPED_ANNOTATION;

use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, path_segment};
use crate::command::claim::consumers::list;
use crate::exit::CliResult;
use crate::header::object_meta;
use crate::output;

/// The fields of a spec that decide whether a workload has Pods. The annotation holds nothing else,
/// since a tenant can write it, and an administrator may apply it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RunSettings {
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    suspend: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    persistent_volume_claim_retention_policy: Option<ClaimRetention>,
    /// Only a DaemonSet has it. That is stopped with a node selector that no host matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    selects_hosts: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClaimRetention {
    when_scaled: String,
}

/// A workload that runs, or that a restore has stopped.
#[derive(Debug)]
pub(super) struct StoppableWorkload {
    /// `PLURAL/NAME`.
    pub(super) label: String,
    path: String,
    running: RunSettings,
    pub(super) is_stopped: bool,
}

impl RunSettings {
    fn scaled(replicas: Option<i32>) -> Option<Self> {
        let replicas = replicas.unwrap_or(1);
        (replicas > 0).then(|| Self {
            replicas: Some(replicas),
            ..Self::default()
        })
    }

    fn unsuspended(suspend: Option<bool>) -> Option<Self> {
        (suspend != Some(true)).then(|| Self {
            suspend: Some(false),
            ..Self::default()
        })
    }

    fn stopped(&self) -> Self {
        // Otherwise scaling to 0 would delete claims whose files the backup may lack.
        let retention = self.persistent_volume_claim_retention_policy.as_ref();
        Self {
            replicas: self.replicas.map(|_| 0),
            suspend: self.suspend.map(|_| true),
            persistent_volume_claim_retention_policy: retention.map(|_| ClaimRetention {
                when_scaled: "Retain".to_owned(),
            }),
            selects_hosts: self.selects_hosts.map(|_| false),
        }
    }

    /// Returns the merge patch of the spec.
    fn to_patch(&self) -> Value {
        match self.selects_hosts {
            None => json!(self),
            Some(selects_hosts) => {
                let label = (!selects_hosts).then_some("true");
                json!({"template": {"spec": {"nodeSelector": {STOPPED_ANNOTATION: label}}}})
            }
        }
    }
}

/// Returns the workloads that must not run while these claims are overwritten: all services, because
/// their state must fit the claims', and the Jobs and DaemonSets that mount one.
pub(super) async fn find(
    cluster: &ClusterConnection,
    claims: &BTreeSet<String>,
) -> CliResult<Vec<StoppableWorkload>> {
    let mut found = of_kind(cluster, |cron_job: &CronJob| {
        RunSettings::unsuspended(cron_job.spec.suspend)
    })
    .await?;
    let job = |job: &Job| {
        let spec = job
            .spec
            .as_ref()
            .filter(|spec| mounts(&spec.template, claims))?;
        let conditions = job
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        let mut ends =
            conditions.filter(|condition| matches!(&*condition.type_, "Complete" | "Failed"));
        ends.next()
            .is_none()
            .then(|| RunSettings::unsuspended(spec.suspend))?
    };
    found.extend(of_kind(cluster, job).await?);
    let daemon_set = |set: &DaemonSet| {
        mounts(&set.spec.as_ref()?.template, claims).then(|| RunSettings {
            selects_hosts: Some(true),
            ..RunSettings::default()
        })
    };
    found.extend(of_kind(cluster, daemon_set).await?);
    let deployment =
        |deployment: &Deployment| RunSettings::scaled(deployment.spec.as_ref()?.replicas);
    found.extend(of_kind(cluster, deployment).await?);
    let replica_set = |set: &ReplicaSet| RunSettings::scaled(set.spec.as_ref()?.replicas);
    found.extend(of_kind(cluster, replica_set).await?);
    let controller = |controller: &ReplicationController| {
        RunSettings::scaled(controller.spec.as_ref()?.replicas)
    };
    found.extend(of_kind(cluster, controller).await?);
    found.extend(of_kind(cluster, stateful_set_settings).await?);
    Ok(found)
}

/// Starts the workloads that are still stopped. Returns false if there are none.
pub(super) async fn start_stopped(cluster: &ClusterConnection) -> CliResult<bool> {
    let mut all = find(cluster, &BTreeSet::new()).await?;
    all.retain(|workload| workload.is_stopped);
    for workload in &all {
        workload
            .patch(cluster, &workload.running, Value::Null)
            .await?;
        output::line(&format!("{} started", workload.label))?;
    }
    Ok(!all.is_empty())
}

impl StoppableWorkload {
    pub(super) async fn stop(&self, cluster: &ClusterConnection) -> CliResult {
        let annotation = json!(self.running).to_string().into();
        self.patch(cluster, &self.running.stopped(), annotation)
            .await?;
        output::line(&format!("{} stopped", self.label))
    }

    async fn patch(
        &self,
        cluster: &ClusterConnection,
        spec: &RunSettings,
        annotation: Value,
    ) -> CliResult {
        let write = async |patch: Value| {
            let request = CliRequest::patch(&self.path, MERGE_PATCH, &patch);
            let written = cluster.write(request).await;
            written.map(drop).map_err(|error| error.at(&self.label))
        };
        let before = cluster.fetch(CliRequest::get(&self.path)).await?;
        let annotations = json!({STOPPED_ANNOTATION: annotation});
        write(json!({"metadata": {"annotations": annotations}, "spec": spec.to_patch()})).await?;

        // That has made us the manager of those fields, so the next server-side apply would conflict.
        match object_meta(&before).managed_fields {
            Some(managers) => write(json!({"metadata": {"managedFields": managers}})).await,
            None => Ok(()),
        }
    }
}

fn stateful_set_settings(set: &StatefulSet) -> Option<RunSettings> {
    let spec = set.spec.as_ref()?;
    let policy = spec.persistent_volume_claim_retention_policy.as_ref();
    let when_scaled = policy.and_then(|policy| policy.when_scaled.clone());
    Some(RunSettings {
        persistent_volume_claim_retention_policy: when_scaled
            .map(|when_scaled| ClaimRetention { when_scaled }),
        ..RunSettings::scaled(spec.replicas)?
    })
}

fn mounts(template: &PodTemplateSpec, claims: &BTreeSet<String>) -> bool {
    let volumes = template
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    let mut mounted = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
    mounted.any(|claim| claims.contains(&claim.claim_name))
}

/// `running` returns the settings of a workload that has to be stopped.
async fn of_kind<K: Resource<DynamicType = ()> + DeserializeOwned>(
    cluster: &ClusterConnection,
    running: impl Fn(&K) -> Option<RunSettings>,
) -> CliResult<Vec<StoppableWorkload>> {
    let collection = K::url_path(&(), Some(&cluster.namespace));
    let mut found = Vec::new();
    for workload in list::<K>(cluster).await? {
        // A Deployment scales its ReplicaSets, and copies its annotations to them.
        if workload
            .owner_references()
            .iter()
            .any(|owner| owner.kind == "Deployment")
        {
            continue;
        }
        let annotation = workload.annotations().get(STOPPED_ANNOTATION);
        let earlier: Option<RunSettings> = annotation.and_then(|text| codec::from_str(text).ok());
        let is_stopped = earlier.is_some();
        let name = workload.name_any();
        found.extend(
            earlier
                .or_else(|| running(&workload))
                .map(|running| StoppableWorkload {
                    label: format!("{}/{name}", K::plural(&())),
                    path: format!("{collection}/{}", path_segment(&name)),
                    running,
                    is_stopped,
                }),
        );
    }
    Ok(found)
}
