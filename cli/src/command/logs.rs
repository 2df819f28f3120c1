//! `stoa logs`.

use std::time::Duration;

use clap::ValueEnum;
use futures::StreamExt;
use manifests::duration::Span;
use manifests::kinds::Task;
use manifests::lifecycle::TaskState;

use super::task_stream;
use super::wait::{self, WaitGoal};
use crate::cluster::{CliRequest, ClusterConnection, path_segment, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kinds::Kinds;
use crate::resume::{self, LogStreamError};
use crate::target::TargetObject;
use crate::{explain, output};

/// Flags of `logs`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NAME or task/NAME
    #[arg(value_name = "TASK")]
    task: String,
    /// Stream logs until the task ends; waits for the task to start
    #[arg(short, long)]
    follow: bool,
    /// Show only the last N lines
    #[arg(long, value_name = "N")]
    tail: Option<u64>,
    /// Show only logs newer than this duration, e.g. 10m
    #[arg(long, value_name = "TIME", conflicts_with = "since_time")]
    since: Option<Span>,
    /// Show only logs after this time, e.g. 2027-01-15T08:00:00Z
    #[arg(long, value_name = "TIME")]
    since_time: Option<String>,
    /// Container name [default: the first main container]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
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

/// Runs `logs`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let name = task_name(&args.task)?;
    let mut attempt = args.attempt;
    if args.follow && attempt.is_none() && !args.previous {
        wait_until_started(&cluster, name).await?;
        // Pin the attempt, so that a reconnect does not switch to a newer run.
        attempt = Some(latest_attempt(&cluster, name).await?);
    }
    let mut path = format!("{}/log", task_path(&cluster.namespace, name));
    path = with_query(&path, &[("stream", args.stream.as_str())]);
    if args.follow {
        path = with_query(&path, &[("follow", "true")]);
    }
    if let Some(lines) = args.tail {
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
    if let Some(name) = &args.container {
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
    let is_whole_log = args.tail.is_none() && args.since.is_none() && args.since_time.is_none();
    if args.follow && is_whole_log {
        return match resume::copy_log(&cluster, &path, output::raw).await? {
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
        output::raw(&chunk)?;
    }
    Ok(())
}

fn task_path(namespace: &str, name: &str) -> String {
    let (namespace, name) = (path_segment(namespace), path_segment(name));
    format!("/apis/stoa.dev/v1/namespaces/{namespace}/tasks/{name}")
}

fn task_name(word: &str) -> CliResult<&str> {
    task_stream::parse_task_name(word).map_err(|_kind| {
        CliError::usage(format!("{word} has no logs"))
            .hint("only tasks and Pods have logs: specify TASK, task/TASK or pod/POD")
    })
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
    let task: Task = serde_json::from_value(value).map_err(|e| {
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
