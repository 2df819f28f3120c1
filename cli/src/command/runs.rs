//! `stoa runs`: one table with each run's user, times, request, usage, result, host and item.

#[cfg(feature = "server")]
pub(super) mod array_view;
mod columns;
mod filter;
mod job_rows;
mod listing;
mod print;
mod read;
mod rows;
mod stored_rows;

use stoa_manifests::dependency::WorkRef;
use stoa_manifests::workload::IndexSet;

use self::filter::RunFilter;
use self::listing::RunListing;
use self::print::TableFlags;
use self::read::{LargeArrays, RunScope};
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
    #[command(flatten)]
    filter: RunFilter,
    /// Output format: wide (with user, start and request), csv, yaml, json or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM", value_parser = parse_format)]
    output: Option<RunsFormat>,
    /// Do not print the column headings
    #[arg(long)]
    no_headers: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Clone, Debug)]
enum RunsFormat {
    Wide,
    Csv,
    Items(OutputFormat),
}

fn parse_format(text: &str) -> Result<RunsFormat, String> {
    match text {
        "wide" => Ok(RunsFormat::Wide),
        "csv" => Ok(RunsFormat::Csv),
        _ if matches!(text, "yaml" | "json") || text.starts_with("jsonpath=") => {
            text.parse().map(RunsFormat::Items)
        }
        _ => Err("use wide, csv, yaml, json or jsonpath=TEMPLATE".to_owned()),
    }
}

/// Runs `runs`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if args.filter.has_empty_range() {
        return Err(CliError::usage("--since must be before --until"));
    }
    let cluster = args.connect.or(outer).cluster_for_reading().await?;
    let mut listing = RunListing::default();
    for name in &args.names {
        listing.append(Box::pin(read::named(&cluster, name)).await?);
    }
    if args.names.is_empty() {
        // Neither a filter nor a program can use a summary.
        let is_table = matches!(args.output, None | Some(RunsFormat::Wide));
        let large_arrays = if is_table && args.filter.is_empty() {
            LargeArrays::Summarised
        } else {
            LargeArrays::Listed
        };
        listing = Box::pin(read::namespace(&cluster, large_arrays)).await?;
    }
    listing.filter = args.filter;
    Box::pin(listing.read_items(&cluster)).await?;

    let flags = TableFlags {
        is_wide: matches!(args.output, Some(RunsFormat::Wide)),
        no_headers: args.no_headers,
    };
    match &args.output {
        None | Some(RunsFormat::Wide) => print::table(&listing, flags),
        Some(RunsFormat::Csv) => print::csv(&listing, flags),
        Some(RunsFormat::Items(form)) => print::items(&listing, form),
    }
}

/// Prints the runs of one object.
pub(super) async fn print_table(cluster: &ClusterConnection, work: &WorkRef) -> CliResult {
    let mut listing = Box::pin(read::named(cluster, &work.to_string())).await?;
    Box::pin(listing.read_items(cluster)).await?;
    print::table(&listing, TableFlags::default())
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
    let mut listing = Box::pin(read::object(cluster, &job.to_string(), scope)).await?;
    Box::pin(listing.read_items(cluster)).await?;
    print::table(&listing, TableFlags::default())
}
