//! The resource usage of containers, as Mesos's `ResourceStatistics`.

use std::cell::LazyCell;
use std::ops::Add;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};
use stoa_manifests::resources::{CPUS, MEM};
use stoa_mesos_types::amounts;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::stat_file::{field, read_or_empty};
use stoa_runtime::edge::kernel::{clock, procs};
use stoa_runtime::edge::process::cgroup;
use tokio::task::spawn_blocking;

use super::{AgentView, MesosAgentApi};
use crate::executor::MesosTaskVersion;

/// Clock ticks per second in `/proc` and cgroup v1.
const TICKS_PER_S: f64 = 100.0;

/// An entry of `/monitor/statistics` and `/containers`.
#[derive(Debug, Serialize)]
pub(super) struct ContainerReport {
    framework_id: String,
    executor_id: String,
    executor_name: String,
    source: String,
    container_id: String,
    statistics: ContainerStatistics,
}

/// `ResourceStatistics`. What the host does not measure is omitted.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct ContainerStatistics {
    timestamp: f64,
    cpus_limit: f64,
    cpus_user_time_secs: f64,
    cpus_system_time_secs: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpus_nr_periods: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpus_nr_throttled: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpus_throttled_time_secs: Option<f64>,
    mem_limit_bytes: u64,
    mem_rss_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    mem_total_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mem_cache_bytes: Option<u64>,
    processes: usize,
}

impl ContainerReport {
    /// Returns the entry of GET_CONTAINERS.
    pub(super) fn to_v1(&self) -> Value {
        let container = json!({"value": self.container_id});
        json!({
            "framework_id": {"value": self.framework_id}, "executor_id": {"value": self.executor_id},
            "executor_name": self.executor_name, "container_id": container,
            "container_status": {"container_id": container}, "resource_statistics": self.statistics,
        })
    }
}

impl MesosAgentApi {
    /// Measures the running containers that the client sees.
    pub(super) async fn measure(&self, view: &AgentView) -> Vec<ContainerReport> {
        let _one_at_a_time = self.measuring.lock().await;
        let data_dir = Arc::clone(&self.data_dir);
        let objects = view.objects.clone();
        let measured = spawn_blocking(move || measure(&data_dir, &objects));
        measured.await.unwrap_or_default()
    }
}

/// Adds up one resource of tasks, in Mesos's unit.
pub(super) fn sum<'a>(tasks: impl Iterator<Item = &'a MesosTaskVersion>, name: &str) -> f64 {
    let amounts = tasks.filter_map(|one| Some(one.task.spec.resources.exact().ok()?.get(name)));
    amounts.fold(0.0, |sum, amount| sum + amounts::to_scalar(name, amount))
}

fn measure(data_dir: &AgentDataDir, objects: &[MesosTaskVersion]) -> Vec<ContainerReport> {
    let host_processes = LazyCell::new(|| procs::list().unwrap_or_default());
    let run_usage = |task: &MesosTaskVersion| {
        let dir = data_dir.run(&task.run);
        let spec = dir.spec().ok()??;
        let started = dir.started().ok()??;
        let pids: Vec<i32> = match spec.cgroups.first() {
            Some(group) => cgroup::pids(group),
            None => {
                let session = host_processes
                    .iter()
                    .filter(|one| one.session == started.pid);
                session.map(|one| one.pid).collect()
            }
        };
        Some(usage(&spec.cgroups, &pids, &read_or_empty))
    };
    let live = || objects.iter().filter(|one| !one.state().is_terminal());
    let report = |process: &MesosTaskVersion| {
        let own = Some(process.key());
        let tasks = || live().filter(|one| one.owner_key() == own);
        let total = |name| sum(tasks(), name) + sum([process].into_iter(), name);
        // The tasks of a default executor have runs of their own, which Mesos counts as part of it.
        let used = tasks()
            .filter_map(run_usage)
            .fold(run_usage(process)?, ContainerStatistics::plus);
        let statistics = ContainerStatistics {
            timestamp: clock::now_us() as f64 / 1e6,
            cpus_limit: total(CPUS),
            mem_limit_bytes: (total(MEM) * f64::from(1 << 20)) as u64,
            ..used
        };
        Some(describe(process, statistics))
    };
    live()
        .filter(|one| one.owner_key().is_none())
        .filter_map(report)
        .collect()
}

impl ContainerStatistics {
    /// Adds the usage of another run.
    fn plus(self, other: Self) -> Self {
        fn both<T: Add<Output = T>>(one: Option<T>, other: Option<T>) -> Option<T> {
            one.into_iter().chain(other).reduce(Add::add)
        }
        Self {
            cpus_user_time_secs: self.cpus_user_time_secs + other.cpus_user_time_secs,
            cpus_system_time_secs: self.cpus_system_time_secs + other.cpus_system_time_secs,
            cpus_nr_periods: both(self.cpus_nr_periods, other.cpus_nr_periods),
            cpus_nr_throttled: both(self.cpus_nr_throttled, other.cpus_nr_throttled),
            cpus_throttled_time_secs: both(
                self.cpus_throttled_time_secs,
                other.cpus_throttled_time_secs,
            ),
            mem_rss_bytes: self.mem_rss_bytes + other.mem_rss_bytes,
            mem_total_bytes: both(self.mem_total_bytes, other.mem_total_bytes),
            mem_cache_bytes: both(self.mem_cache_bytes, other.mem_cache_bytes),
            processes: self.processes + other.processes,
            ..self
        }
    }
}

fn describe(process: &MesosTaskVersion, statistics: ContainerStatistics) -> ContainerReport {
    let task = process.task_id();
    let (executor_id, executor_name, source) = match process.executor_info() {
        Some(info) => {
            let text = |name: &str| info[name].as_str().unwrap_or_default().to_owned();
            (process.executor_id(), text("name"), text("source"))
        }
        None => (
            task,
            format!("Command Executor (Task: {task})"),
            task.to_owned(),
        ),
    };
    ContainerReport {
        framework_id: process.framework().to_owned(),
        executor_id: executor_id.to_owned(),
        executor_name,
        source,
        container_id: process.container_id(),
        statistics,
    }
}

/// Reads the usage from cgroup v2 or v1. Without a controller, adds up the processes.
fn usage(groups: &[PathBuf], pids: &[i32], read: &impl Fn(&Path) -> String) -> ContainerStatistics {
    let texts = |file: &str| -> Vec<String> {
        groups.iter().map(|group| read(&group.join(file))).collect()
    };
    let cpu = texts("cpu.stat").concat();
    let ticks = texts("cpuacct.stat").concat();
    let memory = texts("memory.stat").concat();
    let number = |file: &str| texts(file).iter().find_map(|text| text.trim().parse().ok());
    let seconds =
        |text: &str, name: &str, per_s: f64| field(text, name).map(|value| value as f64 / per_s);
    let process_files = |file: &'static str| {
        pids.iter()
            .map(move |pid| read(Path::new(&format!("/proc/{pid}/{file}"))))
    };
    // The times of a process are followed by those of the children that it has reaped.
    let process_seconds = |index: usize| {
        let own = |stat: String| {
            let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
            let times = fields.split_whitespace().skip(index).step_by(2).take(2);
            times
                .filter_map(|time| time.parse::<u64>().ok())
                .sum::<u64>()
        };
        process_files("stat").map(own).sum::<u64>() as f64 / TICKS_PER_S
    };
    let cpu_seconds = |name: &str, index: usize| {
        let found =
            seconds(&cpu, &format!("{name}_usec"), 1e6).or(seconds(&ticks, name, TICKS_PER_S));
        found.unwrap_or_else(|| process_seconds(index))
    };
    let rss = field(&memory, "anon").or(field(&memory, "total_rss"));
    let process_rss = || {
        process_files("status")
            .filter_map(|text| field(&text, "VmRSS:"))
            .sum::<u64>()
            << 10
    };
    ContainerStatistics {
        cpus_user_time_secs: cpu_seconds("user", 11),
        cpus_system_time_secs: cpu_seconds("system", 12),
        cpus_nr_periods: field(&cpu, "nr_periods"),
        cpus_nr_throttled: field(&cpu, "nr_throttled"),
        cpus_throttled_time_secs: seconds(&cpu, "throttled_usec", 1e6).or(seconds(
            &cpu,
            "throttled_time",
            1e9,
        )),
        mem_rss_bytes: rss.unwrap_or_else(process_rss),
        mem_total_bytes: number("memory.current").or_else(|| number("memory.usage_in_bytes")),
        mem_cache_bytes: field(&memory, "file").or(field(&memory, "total_cache")),
        processes: pids.len(),
        ..ContainerStatistics::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_comes_from_either_cgroup_version_or_from_processes() {
        let v2 = [
            ("/g/cpu.stat", "user_usec 1500000\nsystem_usec 500000\n"),
            ("/g/memory.stat", "anon 2048\nfile 1\n"),
        ];
        let v1 = [
            ("/g/cpuacct.stat", "user 150\nsystem 50\n"),
            ("/g/memory.stat", "rss 1\ntotal_rss 2048\n"),
        ];
        let processes = [
            (
                "/proc/7/stat",
                "7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 100 20 50 30 20 0",
            ),
            ("/proc/7/status", "VmRSS:\t2 kB\n"),
        ];
        for files in [v2, v1, processes] {
            let read = |path: &Path| {
                let file = files.iter().find(|(name, _)| Path::new(name) == path);
                file.map(|(_, text)| (*text).to_owned()).unwrap_or_default()
            };
            let found = usage(&["/g".into()], &[7], &read);
            let found = (
                found.cpus_user_time_secs,
                found.cpus_system_time_secs,
                found.mem_rss_bytes,
            );
            assert_eq!(found, (1.5, 0.5, 2_048), "{files:?}");
        }
    }
}
