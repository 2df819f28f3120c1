//! `stoa logs`.

use std::cell::RefCell;
use std::time::Duration;

use clap::ValueEnum;
use futures::StreamExt;
use manifests::codec;
use manifests::duration::Span;
use manifests::kinds::Task;
use manifests::lifecycle::TaskState;
use why::explain;

use super::pod_choice::TaskArg;
use crate::cluster::{CliRequest, ClusterConnection, decode, items, path_segment, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kinds::Kinds;
use crate::output;
use crate::resume::{self, LogStreamError};
use crate::target::TargetObject;
use crate::wait::{self, WaitGoal};

/// The default of `--tail` with a selector, as in kubectl.
const SELECTOR_TAIL_LINES: i64 = 10;

/// Flags of `logs`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("task", |it| it.required(false).required_unless_present("selector")))]
pub(crate) struct Args {
    #[command(flatten)]
    task: Option<TaskArg>,
    /// Show the logs of all Pods and tasks that match this label selector
    #[arg(short = 'l', long, conflicts_with_all = ["task", "pod_running_timeout"], value_name = "LABELS")]
    selector: Option<String>,
    /// Stream logs until the task ends; waits for the task to start
    #[arg(short, long)]
    follow: bool,
    /// Show only the last N lines; -1 shows all [default: -1, or 10 with -l]
    #[arg(long, allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..), value_name = "N")]
    tail: Option<i64>,
    /// Show only logs newer than this duration, e.g. 10m
    #[arg(long, value_name = "TIME", conflicts_with = "since_time")]
    since: Option<Span>,
    /// Show only logs after this time, e.g. 2027-01-15T08:00:00Z
    #[arg(long, value_name = "TIME")]
    since_time: Option<String>,
    /// Container name [default: the first main container]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// Show the logs of all containers, including init containers
    #[arg(long, conflicts_with = "container")]
    all_containers: bool,
    /// Prefix each line with the names of its Pod and container
    #[arg(long)]
    prefix: bool,
    /// Prefix each line with a timestamp
    #[arg(long)]
    timestamps: bool,
    /// Output stream to show
    #[arg(long, default_value = "all", value_name = "STREAM")]
    stream: LogStreamArg,
    /// Show the logs of this attempt, counted from 0 [default: the latest]
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
    /// Show the logs of the attempt before the latest
    #[arg(short, long, conflicts_with = "attempt")]
    previous: bool,
    /// Show the logs of all Pods of the workload or Service, each line with its Pod's name
    #[arg(long)]
    all_pods: bool,
    /// With --follow: the maximum number of logs
    #[arg(long, default_value_t = 5, value_name = "N")]
    max_log_requests: usize,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// An output stream of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogStreamArg {
    /// Standard output, then standard error; interleaved with --follow.
    All,
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl LogStreamArg {
    const fn as_str(self) -> &'static str {
        match self {
            Self::All => "All",
            Self::Stdout => "Stdout",
            Self::Stderr => "Stderr",
        }
    }
}

/// The log of one container.
#[derive(Debug)]
struct ContainerLog {
    task: String,
    /// `None` means the first main container.
    container: Option<String>,
    /// The text before each line.
    prefix: String,
}

/// Runs `logs`. A log that cannot be read does not hide the others.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let logs = match &args.task {
        Some(task) => named_logs(&cluster, &args, task).await?,
        None => selected_logs(&cluster, &args).await?,
    };
    let count = logs.len();
    match &logs[..] {
        [] => eprintln!("No resources found in {} namespace.", cluster.namespace),
        [log] if log.prefix.is_empty() => return print(&cluster, &args, log, output::raw).await,
        _ if args.follow && count > args.max_log_requests => {
            return Err(CliError::new(format!("there are {count} logs to follow"))
                .hint(format!("allow that with --max-log-requests {count}")));
        }
        _ => {}
    }
    let each = futures::stream::iter(&logs).map(|log| print_lines(&cluster, &args, log));
    let mut results = each.buffer_unordered(if args.follow { count.max(1) } else { 1 });
    let mut outcome = Ok(());
    while let Some(result) = results.next().await {
        if let Err(failure) = result {
            failure.report();
            outcome = Err(CliError::silent(failure.code()));
        }
    }
    outcome
}

async fn named_logs(
    cluster: &ClusterConnection,
    args: &Args,
    task: &TaskArg,
) -> CliResult<Vec<ContainerLog>> {
    let chosen = task.choose(cluster, "has no logs").await?;
    let (count, mut logs) = (chosen.pods.len(), Vec::new());
    let is_all = args.all_pods && count > 0;
    let names = if is_all {
        let pods = chosen.pods.into_iter();
        pods.filter_map(|pod| pod.metadata.name).collect()
    } else {
        if count > 1 {
            eprintln!("Found {count} pods, using pod/{}", chosen.name);
        }
        let executor = custom_executor(cluster, &chosen.name).await;
        if let Some(executor) = &executor {
            eprintln!(
                "task/{} runs in a custom executor, using task/{executor}",
                chosen.name
            );
        }
        vec![executor.unwrap_or(chosen.name)]
    };
    for name in names {
        if args.all_containers || args.prefix {
            let request = CliRequest::get(task_path(&cluster.namespace, &name));
            logs.extend(logs_of(
                &decode(&cluster.fetch(request).await?)?,
                args,
                is_all,
            ));
        } else {
            logs.push(ContainerLog {
                prefix: if is_all {
                    format!("[pod/{name}] ")
                } else {
                    String::new()
                },
                task: name,
                container: args.container.clone(),
            });
        }
    }
    Ok(logs)
}

/// Returns the logs of the tasks that match the selector. The Task of a Pod has the Pod's labels.
async fn selected_logs(cluster: &ClusterConnection, args: &Args) -> CliResult<Vec<ContainerLog>> {
    let path = Kinds::built_in()
        .resolve("task")?
        .collection_path(Some(&cluster.namespace));
    let selector = args.selector.as_deref().unwrap_or_default();
    let path = with_query(&path, &[("labelSelector", selector)]);
    let tasks: Vec<Task> = items(cluster.fetch(CliRequest::get(path)).await?);
    Ok(tasks
        .iter()
        .flat_map(|task| logs_of(task, args, args.all_pods))
        .collect())
}

fn logs_of(task: &Task, args: &Args, is_one_of_many: bool) -> Vec<ContainerLog> {
    let (spec, name) = (
        &task.spec,
        task.metadata.name.as_deref().unwrap_or_default(),
    );
    let kind = if spec.pod.is_some() { "pod" } else { "task" };
    let first = spec.containers.first().map(|it| &it.name);
    let mut containers = vec![args.container.as_ref().or(first)];
    if args.all_containers {
        containers = spec.all_containers().map(|it| Some(&it.name)).collect();
        // A task without `containers` has one main process.
        containers.extend(first.is_none().then_some(None));
    }
    let logs = containers.into_iter().map(|container| ContainerLog {
        task: name.to_owned(),
        container: container.cloned(),
        prefix: match container {
            _ if !args.prefix && !is_one_of_many => String::new(),
            Some(container) => format!("[{kind}/{name}/{container}] "),
            None => format!("[{kind}/{name}] "),
        },
    });
    logs.collect()
}

/// Returns the Task of the executor that runs a task and has its output. A failure is left to the
/// request for the log, which a user may be permitted to read without the task.
async fn custom_executor(cluster: &ClusterConnection, name: &str) -> Option<String> {
    let request = CliRequest::get(task_path(&cluster.namespace, name));
    let task: Task = codec::from_value(&cluster.fetch(request).await.ok()?).ok()?;
    task.spec.executor
}

/// Prints whole lines with their prefix, so that several logs can be interleaved.
async fn print_lines(cluster: &ClusterConnection, args: &Args, log: &ContainerLog) -> CliResult {
    let (prefix, partial) = (&log.prefix, RefCell::new(Vec::new()));
    let write = |bytes: &[u8]| output::raw(&prefix_lines(prefix, &mut partial.borrow_mut(), bytes));
    print(cluster, args, log, write).await?;
    let is_complete = partial.borrow().is_empty();
    if is_complete { Ok(()) } else { write(b"\n") }
}

/// Returns the lines that `bytes` completes, each with the prefix. `partial` keeps the rest.
fn prefix_lines(prefix: &str, partial: &mut Vec<u8>, bytes: &[u8]) -> Vec<u8> {
    let mut lines = Vec::new();
    for part in bytes.split_inclusive(|byte| *byte == b'\n') {
        partial.extend_from_slice(part);
        if part.ends_with(b"\n") {
            lines.extend_from_slice(prefix.as_bytes());
            lines.append(partial);
        }
    }
    lines
}

/// Passes one log to `write`.
async fn print(
    cluster: &ClusterConnection,
    args: &Args,
    log: &ContainerLog,
    write: impl Fn(&[u8]) -> CliResult,
) -> CliResult {
    let (name, mut attempt) = (&log.task, args.attempt);
    if args.follow && attempt.is_none() && !args.previous {
        wait_until_started(cluster, name).await?;
        // Pin the attempt, so that a reconnect does not switch to a newer run.
        attempt = Some(latest_attempt(cluster, name).await?);
    }
    let mut path = format!("{}/log", task_path(&cluster.namespace, name));
    path = with_query(&path, &[("stream", args.stream.as_str())]);
    if args.follow {
        path = with_query(&path, &[("follow", "true")]);
    }
    let tail = args
        .tail
        .or(args.selector.as_ref().map(|_| SELECTOR_TAIL_LINES));
    let tail = tail.filter(|lines| *lines >= 0);
    if let Some(lines) = tail {
        path = with_query(&path, &[("tailLines", &lines.to_string())]);
    }
    if let Some(since) = args.since {
        let seconds = since.ms().div_ceil(1_000).to_string();
        path = with_query(&path, &[("sinceSeconds", &seconds)]);
    }
    if let Some(time) = &args.since_time {
        path = with_query(&path, &[("sinceTime", time)]);
    }
    if args.previous {
        path = with_query(&path, &[("previous", "true")]);
    }
    if args.timestamps {
        path = with_query(&path, &[("timestamps", "true")]);
    }
    if let Some(name) = &log.container {
        path = with_query(&path, &[("container", name)]);
    }
    if let Some(attempt) = attempt {
        path = with_query(&path, &[("attempt", &attempt.to_string())]);
    }
    let with_hint = |e| {
        cluster.to_cli_error(e).hint(format!(
            "check the task's state with `stoa why task/{name}{}`",
            cluster.namespace_flag(&cluster.namespace)
        ))
    };
    let is_whole_log = tail.is_none() && args.since.is_none() && args.since_time.is_none();
    if args.follow && is_whole_log {
        return match resume::copy_log(cluster, &path, write).await? {
            None => Ok(()),
            Some(LogStreamError::Rejected(e)) => Err(with_hint(e)),
            Some(LogStreamError::Interrupted(why)) => {
                Err(CliError::new("the log stream was interrupted").with_cause(why))
            }
        };
    }
    let mut bytes = cluster.stream(&path).await.map_err(with_hint)?;
    while let Some(chunk) = bytes.next().await {
        let chunk =
            chunk.map_err(|e| CliError::new("the log stream was interrupted").with_cause(e))?;
        write(&chunk)?;
    }
    Ok(())
}

fn task_path(namespace: &str, name: &str) -> String {
    let (namespace, name) = (path_segment(namespace), path_segment(name));
    format!("/apis/stoa.dev/v1/namespaces/{namespace}/tasks/{name}")
}

/// Returns the number of the latest attempt.
async fn latest_attempt(cluster: &ClusterConnection, name: &str) -> CliResult<u32> {
    let path = task_path(&cluster.namespace, name);
    let value = cluster.fetch(CliRequest::get(path)).await?;
    let attempt = value["status"]["attempt"].as_u64().unwrap_or(0);
    Ok(u32::try_from(attempt).unwrap_or(0))
}

/// Waits until the task has started, so that it has logs.
async fn wait_until_started(cluster: &ClusterConnection, name: &str) -> CliResult {
    let value = cluster
        .fetch(CliRequest::get(task_path(&cluster.namespace, name)))
        .await?;
    let task: Task = codec::from_value(&value).map_err(|e| {
        CliError::new("cannot decode the object that the server returned").with_cause(e)
    })?;
    let state = task
        .status
        .as_ref()
        .map_or(TaskState::Pending, |status| status.state);
    let waits = matches!(
        state,
        TaskState::Pending | TaskState::Staging | TaskState::Starting
    );
    if !waits {
        return Ok(());
    }
    eprintln!("{}", explain::task(&task).join("\n  "));
    let one = TargetObject {
        kind: Kinds::built_in().resolve("task")?.clone(),
        namespace: cluster.namespace.clone(),
        name: name.to_owned(),
    };
    // Effectively no timeout: the user stops it with Ctrl-C.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(365 * 86_400);
    wait::until(cluster, &one, &WaitGoal::Started, deadline).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_gets_its_prefix_once_it_is_complete() {
        let mut partial = Vec::new();
        assert_eq!(prefix_lines("> ", &mut partial, b"a\nb"), b"> a\n");
        assert_eq!(prefix_lines("> ", &mut partial, b"c\n\nd"), b"> bc\n> \n");
        assert_eq!(partial, b"d");
    }
}
