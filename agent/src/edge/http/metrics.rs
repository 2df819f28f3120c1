//! The agent's `/metrics` endpoint: runs, disk space, certificate expiry, and the server in use.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use stoa_client::SharedServerList;
use stoa_client::clock::Validity;
use stoa_manifests::wire::KnownRun;
use stoa_network::edge::service_table::ServiceTableStats;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::disk_space;
use tokio::sync::{mpsc, oneshot};

use super::probe_counts::ProbeCounts;
use crate::edge::service_network::ServiceNetwork;
use crate::edge::sync::inventory::RunListQuery;
use crate::edge::volume::ClaimUsages;
use crate::metrics_page::MetricsPage;
use crate::pod_stats::HELP;

/// Content type of the text format that all Prometheus versions support.
pub(crate) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Maximum time to wait for the agent's main loop to return the list of runs.
const LIST_RUNS_TIMEOUT: Duration = Duration::from_secs(5);

/// The sources of the agent's metrics.
#[derive(Clone, Debug)]
pub(crate) struct AgentMetricsState {
    pub(crate) data_dir: Arc<AgentDataDir>,
    pub(crate) servers: SharedServerList,
    /// Channel for requesting the list of runs from the main loop.
    pub(crate) run_queries: mpsc::Sender<RunListQuery>,
    pub(crate) services: Arc<ServiceNetwork>,
    pub(crate) probe_counts: Arc<ProbeCounts>,
    pub(crate) claim_usages: Arc<ClaimUsages>,
}

/// Returns the router for `/metrics`, `/metrics/probes` and `/metrics/slis`.
pub(crate) fn router(state: AgentMetricsState) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/metrics/probes", get(probes))
        .route("/metrics/slis", get(health_checks))
        .with_state(state)
}

async fn probes(State(state): State<AgentMetricsState>) -> impl IntoResponse {
    (
        [(header::CONTENT_TYPE, MEDIA_TYPE)],
        state.probe_counts.metrics(),
    )
}

/// A kubelet calls its main loop `syncloop`.
async fn health_checks(State(state): State<AgentMetricsState>) -> impl IntoResponse {
    let mut page = MetricsPage::default();
    let responds = list_runs(&state.run_queries).await.is_some();
    let labels = [("name", "syncloop"), ("type", "healthz")];
    page.add("kubernetes_healthcheck", HELP, &labels, u8::from(responds));
    ([(header::CONTENT_TYPE, MEDIA_TYPE)], page.into_text())
}

async fn metrics(State(state): State<AgentMetricsState>) -> impl IntoResponse {
    let mut page = MetricsPage::with_prefix("stoa_agent_");
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    page.add("build_info", "The version of this agent", &version, 1);
    if let Some(runs) = list_runs(&state.run_queries).await {
        let help = "Runs known to this agent, including finished ones";
        for (run_state, count) in count_by_state(&runs) {
            page.add("runs", help, &[("state", run_state)], count);
        }
    }
    if let Ok(disk) = disk_space::measure(state.data_dir.root()) {
        let help = "Size of the file system that holds the sandboxes";
        page.add("disk_size_bytes", help, &[], disk.bytes);
        let help = "Free space available to the agent on the file system that holds the sandboxes";
        page.add("disk_free_bytes", help, &[], disk.free_bytes);
    }
    if let Some(ends_s) = certificate_expiry_s(&state.data_dir.pki().join("agent.crt")) {
        let help = "Expiry time of the agent's certificate, in seconds since the Unix epoch";
        page.add("certificate_expiry_timestamp_seconds", help, &[], ends_s);
    }
    let used = state.servers.current();
    let help = "The server that the agent is connected to";
    page.add("server_info", help, &[("server", used.url.as_str())], 1);
    let help = "Number of times the agent switched to another server";
    page.add("server_changes_total", help, &[], used.generation);
    if let Some(stats) = state.services.stats() {
        add_service_rules(&mut page, stats);
    }
    add_share_rejections(&mut page, &state.services);
    add_ingress_requests(&mut page, &state.services);
    let text = page.into_text() + &state.claim_usages.metrics();
    ([(header::CONTENT_TYPE, MEDIA_TYPE)], text)
}

fn add_share_rejections(page: &mut MetricsPage, services: &ServiceNetwork) {
    let help = "Connections and DNS queries rejected because their namespace had its share";
    for ((resource, namespace), count) in services.routes.share_rejections() {
        let labels = [("namespace", &*namespace), ("resource", &*resource)];
        page.add("share_rejections_total", help, &labels, count);
    }
}

fn add_ingress_requests(page: &mut MetricsPage, services: &ServiceNetwork) {
    let ingresses = services.routes.ingress_stats();
    if ingresses.iter().all(|(_, stats)| stats.responses == [0; 5]) {
        return;
    }
    for ((namespace, name), stats) in ingresses {
        let labels = [("namespace", &*namespace), ("ingress", &*name)];
        let help = "Requests that matched an Ingress";
        for (class, count) in (1..).zip(stats.responses).filter(|(_, count)| *count > 0) {
            let status = format!("{class}xx");
            let labels = [labels[0], labels[1], ("status", &*status)];
            page.add("ingress_requests_total", help, &labels, count);
        }
        let help = "Time from a request to the start of its response";
        let bounds = stoa_services::DURATION_BUCKETS_MS.map(|ms| ms as f64 / 1e3);
        page.add_histogram(
            "ingress_response_seconds",
            help,
            &labels,
            bounds.into_iter().zip(stats.durations),
            stats.total_us as f64 / 1e6,
            stats.responses.iter().sum(),
        );
    }
}

fn add_service_rules(page: &mut MetricsPage, stats: ServiceTableStats) {
    let mut add = |name: &str, help: &str, value: &dyn Display| {
        page.add(&format!("service_rules_{name}"), help, &[], value);
    };
    let help = "Revision of EndpointSlices that the nftables rules of Services have reached";
    add("revision", help, &stats.revision);
    let help = "Time that the last change of the rules took";
    add(
        "last_change_seconds",
        help,
        &stats.last_change.as_secs_f64(),
    );
    add("changes_total", "Changes of the rules", &stats.changes);
    let help = "Failed attempts to change the rules";
    add("failures_total", help, &stats.failures);
    let help = "Addresses and ports of Services that have no rules because the host uses them";
    add("blocked_ports", help, &stats.blocked_ports);
}

/// Returns all runs, or `None` if the agent is shutting down.
async fn list_runs(run_queries: &mpsc::Sender<RunListQuery>) -> Option<Vec<KnownRun>> {
    let (reply, runs) = oneshot::channel();
    let query = async {
        run_queries.send(RunListQuery::Runs(reply)).await.ok()?;
        runs.await.ok()
    };
    tokio::time::timeout(LIST_RUNS_TIMEOUT, query)
        .await
        .ok()
        .flatten()
}

fn count_by_state(runs: &[KnownRun]) -> [(&'static str, u64); 3] {
    let count =
        |wanted: fn(&KnownRun) -> bool| runs.iter().filter(|run| wanted(run)).count() as u64;
    [
        (
            "starting",
            count(|run| !run.is_over && run.started_us.is_none()),
        ),
        (
            "running",
            count(|run| !run.is_over && run.started_us.is_some()),
        ),
        ("ended", count(|run| run.is_over)),
    ]
}

fn certificate_expiry_s(path: &Path) -> Option<u64> {
    let certificate = CertificateDer::from_pem_file(path).ok()?;
    u64::try_from(Validity::from_certificate(&certificate)?.not_after_s).ok()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::{Request, StatusCode};
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn metrics_cover_runs_disk_and_server() {
        let root = tempfile::tempdir().unwrap();
        let (run_queries, mut requested) = mpsc::channel::<RunListQuery>(1);
        let router = router(AgentMetricsState {
            data_dir: Arc::new(AgentDataDir::open(root.path()).unwrap()),
            servers: SharedServerList::new("a1", &["https://s1:7443".to_owned()]),
            run_queries,
            services: Arc::default(),
            claim_usages: Arc::default(),
            probe_counts: Arc::default(),
        });
        let known = |is_over, started_us| KnownRun {
            is_over,
            started_us,
            ..KnownRun::default()
        };
        let runs = vec![
            known(false, Some(1)),
            known(true, Some(1)),
            known(true, None),
        ];
        tokio::spawn(async move {
            let Some(RunListQuery::Runs(reply)) = requested.recv().await else {
                panic!("the agent must go on as before");
            };
            reply.send(runs).unwrap();
        });
        let request = Request::get("/metrics").body(Body::empty()).unwrap();
        let response = router.oneshot(request).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let text = response.into_body().collect().await.unwrap().to_bytes();
        let text = String::from_utf8(text.to_vec()).unwrap();
        for line in [
            "# TYPE stoa_agent_runs gauge",
            "stoa_agent_runs{state=\"starting\"} 0",
            "stoa_agent_runs{state=\"running\"} 1",
            "stoa_agent_runs{state=\"ended\"} 2",
            "stoa_agent_server_info{server=\"https://s1:7443\"} 1",
            "stoa_agent_server_changes_total 0",
        ] {
            assert!(text.lines().any(|it| it == line), "{line}\n{text}");
        }
        assert!(text.contains("\nstoa_agent_disk_free_bytes "), "{text}");
    }
}
