//! Converts a task's resources to cgroup v1 and v2 settings, and detects OOM kills.

use manifests::resources::{CPUS, MEM, PIDS, Resources};
use serde::{Deserialize, Serialize};

/// The CPU shares and limits of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CgroupLimits {
    /// The CPU share under contention, in millicores.
    pub cpu_request: u64,
    /// The hard CPU limit, in millicores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_limit: Option<u64>,
    /// The hard memory limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// Maximum number of processes and threads.
    pub pids_max: u64,
    /// Whether only the standard devices may be opened, if the host can enforce that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub few_devices: bool,
}

impl CgroupLimits {
    /// Derives a run's cgroup limits from its task. Memory is limited to the request unless the
    /// task sets a limit. CPU is limited only if the task sets a limit, so that tasks can use idle
    /// cores (the Mesos default). `pids_max` applies if the task sets no PID limit.
    #[must_use]
    pub fn new(request: &Resources, limits: &Resources, pids_max: u64) -> Self {
        let millicores = |from: &Resources| u64::try_from(from.get(CPUS).get()).unwrap_or(0);
        let bytes = |from: &Resources| Some(from.get(MEM).floor()).filter(|bytes| *bytes > 0);
        let pids = Some(limits.get(PIDS)).filter(|pids| !pids.is_zero());
        Self {
            cpu_request: millicores(request),
            cpu_limit: Some(millicores(limits)).filter(|limit| *limit > 0),
            memory_bytes: bytes(limits).or_else(|| bytes(request)),
            pids_max: pids.map_or(pids_max, |pids| pids.floor().clamp(1, PID_MAX_LIMIT)),
            few_devices: false,
        }
    }
}

/// The cgroup version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CgroupVersion {
    /// cgroup v1: one mount per controller.
    V1,
    /// cgroup v2: one unified mount.
    V2,
}

/// A cgroup controller that Stoa uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CgroupController {
    /// CPU time.
    Cpu,
    /// Memory.
    Memory,
    /// Device access. Only cgroup v1 has this controller.
    Devices,
    /// Number of processes.
    Pids,
}

impl CgroupController {
    /// All controllers.
    pub const ALL: [Self; 4] = [Self::Cpu, Self::Memory, Self::Devices, Self::Pids];

    /// Returns the kernel's name for this controller.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Devices => "devices",
            Self::Pids => "pids",
        }
    }
}

/// A write to one cgroup file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CgroupSetting {
    /// The file name.
    pub file: &'static str,
    /// What to write.
    pub value: String,
    /// Whether the write must succeed. It is false for a file that some kernels lack, if the limit
    /// still holds without that file.
    pub required: bool,
}

/// The kernel's maximum number of PIDs. It rejects a higher limit.
const PID_MAX_LIMIT: u64 = 1 << 22;

/// The CFS period for a hard CPU limit: the default of both the kernel and Mesos.
const PERIOD_US: u64 = 100_000;

/// The smallest CFS quota that the kernel accepts.
const QUOTA_MIN_US: u64 = 1_000;

/// Returns the cgroup files to write for one controller. The list is empty if the run has no limit
/// for that controller.
#[must_use]
pub fn settings(
    controller: CgroupController,
    hierarchy: CgroupVersion,
    limits: &CgroupLimits,
) -> Vec<CgroupSetting> {
    match (controller, hierarchy) {
        (CgroupController::Cpu, CgroupVersion::V1) => cpu_v1(limits),
        (CgroupController::Cpu, CgroupVersion::V2) => cpu_v2(limits),
        (CgroupController::Memory, CgroupVersion::V1) => memory(
            limits,
            "memory.limit_in_bytes",
            "memory.memsw.limit_in_bytes",
            false,
        ),
        (CgroupController::Memory, CgroupVersion::V2) => {
            memory(limits, "memory.max", "memory.swap.max", true)
        }
        (CgroupController::Devices, CgroupVersion::V1) => devices(limits),
        (CgroupController::Devices, CgroupVersion::V2) => vec![],
        (CgroupController::Pids, CgroupVersion::V1 | CgroupVersion::V2) => {
            vec![required("pids.max", limits.pids_max.to_string())]
        }
    }
}

fn required(file: &'static str, value: String) -> CgroupSetting {
    CgroupSetting {
        file,
        value,
        required: true,
    }
}

/// Allows `mknod` for any device, and access to null, zero, full, the random devices and terminals.
const STANDARD_DEVICE_RULES: [&str; 11] = [
    "c *:* m",
    "b *:* m",
    "c 1:3 rwm",
    "c 1:5 rwm",
    "c 1:7 rwm",
    "c 1:8 rwm",
    "c 1:9 rwm",
    "c 5:0 rwm",
    "c 5:1 rwm",
    "c 5:2 rwm",
    "c 136:* rwm",
];

/// Returns the settings that restrict device access. Each rule is a separate setting, because the
/// kernel accepts one device rule per write.
fn devices(limits: &CgroupLimits) -> Vec<CgroupSetting> {
    if !limits.few_devices {
        return vec![];
    }
    let allowed = STANDARD_DEVICE_RULES.map(|device| required("devices.allow", device.to_owned()));
    let mut settings = vec![required("devices.deny", "a".to_owned())];
    settings.extend(allowed);
    settings
}

/// Returns the run's CPU shares: 1,024 per core, and at least the kernel's minimum of 2.
fn shares(limits: &CgroupLimits) -> u64 {
    (limits.cpu_request.saturating_mul(1_024) / 1_000).clamp(2, 262_144)
}

fn quota_us(limit: u64) -> u64 {
    (limit.saturating_mul(PERIOD_US) / 1_000).max(QUOTA_MIN_US)
}

fn cpu_v1(limits: &CgroupLimits) -> Vec<CgroupSetting> {
    let mut files = vec![required("cpu.shares", shares(limits).to_string())];
    if let Some(limit) = limits.cpu_limit {
        files.push(required("cpu.cfs_period_us", PERIOD_US.to_string()));
        files.push(required("cpu.cfs_quota_us", quota_us(limit).to_string()));
    }
    files
}

/// Maps shares 2..262,144 linearly to weights 1..10,000, as runc and systemd do.
fn cpu_v2(limits: &CgroupLimits) -> Vec<CgroupSetting> {
    let weight = 1 + (shares(limits) - 2) * 9_999 / 262_142;
    let mut files = vec![required("cpu.weight", weight.to_string())];
    if let Some(limit) = limits.cpu_limit {
        files.push(required(
            "cpu.max",
            format!("{} {PERIOD_US}", quota_us(limit)),
        ));
    }
    files
}

/// Returns the memory settings, which leave no extra allowance for swap. cgroup v1 has a combined
/// limit for memory and swap. cgroup v2 has a separate swap limit, which is set to zero.
fn memory(
    limits: &CgroupLimits,
    file: &'static str,
    swap: &'static str,
    v2: bool,
) -> Vec<CgroupSetting> {
    let Some(bytes) = limits.memory_bytes else {
        return vec![];
    };
    let swap_value = if v2 { 0 } else { bytes };
    vec![
        required(file, bytes.to_string()),
        CgroupSetting {
            file: swap,
            value: swap_value.to_string(),
            required: false,
        },
    ]
}

/// Which memory was exhausted in an OOM kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OomScope {
    /// The run had reached its limit.
    Limit,
    /// The host, or the parent cgroup of all runs, was out of memory.
    Host,
}

/// Classifies an OOM kill from a run's cgroup counters. Returns `None` if there was no OOM kill.
///
/// `events` is the content of `memory.events` (v2) or `memory.oom_control` (v1). cgroup v1 has no
/// `oom` counter, so on v1 `hits` gives the number of times that the cgroup reached its limit.
#[must_use]
pub(crate) fn oom_scope(events: &str, hits: u64) -> Option<OomScope> {
    let count = |name: &str| {
        let mut lines = events.lines().filter_map(|line| line.split_once(' '));
        let count = lines.find_map(|(key, count)| (key == name).then_some(count));
        count
            .and_then(|count| count.trim().parse().ok())
            .unwrap_or(0)
    };
    let is_limit = hits + count("oom") > 0;
    (count("oom_kill") > 0).then_some(if is_limit {
        OomScope::Limit
    } else {
        OomScope::Host
    })
}

#[cfg(test)]
mod tests {
    use manifests::resources::ResourceList;

    use super::*;

    #[test]
    fn an_explicit_limit_overrides_the_request() {
        let exact = |text: Option<&str>| {
            let list: ResourceList = text.map(|text| ("mem", text)).into_iter().collect();
            list.exact().unwrap()
        };
        let table = [
            (Some("32Mi"), Some("64Mi"), Some(64 << 20)),
            (Some("64Mi"), Some("32Mi"), Some(32 << 20)),
            (Some("64Mi"), None, Some(64 << 20)),
            (None, Some("32Mi"), Some(32 << 20)),
            (None, None, None),
        ];
        for (request, limit, wanted) in table {
            let limits = CgroupLimits::new(&exact(request), &exact(limit), 64);
            assert_eq!(limits.memory_bytes, wanted, "{request:?} {limit:?}");
        }
    }

    #[test]
    fn a_task_may_set_its_pid_limit() {
        for (limit, wanted) in [
            (None, "64"),
            (Some("0"), "64"),
            (Some("0.5"), "1"),
            (Some("100"), "100"),
            (Some("10k"), "10000"),
            (Some("1G"), "4194304"),
        ] {
            let list: ResourceList = limit.map(|text| ("pids", text)).into_iter().collect();
            let none = Resources::default();
            let limits = CgroupLimits::new(&none, &list.exact().unwrap(), 64);
            for hierarchy in [CgroupVersion::V1, CgroupVersion::V2] {
                let files = settings(CgroupController::Pids, hierarchy, &limits);
                assert_eq!(
                    files,
                    [required("pids.max", wanted.to_owned())],
                    "{limit:?}"
                );
            }
        }
    }

    #[test]
    fn oom_kills_are_attributed_to_the_limit_or_the_host() {
        use OomScope::{Host, Limit};
        let v1 = |kills| format!("oom_kill_disable 0\nunder_oom 0\noom_kill {kills}\n");
        let v2 = |max, oom, kills| {
            format!("low 0\nhigh 0\nmax {max}\noom {oom}\noom_kill {kills}\noom_group_kill 0\n")
        };
        for (events, hits, wanted) in [
            (v2(0, 0, 0), 0, None),
            (v2(9, 0, 0), 0, None),
            (v2(9, 2, 1), 0, Some(Limit)),
            (v2(0, 0, 1), 0, Some(Host)),
            // It hit its limit earlier, and memory was reclaimed.
            (v2(9, 0, 1), 0, Some(Host)),
            (v1(0), 7, None),
            (v1(1), 7, Some(Limit)),
            (v1(1), 0, Some(Host)),
            (String::new(), 0, None),
        ] {
            assert_eq!(oom_scope(&events, hits), wanted, "{events} {hits}");
        }
    }
}
