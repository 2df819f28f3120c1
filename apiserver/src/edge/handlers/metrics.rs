//! `/metrics`: metrics of the store, the API, the cluster's agents and tasks, and this process.

mod text_format;

use std::path::Path;

use axum::extract::State;
use axum::response::Response;
use http::{HeaderMap, header};
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use stoa_client::clock::Validity;

use super::{explanations, server_load};
use crate::edge::context::ApiContext;
use crate::edge::extract::ApiState;
use crate::edge::problem_counts::ProblemCount;
use crate::edge::process_stats::{self, ProcessStats};
use crate::edge::transport::negotiate::header_text;
use crate::edge::transport::response;

/// Prometheus' first choice. A client that does not request it gets the text format.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The certificates whose expiry is exported: files in the data directory's `pki` directory. A
/// renewal replaces the file.
const CERTIFICATES: [&str; 3] = ["ca", "server", "admin"];

/// `GET /metrics`.
pub(crate) async fn metrics(State(context): ApiState, headers: HeaderMap) -> Response {
    let counts = &context.metrics;
    counts.cluster.ready().await;
    let mut registry = Registry::default();
    register_problems(explanations::problem_counts(&context).await, &mut registry);
    context.store().register(&mut registry);
    register(&context, &mut registry);
    context.snapshots.register(&mut registry);
    counts.requests.register(&mut registry);
    counts.cluster.register(&mut registry);
    register_data_dir(&counts.data_dir, &mut registry);
    // Only Linux has these.
    if let Some(process) = process_stats::read() {
        register_process(&process, &mut registry);
    }
    let accept = header_text(&headers, header::ACCEPT).unwrap_or_default();
    let mut shown = String::new();
    match text::encode(&mut shown, &registry) {
        Ok(()) if accept.contains("application/openmetrics-text") => {
            response::bytes(200, OPEN_METRICS, shown)
        }
        Ok(()) => response::bytes(
            200,
            text_format::MEDIA_TYPE,
            text_format::from_open_metrics(&shown),
        ),
        Err(error) => response::text(500, error.to_string()),
    }
}

fn register(context: &ApiContext, to: &mut Registry) {
    let version = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
    to.register("stoa_build", "The version of this server", version);
    let help = "1 while this server is the leader and all its controllers run";
    let running = u64::from(context.controllers.are_running());
    to.register("stoa_controllers_running", help, ConstGauge::new(running));
    let help = "Watches open at this server";
    let watchers = context.hub.watchers() as u64;
    to.register("stoa_watchers", help, ConstGauge::new(watchers));
    let help = "Requests in flight, excluding watches and logs";
    let (working, waiting) = context.flows.request_counts();
    to.register(
        "stoa_requests_in_work",
        help,
        ConstGauge::new(working as u64),
    );
    let help = "Requests waiting in the fair queue";
    to.register(
        "stoa_requests_waiting",
        help,
        ConstGauge::new(waiting as u64),
    );
    let help = "Users that overload this server; `stoa top clients` names them";
    let overloading = server_load::local(context).overloading().count() as u64;
    to.register(
        "stoa_clients_overloading",
        help,
        ConstGauge::new(overloading),
    );
    if let Some(audit) = &context.audit {
        let help = "Audit records that could not be written";
        to.register("stoa_audit_lost", help, ConstCounter::new(audit.lost()));
    }
}

fn register_problems(counts: Vec<ProblemCount>, to: &mut Registry) {
    let problems = Family::<[(&'static str, String); 2], Gauge>::default();
    for ProblemCount {
        level,
        reason,
        count,
    } in counts
    {
        let labels = [("level", level), ("reason", reason)];
        problems.get_or_create(&labels).set(count.cast_signed());
    }
    let help = "Objects that `stoa why -A` lists, by level and reason";
    to.register("stoa_problems", help, problems);
}

/// Registers the metrics for the data directory's disk and certificates.
fn register_data_dir(data_dir: &Path, to: &mut Registry) {
    if let Some(disk) = process_stats::disk_space(data_dir) {
        let help = "Size of the file system that holds the data directory";
        to.register("stoa_disk_size_bytes", help, ConstGauge::new(disk.bytes));
        let help = "Free space on that file system available to this server";
        to.register(
            "stoa_disk_free_bytes",
            help,
            ConstGauge::new(disk.free_bytes),
        );
    }
    let expiries = Family::<[(&'static str, &'static str); 1], Gauge>::default();
    for name in CERTIFICATES {
        let path = data_dir.join("pki").join(name).with_extension("crt");
        let certificate = CertificateDer::from_pem_file(path).ok();
        if let Some(validity) = certificate.and_then(|it| Validity::from_certificate(&it)) {
            expiries
                .get_or_create(&[("certificate", name)])
                .set(validity.not_after_s);
        }
    }
    let help = "Expiry time of a certificate of this server, in seconds since the Unix epoch";
    to.register("stoa_certificate_expiry_timestamp_seconds", help, expiries);
}

/// Registers the process metrics under their standard Prometheus names.
fn register_process(process: &ProcessStats, to: &mut Registry) {
    let to = to.sub_registry_with_prefix("process");
    let help = "Resident memory";
    let resident = process.resident_bytes;
    to.register("resident_memory_bytes", help, ConstGauge::new(resident));
    let help = "Virtual memory";
    let mapped = process.virtual_bytes;
    to.register("virtual_memory_bytes", help, ConstGauge::new(mapped));
    let help = "CPU time, user and system";
    to.register("cpu_seconds", help, ConstCounter::new(process.cpu_s));
    let help = "Open file descriptors";
    to.register("open_fds", help, ConstGauge::new(process.open_fds));
    let help = "Maximum number of open file descriptors";
    to.register("max_fds", help, ConstGauge::new(process.max_fds));
    to.register("threads", "Threads", ConstGauge::new(process.threads));
    let help = "Start time of the process, in seconds since the Unix epoch";
    to.register("start_time_seconds", help, ConstGauge::new(process.start_s));
}
