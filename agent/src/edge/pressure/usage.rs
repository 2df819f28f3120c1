//! Measures each run's usage of the resources that are under pressure. Memory and CPU usage come
//! from the run's cgroups. Disk limits are compared with its files.

use std::collections::{BTreeMap, BTreeSet};

use std::io;
use std::path::PathBuf;

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::process::cgroup::allocatable::UnreclaimableUsage;
use stoa_runtime::edge::process::usage::cgroup_usage;
use stoa_runtime::{RunId, RunRequests, StopReason};

use super::files::{DeletedFileHolders, run_files};
use crate::pressure::{
    PressureResource, PriorityScope, RunPressureUsage, UsageAndRequest, disk_limit_exceeded,
};
use crate::task::RunFailure;

/// Measures the resource usage of runs. Caches each run's spec and its previous CPU reading.
#[derive(Debug, Default)]
pub(super) struct RunUsageMeter {
    runs: BTreeMap<RunId, MeteredRun>,
}

#[derive(Debug)]
struct MeteredRun {
    cgroups: Vec<PathBuf>,
    requested: RunRequests,
    scope: PriorityScope,
    is_pod: bool,
    /// Cumulative CPU time and the time of that reading, both in microseconds.
    cpu: Option<(u64, u64)>,
}

impl RunUsageMeter {
    /// Returns each run's usage of the resources in `under_pressure`.
    ///
    /// # Errors
    /// The directory of runs cannot be read.
    pub(super) fn measure(
        &mut self,
        data_dir: &AgentDataDir,
        under_pressure: &BTreeSet<PressureResource>,
    ) -> io::Result<Vec<RunPressureUsage>> {
        self.refresh(data_dir)?;
        let mut priorities: BTreeMap<PriorityScope, BTreeSet<i32>> = BTreeMap::new();
        for run in self.runs.values() {
            priorities
                .entry(run.scope.clone())
                .or_default()
                .insert(run.requested.priority);
        }
        let has_revocable = priorities.keys().any(|scope| scope.is_revocable);
        let runs = self.runs.iter_mut().map(|(id, run)| {
            // Nothing is frozen for CPU among equal priorities, which saves thousands of measurements.
            let may_pause =
                has_revocable || priorities.get(&run.scope).is_some_and(|all| all.len() > 1);
            let matters = |of: PressureResource| {
                under_pressure.contains(&of) && (of != PressureResource::Cpu || may_pause)
            };
            run.usage(id, matters)
        });
        Ok(runs.collect())
    }

    /// Returns the CPU usage of each run. A run's requests are read again, since a Pod may be resized.
    pub(super) fn measure_cpu(
        &mut self,
        data_dir: &AgentDataDir,
    ) -> io::Result<Vec<RunPressureUsage>> {
        self.refresh(data_dir)?;
        let runs = self.runs.iter_mut().map(|(id, run)| {
            if let Some(now) = run.is_pod.then(|| MeteredRun::read(data_dir, id)).flatten() {
                run.requested = now.requested;
            }
            run.usage(id, |resource| resource == PressureResource::Cpu)
        });
        Ok(runs.collect())
    }

    /// Returns the runs whose files exceed their limit.
    pub(super) fn over_disk_limit(
        &mut self,
        data_dir: &AgentDataDir,
    ) -> io::Result<Vec<(RunId, RunFailure)>> {
        self.refresh(data_dir)?;
        let holders = DeletedFileHolders::default();
        let over = self.runs.iter().filter_map(|(id, run)| {
            let limit = run.requested.disk_limit?;
            let used =
                Some(run_files(data_dir, id, &holders).bytes).filter(|used| *used > limit)?;
            let failure = RunFailure {
                stop: if run.is_pod {
                    StopReason::Evicted
                } else {
                    StopReason::DiskLimit
                },
                message: disk_limit_exceeded(run.is_pod, used, limit),
                // It could go on writing during its grace period.
                grace_ms: Some(0),
            };
            Some((id.clone(), failure))
        });
        Ok(over.collect())
    }

    fn refresh(&mut self, data_dir: &AgentDataDir) -> io::Result<()> {
        let live = data_dir.running_runs()?;
        self.runs.retain(|id, _| live.contains(id));
        for id in live {
            if !self.runs.contains_key(&id) {
                self.runs
                    .extend(MeteredRun::read(data_dir, &id).map(|run| (id, run)));
            }
        }
        Ok(())
    }
}

impl MeteredRun {
    /// Returns `None` if the run's record is corrupt or was just deleted.
    fn read(data_dir: &AgentDataDir, id: &RunId) -> Option<Self> {
        let spec = data_dir.run(id).spec().ok()??;
        let is_pod = spec.pod().is_some();
        let requested = spec.requests?;
        Some(Self {
            scope: PriorityScope {
                is_critical: requested.is_critical,
                is_revocable: spec.limits.is_idle,
                namespace: spec.namespace,
                pool: requested.pool.clone(),
            },
            cgroups: spec.cgroups,
            requested,
            is_pod,
            cpu: None,
        })
    }

    fn usage(
        &mut self,
        id: &RunId,
        matters: impl Fn(PressureResource) -> bool,
    ) -> RunPressureUsage {
        let RunRequests {
            priority,
            is_executor,
            memory,
            cpu,
            ..
        } = self.requested;
        let share = |requested| UsageAndRequest { used: 0, requested };
        let mut usage = RunPressureUsage {
            id: id.clone(),
            priority,
            scope: self.scope.clone(),
            is_executor,
            memory: share(memory),
            cpu: share(cpu),
            shared_bytes: 0,
            kernel_bytes: 0,
            pids: 0,
        };
        if matters(PressureResource::Memory) || matters(PressureResource::Pids) {
            let now = UnreclaimableUsage::read(&self.cgroups);
            usage.memory.used = now.memory_bytes;
            usage.kernel_bytes = now.kernel_bytes;
            (usage.shared_bytes, usage.pids) = (now.shared_bytes, now.pids);
        }
        if matters(PressureResource::Cpu) {
            let now = cgroup_usage(&self.cgroups);
            usage.cpu.used = self.cpu_millicores(now.cpu_us, clock::now_ms() * 1_000);
        }
        usage
    }

    /// Returns the average CPU usage in millicores since the previous call, or 0 on the first call.
    fn cpu_millicores(&mut self, used_us: u64, now_us: u64) -> u64 {
        let Some((used, at)) = self.cpu.replace((used_us, now_us)) else {
            return 0;
        };
        let used = used_us.saturating_sub(used);
        let passed = now_us.saturating_sub(at);
        used.saturating_mul(1_000) / passed.max(1)
    }
}

/// Returns the bytes that the live runs use of their disk requests, according to `usage`.
pub(crate) fn charged_disk_usage(data_dir: &AgentDataDir, usage: impl Fn(&RunId) -> u64) -> u64 {
    let charged = |id: RunId| {
        let requested = data_dir.run(&id).spec().ok()??.requests?.disk;
        (requested > 0).then(|| usage(&id).min(requested))
    };
    data_dir
        .running_runs()
        .into_iter()
        .flatten()
        .filter_map(charged)
        .sum()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use stoa_runtime::RunSpec;

    use super::*;

    #[test]
    fn cpu_usage_is_a_rate() {
        let mut run = MeteredRun {
            cgroups: vec![],
            requested: RunRequests::default(),
            scope: PriorityScope::default(),
            is_pod: false,
            cpu: None,
        };
        for (used_us, now_us, expected) in [
            (9_000_000, 1_000_000, 0),
            (11_500_000, 6_000_000, 500),
            (11_500_000, 7_000_000, 0),
            // The counter decreased, because a process exited before its time was accounted.
            (9_000_000, 8_000_000, 0),
            (9_000_000, 8_000_000, 0),
        ] {
            assert_eq!(run.cpu_millicores(used_us, now_us), expected, "{now_us}");
        }
    }

    #[test]
    fn only_living_runs_are_measured() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let requests = Some(RunRequests {
            priority: 3,
            disk_limit: Some(90_000),
            ..RunRequests::default()
        });
        for (uid, requests, records) in [
            ("lives", requests.clone(), "pid"),
            ("over", requests.clone(), "pid exit"),
            ("waits", requests, ""),
        ] {
            let id = RunId::new(uid, 0).unwrap();
            let spec = RunSpec {
                requests,
                ..RunSpec::default()
            };
            data_dir.run(&id).create(&spec).unwrap();
            for name in records.split_whitespace() {
                fs::write(data_dir.run(&id).path().join(name), "").unwrap();
            }
            fs::create_dir(data_dir.sandbox(&id)).unwrap();
            let file = data_dir.sandbox(&id).join("file");
            fs::write(&file, vec![1; 100_000]).unwrap();
            // Some file systems only count blocks after writeback.
            File::open(&file).unwrap().sync_all().unwrap();
        }
        let mut meter = RunUsageMeter::default();
        let short = BTreeSet::from([PressureResource::Pids]);
        let found = meter.measure(&data_dir, &short).unwrap();
        let [usage] = found.as_slice() else {
            panic!("{found:?}");
        };
        assert_eq!((usage.id.uid(), usage.priority), ("lives", 3));
        let over = meter.over_disk_limit(&data_dir).unwrap();
        assert!(
            matches!(&over[..], [(id, failure)] if *id == usage.id && failure.stop == StopReason::DiskLimit)
        );
    }
}
