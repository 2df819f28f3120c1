//! `stoa run --array` and `--nodes`: submits an Indexed Job.

use k8s_openapi::api::authorization::v1::SelfSubjectAccessReview;
use serde_json::{Value, json};
use stoa_client::ApiRequestError;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::{Framework, Task};

use super::array_job::{ArrayRequest, job_manifest};
use super::{DEFAULT_FRAMEWORK, collection_path, create, try_create};
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::output;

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

/// Creates the Job. In a namespace that allows only Pods, an array becomes an ordinary Indexed Job,
/// unless it has what only an array can have.
pub(super) async fn submit(
    cluster: &ClusterConnection,
    mut job: Value,
    needs_pilots: bool,
) -> CliResult<(WorkRef, Value)> {
    if job["spec"]["managedBy"].is_string() {
        // The server checks the template of an array itself.
        match try_create(cluster, WorkKind::Job, &job).await {
            Err(error) if forbids_pilots(&error) && needs_pilots => {
                let hint = "--each and --after-each need an array; --array alone can run in Pods";
                return Err(cluster.to_cli_error(error).hint(hint));
            }
            Err(error) if forbids_pilots(&error) => {}
            created => return created.map_err(|error| cluster.to_cli_error(error)),
        }
        output::note("this namespace runs only Pods, so each index gets one, which is slower");
        if let Some(spec) = job["spec"].as_object_mut() {
            spec.remove("managedBy");
        }
    }
    check_template(cluster, &job["spec"]["template"]).await?;
    create(cluster, WorkKind::Job, &job).await
}

fn forbids_pilots(error: &ApiRequestError) -> bool {
    let ApiRequestError::Status(status) = error else {
        return false;
    };
    let mut causes = status.causes.iter();
    causes.any(|cause| cause.field == "spec.managedBy" && cause.reason == "FieldValueForbidden")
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
