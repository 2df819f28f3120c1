//! The cgroup limits of a custom executor, whose tasks run inside its cgroups.

use stoa_manifests::kinds::TaskStatus;
use stoa_manifests::resources::{CPUS, MEM};
use stoa_runtime::CgroupLimits;

use super::object::MesosTaskVersion;

/// What an executor or one of its tasks adds to the executor's limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResourceShare {
    limits: CgroupLimits,
    has_infinite_cpu: bool,
    has_infinite_memory: bool,
}

impl ResourceShare {
    pub(super) fn new(object: &MesosTaskVersion) -> Self {
        let spec = &object.task.spec;
        let request = spec.resources.exact().unwrap_or_default();
        let limits = spec.limits.exact().unwrap_or_default();
        let is_infinite = |name: &str| {
            let info = object.task_info();
            let limit = info.and_then(|info| info["limits"].get(name));
            // The decoder represents `Infinity` as `f64::MAX`.
            limit.is_some_and(|limit| limit["value"].as_f64().is_none_or(|own| own >= f64::MAX))
        };
        Self {
            limits: CgroupLimits {
                is_idle: object
                    .task
                    .status
                    .as_ref()
                    .is_some_and(TaskStatus::has_revocable_cpus),
                ..CgroupLimits::new(&request, &limits, 0)
            },
            has_infinite_cpu: is_infinite(CPUS),
            has_infinite_memory: is_infinite(MEM),
        }
    }

    /// Returns the CPU and memory limits of this executor with these tasks. Each adds its limit, or
    /// else its request. CPU is limited only if one of them has a CPU limit. An executor that
    /// requests no memory has no memory limit, like any other such task.
    pub(super) fn with_tasks(self, tasks: impl Iterator<Item = Self>) -> CgroupLimits {
        let all: Vec<Self> = tasks.chain([self]).collect();
        let sum = |amount: fn(&CgroupLimits) -> u64| {
            let amounts = all.iter().map(|share| amount(&share.limits));
            amounts.fold(0, u64::saturating_add)
        };
        let limits_cpu = all.iter().any(|share| share.limits.cpu_limit.is_some())
            && !all.iter().any(|share| share.has_infinite_cpu);
        let limits_memory = self.limits.memory_bytes.is_some()
            && !all.iter().any(|share| share.has_infinite_memory);
        CgroupLimits {
            is_idle: self.limits.is_idle,
            cpu_request: sum(|own| own.cpu_request),
            cpu_limit: limits_cpu.then(|| sum(|own| own.cpu_limit.unwrap_or(own.cpu_request))),
            memory_bytes: limits_memory.then(|| sum(|own| own.memory_bytes.unwrap_or(0))),
            ..CgroupLimits::default()
        }
    }
}
