//! The endpoints and calls of the agent API that only read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use http::StatusCode;
use serde_json::{Value, json};
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM};
use stoa_mesos_listener::text;
use stoa_mesos_types::{amounts, status};
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::kernel::stat_file::{field, read_or_empty};

use super::statistics::ContainerReport;
use super::{AgentView, ApiResult, MesosAgentApi};
use crate::edge::executor::endpoints::{self, json_response};
use crate::executor::{MesosTaskVersion, view};

/// The task states that have a metric.
const COUNTED_STATES: [&str; 9] = [
    "staging", "starting", "running", "killing", "finished", "failed", "killed", "lost", "gone",
];

impl MesosAgentApi {
    /// Handles a GET of an endpoint.
    pub(super) async fn page(&self, view: &AgentView, path: &str) -> ApiResult {
        Ok(json_response(&match path {
            "" | "/health" => return Ok(text(StatusCode::OK, "")),
            "/version" => json!({"version": view::VERSION}),
            "/flags" => json!({"flags": flags(view)}),
            "/state" => {
                let mut state = view::state(&view.agent, &view.objects);
                state["pid"] = format!("slave(1)@{}", self.address).into();
                if let Some(by_role) = &view.client.grant.resources_by_role {
                    view::add_reservations(&mut state, by_role.clone());
                }
                state
            }
            "/monitor/statistics" | "/containers" => json!(self.measure(view).await),
            "/metrics/snapshot" => json!(metrics(view)),
            other => {
                let reason = format!(
                    "unknown endpoint {other}; a Stoa agent serves /api/v1, /state, /containers, \
                     /monitor/statistics, /metrics/snapshot, /flags, /version, /health and /files"
                );
                return Err(text(StatusCode::NOT_FOUND, reason));
            }
        }))
    }

    /// Returns the response to a GET call of the v1 API.
    pub(super) async fn read_call(&self, view: &AgentView, kind: &str) -> ApiResult<Value> {
        let body = match kind {
            "GET_METRICS" => json!({"metrics": name_value_list(metrics(view))}),
            "GET_FLAGS" => json!({"flags": name_value_list(flags(view))}),
            // The servers apply operations, and an agent has no resource providers.
            "GET_OPERATIONS" | "GET_RESOURCE_PROVIDERS" => json!({}),
            "GET_CONTAINERS" => {
                let all = self.measure(view).await;
                json!({"containers": all.iter().map(ContainerReport::to_v1).collect::<Vec<_>>()})
            }
            kind => {
                let response = view::get_response(kind, &view.agent, &view.objects);
                return response.ok_or_else(|| endpoints::unsupported_call(kind));
            }
        };
        Ok(json!({"type": kind, kind.to_ascii_lowercase(): body}))
    }
}

fn name_value_list<T: Into<Value>>(all: BTreeMap<String, T>) -> Vec<Value> {
    let entry = |(name, value): (String, T)| json!({"name": name, "value": value.into()});
    all.into_iter().map(entry).collect()
}

fn flags(view: &AgentView) -> BTreeMap<String, String> {
    BTreeMap::from([
        ("work_dir".to_owned(), view.agent.sandboxes_dir.clone()),
        ("port".to_owned(), view.agent.port.to_string()),
    ])
}

/// Returns the metrics under Mesos's names. They count only the tasks that the client sees.
fn metrics(view: &AgentView) -> BTreeMap<String, f64> {
    let mut all = BTreeMap::new();
    let mut set = |name: &str, value: f64| _ = all.insert(format!("slave/{name}"), value);
    let live = || view.objects.iter().filter(|one| !one.state().is_terminal());
    let offered = view.agent.resources.exact().unwrap_or_default();
    for name in [CPUS, MEM, DISK, GPUS] {
        let total = amounts::to_scalar(name, offered.get(name));
        let used = super::statistics::sum(live(), name);
        set(&format!("{name}_total"), total);
        set(&format!("{name}_used"), used);
        set(
            &format!("{name}_percent"),
            if total > 0.0 { used / total } else { 0.0 },
        );
        for part in ["total", "used", "percent"] {
            set(&format!("{name}_revocable_{part}"), 0.0);
        }
    }
    for state in COUNTED_STATES {
        let name = format!("TASK_{}", state.to_ascii_uppercase());
        let tasks = view
            .objects
            .iter()
            .filter(|one| one.executor_info().is_none());
        let tasks = tasks.filter(|task| status::state(task.state()) == name);
        set(&format!("tasks_{state}"), tasks.count() as f64);
    }
    let executors = |is_counted: fn(&MesosTaskVersion) -> bool| {
        let processes = view.objects.iter().filter(|one| one.owner_key().is_none());
        processes.filter(|one| is_counted(one)).count() as f64
    };
    let ended = executors(|one| one.state().is_terminal());
    let stopping = executors(|one| !one.state().is_terminal() && one.should_stop());
    let starting = executors(|one| !one.has_started() && !one.should_stop());
    set("executors_terminated", ended);
    set("executors_terminating", stopping);
    set("executors_registering", starting);
    set(
        "executors_running",
        executors(|_| true) - ended - stopping - starting,
    );
    let frameworks: BTreeSet<_> = live()
        .map(|one| (one.namespace(), one.framework()))
        .collect();
    set("frameworks_active", frameworks.len() as f64);
    // A server has just reviewed this request.
    set("registered", 1.0);
    set(
        "uptime_secs",
        clock::now_us() as f64 / 1e6 - view.agent.started_s as f64,
    );
    if view.client.grant.sees_agent {
        all.extend(host_metrics());
    }
    all
}

fn host_metrics() -> impl Iterator<Item = (String, f64)> {
    let [load, memory] =
        ["/proc/loadavg", "/proc/meminfo"].map(|path| read_or_empty(Path::new(path)));
    let load = |index: usize| load.split_whitespace().nth(index)?.parse().ok();
    let bytes = |name: &str| field(&memory, name).map(|kib| (kib << 10) as f64);
    let cpus = std::thread::available_parallelism().ok();
    let all = [
        ("load_1min", load(0)),
        ("load_5min", load(1)),
        ("load_15min", load(2)),
        ("cpus_total", cpus.map(|count| count.get() as f64)),
        ("mem_total_bytes", bytes("MemTotal:")),
        ("mem_free_bytes", bytes("MemFree:")),
    ];
    all.into_iter()
        .filter_map(|(name, value)| Some((format!("system/{name}"), value?)))
}
