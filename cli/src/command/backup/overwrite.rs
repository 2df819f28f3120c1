//! Takes the files of claims back to a backup. All users of all claims stop first, so that no replica
//! runs on old files beside one with new files.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Resource, ResourceExt};
use serde_json::json;
use stoa_manifests::kinds::Task;
use tokio::time::{Instant, sleep};

use super::claims::check_whole;
use super::exclusions::Exclusions;
use super::workloads::{self, StoppableWorkload};
use crate::cluster::{CliRequest, ClusterConnection, path_segment};
use crate::command::claim::ClaimTransfer;
use crate::command::claim::consumers::list;
use crate::command::claim::import::{self, ExistingFiles};
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::name::TargetName;
use crate::runtime::shutdown_token;
use crate::wait::WaitTimeout;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The owners whose Pods end when `workloads.rs` stops them.
const STOPPED_OWNERS: [&str; 5] = [
    "DaemonSet",
    "Job",
    "ReplicaSet",
    "ReplicationController",
    "StatefulSet",
];

const STILL_STOPPED: &str = "the workloads stay stopped. Repeat the command; without --overwrite, it starts them on the files that the claims have now";

/// What a restore stops and overwrites.
#[derive(Default)]
pub(super) struct ClaimOverwrite {
    /// Each claim, and its archive.
    pub(super) claims: Vec<(TargetName, PathBuf)>,
    pub(super) workloads: Vec<StoppableWorkload>,
    /// The Pods and Tasks without a controller that mount a claim. The restore creates them again.
    pub(super) deleted: Vec<ClaimUser>,
}

/// A Pod or a Task that mounts a claim, and has not ended.
pub(super) struct ClaimUser {
    /// `PLURAL/NAME`.
    pub(super) label: String,
    path: String,
    /// The kind of its controller.
    owner: Option<String>,
    is_deleting: bool,
}

impl ClaimOverwrite {
    /// `restored` has the labels of the objects that the restore creates if they are missing. Fails
    /// if something uses a claim that could not be stopped and started again.
    pub(super) async fn plan(
        cluster: &ClusterConnection,
        claims: Vec<(TargetName, PathBuf)>,
        restored: &BTreeSet<String>,
    ) -> CliResult<Self> {
        if claims.is_empty() {
            return Ok(Self::default());
        }
        let mut plan = Self {
            claims,
            ..Self::default()
        };
        plan.workloads = Box::pin(workloads::find(cluster, &plan.names())).await?;
        for user in Box::pin(users(cluster, &plan.names())).await? {
            let obstacle = match user.owner.as_deref() {
                _ if user.is_deleting => continue,
                Some(kind) if STOPPED_OWNERS.contains(&kind) => continue,
                None if restored.contains(&user.label) => {
                    plan.deleted.push(user);
                    continue;
                }
                Some(kind) => format!("its {kind} would start it again"),
                None => "this restore would not create it again".to_owned(),
            };
            let label = user.label;
            return Err(CliError::new(format!(
                "{label} uses a claim, and {obstacle}; nothing was changed"
            ))
            .hint("stop or delete it yourself, and repeat the command"));
        }
        Ok(plan)
    }

    /// Leaves the workloads stopped, so that they start with the objects of the backup.
    pub(super) async fn run(
        &self,
        cluster: &ClusterConnection,
        timeout: WaitTimeout,
        exclusions: &Exclusions<'_>,
        failures: &mut PartialFailure,
    ) -> CliResult {
        let interrupted = shutdown_token(false)?;
        let stopped = interrupted
            .run_until_cancelled(Box::pin(self.stop(cluster, timeout)))
            .await;
        let stopped = stopped.unwrap_or_else(|| Err(CliError::new("interrupted")));
        stopped.map_err(|error| error.at("no file was overwritten").hint(STILL_STOPPED))?;

        for (name, archive) in &self.claims {
            let transfer =
                ClaimTransfer::new(cluster.clone(), name.clone(), "import", interrupted.clone());
            let imported = Box::pin(import::fill(&transfer, archive, ExistingFiles::Replace)).await;
            // A claim that has just lost its volume is filled like any other lost one.
            imported.map_err(|error| error.hint(STILL_STOPPED))?;
            failures.check(check_whole(&transfer, name, exclusions));
        }
        Ok(())
    }

    async fn stop(&self, cluster: &ClusterConnection, timeout: WaitTimeout) -> CliResult {
        for workload in &self.workloads {
            workload.stop(cluster).await?;
        }
        for user in &self.deleted {
            match cluster
                .send(CliRequest::delete(&user.path, &json!({})))
                .await
            {
                Err(error) if !error.is_not_found() => {
                    return Err(cluster.to_cli_error(error).at(&user.label));
                }
                Ok(_) | Err(_) => {}
            }
        }

        let deadline = timeout.deadline();
        loop {
            let Some(user) = Box::pin(users(cluster, &self.names())).await?.pop() else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                let ClaimUser { label, .. } = &user;
                let cause = if user.is_deleting {
                    let namespace = &cluster.namespace;
                    format!("has not stopped; `stoa why {label} -n {namespace}` says why")
                } else {
                    "was started meanwhile; stop the operator or the program that does that"
                        .to_owned()
                };
                return Err(CliError::new(format!("{label} uses a claim, and {cause}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn names(&self) -> BTreeSet<String> {
        self.claims
            .iter()
            .map(|(name, _)| name.to_string())
            .collect()
    }
}

async fn users(
    cluster: &ClusterConnection,
    claims: &BTreeSet<String>,
) -> CliResult<Vec<ClaimUser>> {
    let mut found = Vec::new();
    for pod in list::<Pod>(cluster).await? {
        let phase = pod
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        let volumes = pod
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten());
        let mut mounted = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
        if !matches!(phase, Some("Succeeded" | "Failed"))
            && mounted.any(|claim| claims.contains(&claim.claim_name))
        {
            found.push(ClaimUser::of(cluster, &pod));
        }
    }
    for task in list::<Task>(cluster).await? {
        let has_ended = task
            .status
            .as_ref()
            .is_some_and(|status| status.state.is_terminal());
        let mut mounted = task
            .spec
            .volumes
            .iter()
            .filter_map(|volume| volume.persistent_volume_claim.as_ref());
        if task.spec.pod.is_none()
            && !has_ended
            && mounted.any(|claim| claims.contains(&claim.claim_name))
        {
            found.push(ClaimUser::of(cluster, &task));
        }
    }
    Ok(found)
}

impl ClaimUser {
    fn of<K: Resource<DynamicType = ()>>(cluster: &ClusterConnection, object: &K) -> Self {
        let name = object.name_any();
        let collection = K::url_path(&(), Some(&cluster.namespace));
        Self {
            label: format!("{}/{name}", K::plural(&())),
            path: format!("{collection}/{}", path_segment(&name)),
            owner: controller_kind(object.meta()),
            is_deleting: object.meta().deletion_timestamp.is_some(),
        }
    }
}

fn controller_kind(metadata: &ObjectMeta) -> Option<String> {
    let mut owners = metadata.owner_references.iter().flatten();
    Some(
        owners
            .find(|owner| owner.controller == Some(true))?
            .kind
            .clone(),
    )
}
