//! Resource usage of the host and its tasks, for `stoa top`.

use std::fs;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use manifests::wire::{AgentUsage, ContainerUsage, TaskUsage};
use runtime::RunId;
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::kernel::clock;
use runtime::edge::process::cgroup;
use runtime::edge::process::usage::{cgroup_usage, host_usage};
use tokio::task::spawn_blocking;

use super::StreamingState;

/// Handles `GET /v1/usage`.
pub(super) async fn handle(
    State(state): State<StreamingState>,
) -> Result<Json<AgentUsage>, (StatusCode, String)> {
    let guard = Arc::clone(&state.usage_lock).lock_owned().await;
    let measured = spawn_blocking(move || {
        let _guard = guard;
        measure(&state.data_dir)
    });
    let measured = measured.await;
    let failed = |error: String| (StatusCode::INTERNAL_SERVER_ERROR, error + "\n");
    let usage = measured.map_err(|error| failed(error.to_string()))?;
    usage.map(Json).map_err(|error| failed(error.to_string()))
}

fn measure(data_dir: &AgentDataDir) -> std::io::Result<AgentUsage> {
    let mut tasks = Vec::new();
    for entry in fs::read_dir(data_dir.root().join("tasks"))? {
        let name = entry?.file_name();
        let id = name.to_str().and_then(|name| name.parse::<RunId>().ok());
        // Skip runs that exit during the measurement.
        tasks.extend(id.and_then(|id| task_usage(data_dir, &id)));
    }
    Ok(AgentUsage {
        at_us: clock::now_us(),
        host: host_usage(),
        tasks,
        ..AgentUsage::default()
    })
}

/// Returns a run's usage, or `None` if it is not running.
fn task_usage(data_dir: &AgentDataDir, id: &RunId) -> Option<TaskUsage> {
    let dir = data_dir.run(id);
    if dir.path().join("exit").exists() || !dir.path().join("pid").exists() {
        return None;
    }
    let spec = dir.spec().ok()??;
    let containers = cgroup::container::list(&spec.cgroups).into_iter();
    let containers = containers.map(|(name, cgroups)| ContainerUsage {
        name,
        usage: cgroup_usage(&cgroups),
    });
    Some(TaskUsage {
        containers: containers.collect(),
        usage: cgroup_usage(&spec.cgroups),
        namespace: spec.namespace,
        name: spec.name,
        attempt: id.attempt(),
    })
}
