//! `stoa queue`: lists the work that waits, in the order in which it is served.

use jiff::Timestamp;
use serde_json::json;
use stoa_why::explain::pool::format_resources;
use stoa_why::{QueueItem, QueueListing};

use super::events::format_age;
use crate::cluster::with_query;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid, OutputFormat};

/// Flags of `queue`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// List the work of all namespaces that you may read
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Only the work of this pool and its descendants
    #[arg(long, value_name = "NAME")]
    pool: Option<String>,
    /// List at most this many rows
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    limit: u16,
    /// Output format: wide, yaml, json or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    /// Do not print the column headings
    #[arg(long)]
    no_headers: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `queue`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if args.output == Some(OutputFormat::Name) {
        return Err(CliError::usage("the queue has no output format name")
            .hint("use wide, yaml, json or jsonpath=TEMPLATE"));
    }
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let namespace = (!args.all_namespaces).then_some(cluster.namespace.as_str());
    let limit = args.limit.to_string();
    let query = [
        ("namespace", namespace.unwrap_or_default()),
        ("pool", args.pool.as_deref().unwrap_or_default()),
        ("limit", &limit),
    ];
    let path = with_query("/apis/stoa.dev/v1/queue", &query);
    let listing = stoa_why::get::<QueueListing>(cluster.client(), &path).await;
    let listing = listing.map_err(|error| cluster.to_cli_error(error))?;
    match &args.output {
        Some(form) if *form != OutputFormat::Wide => form.print(&json!(listing), "")?,
        _ if listing.items.is_empty() => {
            let pool = args.pool.as_ref().map(|name| format!(" for pool {name}"));
            let place = namespace.map(|name| format!(" in namespace {name}"));
            let scope: String = pool.into_iter().chain(place).collect();
            output::note(&format!("No work is waiting{scope}."));
        }
        _ => output::line(&table(&listing, &args))?,
    }
    if listing.omitted > 0 {
        let omitted = listing.omitted;
        output::note(&format!(
            "Not shown: {omitted} more. Use --limit, --pool or -n."
        ));
    }
    output::warn(&listing.notes);
    Ok(())
}

fn table(listing: &QueueListing, args: &Args) -> String {
    let is_wide = args.output.is_some();
    let is_shown = |heading: &str| match heading {
        "NAMESPACE" => args.all_namespaces,
        "FRAMEWORK" | "HELD ON" | "MESSAGE" => is_wide,
        _ => true,
    };
    let mut grid = Grid::default();
    for (index, item) in listing.items.iter().enumerate() {
        let cells = cells(item, listing.time.0, is_wide).into_iter();
        let cells = cells.filter(|(heading, _)| is_shown(heading));
        let cells = cells.map(|(heading, text)| {
            if text.is_empty() {
                (heading.to_owned(), "-".to_owned())
            } else {
                (heading.to_owned(), text)
            }
        });
        let (headings, row) = cells.unzip();
        if index == 0 && !args.no_headers {
            grid.add_row(headings);
        }
        grid.add_row(row);
    }
    grid.render()
}

/// Returns each column's heading, and the item's cell in it.
fn cells(item: &QueueItem, now: Timestamp, is_wide: bool) -> [(&'static str, String); 12] {
    let start = match &item.expected_start {
        None => "unknown".to_owned(),
        Some(at) if is_wide => at.0.to_string(),
        Some(at) if at.0 <= now => "now".to_owned(),
        Some(at) => format!("in {}", format_age(now, at.0)),
    };
    let position = item.position.map(|it| it.to_string());
    let waited = item.since.as_ref().map(|at| format_age(at.0, now));
    [
        ("POSITION", position.unwrap_or_default()),
        ("NAMESPACE", item.namespace.clone()),
        ("NAME", format!("{}/{}", item.kind, item.name)),
        ("POOL", item.pool.clone()),
        ("FRAMEWORK", item.framework.clone()),
        ("COUNT", item.count.to_string()),
        ("REQUEST", format_resources(&item.request)),
        ("WAITED", waited.unwrap_or_default()),
        ("CAUSE", item.cause.clone()),
        ("EXPECTED START", start),
        ("HELD ON", item.held_agents.join(",")),
        ("MESSAGE", item.message.clone()),
    ]
}
