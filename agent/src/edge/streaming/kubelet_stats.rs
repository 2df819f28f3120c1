//! Measures the Pods for the kubelet's pages of metrics.

use std::io;
use std::path::{Path, PathBuf};

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use jiff::Timestamp;
use stoa_manifests::wire::{AgentUsage, ResourceUsageSample, TaskUsage};
use stoa_runtime::RunId;
use stoa_runtime::container_spec::NetworkMode;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::disk_space;
use stoa_runtime::edge::files::output::instances::LogInstances;
use stoa_runtime::edge::kernel::stat_file::{field, read_or_empty};
use stoa_runtime::edge::process::cgroup;
use tokio::task::spawn_blocking;

use super::{StreamingState, usage};
use crate::edge::http::metrics::MEDIA_TYPE;
use crate::lifecycle::status::container_id;
use crate::pod_stats::{CgroupStats, ContainerStats, NodeStats, PodStats};

/// Returns the routes of the pages.
pub(super) fn router(node: &str) -> Router<StreamingState> {
    let page = |render: fn(&NodeStats) -> Response| {
        let node = node.to_owned();
        get(move |State(state)| handle(state, node, render))
    };
    Router::new()
        .route(
            "/metrics/cadvisor",
            page(|stats| ([(header::CONTENT_TYPE, MEDIA_TYPE)], stats.cadvisor()).into_response()),
        )
        .route(
            "/metrics/resource",
            page(|stats| {
                (
                    [(header::CONTENT_TYPE, MEDIA_TYPE)],
                    stats.resource_metrics(),
                )
                    .into_response()
            }),
        )
        .route(
            "/stats/summary",
            page(|stats| Json(stats.summary()).into_response()),
        )
}

async fn handle(
    state: StreamingState,
    node: String,
    render: fn(&NodeStats) -> Response,
) -> Response {
    let rendered = async {
        let usage = usage::measure_with(state.data_dir.clone(), state.cpu_history).await?;
        spawn_blocking(move || measure(&state.data_dir, &usage, node).map(|stats| render(&stats)))
            .await?
    };
    rendered.await.unwrap_or_else(|error| {
        (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response()
    })
}

fn measure(data_dir: &AgentDataDir, usage: &AgentUsage, name: String) -> io::Result<NodeStats> {
    let disk = disk_space::measure(data_dir.root())?;
    let runs = data_dir.running_runs()?;
    let memory = read_or_empty(Path::new("/proc/meminfo"));
    let bytes = |name| field(&memory, name).unwrap_or(0) << 10;
    Ok(NodeStats {
        name,
        time: Timestamp::from_microsecond(usage.at_us).unwrap_or_default(),
        cores: std::thread::available_parallelism().map_or(0, |count| count.get() as u64),
        memory_bytes: bytes("MemTotal:"),
        disk: (disk.bytes, disk.free_bytes),
        host: CgroupStats {
            memory_usage_bytes: Some(bytes("MemTotal:").saturating_sub(bytes("MemFree:"))),
            stat: format!("anon {}", bytes("AnonPages:")),
            ..cgroup_stats(&usage.host, &[])
        },
        pods: runs
            .iter()
            .filter_map(|id| pod_stats(data_dir, id, &usage.tasks))
            .collect(),
    })
}

fn pod_stats(data_dir: &AgentDataDir, id: &RunId, tasks: &[TaskUsage]) -> Option<PodStats> {
    let dir = data_dir.run(id);
    let spec = dir.spec().ok()??;
    let pod = spec.container_spec.as_ref()?;
    let uid = pod.pod.as_ref()?.uid.clone();
    let task = tasks.iter().find(|it| {
        (&it.namespace, &it.name, it.attempt) == (&spec.namespace, &spec.name, id.attempt())
    })?;
    let cgroups = cgroup::container::list(&spec.cgroups);
    let mut pid = None;
    let containers = task.containers.iter().filter_map(|container| {
        let name = &container.name;
        let own = cgroups.get(&container.name)?;
        let instance = LogInstances::new(dir.path(), name)
            .read()
            .ok()?
            .pop()
            .filter(|it| it.end.is_none())?;
        pid = pid.or_else(|| cgroup::pids(own.first()?).first().copied());
        let image = pod
            .containers
            .iter()
            .find(|it| it.spec.name == *name)
            .and_then(|it| it.spec.image.clone());
        Some(ContainerStats {
            name: name.clone(),
            id: container_id(&uid, name, instance.number),
            // Dashboards drop the series without an image, which those of a `process` Pod would be.
            image: image.unwrap_or_else(|| "process".to_owned()),
            started: to_timestamp(dir.process_record(name).ok()??.started_us?),
            cgroup: cgroup_stats(&container.usage, own),
        })
    });
    let containers = containers.collect();
    let interfaces = if pod.network == NetworkMode::Host {
        None
    } else {
        pid.map(|pid| format!("/proc/{pid}/net/dev"))
    };
    Some(PodStats {
        started: to_timestamp(dir.started().ok()??.at_us),
        cgroup: cgroup_stats(&task.usage, &spec.cgroups),
        interfaces: interfaces
            .map(|path| read_or_empty(Path::new(&path)))
            .unwrap_or_default(),
        namespace: spec.namespace,
        name: spec.name,
        uid,
        containers,
    })
}

fn cgroup_stats(usage: &ResourceUsageSample, cgroups: &[PathBuf]) -> CgroupStats {
    let read = |files: &[&str]| -> String {
        let paths = cgroups
            .iter()
            .flat_map(|group| files.iter().map(|file| group.join(file)));
        paths.map(|path| read_or_empty(&path)).collect()
    };
    CgroupStats {
        nano_cores: usage.average.as_ref().map(|it| it.nanocores),
        usage: *usage,
        memory_usage_bytes: read(&["memory.current", "memory.usage_in_bytes"])
            .lines()
            .find_map(|it| it.parse().ok()),
        stat: read(&["cpu.stat", "memory.stat"]),
    }
}

fn to_timestamp(unix_us: i64) -> Timestamp {
    Timestamp::from_microsecond(unix_us).unwrap_or_default()
}
