//! `stoa top --since`: the usage history, as charts, as a table, as JSON or as CSV.

use clap::ValueEnum;
use stoa_manifests::codec;
use stoa_usage_history::{UsageHistory, UsageQuantities, UsageSeries};

use super::{TopKind, TopSortOrder, chart, format_size, report};
use crate::cluster::{CliRequest, ClusterConnection, path_segment, with_query};
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid};

/// Columns of a chart. With its axis, it fits 80.
const CHART_POINTS: &str = "66";

/// Columns of a sparkline in a table.
const SPARKLINE_POINTS: &str = "20";

/// Flags of `top` for the history.
#[derive(Debug, clap::Args)]
#[group(id = "history")]
pub(super) struct Args {
    /// With --since: draw the charts of this task, user, agent or pool, even if it was deleted
    #[arg(requires = "since", conflicts_with = "all_namespaces")]
    name: Option<String>,
    /// Show the history from this time: 2h (ago), 2026-12-01 (UTC) or 2026-12-01T08:00:00+01:00
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// End of the history, which is not included [default: now]
    #[arg(long, value_name = "TIME", requires = "since")]
    until: Option<String>,
    /// With --since: print every point (json), or the totals for a bill (csv)
    #[arg(short, long, value_name = "FORMAT", requires = "since")]
    output: Option<HistoryFormat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum HistoryFormat {
    Json,
    Csv,
}

impl Args {
    pub(super) fn is_requested(&self) -> bool {
        self.since.is_some()
    }
}

/// Prints the history.
pub(super) async fn print(args: &super::Args, cluster: &ClusterConnection) -> CliResult {
    let mut history = fetch(args, cluster).await?;
    let mut series = std::mem::take(&mut history.series);
    let average = |one: &UsageSeries| averages(args.of, &history, one);
    let rank = |one: &UsageSeries| match args.sort_by {
        TopSortOrder::Name => 0.0,
        TopSortOrder::Cpu => average(one).cpu_used.unwrap_or_default(),
        TopSortOrder::Memory => average(one).memory_used.unwrap_or_default(),
    };
    series.sort_by(|one, other| rank(other).total_cmp(&rank(one)));
    history.series = series;
    output::warn(&history.warnings);
    // Less than a thousandth is no more than a restart of the server.
    if history.coverage < 0.999 && history.until > history.since {
        let server = &history.server;
        let percent = (history.coverage * 1e3).floor() / 10.0;
        let part = if percent == 0.0 && history.coverage > 0.0 {
            "less than 0.1%".to_owned()
        } else {
            format!("{percent}%")
        };
        output::warn(&[format!("server {server} has recorded {part} of this time")]);
    }
    if history.series.is_empty()
        && let Some(name) = &args.history.name
    {
        let error = CliError::new(format!("no usage of {name:?} was recorded in this time"));
        return Err(error.hint("without the name, this command lists all that was recorded"));
    }
    match (args.history.output, &args.history.name) {
        (Some(HistoryFormat::Json), _) => {
            output::raw_line(&serde_json::to_string_pretty(&history).map_err(decode_error)?)
        }
        (Some(HistoryFormat::Csv), _) => output::csv::print(report::records(args.of, &history)),
        (None, Some(_)) => {
            let charts = history
                .series
                .iter()
                .map(|one| chart::charts(&history, one));
            output::line(&charts.collect::<Vec<_>>().join("\n\n"))
        }
        (None, None) if args.of == TopKind::Users => output::line(&report::user_table(&history)),
        (None, None) => output::line(&table(args, &history)),
    }
}

async fn fetch(args: &super::Args, cluster: &ClusterConnection) -> CliResult<UsageHistory> {
    let namespace = path_segment(&cluster.namespace);
    let route = match args.of {
        TopKind::Agents => "usage/agents".to_owned(),
        TopKind::Pools => "usage/pools".to_owned(),
        TopKind::Tasks if args.all_namespaces => "usage/tasks".to_owned(),
        TopKind::Tasks => format!("namespaces/{namespace}/usage/tasks"),
        TopKind::Users if args.all_namespaces || reads_all_users(args, cluster).await => {
            "usage/users".to_owned()
        }
        TopKind::Users => format!("namespaces/{namespace}/usage/users"),
        TopKind::Gpus | TopKind::Frameworks | TopKind::Clients | TopKind::Namespaces => {
            let kind = format!("{:?}", args.of).to_lowercase();
            let error = CliError::usage(format!("{kind} have no usage history"));
            return Err(error.hint("use --since with tasks, users, agents or pools"));
        }
    };
    fetch_pages(&args.history, cluster, &route).await
}

/// A bill of only the default namespace would look whole. So without `-n` it has all namespaces, unless
/// the user may not read them, as a tenant may not.
async fn reads_all_users(args: &super::Args, cluster: &ClusterConnection) -> bool {
    if args.connect.namespace.is_some() || args.history.name.is_some() {
        return false;
    }
    let request = CliRequest::get("/apis/stoa.dev/v1/usage/users?since=1m&limit=1");
    let response = cluster.send(request).await;
    !response.is_err_and(|error| error.code() == Some(403))
}

/// Returns all pages as one.
async fn fetch_pages(
    flags: &Args,
    cluster: &ClusterConnection,
    route: &str,
) -> CliResult<UsageHistory> {
    let points = match (flags.output, &flags.name) {
        (Some(HistoryFormat::Json), _) => None,
        (Some(HistoryFormat::Csv), _) => Some("1"),
        (None, Some(_)) => Some(CHART_POINTS),
        (None, None) => Some(SPARKLINE_POINTS),
    };
    let mut all = UsageHistory::default();
    loop {
        let pairs = [
            ("name", flags.name.as_deref()),
            ("since", flags.since.as_deref()),
            ("until", flags.until.as_deref()),
            ("points", points),
            ("continue", all.resume.as_deref()),
        ];
        let pairs: Vec<_> = pairs
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
            .collect();
        let path = with_query(&format!("/apis/stoa.dev/v1/{route}"), &pairs);
        let page = cluster.fetch(CliRequest::get(path)).await?;
        let mut page: UsageHistory = codec::from_value(&page).map_err(decode_error)?;
        if all.resume.is_some() && all.server != page.server {
            let error = CliError::new("two servers have responded, and each has its own history");
            return Err(error.hint("name one of them with --server"));
        }
        all.series.append(&mut page.series);
        all = UsageHistory {
            series: all.series,
            ..page
        };
        if all.resume.is_none() {
            return Ok(all);
        }
    }
}

fn decode_error(error: serde_json::Error) -> CliError {
    CliError::new("cannot decode the server's response").with_cause(error)
}

/// Returns the averages over the whole range, in the way in which the server computes each point.
fn averages(
    of: TopKind,
    history: &UsageHistory,
    series: &UsageSeries,
) -> UsageQuantities<Option<f64>> {
    let recorded_s = history.coverage * (history.until - history.since) as f64;
    let sum = &series.sum;
    let totals = &series.sum.totals;
    let over = |total: f64, own_s: f64| {
        (own_s > 0.0).then(|| {
            total
                / if matches!(of, TopKind::Pools | TopKind::Users) {
                    recorded_s
                } else {
                    own_s
                }
        })
    };
    UsageQuantities {
        cpu_used: over(totals.cpu_used, sum.measured_seconds),
        memory_used: over(totals.memory_used, sum.measured_seconds),
        cpu_allocated: over(totals.cpu_allocated, sum.active_seconds),
        memory_allocated: over(totals.memory_allocated, sum.active_seconds),
        ..UsageQuantities::default()
    }
}

fn table(args: &super::Args, history: &UsageHistory) -> String {
    let skipped = usize::from(!(args.of == TopKind::Tasks && args.all_namespaces));
    let headings = [
        "NAMESPACE",
        "NAME",
        "CPU",
        "ALLOCATED",
        "HISTORY",
        "MEMORY",
        "ALLOCATED",
        "HISTORY",
    ];
    let mut grid = Grid::new(&headings[skipped..]);
    let cell = |value: Option<f64>, format: fn(f64) -> String| value.map_or("-".to_owned(), format);
    for series in &history.series {
        let average = averages(args.of, history, series);
        let points = &series.points;
        let cells = [
            series.namespace.clone().unwrap_or_default(),
            series.name.clone(),
            cell(average.cpu_used, format_cores),
            cell(average.cpu_allocated, format_cores),
            chart::sparkline(&points.cpu_used, &points.cpu_allocated),
            cell(average.memory_used, format_bytes),
            cell(average.memory_allocated, format_bytes),
            chart::sparkline(&points.memory_used, &points.memory_allocated),
        ];
        grid.add_row(cells[skipped..].to_vec());
    }
    grid.render()
}

pub(super) fn format_cores(cores: f64) -> String {
    format!("{:.0}m", cores * 1e3)
}

pub(super) fn format_bytes(bytes: f64) -> String {
    format_size(bytes.round() as u64)
}
