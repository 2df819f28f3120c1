//! `stoa attach`.

use super::pod_choice::TaskArg;
use super::task_stream::{self, LocalStreams};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;

/// Flags of `attach`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    task: TaskArg,
    /// Container name [default: a Pod's default container, or the first main one]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// Pass standard input to the container, if it has `stdin: true`
    #[arg(short = 'i', long)]
    stdin: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `attach`. Exits with the task's exit code.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let streams = LocalStreams {
        stdin: args.stdin,
        tty: false,
    };
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let task = args.task.choose(&cluster, "is not a task").await?.name;
    let container = args
        .container
        .iter()
        .map(|name| ("container", name.as_str()));
    let pairs: Vec<(&str, &str)> = container.chain(streams.query_params()).collect();
    let session = task_stream::open(&cluster, &task, "attach", &pairs).await?;
    task_stream::exit_with(session.run(streams).await?)
}
