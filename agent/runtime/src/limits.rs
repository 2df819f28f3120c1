//! Converts a task's resources to cgroup v1 and v2 settings, and detects OOM kills.

mod devices;
pub(crate) mod pid_shares;

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::MEMORY_UNLIMITED_BYTES;
use stoa_manifests::resources::{CPUS, MEM, PIDS, Resources};

use self::devices::STANDARD_DEVICES;
pub(crate) use self::devices::{DeviceRule, EbpfInstruction, denying_filter, device_filter};

/// Precedes a container's name in the name of its cgroup. A bare name could collide with the file
/// `tasks` of cgroup v1.
pub(crate) const CONTAINER_CGROUP_PREFIX: &str = "container-";

/// The CPU shares and limits of a run, or of one container of a Pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CgroupLimits {
    /// The CPU share under contention, in millicores.
    pub cpu_request: u64,
    /// Whether the cgroup runs only while no sibling wants the CPU. It then has no share.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_idle: bool,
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
    /// Whether a step denies GPUs, which needs a cgroup of the devices controller.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub denies_devices: bool,
    /// Whether an OOM kill ends all processes in the cgroup. Only cgroup v2 can do that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub oom_group: bool,
    /// Whether the task copes with OOM kills, so that none of its cgroups gets `oom_group`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expects_oom_kills: bool,
    /// Whether each container gets a child cgroup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub per_container: bool,
}

impl CgroupLimits {
    /// Derives a run's cgroup limits from its task. Memory is limited to the request unless the
    /// task sets a limit. CPU is limited only if the task sets a limit, so that tasks can use idle
    /// cores (the Mesos default). `pids_max` applies if the task sets no PID limit.
    #[must_use]
    pub fn new(request: &Resources, limits: &Resources, pids_max: u64) -> Self {
        let pids = Some(limits.get(PIDS)).filter(|pids| !pids.is_zero());
        Self {
            cpu_request: millicores(request),
            cpu_limit: Some(millicores(limits)).filter(|limit| *limit > 0),
            memory_bytes: memory_bytes(limits)
                .or_else(|| memory_bytes(request))
                .filter(|bytes| *bytes < MEMORY_UNLIMITED_BYTES),
            pids_max: pids.map_or(pids_max, |pids| pids.floor().clamp(1, PID_MAX_LIMIT)),
            ..Self::default()
        }
    }

    /// Derives the limits of a Pod as a whole. As under the kubelet, memory and processes are
    /// unlimited by default.
    #[must_use]
    pub(crate) fn for_pod(request: &Resources, limits: &Resources) -> Self {
        Self {
            memory_bytes: memory_bytes(limits),
            per_container: true,
            ..Self::new(request, limits, PID_MAX_LIMIT)
        }
    }

    /// Derives the limits of a container in the Pod that has these limits. A container without a
    /// limit gets the Pod's, so that its programs can discover that limit.
    #[must_use]
    pub(crate) fn for_container(&self, request: &Resources, limits: &Resources) -> Self {
        let own = Self::for_pod(request, limits);
        Self {
            cpu_limit: own.cpu_limit.or(self.cpu_limit),
            memory_bytes: own.memory_bytes.or(self.memory_bytes),
            oom_group: !self.expects_oom_kills,
            per_container: false,
            ..own
        }
    }
}

fn millicores(resources: &Resources) -> u64 {
    u64::try_from(resources.get(CPUS).get()).unwrap_or(0)
}

fn memory_bytes(resources: &Resources) -> Option<u64> {
    Some(resources.get(MEM).floor()).filter(|bytes| *bytes > 0)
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
    /// CPU usage. Only cgroup v1 has this controller.
    CpuAccounting,
}

impl CgroupController {
    /// All controllers.
    pub const ALL: [Self; 5] = [
        Self::Cpu,
        Self::Memory,
        Self::Devices,
        Self::Pids,
        Self::CpuAccounting,
    ];

    /// Whether only the runs of containers use this controller. Each cgroup slows down a start.
    #[must_use]
    pub(crate) const fn is_for_containers(self) -> bool {
        matches!(self, Self::Devices | Self::CpuAccounting)
    }

    /// Returns the kernel's name for this controller.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Devices => "devices",
            Self::Pids => "pids",
            Self::CpuAccounting => "cpuacct",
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
            let mut files = memory(limits, "memory.max", "memory.swap.max", true);
            if limits.oom_group {
                files.push(required("memory.oom.group", "1".to_owned()));
            }
            files
        }
        (CgroupController::Devices, CgroupVersion::V1) => devices(limits),
        (CgroupController::Devices, CgroupVersion::V2)
        | (CgroupController::CpuAccounting, CgroupVersion::V1 | CgroupVersion::V2) => vec![],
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

/// Returns the settings that restrict device access. Each rule is a separate setting, because the
/// kernel accepts one device rule per write.
fn devices(limits: &CgroupLimits) -> Vec<CgroupSetting> {
    if !limits.few_devices {
        return vec![];
    }
    let mknod = ["c *:* m", "b *:* m"].map(str::to_owned).into_iter();
    let allowed = mknod.chain(STANDARD_DEVICES.iter().map(DeviceRule::to_string));
    let mut settings = vec![required("devices.deny", "a".to_owned())];
    settings.extend(allowed.map(|rule| required("devices.allow", rule)));
    settings
}

/// Returns the run's CPU shares: 1,024 per core, and at least the kernel's minimum of 2.
fn shares(limits: &CgroupLimits) -> u64 {
    (limits.cpu_request.saturating_mul(1_024) / 1_000).clamp(2, 262_144)
}

fn quota_us(limit: u64) -> u64 {
    (limit.saturating_mul(PERIOD_US) / 1_000).max(QUOTA_MIN_US)
}

/// Returns the settings of a cgroup's CPU weight. An idle cgroup gets the least weight too, for
/// kernels before 5.15. Later ones reject a weight once the cgroup is idle.
fn cpu_weight(
    limits: &CgroupLimits,
    file: &'static str,
    of_shares: fn(u64) -> u64,
) -> Vec<CgroupSetting> {
    if !limits.is_idle {
        return vec![required(file, of_shares(shares(limits)).to_string())];
    }
    let optional = |(file, value): (_, u64)| CgroupSetting {
        file,
        value: value.to_string(),
        required: false,
    };
    [(file, of_shares(2)), ("cpu.idle", 1)].map(optional).into()
}

fn cpu_v1(limits: &CgroupLimits) -> Vec<CgroupSetting> {
    let mut files = cpu_weight(limits, "cpu.shares", |shares| shares);
    if let Some(limit) = limits.cpu_limit {
        files.push(required("cpu.cfs_period_us", PERIOD_US.to_string()));
        files.push(required("cpu.cfs_quota_us", quota_us(limit).to_string()));
    }
    files
}

/// Converts CPU shares to a cgroup v2 weight, as runc and crun do. The curve maps the minimum,
/// default and maximum shares (2, 1,024 and 262,144) to those of the weight (1, 100 and 10,000).
fn weight(shares: u64) -> u64 {
    let log = (shares as f64).log2();
    let exponent = (log - 1.0) * (log + 126.0) / 612.0;
    (10_f64.powf(exponent).ceil() as u64).clamp(1, 10_000)
}

fn cpu_v2(limits: &CgroupLimits) -> Vec<CgroupSetting> {
    let mut files = cpu_weight(limits, "cpu.weight", weight);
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
    use stoa_manifests::resources::ResourceList;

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
    fn shares_become_weights_as_under_runc() {
        let shares = [2, 10, 25, 102, 512, 1_024, 2_048, 262_144];
        assert_eq!(shares.map(weight), [1, 4, 6, 17, 59, 100, 174, 10_000]);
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
    fn an_expected_oom_kill_spares_the_rest_of_a_container() {
        let none = Resources::default();
        let kills_all = |expects_oom_kills| {
            let pod = CgroupLimits {
                expects_oom_kills,
                ..CgroupLimits::for_pod(&none, &none)
            };
            let container = pod.for_container(&none, &none);
            let files = settings(CgroupController::Memory, CgroupVersion::V2, &container);
            files.contains(&required("memory.oom.group", "1".to_owned()))
        };
        assert!(kills_all(false));
        assert!(!kills_all(true));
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
