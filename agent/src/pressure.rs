//! Node-pressure handling: which runs to freeze, thaw or evict when the host is short of CPU,
//! memory or process ids. `disk.rs` has the rules for the disk, where ended runs count too.
//!
//! Only runs that use more than they requested are affected (`victim.rs`). The agent acts on one run
//! at a time, so that each action has time to take effect.
//!
//! The kernel already shares CPU in proportion to requests. Under CPU pressure, a run is therefore
//! frozen only for a busy run of higher priority, and no run is evicted. Freezing a run ends its
//! paging, but it keeps its memory, so it is evicted if the pressure lasts. Freezing does not
//! help if memory or process ids are nearly used up.
//!
//! Runs on revocable CPUs go first, even within their memory request. They wait for CPU by design,
//! and are evicted for CPU pressure only when the other runs use what they have requested.

pub(crate) mod disk;
mod exhaustion;
mod leftover;
mod messages;
mod victim;

use std::collections::{BTreeMap, BTreeSet};

use stoa_runtime::RunId;

pub(crate) use self::exhaustion::{CapacityUsage, UsageAndTotal};
use self::leftover::LeftoverMemory;
pub(crate) use self::messages::{disk_limit_exceeded, memory_condition, pid_condition};
pub(crate) use self::victim::PriorityScope;
use self::victim::{offenders, starved_revocable};

/// A resource that can be under pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PressureResource {
    /// Bytes of memory.
    Memory,
    /// Processes and threads.
    Pids,
    /// Millicores.
    Cpu,
}

impl PressureResource {
    /// All resources, the most urgent first.
    const ALL: [Self; 3] = [Self::Memory, Self::Pids, Self::Cpu];

    /// Usage this far above the request is tolerated, since requests are estimates.
    const fn tolerance(self) -> u64 {
        match self {
            Self::Memory => 16 << 20,
            Self::Pids => 64,
            Self::Cpu => 100,
        }
    }
}

/// The host's pressure readings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PressureReadings {
    /// Percentage of the last ten seconds in which some process waited for a CPU.
    pub(crate) cpu: u32,
    /// Percentage of the last ten seconds in which all processes waited for memory.
    pub(crate) memory: u32,
    pub(crate) host: CapacityUsage,
    /// The usage of all runs, and what is allocatable.
    pub(crate) runs: CapacityUsage,
    /// The part of the memory of all runs, ended ones too, that is in a tmpfs or in shared memory.
    pub(crate) shared_bytes: u64,
    /// The part of it that the kernel uses.
    pub(crate) kernel_bytes: u64,
    /// Whether the runs together ran out of memory since the previous reading.
    pub(crate) had_oom: bool,
}

impl PressureReadings {
    /// Whether the resource is under pressure. Pressure clears at a much lower threshold than the
    /// one that triggers it. Otherwise, a frozen run would be thawed at once.
    const fn is_under_pressure(self, resource: PressureResource, was_short: bool) -> bool {
        match resource {
            PressureResource::Memory => self.memory >= if was_short { 5 } else { 20 },
            PressureResource::Pids => false,
            PressureResource::Cpu => self.cpu >= if was_short { 50 } else { 90 },
        }
    }
}

/// A run's usage of a resource, and its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageAndRequest {
    pub(crate) used: u64,
    pub(crate) requested: u64,
}

/// A run's resource usage. Only resources under pressure need to be measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunPressureUsage {
    pub(crate) id: RunId,
    pub(crate) priority: i32,
    pub(crate) scope: PriorityScope,
    /// Executors are never frozen or evicted.
    pub(crate) is_executor: bool,
    pub(crate) memory: UsageAndRequest,
    pub(crate) cpu: UsageAndRequest,
    /// The part of its memory that is in a tmpfs or in shared memory.
    pub(crate) shared_bytes: u64,
    /// The part of its memory that the kernel uses.
    pub(crate) kernel_bytes: u64,
    pub(crate) pids: u64,
}

impl RunPressureUsage {
    const fn usage(&self, resource: PressureResource) -> UsageAndRequest {
        match resource {
            PressureResource::Memory => self.memory,
            PressureResource::Pids => UsageAndRequest {
                used: self.pids,
                requested: 0,
            },
            PressureResource::Cpu => self.cpu,
        }
    }

    /// Returns the usage above the request.
    fn excess(&self, resource: PressureResource) -> u64 {
        let UsageAndRequest { used, requested } = self.usage(resource);
        if resource == PressureResource::Memory && self.scope.is_revocable {
            used
        } else {
            used.saturating_sub(requested)
        }
    }

    fn is_tolerated(&self, resource: PressureResource) -> bool {
        self.excess(resource) <= resource.tolerance()
    }
}

/// An action that relieves pressure or undoes such an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PressureAction {
    /// Freeze a run, with this status message.
    Freeze(RunId, String),
    /// Thaw a run.
    Thaw(RunId),
    /// Evict a run, with this status message.
    Evict(RunId, String),
    /// Evict a run without a grace period, with this status message.
    EvictNow(RunId, String),
}

/// The state of a run that pressure handling has acted on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PressureVictimState {
    Frozen {
        resource: PressureResource,
        since_ms: u64,
    },
    /// The run was thawed. Until `until_ms`, it cannot be frozen again for CPU pressure.
    Exempt {
        until_ms: u64,
    },
    Evicted,
}

/// Tracks the host's resource pressure and the actions taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct PressureManager {
    /// The resources under pressure, each with the time at which its pressure started.
    pressured_since: BTreeMap<PressureResource, u64>,
    readings: PressureReadings,
    /// When each resource was last seen nearly used up.
    exhausted_at: BTreeMap<PressureResource, u64>,
    /// Measured only during the memory condition.
    leftover: LeftoverMemory,
    /// When the last action was taken.
    last_action_ms: Option<u64>,
    victims: BTreeMap<RunId, PressureVictimState>,
}

/// How long pressure must last before the agent acts. Short spikes pass by themselves.
const GRACE_MS: u64 = 15_000;

/// Minimum time between actions, because PSI values are ten-second averages.
const ACTION_INTERVAL_MS: u64 = 10_000;

/// A run is evicted if freezing has not relieved the pressure within this time.
const EVICT_AFTER_MS: u64 = 30_000;

/// The longest time that a run stays frozen for CPU pressure. The limit ensures that every run
/// makes progress.
const FREEZE_MAX_MS: u64 = 300_000;

/// A run that uses less CPU gains nothing if another is frozen.
const BUSY_MILLICORES: u64 = 50;

/// How long a thawed run is protected from being frozen again for CPU pressure.
const EXEMPT_MS: u64 = 60_000;

/// How long a condition outlasts its cause, so that the replacement of an evicted run goes to
/// another agent.
const CONDITION_HOLD_MS: u64 = 30_000;

impl PressureManager {
    /// Records the pressure readings. Returns true if there is pressure or a frozen run, in which
    /// case the caller must measure usage and call [`Self::step`].
    pub(crate) fn observe(&mut self, readings: PressureReadings, now_ms: u64) -> bool {
        self.readings = readings;
        // Otherwise, the replacement of an evicted run would return to the same shortage.
        let has_leftover = self.leftover.is_large(readings);
        self.exhausted_at.retain(|resource, at_ms| {
            now_ms.abs_diff(*at_ms) < CONDITION_HOLD_MS
                || (has_leftover && *resource == PressureResource::Memory)
        });
        for resource in PressureResource::ALL {
            if readings.was_exhausted(resource) {
                self.exhausted_at.insert(resource, now_ms);
            }
            if readings.is_under_pressure(resource, self.pressured_since.contains_key(&resource)) {
                self.pressured_since.entry(resource).or_insert(now_ms);
            } else {
                self.pressured_since.remove(&resource);
            }
        }
        let is_frozen =
            |victim: &PressureVictimState| matches!(victim, PressureVictimState::Frozen { .. });
        !self.pressured_resources().is_empty() || self.victims.values().any(is_frozen)
    }

    /// Returns the resources under pressure.
    pub(crate) fn pressured_resources(&self) -> BTreeSet<PressureResource> {
        let all = self.pressured_since.keys().chain(self.exhausted_at.keys());
        all.copied().collect()
    }

    /// Whether the Agent's pressure condition for memory or for process ids is True.
    pub(crate) fn has_condition(&self, resource: PressureResource) -> bool {
        self.exhausted_at.contains_key(&resource)
    }

    /// Returns the memory of ended runs, as of the last [`Self::step`].
    pub(crate) const fn leftover(&self) -> LeftoverMemory {
        self.leftover
    }

    /// Returns the next action, if any. `runs` must list every run that is currently running.
    pub(crate) fn step(
        &mut self,
        runs: &[RunPressureUsage],
        now_ms: u64,
    ) -> Option<PressureAction> {
        let live: BTreeSet<&RunId> = runs.iter().map(|run| &run.id).collect();
        self.victims.retain(|id, _| live.contains(id));
        self.leftover = if self.has_condition(PressureResource::Memory) {
            LeftoverMemory::new(self.readings, runs)
        } else {
            LeftoverMemory::default()
        };
        if self
            .last_action_ms
            .is_some_and(|at_ms| now_ms < at_ms + ACTION_INTERVAL_MS)
        {
            return None;
        }
        let evicted = PressureResource::ALL
            .into_iter()
            .find_map(|resource| self.evict_now(resource, runs));
        let mut action = evicted.or_else(|| self.thaw_next(runs, now_ms));
        for resource in PressureResource::ALL {
            action = action.or_else(|| self.relieve(resource, runs, now_ms));
        }
        if action.is_some() {
            self.last_action_ms = Some(now_ms);
        }
        action
    }

    /// Evicts the victim of an exhausted resource, even if it is already stopping.
    fn evict_now(
        &mut self,
        resource: PressureResource,
        runs: &[RunPressureUsage],
    ) -> Option<PressureAction> {
        let run = self.readings.victim(resource, runs)?;
        Some(self.evict(resource, run, PressureAction::EvictNow))
    }

    /// Thaws the highest-priority run among those that are due to be thawed.
    fn thaw_next(&mut self, runs: &[RunPressureUsage], now_ms: u64) -> Option<PressureAction> {
        let is_due = |run: &&RunPressureUsage| match self.victims.get(&run.id) {
            Some(PressureVictimState::Frozen { resource, since_ms }) => {
                let is_long =
                    *resource == PressureResource::Cpu && now_ms >= since_ms + FREEZE_MAX_MS;
                is_long || !self.pressured_since.contains_key(resource)
            }
            Some(PressureVictimState::Exempt { .. } | PressureVictimState::Evicted) | None => false,
        };
        let id = &runs
            .iter()
            .filter(is_due)
            .max_by_key(|run| run.priority)?
            .id;
        let until_ms = now_ms + EXEMPT_MS;
        self.victims
            .insert(id.clone(), PressureVictimState::Exempt { until_ms });
        Some(PressureAction::Thaw(id.clone()))
    }

    fn relieve(
        &mut self,
        resource: PressureResource,
        runs: &[RunPressureUsage],
        now_ms: u64,
    ) -> Option<PressureAction> {
        let since_ms = *self.pressured_since.get(&resource)?;
        if now_ms < since_ms + GRACE_MS {
            return None;
        }
        match resource {
            PressureResource::Cpu if runs.iter().any(|run| run.scope.is_revocable) => {
                let is_left = |run: &&RunPressureUsage| {
                    self.victims.get(&run.id) != Some(&PressureVictimState::Evicted)
                };
                let run = starved_revocable(runs).find(is_left)?;
                Some(self.evict(resource, run, PressureAction::Evict))
            }
            PressureResource::Cpu => self.freeze_for_cpu(runs, now_ms),
            PressureResource::Memory => self.relieve_memory(runs, now_ms),
            // Process ids are either exhausted or enough.
            PressureResource::Pids => None,
        }
    }

    fn relieve_memory(&mut self, runs: &[RunPressureUsage], now_ms: u64) -> Option<PressureAction> {
        let resource = PressureResource::Memory;
        let freezing_failed = self.victims.values().any(|victim| match victim {
            PressureVictimState::Frozen {
                resource: other,
                since_ms,
            } => *other == resource && now_ms >= since_ms + EVICT_AFTER_MS,
            PressureVictimState::Exempt { .. } | PressureVictimState::Evicted => false,
        });
        if !freezing_failed && self.readings.is_eviction_futile(runs) {
            return None;
        }
        let mut all = offenders(resource, runs.iter()).into_iter();
        let run = all.find(|run| match self.victims.get(&run.id) {
            None | Some(PressureVictimState::Exempt { .. }) => true,
            Some(PressureVictimState::Frozen { .. }) => freezing_failed,
            Some(PressureVictimState::Evicted) => false,
        })?;
        Some(if freezing_failed {
            self.evict(resource, run, PressureAction::Evict)
        } else {
            self.freeze(resource, run, now_ms)
        })
    }

    fn freeze_for_cpu(&mut self, runs: &[RunPressureUsage], now_ms: u64) -> Option<PressureAction> {
        let mut highest_busy = BTreeMap::new();
        for run in runs.iter().filter(|run| run.cpu.used >= BUSY_MILLICORES) {
            let highest = highest_busy.entry(&run.scope).or_insert(run.priority);
            *highest = run.priority.max(*highest);
        }
        let candidates = runs.iter().filter(|run| {
            let is_free = match self.victims.get(&run.id) {
                None => true,
                Some(PressureVictimState::Exempt { until_ms }) => now_ms >= *until_ms,
                Some(PressureVictimState::Frozen { .. } | PressureVictimState::Evicted) => false,
            };
            let is_outranked = highest_busy
                .get(&run.scope)
                .is_some_and(|highest| run.priority < *highest);
            is_free && is_outranked && !run.is_tolerated(PressureResource::Cpu)
        });
        let run = *offenders(PressureResource::Cpu, candidates).first()?;
        Some(self.freeze(PressureResource::Cpu, run, now_ms))
    }

    fn freeze(
        &mut self,
        resource: PressureResource,
        run: &RunPressureUsage,
        since_ms: u64,
    ) -> PressureAction {
        self.victims.insert(
            run.id.clone(),
            PressureVictimState::Frozen { resource, since_ms },
        );
        PressureAction::Freeze(
            run.id.clone(),
            messages::frozen(resource, run.usage(resource)),
        )
    }

    fn evict(
        &mut self,
        resource: PressureResource,
        run: &RunPressureUsage,
        action: fn(RunId, String) -> PressureAction,
    ) -> PressureAction {
        self.victims
            .insert(run.id.clone(), PressureVictimState::Evicted);
        action(
            run.id.clone(),
            messages::evicted(resource, run.usage(resource)),
        )
    }
}

/// Parses `avg10` from a `/proc/pressure` file. `line` is `some` or `full`.
pub(crate) fn parse_psi_avg10(text: &str, line: &str) -> Option<u32> {
    let mut lines = text.lines();
    let rest = lines.find_map(|text| text.strip_prefix(line)?.strip_prefix(" avg10="))?;
    rest.split('.').next()?.parse().ok()
}

#[cfg(test)]
pub(crate) mod tests;
