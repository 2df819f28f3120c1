//! `stoa runs`: one table with each run's wait, time, peak memory and result.

mod rows;

use k8s_openapi::api::batch::v1::Job;
use manifests::dependency::{WorkKind, WorkRef};
use manifests::duration::Span;
use manifests::workload::JOB_NAME_LABEL;
use serde_json::json;

use self::rows::RunRow;
use super::top::format_size;
use super::work::{self, list_tasks};
use crate::ambient;
use crate::cluster::{ClusterConnection, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid, OutputFormat};

const HEADINGS: [&str; 8] = [
    "NAME",
    "RUN",
    "WAITED",
    "TIME",
    "PEAK MEMORY",
    "STATE",
    "EXIT",
    "REASON",
];

/// Flags of `runs`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Tasks, groups, arrays or other Jobs: NAME or KIND/NAME [default: all of the namespace]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Output format: yaml, json or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    /// Do not print the column headings
    #[arg(long)]
    no_headers: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `runs`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if matches!(args.output, Some(OutputFormat::Name | OutputFormat::Wide)) {
        return Err(CliError::usage("runs have no such output format")
            .hint("use yaml, json or jsonpath=TEMPLATE"));
    }
    let cluster = args.connect.or(outer).cluster_for_reading().await?;
    let mut rows = Vec::new();
    for name in &args.names {
        rows.extend(rows_of(&cluster, name).await?);
    }
    if args.names.is_empty() {
        let path = work::collection_path(&cluster, WorkKind::Job);
        let mut jobs = Vec::new();
        let listed = why::for_each(cluster.client(), &path, |job: Job| jobs.push(job)).await;
        listed.map_err(|error| cluster.to_cli_error(error))?;
        rows = rows::all(list_tasks(&cluster, "").await?, &jobs, ambient::now());
    }
    match &args.output {
        Some(form) => form.print(&json!({"items": rows}), ""),
        None => print_rows(&rows, if args.no_headers { &[] } else { &HEADINGS }),
    }
}

/// Prints the runs of one object.
pub(super) async fn print_table(cluster: &ClusterConnection, work: &WorkRef) -> CliResult {
    print_rows(&rows_of(cluster, &work.to_string()).await?, &HEADINGS)
}

async fn rows_of(cluster: &ClusterConnection, name: &str) -> CliResult<Vec<RunRow>> {
    let (WorkRef { kind, name }, object) = work::find(cluster, name).await?;
    let mut jobs: Vec<Job> = Vec::new();
    let tasks = match kind {
        WorkKind::Task => vec![decode(&object)?],
        WorkKind::TaskGroup => list_tasks(cluster, &format!("stoa.dev/group={name}")).await?,
        WorkKind::Job => {
            jobs.push(decode(&object)?);
            list_tasks(cluster, &format!("{JOB_NAME_LABEL}={name}")).await?
        }
    };
    Ok(rows::all(tasks, &jobs, ambient::now()))
}

fn print_rows(rows: &[RunRow], headings: &[&str]) -> CliResult {
    if rows.is_empty() {
        output::note("No runs found.");
        return Ok(());
    }
    let duration = |seconds| Span::from_secs(seconds).to_string();
    let mut grid = Grid::new(headings);
    for row in rows {
        let cells = [
            Some(row.name.clone()),
            row.run.map(|it| it.to_string()),
            row.waited_seconds.map(duration),
            row.run_seconds.map(duration),
            row.peak_memory_bytes
                .map(|it| format_size(it.unsigned_abs())),
            Some(row.state.to_string()),
            row.exit_code.map(|it| it.to_string()),
            row.reason.clone(),
        ];
        grid.add_row(cells.map(|it| it.unwrap_or_else(|| "-".to_owned())).into());
    }
    output::line(&grid.render())
}
