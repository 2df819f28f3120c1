//! The two paths to a running task. A Pod and its Task have the same name and the same
//! subresources, and a Role may allow either.

use k8s_openapi::api::core::v1::Pod;
use serde::de::DeserializeOwned;
use stoa_client::ApiRequestError;
use stoa_manifests::kinds::{RemovedFilesKind, Task};

use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::exit::CliResult;
use crate::name::TargetName;

const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// The paths of a Task and of the Pod that may own it, or of both collections.
#[derive(Debug)]
pub(super) struct TaskPaths {
    pub(super) task: String,
    pub(super) pod: String,
}

impl TaskPaths {
    pub(super) fn collections(cluster: &ClusterConnection) -> Self {
        let namespace = path_segment(&cluster.namespace);
        Self {
            task: format!("/apis/stoa.dev/v1/namespaces/{namespace}/tasks"),
            pod: format!("/api/v1/namespaces/{namespace}/pods"),
        }
    }

    pub(super) fn new(cluster: &ClusterConnection, name: &str) -> CliResult<Self> {
        let name = TargetName::new(name)?.segment();
        Ok(Self::collections(cluster).with(&format!("/{name}")))
    }

    /// Appends a subresource or a query to both paths.
    pub(super) fn with(self, suffix: &str) -> Self {
        Self {
            task: self.task + suffix,
            pod: self.pod + suffix,
        }
    }

    /// Sends a request to the Task, or to the Pod if that is forbidden.
    pub(super) async fn send<'a, T, F>(
        &'a self,
        request: impl Fn(&'a str) -> F,
    ) -> Result<T, ApiRequestError>
    where
        F: Future<Output = Result<T, ApiRequestError>>,
    {
        let mut denial = match request(&self.task).await {
            Err(ApiRequestError::Status(denial)) if denial.code == 403 => denial,
            result => return result,
        };
        match request(&self.pod).await {
            // Either permission would do, so the user gets both messages.
            Err(ApiRequestError::Status(other))
                if other.code == 403 && other.message != denial.message =>
            {
                denial.message = format!("{}; {}", denial.message, other.message);
                Err(ApiRequestError::Status(denial))
            }
            // No role was missing, but the Task itself is closed to the user.
            Err(error) if error.is_not_found() && !denial.message.contains(" is forbidden: ") => {
                Err(ApiRequestError::Status(denial))
            }
            result => result,
        }
    }
}

/// Reads an object. Returns `None` if it is missing or forbidden, which is left to the request for
/// the subresource: a Role may allow only that.
pub(super) async fn read<K: DeserializeOwned>(
    cluster: &ClusterConnection,
    path: &str,
) -> CliResult<Option<K>> {
    match cluster.send(CliRequest::get(path)).await {
        Ok(response) => decode(&response.value).map(Some),
        Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(None),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

/// Returns why the agent has removed these files of a run, by default the latest, if it has.
pub(super) async fn removal(
    cluster: &ClusterConnection,
    paths: &TaskPaths,
    attempt: Option<u32>,
    kind: RemovedFilesKind,
) -> CliResult<Option<String>> {
    let task = read::<Task>(cluster, &paths.task).await?;
    let status = task.and_then(|task| task.status);
    let status = status.filter(|status| attempt.is_none_or(|attempt| attempt == status.attempt));
    let mut removals = status.into_iter().flat_map(|status| status.removed_files);
    Ok(removals
        .find(|removal| removal.kind == kind)
        .map(|removal| removal.message))
}

/// Returns the names of all containers of a Pod, in the order in which they start.
pub(super) fn container_names(pod: &Pod) -> Vec<String> {
    let names = pod.spec.iter().flat_map(|spec| {
        let regular = spec
            .init_containers
            .iter()
            .flatten()
            .chain(&spec.containers);
        let ephemeral = spec.ephemeral_containers.iter().flatten();
        regular
            .map(|it| &it.name)
            .chain(ephemeral.map(|it| &it.name))
    });
    names.cloned().collect()
}

/// Returns the container that kubectl uses without `-c`: the annotated one, or else the first.
pub(super) fn default_container(pod: &Pod) -> Option<String> {
    let annotations = pod.metadata.annotations.as_ref();
    let named = annotations.and_then(|all| all.get(DEFAULT_CONTAINER));
    let first = &pod.spec.as_ref()?.containers.first()?.name;
    let existing = named.filter(|name| container_names(pod).contains(name));
    Some(existing.unwrap_or(first).clone())
}
