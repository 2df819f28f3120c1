//! Finds the containers whose logs the arguments select.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use stoa_client::ApiRequestError;
use stoa_manifests::dependency::WorkKind;
use stoa_manifests::derived::is_run_record;
use stoa_manifests::kinds::Task;
use stoa_manifests::workload::is_array;

use super::job_runs::{JobRuns, StartedRuns};
use super::{Args, displaced};
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::command::history::RunOrigin;
use crate::command::pod_choice::TaskArg;
use crate::command::task_paths::{self, TaskPaths};
use crate::command::work::{self, index_of};
use crate::exit::CliResult;
use crate::final_state::task_result;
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
    /// Whether the log is known to be complete.
    pub(super) has_ended: bool,
    /// Whether it began after the command did, so that `--tail` does not shorten it.
    pub(super) is_new: bool,
    /// Where to request it, if its task has been displaced.
    pub(super) displaced: Option<Box<RunOrigin>>,
}

/// The containers of a Pod or Task. It has none if the user may not read it.
#[derive(Debug, Default)]
struct LogOwner {
    is_pod: bool,
    has_ended: bool,
    /// Whether its lines get a prefix even without a flag.
    needs_prefix: bool,
    name: String,
    containers: Vec<String>,
    default_container: Option<String>,
}

/// Returns the logs of an ordinary Job, including those of its displaced Pods.
pub(super) async fn of_job(
    cluster: &ClusterConnection,
    args: &Args,
    task: &TaskArg,
    runs: &JobRuns,
) -> CliResult<Vec<ContainerLog>> {
    if runs.means_one_pod {
        let of_pods = of_chosen(cluster, args, task).await;
        return Box::pin(with_records(cluster, args, runs, of_pods)).await;
    }

    let mut started = Box::pin(runs.started(cluster)).await?;
    if started.count() == 0 {
        // This waits for the Job's first Pod, or explains why there is none.
        task.with_target(runs.job.to_string())
            .choose(cluster, "has no logs")
            .await?;
        started = Box::pin(runs.started(cluster)).await?;
    }
    if started.count() == 0 {
        return Err(runs.none_started(cluster));
    }
    Ok(of_started(args, &started, started.count() > 1))
}

/// Returns the logs of a Job's runs, by index and then by age.
pub(super) fn of_started(
    args: &Args,
    started: &StartedRuns,
    needs_prefix: bool,
) -> Vec<ContainerLog> {
    let mut logs = Vec::new();
    for run in started.displaced.runs() {
        let log = displaced::log(args, started.displaced.origin(run), needs_prefix);
        logs.push((run.index, log));
    }
    for task in &started.tasks {
        let own = of_run(args, task, needs_prefix).into_iter();
        logs.extend(own.map(|log| (index_of(task), log)));
    }
    logs.sort_by_key(|(index, _)| *index);
    logs.into_iter().map(|(_, log)| log).collect()
}

/// Returns the logs of one run of a Job.
pub(super) fn of_run(args: &Args, run: &Task, needs_prefix: bool) -> Vec<ContainerLog> {
    let owner = LogOwner {
        needs_prefix,
        ..LogOwner::of_task(run)
    };
    owner.logs(args)
}

/// Adds the runs of a Job whose Pods are gone: all of them with `--all-pods`, and otherwise one if no
/// Pod has a log.
async fn with_records(
    cluster: &ClusterConnection,
    args: &Args,
    runs: &JobRuns,
    of_pods: CliResult<Vec<ContainerLog>>,
) -> CliResult<Vec<ContainerLog>> {
    if of_pods.is_ok() && !args.all_pods {
        return of_pods;
    }
    // A Role may allow only Pods.
    let mut gone = runs.started(cluster).await.unwrap_or_default();
    gone.tasks.retain(|task| is_run_record(&task.metadata));
    if gone.count() == 0 {
        return of_pods;
    }
    if !args.all_pods {
        if let Some(last) = gone.tasks.last() {
            return Ok(of_run(args, last, false));
        }
        return Ok(Vec::from_iter(of_started(args, &gone, false).pop()));
    }
    let mut logs = of_pods.unwrap_or_default();
    logs.extend(of_started(args, &gone, false));
    Ok(logs)
}

/// Returns the logs of a task, or of the Pods of a workload or Service.
pub(super) async fn of_chosen(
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
    Box::pin(warn_of_arrays(cluster, selector)).await;
    let paths =
        TaskPaths::collections(cluster).with(&with_query("", &[("labelSelector", selector)]));
    let mut owners = BTreeMap::new();
    // A Pod is not replaced by its Task, which does not know the default container.
    let mut add = |owner: LogOwner| _ = owners.entry(owner.name.clone()).or_insert(owner);
    let pods = cluster.for_each_item(&paths.pod, |pod| add(LogOwner::of_pod(&pod)));
    let pods = pods.await;
    let tasks = cluster.for_each_item(&paths.task, |task| add(LogOwner::of_task(&task)));
    let is_hidden = |error: &ApiRequestError| matches!(error.code(), Some(403 | 404));
    match (pods, tasks.await) {
        (Err(error), _) | (_, Err(error)) if !is_hidden(&error) => {
            return Err(cluster.to_cli_error(error));
        }
        (Err(_), Err(error)) => return Err(cluster.to_cli_error(error)),
        (Ok(()), _) | (_, Ok(())) => {}
    }
    Ok(owners.values().flat_map(|owner| owner.logs(args)).collect())
}

/// A selector finds the logs of an ordinary Job. Of an array it finds only the pilots that exist now.
async fn warn_of_arrays(cluster: &ClusterConnection, selector: &str) {
    let jobs = work::collection_path(cluster, WorkKind::Job);
    let path = with_query(&jobs, &[("labelSelector", selector)]);
    let namespace = cluster.namespace_flag(&cluster.namespace);
    let warn = |job: Job| {
        if is_array(&job) {
            let name = job.name_any();
            output::warn(&[format!(
                "job/{name} is an array, which has no Pods; `stoa logs {name}{namespace}` prints its runs"
            )]);
        }
    };
    let _may_be_forbidden = stoa_why::for_each(cluster.client(), &path, warn).await;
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
            ..Self::default()
        }
    }

    fn of_task(task: &Task) -> Self {
        Self {
            is_pod: task.spec.pod.is_some() && !is_run_record(&task.metadata),
            has_ended: task_result(task).is_some(),
            needs_prefix: false,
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
        let given = args.container_name();
        let mut containers = vec![given.or(self.default_container.as_ref())];
        if args.all_containers {
            containers = self.containers.iter().map(Some).collect();
            // A task without `containers` has one main process.
            containers.extend(self.default_container.is_none().then_some(None));
        }
        let logs = containers.into_iter().map(|container| ContainerLog {
            task: name.clone(),
            container: container.cloned(),
            has_ended: self.has_ended,
            is_new: false,
            displaced: None,
            prefix: match container {
                _ if !args.prefix && !args.all_pods && !self.needs_prefix => String::new(),
                Some(container) => format!("[{kind}/{name}/{container}] "),
                None => format!("[{kind}/{name}] "),
            },
        });
        logs.collect()
    }
}
