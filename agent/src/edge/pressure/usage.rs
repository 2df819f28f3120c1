//! Measures each run's usage of the resources that are under pressure. Memory and CPU usage come
//! from the run's cgroups, and disk usage from its files.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::{fs, io};

use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::kernel::clock;
use runtime::edge::process::cgroup::allocatable::UnreclaimableUsage;
use runtime::edge::process::usage::cgroup_usage;
use runtime::{RunId, RunRequests};

use crate::pressure::{PressureResource, RunPressureUsage, UsageAndRequest};

/// Maximum number of files counted when measuring a run's disk usage. A run with more files is far
/// over its disk request anyway.
const FILES_MAX: usize = 200_000;

/// Measures the resource usage of runs. Caches each run's spec and its previous CPU reading.
#[derive(Debug, Default)]
pub(super) struct RunUsageMeter {
    runs: BTreeMap<RunId, MeteredRun>,
}

#[derive(Debug)]
struct MeteredRun {
    cgroups: Vec<PathBuf>,
    requested: RunRequests,
    /// Cumulative CPU time and the time of that reading, both in microseconds.
    cpu: Option<(u64, u64)>,
}

impl RunUsageMeter {
    /// Returns each run's usage of the resources in `under_pressure`. Skips runs started by
    /// releases before 224d170, because those releases did not record a run's resource requests.
    ///
    /// # Errors
    /// The directory of runs cannot be read.
    pub(super) fn measure(
        &mut self,
        data_dir: &AgentDataDir,
        under_pressure: &BTreeSet<PressureResource>,
    ) -> io::Result<Vec<RunPressureUsage>> {
        let live = live_runs(data_dir)?;
        self.runs.retain(|id, _| live.contains(id));
        for id in live {
            if self.runs.contains_key(&id) {
                continue;
            }
            // Skip a run whose record is corrupt or was just deleted.
            let spec = data_dir.run(&id).spec().ok().flatten();
            if let Some((requested, cgroups)) =
                spec.and_then(|spec| Some((spec.requests?, spec.cgroups)))
            {
                let run = MeteredRun {
                    cgroups,
                    requested,
                    cpu: None,
                };
                self.runs.insert(id, run);
            }
        }
        let highest = self.runs.values().map(|run| run.requested.priority).max();
        let runs = self.runs.iter_mut().map(|(id, run)| {
            // Runs with the highest priority are never frozen under CPU pressure, so their CPU
            // usage is not needed. If all priorities are equal, this can save thousands of
            // measurements.
            let may_pause = Some(run.requested.priority) < highest;
            let matters = |of: PressureResource| {
                under_pressure.contains(&of) && (of != PressureResource::Cpu || may_pause)
            };
            run.usage(data_dir, id, matters)
        });
        Ok(runs.collect())
    }
}

/// Lists the runs that have started and not exited.
fn live_runs(data_dir: &AgentDataDir) -> io::Result<BTreeSet<RunId>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(data_dir.root().join("tasks"))? {
        let entry = entry?;
        let name = entry.file_name();
        let id = name.to_str().and_then(|name| name.parse::<RunId>().ok());
        let has = |record: &str| entry.path().join(record).exists();
        found.extend(id.filter(|_| has("pid") && !has("exit")));
    }
    Ok(found)
}

impl MeteredRun {
    fn usage(
        &mut self,
        data_dir: &AgentDataDir,
        id: &RunId,
        matters: impl Fn(PressureResource) -> bool,
    ) -> RunPressureUsage {
        let RunRequests {
            priority,
            is_executor,
            memory,
            disk,
            cpu,
            ..
        } = self.requested;
        let share = |requested| UsageAndRequest { used: 0, requested };
        let mut usage = RunPressureUsage {
            id: id.clone(),
            priority,
            is_executor,
            memory: share(memory),
            disk: share(disk),
            cpu: share(cpu),
            shared_bytes: 0,
            pids: 0,
        };
        if matters(PressureResource::Memory) || matters(PressureResource::Pids) {
            let now = UnreclaimableUsage::read(&self.cgroups);
            usage.memory.used = now.memory_bytes;
            (usage.shared_bytes, usage.pids) = (now.shared_bytes, now.pids);
        }
        if matters(PressureResource::Cpu) {
            let now = cgroup_usage(&self.cgroups);
            usage.cpu.used = self.cpu_millicores(now.cpu_us, clock::now_ms() * 1_000);
        }
        if matters(PressureResource::Disk) {
            usage.disk.used = run_disk_usage(data_dir, id);
        }
        usage
    }

    /// Returns the average CPU usage in millicores since the previous call, or 0 on the first call.
    fn cpu_millicores(&mut self, used_us: u64, now_us: u64) -> u64 {
        let Some((used, at)) = self.cpu.replace((used_us, now_us)) else {
            return 0;
        };
        let (used, passed) = (used_us.saturating_sub(used), now_us.saturating_sub(at));
        used.saturating_mul(1_000) / passed.max(1)
    }
}

/// Returns the bytes that the live runs use of their disk requests, according to `usage`.
pub(crate) fn charged_disk_usage(data_dir: &AgentDataDir, usage: impl Fn(&RunId) -> u64) -> u64 {
    let charged = |id: RunId| {
        let requested = data_dir.run(&id).spec().ok()??.requests?.disk;
        (requested > 0).then(|| usage(&id).min(requested))
    };
    live_runs(data_dir)
        .into_iter()
        .flatten()
        .filter_map(charged)
        .sum()
}

pub(crate) fn run_disk_usage(data_dir: &AgentDataDir, id: &RunId) -> u64 {
    let volumes = data_dir.volumes().join(id.to_string());
    let records = data_dir.run(id).path().to_path_buf();
    disk_usage(vec![records, volumes, data_dir.sandbox(id)])
}

/// Returns the disk usage of these directories, in bytes. Does not follow symlinks. Skips other
/// mounted file systems, because they have their own size limits.
fn disk_usage(mut dirs: Vec<PathBuf>) -> u64 {
    let top = dirs.first().map(fs::symlink_metadata);
    let device = top.and_then(Result::ok).map(|top| top.dev());
    let (mut bytes, mut files) = (0_u64, 0);
    while let Some(dir) = dirs.pop() {
        // The directory may have been deleted in the meantime.
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            files += 1;
            if files > FILES_MAX {
                return bytes;
            }
            let Ok(found) = entry.metadata() else {
                continue;
            };
            if Some(found.dev()) != device {
                continue;
            }
            bytes = bytes.saturating_add(found.blocks().saturating_mul(512));
            if found.is_dir() {
                dirs.push(entry.path());
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use runtime::RunSpec;

    use super::*;

    #[test]
    fn cpu_usage_is_a_rate() {
        let mut run = MeteredRun {
            cgroups: vec![],
            requested: RunRequests::default(),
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
            disk: 7,
            ..RunRequests::default()
        });
        for (uid, requests, records) in [
            ("lives", requests, "pid"),
            ("over", requests, "pid exit"),
            ("waits", requests, ""),
            ("old", None, "pid"),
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
        let short = BTreeSet::from([PressureResource::Disk]);
        let found = meter.measure(&data_dir, &short).unwrap();
        let [usage] = found.as_slice() else {
            panic!("{found:?}");
        };
        assert_eq!((usage.id.uid(), usage.priority), ("lives", 3));
        assert!(usage.disk.used >= 100_000, "{usage:?}");
        assert_eq!((usage.disk.requested, usage.memory.used), (7, 0));
    }
}
