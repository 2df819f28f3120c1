//! Memory and process ids that are nearly used up: when that is the case, and which run to evict.

use super::{LeftoverMemory, PressureReadings, PressureResource, RunPressureUsage, offenders};

/// The kubelet's default eviction threshold for memory.
const FREE_BYTES_MIN: u64 = 100 << 20;

/// How much of a resource is in use, and how much there is. A total of 0 means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageAndTotal {
    pub(crate) used: u64,
    pub(crate) total: u64,
}

impl UsageAndTotal {
    /// Whether less than a twentieth is free, and also less than `enough`.
    fn is_exhausted(self, enough: u64) -> bool {
        self.total.saturating_sub(self.used) < enough.min(self.total / 20)
    }
}

/// The memory and the process ids of the host, or of all runs together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CapacityUsage {
    pub(crate) memory: UsageAndTotal,
    pub(crate) pids: UsageAndTotal,
}

impl PressureReadings {
    fn is_exhausted(self, resource: PressureResource) -> bool {
        [self.host, self.runs].iter().any(|all| match resource {
            PressureResource::Memory => all.memory.is_exhausted(FREE_BYTES_MIN),
            PressureResource::Pids => all.pids.is_exhausted(u64::MAX),
            PressureResource::Cpu => false,
        })
    }

    /// Whether the resource is nearly used up, or was since the previous reading.
    pub(super) fn was_exhausted(self, resource: PressureResource) -> bool {
        self.is_exhausted(resource) || (self.had_oom && resource == PressureResource::Memory)
    }

    /// Whether ended runs have left so much memory that it would stay used up even after the
    /// eviction of every run above its request. A shortage of the host always justifies evictions.
    pub(super) fn is_eviction_futile(self, runs: &[RunPressureUsage]) -> bool {
        let evictable = runs
            .iter()
            .filter(|run| !run.is_executor && run.excess(PressureResource::Memory) > 0);
        let freed: u64 = evictable.map(|run| run.memory.used).sum();
        let rest = UsageAndTotal {
            used: self.runs.memory.used.saturating_sub(freed),
            ..self.runs.memory
        };
        rest.is_exhausted(FREE_BYTES_MIN)
            && !self.host.memory.is_exhausted(FREE_BYTES_MIN)
            && LeftoverMemory::new(self, runs).is_large(self)
    }

    /// Returns the run whose eviction relieves an exhausted resource.
    pub(super) fn victim(
        self,
        resource: PressureResource,
        runs: &[RunPressureUsage],
    ) -> Option<&RunPressureUsage> {
        if !self.was_exhausted(resource) {
            return None;
        }
        // An OOM kill frees no tmpfs. Enough may be free after it only because a neighbour was
        // killed, and that neighbour would be killed again at each start.
        let has_large_tmpfs = |run: &RunPressureUsage| {
            run.shared_bytes.saturating_sub(run.memory.requested) > self.runs.memory.total / 10
        };
        let is_futile = resource == PressureResource::Memory && self.is_eviction_futile(runs);
        let takes_any = self.is_exhausted(resource) && !is_futile;
        let candidates = runs.iter().filter(|run| takes_any || has_large_tmpfs(run));
        let all = offenders(resource, candidates);
        // No run requests process ids, so only a large share of them makes an offender.
        let pids = all.iter().map(|run| run.pids);
        let total = self.runs.pids.total;
        let are_many = pids.sum::<u64>() > total / 2;
        let is_large = |run: &&RunPressureUsage| {
            resource != PressureResource::Pids || are_many || run.pids > total / 20
        };
        all.into_iter().find(is_large)
    }
}
