//! Resource usage of the host and its tasks, for `stoa top`.

use std::fs;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use manifests::wire::{AgentUsage, ContainerUsage, TaskUsage};
use runtime::RunId;
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::files::run::RunDir;
use runtime::edge::kernel::{clock, procs};
use runtime::edge::process::cgroup;
use runtime::edge::process::usage::{ProcessTree, cgroup_usage, host_usage};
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
    let (mut tasks, mut tree) = (Vec::new(), None);
    for entry in fs::read_dir(data_dir.root().join("tasks"))? {
        let name = entry?.file_name();
        let id = name.to_str().and_then(|name| name.parse::<RunId>().ok());
        // Skip runs that exit during the measurement.
        tasks.extend(id.and_then(|id| task_usage(data_dir, &id, &mut tree)));
    }
    Ok(AgentUsage {
        at_us: clock::now_us(),
        host: host_usage(),
        tasks,
        ..AgentUsage::default()
    })
}

/// Returns a run's usage, or `None` if it is not running. The first run without cgroups reads `tree`.
fn task_usage(
    data_dir: &AgentDataDir,
    id: &RunId,
    tree: &mut Option<ProcessTree>,
) -> Option<TaskUsage> {
    let dir = data_dir.run(id);
    if dir.path().join("exit").exists() || !dir.path().join("pid").exists() {
        return None;
    }
    let spec = dir.spec().ok()??;
    let usage = if spec.cgroups.is_empty() {
        tree.get_or_insert_with(ProcessTree::read)
            .usage_below(supervisor(&dir)?)
    } else {
        cgroup_usage(&spec.cgroups)
    };
    let containers = cgroup::container::list(&spec.cgroups).into_iter();
    let containers = containers.map(|(name, cgroups)| ContainerUsage {
        name,
        usage: cgroup_usage(&cgroups),
    });
    Some(TaskUsage {
        containers: containers.collect(),
        usage,
        namespace: spec.namespace,
        name: spec.name,
        attempt: id.attempt(),
    })
}

/// Returns the PID of a run's supervisor. It is a subreaper, so all processes of the run are below it.
fn supervisor(dir: &RunDir) -> Option<i32> {
    let started = dir.started().ok()??;
    let process = procs::stat(started.pid)
        .ok()
        .filter(|found| found.start_ticks == started.ticks)?;
    // A plain command records its own PID.
    Some(if dir.has_plans() {
        process.pid
    } else {
        process.parent
    })
}
