//! `PilotDraft`: one pilot as the cache shows it, with the changes that a plan makes to it.

use serde_json::{Value, json};
use stoa_manifests::kinds::{PilotRange, PilotSpec, PilotStatus, RunningIndex};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{INDEX_FAILURES_KEY, IndexSet};

use crate::endpoint_task::{CachedPilot, EndpointTask};
use crate::job::tracking::{is_tracked, tracking_patch};
use crate::object::ApiObject;
use crate::plan::WritePlan;

#[derive(Debug)]
pub(super) struct PilotDraft<'a> {
    pub task: &'a EndpointTask,
    pub cached: &'a CachedPilot,
    pub ranges: Vec<HeldRange>,
    pub last_serial: u32,
    pub withdrawn_serial: u32,
    pub cancelled: IndexSet,
    pub recorded_rows: u32,
    pub is_ending: bool,
    pub is_killed: bool,
    /// Whether the plan deletes the pilot. It then holds no index.
    pub is_released: bool,
    /// Whether the plan may change the pilot. Its reports are recorded first.
    pub is_selected: bool,
    /// Whether the plan takes an index from the pilot.
    has_shrunk: bool,
}

/// A [`PilotRange`] whose indexes are parsed.
#[derive(Debug)]
pub(super) struct HeldRange {
    pub serial: u32,
    pub indexes: IndexSet,
    pub run: u32,
}

impl<'a> PilotDraft<'a> {
    /// Returns `None` for a pilot that was given up, and only waits for its agent to return.
    pub(super) fn new(task: &'a EndpointTask) -> Option<Self> {
        let cached = task.pilot.as_deref()?;
        let spec = &cached.spec;
        if task.is_terminating() && !is_tracked(task) && spec.ranges.is_empty() {
            return None;
        }
        let ranges = spec.ranges.iter().map(|range| HeldRange {
            serial: range.serial,
            indexes: IndexSet::parse(Some(&range.indexes), i32::MAX),
            run: range.run,
        });
        Some(Self {
            task,
            cached,
            ranges: ranges.collect(),
            last_serial: spec.last_serial,
            withdrawn_serial: spec.withdrawn_serial,
            cancelled: IndexSet::parse(Some(&spec.cancelled), i32::MAX),
            recorded_rows: spec.recorded_rows,
            is_ending: spec.is_ending,
            is_killed: task.spec.killed,
            is_released: false,
            is_selected: false,
            has_shrunk: false,
        })
    }

    pub(super) const fn state(&self) -> TaskState {
        self.cached.status.state
    }

    pub(super) fn report(&self) -> Option<&'a PilotStatus> {
        self.cached.status.pilot.as_deref()
    }

    pub(super) fn closed_serial(&self) -> u32 {
        self.report().map_or(0, |report| report.closed_serial)
    }

    pub(super) fn is_pending(&self) -> bool {
        !self.is_released && self.state() == TaskState::Pending
    }

    /// Whether the pilot has an agent, and has not ended.
    pub(super) fn is_bound(&self) -> bool {
        !self.is_released && self.state() != TaskState::Pending && !self.state().is_terminal()
    }

    pub(super) fn is_unreachable(&self) -> bool {
        matches!(self.state(), TaskState::Unreachable | TaskState::Unknown)
    }

    /// Whether the pilot would run a further range.
    pub(super) fn takes_ranges(&self) -> bool {
        let is_stopping = self.is_ending || self.is_killed || self.state() == TaskState::Killing;
        self.is_bound() && !is_stopping && !self.is_unreachable()
    }

    /// Whether the pilot was created for a retry, and so avoids the GPUs on which runs have failed.
    pub(super) fn is_for_retry(&self) -> bool {
        self.task.annotation(INDEX_FAILURES_KEY).is_some()
    }

    /// Whether the pilot holds no index.
    pub(super) const fn is_idle(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(super) fn holds(&self, index: i32, run: u32) -> bool {
        let mut ranges = self.ranges.iter();
        ranges.any(|range| range.run == run && range.indexes.contains(index))
    }

    pub(super) fn held(&self) -> IndexSet {
        IndexSet::union_of(self.ranges.iter().map(|range| &range.indexes))
    }

    /// Returns the index that runs, unless the pilot no longer holds it.
    pub(super) fn running(&self) -> Option<&'a RunningIndex> {
        let running = self.report()?.running.as_ref()?;
        self.holds(running.index, running.run).then_some(running)
    }

    /// Returns the number of held indexes that had not started at the last report.
    pub(super) fn unstarted_count(&self) -> i32 {
        let held: i32 = self.ranges.iter().map(|range| range.indexes.count()).sum();
        held - i32::from(self.running().is_some())
    }

    /// Returns the number of ranges of which further indexes will start.
    pub(super) fn open_range_count(&self) -> u32 {
        let shut = self.closed_serial().max(self.withdrawn_serial);
        self.last_serial.saturating_sub(shut)
    }

    /// Whether the pilot has yet to confirm a withdrawal.
    pub(super) fn is_withdrawing(&self) -> bool {
        self.withdrawn_serial > self.closed_serial()
    }

    pub(super) fn add_range(&mut self, indexes: IndexSet, run: u32) {
        self.last_serial += 1;
        self.ranges.push(HeldRange {
            serial: self.last_serial,
            indexes,
            run,
        });
    }

    /// Asks for the indexes that have not started. They are free once the pilot has closed their ranges.
    pub(super) fn withdraw(&mut self) {
        if self.open_range_count() > 0 {
            self.withdrawn_serial = self.last_serial;
        }
    }

    pub(super) fn remove(&mut self, indexes: &IndexSet) {
        self.has_shrunk |= !indexes.is_empty();
        self.ranges.retain_mut(|range| {
            range.indexes = range.indexes.without(indexes);
            !range.indexes.is_empty()
        });
    }

    /// Frees the indexes of the closed ranges, except the one that runs.
    pub(super) fn drop_closed(&mut self) {
        let closed_serial = self.closed_serial();
        let running = self.running().map(|running| running.index);
        let running = IndexSet::default().with(running.into_iter());
        self.ranges.retain_mut(|range| {
            if range.serial <= closed_serial && range.indexes != running {
                self.has_shrunk = true;
                range.indexes = range.indexes.intersection(&running);
            }
            !range.indexes.is_empty()
        });
    }

    pub(super) fn release(&mut self) {
        self.withdraw();
        self.ranges.clear();
        self.is_ending = true;
        self.is_released = true;
    }

    /// Whether the rest of the plan depends on the write of this pilot. Other changes can wait.
    pub(super) const fn must_be_written(&self) -> bool {
        let spec = &self.cached.spec;
        self.has_shrunk
            || self.is_released
            || self.last_serial != spec.last_serial
            || self.recorded_rows != spec.recorded_rows
    }

    /// Whether the plan has a new order for the pilot: to end, stop, skip or give back.
    pub(super) fn has_new_order(&self) -> bool {
        let spec = &self.cached.spec;
        self.is_ending != spec.is_ending
            || self.is_killed != self.task.spec.killed
            || self.withdrawn_serial != spec.withdrawn_serial
            || self.cancelled != IndexSet::parse(Some(&spec.cancelled), i32::MAX)
    }

    /// Adds the writes of a changed pilot to the plan.
    pub(super) fn write(&self, plan: &mut WritePlan) {
        let spec = self.spec();
        if !self.is_released {
            return plan.patch_latest(self.task, None, json!({ "spec": self.spec_patch(&spec) }));
        }

        // This patch names the version. A pilot that has been bound or has reported since must stay.
        let mut patch = tracking_patch(self.task, false);
        // A pilot may outlast its deletion, as until its agent returns. It must hold no index then.
        let is_gone_at_once = self.state().is_terminal() || self.last_serial == 0;
        if !is_gone_at_once || self.has_other_finalizer() {
            patch["spec"] = self.spec_patch(&spec);
        }
        plan.patch(self.task, patch);
        if !self.task.is_terminating() {
            plan.delete(self.task);
        }
    }

    fn has_other_finalizer(&self) -> bool {
        let count = self.task.metadata.finalizers.as_ref().map_or(0, Vec::len);
        count > usize::from(is_tracked(self.task))
    }

    fn spec(&self) -> PilotSpec {
        let ranges = self.ranges.iter().map(|range| PilotRange {
            serial: range.serial,
            indexes: range.indexes.to_string(),
            run: range.run,
        });
        PilotSpec {
            ranges: ranges.collect(),
            last_serial: self.last_serial,
            withdrawn_serial: self.withdrawn_serial,
            cancelled: self.cancelled.to_string(),
            is_ending: self.is_ending,
            recorded_rows: self.recorded_rows,
            ..self.cached.spec.clone()
        }
    }

    fn spec_patch(&self, spec: &PilotSpec) -> Value {
        let mut patch = json!({ "pilot": spec });
        if spec.ranges.is_empty() {
            patch["pilot"]["ranges"] = Value::Null;
        }
        if self.is_killed {
            patch["killed"] = true.into();
        }
        patch
    }
}
