//! Generates the reference of metrics from scrapes of a running cluster.
//!
//! Add a metric that a small cluster does not export to `UNSCRAPED`.

use std::collections::BTreeMap;
use std::fs;

use stoa_harness::cluster::READY_TIMEOUT;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};

use crate::reference::{code, row, table_head};

/// Metrics with labels that are exported only once the cluster has done some work.
const AWAITED: [&str; 5] = [
    "stoa_agent_runs",
    "stoa_store_peer_behind_entries",
    "stoa_store_replicate_seconds",
    "stoa_tasks_ended_total",
    "stoa_tasks_waiting",
];

/// Metrics that a small cluster without root does not export. Their source must agree with them.
struct UnscrapedMetrics {
    source: &'static str,
    prefix: &'static str,
    labels: &'static str,
    names_and_help: &'static [(&'static str, &'static str)],
}

const UNSCRAPED: [UnscrapedMetrics; 6] = [
    UnscrapedMetrics {
        source: "apiserver/src/edge/handlers/metrics.rs",
        prefix: "",
        labels: "level, reason",
        names_and_help: &[(
            "stoa_problems",
            "Objects that `stoa why -A` lists, by level and reason",
        )],
    },
    UnscrapedMetrics {
        source: "agent/src/edge/http/metrics.rs",
        prefix: "stoa_agent_",
        labels: "ingress, namespace, status",
        names_and_help: &[("ingress_requests_total", "Requests that matched an Ingress")],
    },
    UnscrapedMetrics {
        source: "agent/src/edge/http/metrics.rs",
        prefix: "stoa_agent_",
        labels: "ingress, namespace",
        names_and_help: &[(
            "ingress_response_seconds",
            "Time from a request to the start of its response",
        )],
    },
    UnscrapedMetrics {
        source: "agent/src/edge/http/metrics.rs",
        prefix: "stoa_agent_",
        labels: "namespace, resource",
        names_and_help: &[(
            "share_rejections_total",
            "Connections and DNS queries rejected because their namespace had its share",
        )],
    },
    UnscrapedMetrics {
        source: "store/src/edge/metrics.rs",
        prefix: "stoa_store_",
        labels: "outcome",
        names_and_help: &[
            ("checkpoints_total", "Checkpoints, by outcome"),
            (
                "snapshots_sent_total",
                "Snapshots sent to followers, by outcome",
            ),
            (
                "snapshots_installed_total",
                "Snapshots received from a leader for installation, by outcome",
            ),
        ],
    },
    UnscrapedMetrics {
        source: "agent/src/edge/http/metrics.rs",
        prefix: "stoa_agent_service_rules_",
        labels: "",
        names_and_help: &[
            (
                "revision",
                "Revision of EndpointSlices that the nftables rules of Services have reached",
            ),
            (
                "last_change_seconds",
                "Time that the last change of the rules took",
            ),
            ("changes_total", "Changes of the rules"),
            ("failures_total", "Failed attempts to change the rules"),
            (
                "blocked_ports",
                "Addresses and ports of Services that have no rules because the host uses them",
            ),
        ],
    },
];

/// The row of each metric, by name.
type MetricRows = BTreeMap<String, String>;

pub(crate) async fn render() -> TestResult<String> {
    let mut rows = unscraped()?;
    let cluster = TestCluster::start(ClusterConfig::new(2, 1).with_stable_leader()).await?;
    // Ended tasks are counted from the first scrape on.
    wait_for_metrics(&cluster, &["stoa_tasks"], &mut rows).await?;
    let pending = ["run", "-d", "--cpus", "100000", "--", "true"];
    cluster.stoa(&pending).await?.ok()?;
    cluster.stoa(&["run", "--", "true"]).await?.ok()?;
    wait_for_metrics(&cluster, &AWAITED, &mut rows).await?;
    cluster.finish();

    let mut text = String::new();
    for title in ["Server", "Store", "Agent"] {
        text += &format!("\n## {title}\n");
        text += &table_head(&["metric", "type", "labels", "description"]);
        let shown = rows.iter().filter(|(name, _)| section(name) == title);
        text.extend(shown.map(|(_, row)| row.as_str()));
    }
    Ok(text)
}

fn section(name: &str) -> &'static str {
    match name.split('_').nth(1) {
        Some("store") => "Store",
        Some("agent") => "Agent",
        _ => "Server",
    }
}

fn unscraped() -> TestResult<MetricRows> {
    let mut rows = MetricRows::new();
    for group in UNSCRAPED {
        let source = fs::read_to_string(host::repository_root().join(group.source))?;
        for (name, help) in group.names_and_help {
            let counter = name.strip_suffix("_total");
            for text in [
                format!("\"{}", counter.unwrap_or(name)),
                format!("\"{help}\""),
            ] {
                error::ensure(source.contains(&text), || {
                    format!("{} lacks {text}", group.source)
                })?;
            }
            let mut histograms = source.split("add_histogram(").skip(1);
            let is_histogram = histograms.any(|call| call.split('"').nth(1) == Some(*name));
            let name = format!("{}{name}", group.prefix);
            let kind = match counter {
                Some(_) => "counter",
                None if is_histogram => "histogram",
                None => "gauge",
            };
            let line = row(&[&code(&name), kind, &code(group.labels), help]);
            rows.insert(name, line);
        }
    }
    Ok(rows)
}

/// Scrapes every server and the agent until `rows` has these metrics.
async fn wait_for_metrics(
    cluster: &TestCluster,
    names: &[&str],
    rows: &mut MetricRows,
) -> TestResult<()> {
    let clients = cluster.clients().await?;
    wait::until("metrics", READY_TIMEOUT, async || {
        for client in &clients {
            for path in ["/metrics", "/apis/stoa.dev/v1/agents/a1/metrics"] {
                let request = http::Request::get(path).body(Vec::new())?;
                let scrape = client.request_text(request).await?;
                rows.extend(scrape.split("# HELP ").skip(1).filter_map(parse_family));
            }
        }
        let missing = names.iter().find(|name| !rows.contains_key(**name));
        error::ensure(missing.is_none(), || format!("{missing:?} is missing"))
    })
    .await
}

/// Returns the name and row of the metric whose help, type and first sample start this text.
fn parse_family(text: &str) -> Option<(String, String)> {
    let mut lines = text.lines();
    let (family, help) = lines.next()?.split_once(' ')?;
    let kind = lines.next()?.rsplit(' ').next()?;
    let (series, labels) = lines.next()?.split_once(['{', ' '])?;
    let labels = labels.split("\",").filter_map(|pair| pair.split_once('='));
    let labels: Vec<_> = labels.map(|(label, _)| code(label)).collect();
    let name = if kind == "histogram" { family } else { series };
    let line = row(&[
        &code(name),
        kind,
        &labels.join(", "),
        help.trim_end_matches('.'),
    ]);
    Some((name.to_owned(), line))
}
