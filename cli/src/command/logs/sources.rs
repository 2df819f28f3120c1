//! Finds the containers whose logs the arguments select.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use manifests::kinds::Task;

use super::Args;
use crate::cluster::{CliRequest, ClusterConnection, items, with_query};
use crate::command::pod_choice::TaskArg;
use crate::command::task_paths::{self, TaskPaths};
use crate::exit::CliResult;
use crate::output;
use crate::selection::refuse_empty_selector;

/// The log of one container.
#[derive(Debug)]
pub(super) struct ContainerLog {
    pub(super) task: String,
    /// `None` leaves the choice to the server.
    pub(super) container: Option<String>,
    /// The text before each line.
    pub(super) prefix: String,
}

/// The containers of a Pod or Task. It has none if the user may not read it.
#[derive(Debug, Default)]
struct LogOwner {
    is_pod: bool,
    name: String,
    containers: Vec<String>,
    default_container: Option<String>,
}

/// Returns the logs of a task, or of the Pods of a workload or Service.
pub(super) async fn named(
    cluster: &ClusterConnection,
    args: &Args,
    task: &TaskArg,
) -> CliResult<Vec<ContainerLog>> {
    let chosen = task.choose(cluster, "has no logs").await?;
    let count = chosen.pods.len();
    if args.all_pods && count > 0 {
        let owners = chosen.pods.iter().map(LogOwner::of_pod);
        return Ok(owners.flat_map(|owner| owner.logs(args)).collect());
    }
    if count > 1 {
        output::note(&format!("Found {count} pods, using pod/{}", chosen.name));
    }
    Ok(LogOwner::read(cluster, args, chosen.name).await?.logs(args))
}

/// Returns the logs of the Pods and Tasks that match the selector, as far as the user may list them.
pub(super) async fn selected(
    cluster: &ClusterConnection,
    args: &Args,
) -> CliResult<Vec<ContainerLog>> {
    let selector = args.selector.as_deref().unwrap_or_default();
    refuse_empty_selector("-l", Some(selector))?;
    let paths =
        TaskPaths::collections(cluster).with(&with_query("", &[("labelSelector", selector)]));
    let pods = task_paths::read(cluster, &paths.pod).await?;
    let tasks = match pods {
        Some(_) => task_paths::read(cluster, &paths.task).await?,
        None => Some(cluster.fetch(CliRequest::get(paths.task)).await?),
    };
    let tasks = tasks
        .into_iter()
        .flat_map(items)
        .map(|it| LogOwner::of_task(&it));
    let pods = pods
        .into_iter()
        .flat_map(items)
        .map(|it| LogOwner::of_pod(&it));
    // A Pod replaces its Task, which does not know the default container.
    let owners: BTreeMap<_, _> = tasks.chain(pods).map(|it| (it.name.clone(), it)).collect();
    Ok(owners.values().flat_map(|owner| owner.logs(args)).collect())
}

impl LogOwner {
    async fn read(cluster: &ClusterConnection, args: &Args, mut name: String) -> CliResult<Self> {
        let paths = TaskPaths::new(cluster, &name)?;
        if let Some(pod) = task_paths::read(cluster, &paths.pod).await? {
            return Ok(Self::of_pod(&pod));
        }
        match task_paths::read::<Task>(cluster, &paths.task).await? {
            Some(task) => {
                let Some(executor) = task.spec.executor.clone() else {
                    return Ok(Self::of_task(&task));
                };
                output::note(&format!(
                    "task/{name} runs in a custom executor, using task/{executor}"
                ));
                name = executor;
            }
            // Only the object lists the containers, so report why it cannot be read.
            None if args.all_containers => drop(cluster.fetch(CliRequest::get(paths.task)).await?),
            None => {}
        }
        Ok(Self {
            name,
            ..Self::default()
        })
    }

    fn of_pod(pod: &Pod) -> Self {
        Self {
            is_pod: true,
            name: pod.metadata.name.clone().unwrap_or_default(),
            containers: task_paths::container_names(pod),
            default_container: task_paths::default_container(pod),
        }
    }

    fn of_task(task: &Task) -> Self {
        Self {
            is_pod: task.spec.pod.is_some(),
            name: task.metadata.name.clone().unwrap_or_default(),
            containers: task
                .spec
                .all_containers()
                .map(|it| it.name.clone())
                .collect(),
            default_container: task.spec.containers.first().map(|it| it.name.clone()),
        }
    }

    fn logs(&self, args: &Args) -> Vec<ContainerLog> {
        let name = &self.name;
        let kind = if self.is_pod { "pod" } else { "task" };
        let given = args.container.as_ref().or(args.container_word.as_ref());
        let given = given.filter(|name| !name.is_empty());
        let mut containers = vec![given.or(self.default_container.as_ref())];
        if args.all_containers {
            containers = self.containers.iter().map(Some).collect();
            // A task without `containers` has one main process.
            containers.extend(self.default_container.is_none().then_some(None));
        }
        let logs = containers.into_iter().map(|container| ContainerLog {
            task: name.clone(),
            container: container.cloned(),
            prefix: match container {
                _ if !args.prefix && !args.all_pods => String::new(),
                Some(container) => format!("[{kind}/{name}/{container}] "),
                None => format!("[{kind}/{name}] "),
            },
        });
        logs.collect()
    }
}
