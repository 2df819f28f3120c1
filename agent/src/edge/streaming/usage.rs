//! Resource usage of the host and its tasks, for `stoa top`.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use stoa_manifests::wire::{AgentUsage, ContainerUsage, TaskUsage};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::kernel::{clock, procs};
use stoa_runtime::edge::process::cgroup;
use stoa_runtime::edge::process::usage::{ProcessTree, cgroup_usage, host_usage};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::StreamingState;
use crate::cpu_average::{CpuHistory, READING_INTERVAL_US};

/// Handles `GET /v1/usage`.
pub(super) async fn handle(
    State(state): State<StreamingState>,
) -> Result<Json<AgentUsage>, (StatusCode, String)> {
    match measure_with(state.data_dir, state.cpu_history).await {
        Ok(usage) => Ok(Json(AgentUsage {
            claims: state.claim_usages.list(),
            ..usage
        })),
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"))),
    }
}

/// Reads the counters regularly, until the history is dropped.
pub(super) async fn keep_history(data_dir: Weak<AgentDataDir>, history: Weak<Mutex<CpuHistory>>) {
    while let Some((data_dir, history)) = data_dir.upgrade().zip(history.upgrade()) {
        let _next_time = measure_with(data_dir, history).await;
        sleep(Duration::from_micros(READING_INTERVAL_US.unsigned_abs())).await;
    }
}

pub(super) async fn measure_with(
    data_dir: Arc<AgentDataDir>,
    history: Arc<Mutex<CpuHistory>>,
) -> io::Result<AgentUsage> {
    let mut history = history.lock_owned().await;
    spawn_blocking(move || measure(&data_dir, &mut history)).await?
}

fn measure(data_dir: &AgentDataDir, history: &mut CpuHistory) -> io::Result<AgentUsage> {
    let mut tasks = Vec::new();
    let mut started_us = Vec::new();
    let mut tree = None;
    for id in data_dir.running_runs()? {
        // Skip runs that are removed during the measurement.
        if let Some(task) = task_usage(data_dir, &id, &mut tree)
            && let Ok(Some(started)) = data_dir.run(&id).started()
        {
            tasks.push(task);
            started_us.push(started.at_us);
        }
    }
    let mut usage = AgentUsage {
        at_us: clock::now_us(),
        host: host_usage(),
        tasks,
        ..AgentUsage::default()
    };
    history.complete(&mut usage, &started_us);
    Ok(usage)
}

/// Returns a run's usage, or `None` if it has exited. The first run without cgroups reads `tree`.
fn task_usage(
    data_dir: &AgentDataDir,
    id: &RunId,
    tree: &mut Option<ProcessTree>,
) -> Option<TaskUsage> {
    let dir = data_dir.run(id);
    if dir.has_exit().ok()? {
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
    Some(if dir.has_plans().ok()? {
        process.pid
    } else {
        process.parent
    })
}
