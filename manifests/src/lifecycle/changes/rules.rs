//! The rules that many fields share.

use super::{Effect, SpecChangeRule};

/// A task field that applies immediately in every state.
pub(super) const fn task_field(field: &'static str) -> SpecChangeRule {
    SpecChangeRule {
        kind: "Task",
        field,
        waiting: Effect::Applies,
        running: Effect::Applies,
        ended: Effect::Applies,
        note: "",
    }
}

/// A task field whose change replaces the process.
pub(super) const fn restarts(field: &'static str) -> SpecChangeRule {
    SpecChangeRule {
        running: Effect::Replaced,
        ended: Effect::RunsAgain,
        ..task_field(field)
    }
}

/// A task field that is read when a run starts.
pub(super) const fn next_run(field: &'static str) -> SpecChangeRule {
    SpecChangeRule {
        running: Effect::NextRun,
        ended: Effect::NextRun,
        ..task_field(field)
    }
}

/// A task field that only binding sets.
pub(super) const fn set_by_binding(field: &'static str) -> SpecChangeRule {
    SpecChangeRule {
        note: "Set when the task is bound, by the scheduler or by accepting an offer.",
        ..immutable("Task", field)
    }
}

pub(super) const fn immutable(kind: &'static str, field: &'static str) -> SpecChangeRule {
    SpecChangeRule {
        kind,
        waiting: Effect::Rejected,
        running: Effect::Rejected,
        ended: Effect::Rejected,
        ..task_field(field)
    }
}

/// A field that affects only future placements and stops nothing.
pub(super) const fn future_only(
    kind: &'static str,
    field: &'static str,
    note: &'static str,
) -> SpecChangeRule {
    SpecChangeRule {
        kind,
        running: Effect::Unaffected,
        ended: Effect::Unaffected,
        note,
        ..task_field(field)
    }
}
