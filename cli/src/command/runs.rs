//! `stoa runs`: one table with each run's wait, time, usage, result and host.

mod job_rows;
mod listing;
mod print;
mod read;
mod rows;
mod stored_rows;

use manifests::dependency::WorkRef;
use manifests::workload::IndexSet;

use self::listing::RunListing;
use self::read::RunScope;
use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output::OutputFormat;

/// Flags of `runs`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Tasks, groups, arrays or other Jobs: NAME or KIND/NAME; for indexes of an array, NAME_7 or NAME_1,5-9 [default: all of the namespace]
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
    let mut listing = RunListing::default();
    for name in &args.names {
        listing.append(Box::pin(read::named(&cluster, name)).await?);
    }
    if args.names.is_empty() {
        listing = Box::pin(read::namespace(&cluster)).await?;
    }
    match &args.output {
        Some(form) => print::items(&listing, form),
        None if args.no_headers => print::table(&listing, &[]),
        None => print::table(&listing, &print::HEADINGS),
    }
}

/// Prints the runs of one object.
pub(super) async fn print_table(cluster: &ClusterConnection, work: &WorkRef) -> CliResult {
    let listing = Box::pin(read::named(cluster, &work.to_string())).await?;
    print::table(&listing, &print::HEADINGS)
}

/// Prints the last run of each of these indexes of a Job.
pub(super) async fn print_last_runs(
    cluster: &ClusterConnection,
    job: &WorkRef,
    indexes: &IndexSet,
) -> CliResult {
    let scope = RunScope {
        indexes: Some(indexes),
        is_last_only: true,
    };
    let listing = Box::pin(read::object(cluster, &job.to_string(), scope)).await?;
    print::table(&listing, &print::HEADINGS)
}
