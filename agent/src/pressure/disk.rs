//! What the agent takes, and from whom, when its disk is short of space or inodes.
//!
//! Running and ended runs share one order. If they were ranked apart, a run that has filled the disk
//! and ended would drop out of the ranking for evictions, and its neighbour would be evicted next.
//!
//! The files of obsolete runs go first. Then the namespace that is furthest above its requests loses
//! its run that is furthest above its request. What is within its request is never taken, so a
//! shortage can last until somebody deletes a task.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::iter;

use stoa_manifests::kinds::RemovedFilesKind;
use stoa_runtime::disk_space::{DiskShortage, format_bytes};

use super::GRACE_MS;

/// How long a file system may take to count the space of removed files as free.
const FREEING_MS: u64 = 10_000;

/// A namespace is only chosen if its excess is this many times what the measurement may have missed.
/// Another namespace can then be at most a quarter further above its requests.
const CERTAINTY: u64 = 4;

/// Each removal writes an Event, and the queue of Events is bounded.
const REMOVALS_MAX: usize = 200;

/// What the agent can do about a run's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RunStage {
    /// It can be evicted, and lose its rotated logs.
    Running,
    /// It can lose its sandbox and its logs.
    Ended,
    /// It has ended, and its task was deleted or has a later run. Its files would expire anyway.
    Obsolete,
    /// Nothing: it is being started, evicted or removed, or it is a Mesos executor.
    #[default]
    Untouchable,
}

/// Whose the files of a run are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileOwner {
    pub(crate) namespace: String,
    pub(crate) requested_bytes: u64,
    /// Critical Pods rank after all other runs.
    pub(crate) is_critical: bool,
    pub(crate) stage: RunStage,
}

/// What a run uses of what is short.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunDiskUsage {
    pub(crate) owner: FileOwner,
    pub(crate) used: u64,
    /// The part of `used` that is logs which can be removed.
    pub(crate) logs: u64,
}

/// One measurement of all runs. Amounts are bytes or inodes, whichever is short.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskMeasurement {
    pub(crate) shortage: DiskShortage,
    /// The size of the file system.
    pub(crate) total: u64,
    /// What was free before the runs were measured.
    pub(crate) free_before: u64,
    /// What was free afterwards.
    pub(crate) free: u64,
    /// What must be free for the shortage to end.
    pub(crate) free_wanted: u64,
    /// False if the agent could not read some files for lack of descriptors or memory.
    pub(crate) is_complete: bool,
    pub(crate) runs: Vec<RunDiskUsage>,
}

/// What to do with a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DiskAction {
    /// Remove all that is left of an obsolete run.
    Discard,
    /// Remove these files, with this message.
    Remove(RemovedFilesKind, String),
    /// Evict the run without a grace period, with this message.
    Evict(String),
}

/// The state of one shortage.
#[derive(Debug)]
pub(crate) struct DiskRelief {
    /// Short spikes pass by themselves, or are relieved by removing caches and unused images.
    grace_until_ms: u64,
    /// The use that belonged to no run in each recent measurement, with its time.
    unexplained: VecDeque<(u64, DiskShortage, u64)>,
}

impl DiskRelief {
    /// Begins a shortage.
    pub(crate) const fn new(now_ms: u64) -> Self {
        Self {
            grace_until_ms: now_ms + GRACE_MS,
            unexplained: VecDeque::new(),
        }
    }

    /// Ends the grace period, because the disk is about to be full.
    pub(crate) const fn hurry(&mut self) {
        self.grace_until_ms = 0;
    }

    /// Returns the actions that end the shortage, each with the index of its run. The list stops
    /// early where the effect of an action must be measured first.
    pub(crate) fn plan(&mut self, disk: &DiskMeasurement, now_ms: u64) -> Vec<(usize, DiskAction)> {
        let uncertainty = self.uncertainty(disk, now_ms);
        let mut missing = disk.free_wanted.saturating_sub(disk.free);
        let mut plan = Vec::new();

        for victim in victims(disk, true) {
            if missing == 0 {
                break;
            }
            missing = missing.saturating_sub(victim.used);
            plan.push((victim.index, DiskAction::Discard));
        }
        if !plan.is_empty() || !disk.is_complete || now_ms < self.grace_until_ms {
            return plan;
        }

        for victim in victims(disk, false).take(REMOVALS_MAX) {
            if missing == 0 || victim.namespace_excess < uncertainty.saturating_mul(CERTAINTY) {
                break;
            }
            let (kind, amount) = victim.larger_part();
            match (disk.runs[victim.index].owner.stage, kind) {
                // The next in the order must not pay for this one.
                (RunStage::Untouchable | RunStage::Obsolete, _) => break,
                (RunStage::Running, RemovedFilesKind::Sandbox) => {
                    plan.push((victim.index, DiskAction::Evict(victim.eviction(disk))));
                    break;
                }
                (RunStage::Running | RunStage::Ended, _) => {
                    missing = missing.saturating_sub(amount);
                    plan.push((victim.index, DiskAction::Remove(kind, victim.removal(disk))));
                }
            }
        }
        plan
    }

    /// Returns how much the measurement may have missed: what was written or freed while it ran, or
    /// what has lately come to belong to no run, such as removed files that are not yet free.
    fn uncertainty(&mut self, disk: &DiskMeasurement, now_ms: u64) -> u64 {
        let of_runs: u64 = disk.runs.iter().map(|run| run.used).sum();
        let unexplained = disk.total.saturating_sub(disk.free).saturating_sub(of_runs);
        self.unexplained.retain(|(at_ms, shortage, _)| {
            *shortage == disk.shortage && now_ms < at_ms + FREEING_MS
        });
        let least = self.unexplained.iter().map(|(.., amount)| *amount).min();
        self.unexplained
            .push_back((now_ms, disk.shortage, unexplained));

        let growth = least.map_or(0, |least| unexplained.saturating_sub(least));
        growth.max(disk.free.abs_diff(disk.free_before))
    }
}

/// A run in the order, with what it has left at that point. The field order is the ranking within a
/// namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Victim {
    excess: u64,
    index: usize,
    used: u64,
    logs: u64,
    namespace_excess: u64,
}

/// Returns the order of the obsolete runs, or of the others. A run loses the larger of its logs and
/// its other files, and comes again if the rest is still above its request.
fn victims(disk: &DiskMeasurement, of_obsolete: bool) -> impl Iterator<Item = Victim> {
    // Requests are estimates, so a namespace may be this far above them.
    let mut tolerance = match disk.shortage {
        DiskShortage::Space => 64 << 20,
        DiskShortage::Inodes => 500,
    };
    if of_obsolete {
        // Deleting a task must also help on a small disk.
        tolerance = (disk.total / 100).min(tolerance);
    }

    let mut namespaces: BTreeMap<_, (u64, BinaryHeap<Victim>)> = BTreeMap::new();
    for (index, run) in disk.runs.iter().enumerate() {
        let excess = run.used.saturating_sub(requested(disk, &run.owner));
        if excess > 0 && (run.owner.stage == RunStage::Obsolete) == of_obsolete {
            let key = (run.owner.is_critical, &run.owner.namespace);
            let (sum, runs) = namespaces.entry(key).or_default();
            *sum += excess;
            runs.push(Victim {
                excess,
                index,
                used: run.used,
                logs: if of_obsolete { 0 } else { run.logs },
                namespace_excess: 0,
            });
        }
    }

    iter::from_fn(move || {
        let above = namespaces.iter_mut();
        let above = above.filter(|(_, (sum, _))| *sum > tolerance);
        let (_, (sum, runs)) =
            above.max_by_key(|((is_critical, _), (sum, _))| (!is_critical, *sum))?;
        let victim = Victim {
            namespace_excess: *sum,
            ..runs.pop()?
        };
        *sum -= victim.larger_part().1.min(victim.excess);
        runs.extend(victim.rest());
        Some(victim)
    })
}

/// Nobody requests inodes, and the request of an obsolete run protects nothing.
fn requested(disk: &DiskMeasurement, owner: &FileOwner) -> u64 {
    if disk.shortage == DiskShortage::Inodes || owner.stage == RunStage::Obsolete {
        return 0;
    }
    owner.requested_bytes
}

impl Victim {
    const fn larger_part(self) -> (RemovedFilesKind, u64) {
        let others = self.used.saturating_sub(self.logs);
        if self.logs > others {
            (RemovedFilesKind::Logs, self.logs)
        } else {
            (RemovedFilesKind::Sandbox, others)
        }
    }

    /// Returns the run without its larger part, if it is then still above its request.
    fn rest(self) -> Option<Self> {
        let (kind, amount) = self.larger_part();
        (self.excess > amount).then(|| Self {
            excess: self.excess - amount,
            used: self.used - amount,
            logs: match kind {
                RemovedFilesKind::Logs => 0,
                RemovedFilesKind::Sandbox => self.logs,
            },
            ..self
        })
    }

    /// The message starts with the same words as the kubelet's.
    fn eviction(self, disk: &DiskMeasurement) -> String {
        let resource = match disk.shortage {
            DiskShortage::Space => "ephemeral-storage",
            DiskShortage::Inodes => "inodes",
        };
        let used = format_amount(disk, self.used);
        let requested = format_amount(disk, self.used - self.excess);
        format!(
            "The node was low on resource: {resource}. The task uses {used}, and requested {requested}"
        )
    }

    fn removal(self, disk: &DiskMeasurement) -> String {
        let has_ended = disk.runs[self.index].owner.stage == RunStage::Ended;
        let what = match self.larger_part().0 {
            RemovedFilesKind::Sandbox => "sandbox files",
            RemovedFilesKind::Logs if has_ended => "logs",
            RemovedFilesKind::Logs => "rotated logs",
        };
        let used = format_amount(disk, self.used);
        let requested = format_amount(disk, self.used - self.excess);
        let cause = match disk.shortage {
            DiskShortage::Space => format!(
                "space. The run used {used} and requested {requested}, and its namespace was the \
                 furthest above its requests. Request as much disk as a run's files need"
            ),
            DiskShortage::Inodes => {
                format!("inodes. The run had {used} files, and its namespace had the most")
            }
        };
        format!("the agent removed the run's {what}, because its disk was short of {cause}")
    }
}

fn format_amount(disk: &DiskMeasurement, amount: u64) -> String {
    match disk.shortage {
        DiskShortage::Space => format_bytes(amount),
        DiskShortage::Inodes => amount.to_string(),
    }
}

#[cfg(test)]
mod tests;
