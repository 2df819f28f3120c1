//! `stoa exec`.

use super::history::last_run::{self, LastRun};
use super::pod_choice::TaskArg;
use super::task_stream::{self, LocalStreams};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};

/// Flags of `exec`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    task: TaskArg,
    /// Container name [default: a Pod's default container, or the first main one]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// Pass standard input to the command
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    tty: bool,
    /// The command and its arguments. The `--` before it is optional, as with Docker
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `exec`. Exits with the command's exit code.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let streams = LocalStreams {
        stdin: args.stdin,
        tty: args.tty,
    }
    .available();
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let task = match Box::pin(last_run::of_index(&cluster, &args.task.task)).await? {
        Some(LastRun::Task(name)) => name,
        Some(LastRun::Row(row)) if row.is_running => row.origin.source.task,
        Some(LastRun::Row(_)) => {
            return Err(CliError::new(format!("{} is not running", args.task.task)));
        }
        None => args.task.choose(&cluster, "is not a task").await?.name,
    };
    let words = args.command.iter().map(|word| ("command", word.as_str()));
    let container = args
        .container
        .iter()
        .map(|name| ("container", name.as_str()));
    let pairs: Vec<(&str, &str)> = words
        .chain(container)
        .chain(streams.query_params())
        .collect();
    let session = task_stream::open(&cluster, &task, "exec", &pairs).await?;
    task_stream::exit_with(session.run(streams).await?)
}
