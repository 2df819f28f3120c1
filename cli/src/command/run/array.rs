//! `stoa run --array`: submits an Indexed Job, and waits for it.

use client::{ApiRequestError, ListWatchUpdate};
use k8s_openapi::api::authorization::v1::SelfSubjectAccessReview;
use manifests::dependency::{WorkKind, WorkRef};
use manifests::kinds::{Framework, Task};
use serde_json::{Value, json};

use super::array_job::{ArrayRequest, job_manifest};
use super::{DEFAULT_FRAMEWORK, collection_path};
use crate::cluster::{CliRequest, ClusterConnection, JSON, decode, path_segment, with_query};
use crate::command::{runs, work};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::final_state::{FinalResult, StatusFinality, finality};
use crate::follow::ChangeFeed;
use crate::output;
use crate::wait::blocked::is_confirmed;

/// Returns the Job that runs the task once for each index.
pub(super) async fn manifest(
    task: &Value,
    array: &ArrayRequest,
    connect: &ConnectionFlags,
) -> CliResult<Value> {
    let task: Task = decode(task)?;
    if task.spec.framework == DEFAULT_FRAMEWORK {
        return job_manifest(&task, array, None);
    }
    let cluster = connect.cluster().await?;
    let name = path_segment(&task.spec.framework);
    let path = format!("{}/{name}", collection_path(&cluster, "frameworks"));
    let framework: Framework = decode(&cluster.fetch(CliRequest::get(path)).await?)?;
    job_manifest(&task, array, Some(&framework.spec))
}

/// Fails if the Pods of this template would be invalid or forbidden, as with a time limit above the
/// pool's. The Job would be accepted, and never start.
pub(crate) async fn check_template(cluster: &ClusterConnection, template: &Value) -> CliResult {
    let mut pod = template.clone();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    pod["metadata"]["generateName"] = json!("run-");
    let path = format!(
        "/api/v1/namespaces/{}/pods?dryRun=All",
        path_segment(&cluster.namespace)
    );
    let Err(ApiRequestError::Status(status)) = cluster.send(CliRequest::post(path, &pod)).await
    else {
        return Ok(());
    };
    let is_permanent = match status.code {
        422 => true,
        // The Job waits for a full quota. As in Kubernetes, only the message identifies that refusal.
        403 if status.message.contains("exceeded quota") => false,
        // The controller creates the Pods, so the user needs no permission for them.
        403 => may_create_pods(cluster).await?,
        _ => false,
    };
    if is_permanent {
        return Err(cluster.to_cli_error(ApiRequestError::Status(status)));
    }
    Ok(())
}

async fn may_create_pods(cluster: &ClusterConnection) -> CliResult<bool> {
    let attributes = json!({"verb": "create", "resource": "pods", "namespace": cluster.namespace});
    let request = json!({"spec": {"resourceAttributes": attributes}});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let review: SelfSubjectAccessReview =
        decode(&cluster.fetch(CliRequest::post(path, &request)).await?)?;
    Ok(review.status.is_some_and(|status| status.allowed))
}

/// Waits until the Job has ended, and prints its runs.
pub(super) async fn follow(cluster: &ClusterConnection, job: &WorkRef) -> CliResult {
    output::note(&format!(
        "waiting for {job}; it continues if you press Ctrl-C"
    ));
    let result = wait_for_result(cluster, job).await?;
    runs::print_table(cluster, job).await?;
    let namespace = cluster.namespace_flag(&cluster.namespace);
    match result {
        FinalResult::Succeeded => Ok(()),
        FinalResult::Failed(state) => Err(CliError::new(format!("{job} is {state}")).hint(
            format!("`stoa rerun {job}{namespace}` runs again what has failed"),
        )),
        FinalResult::Blocked(unmet) => Err(CliError::new(format!("{job} {unmet}"))),
    }
}

async fn wait_for_result(cluster: &ClusterConnection, job: &WorkRef) -> CliResult<FinalResult> {
    let field = format!("metadata.name={}", job.name);
    let jobs = work::collection_path(cluster, WorkKind::Job);
    let path = with_query(&jobs, &[("fieldSelector", &field)]);
    let mut feed = ChangeFeed::new(cluster, path, JSON).retry_forever();
    // A lagging server may not have the Job at first.
    let mut was_seen = false;
    let mut is_missing = false;
    loop {
        match feed.next().await? {
            ListWatchUpdate::Item(mut object) => {
                // The items of a list have no kind.
                object["kind"] = json!("Job");
                object["apiVersion"] = json!("batch/v1");
                if let StatusFinality::Final(result, _) = finality("Job", &object)
                    && is_confirmed(cluster, job, &result).await
                {
                    return Ok(result);
                }
                was_seen = true;
                is_missing = false;
            }
            ListWatchUpdate::Reset => is_missing = was_seen,
            ListWatchUpdate::Synced(_) if !is_missing => {}
            ListWatchUpdate::Synced(_) | ListWatchUpdate::Deleted(_) => {
                let error = CliError::new(format!("{job} was deleted"));
                return Err(error.with_code(CliExitCode::NotFound));
            }
        }
    }
}
