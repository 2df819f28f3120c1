//! Passes the changes of `spec.pilot` on to a pilot's worker.

use stoa_manifests::kinds::PilotSpec;
use stoa_runtime::StopReason;

use super::{Effect, TaskManager};
use crate::task::observed::ObservedTask;
use crate::task::run::RunEvent;

impl TaskManager {
    /// Takes over a newer version of a pilot's task.
    pub(super) fn update_pilot(
        &mut self,
        observed: &ObservedTask,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let Some(wanted) = &observed.task.spec.pilot else {
            return;
        };
        let id = &observed.id;
        // A report may have waited for this version, also during a shutdown.
        self.mark_dirty(id);
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if entry.run.is_over() || !entry.spec.is_pilot() {
            return;
        }

        let known = entry.spec.pilot.as_deref();
        if known.is_some_and(|known| is_behind(wanted, known)) {
            // The servers were restored from a snapshot. They will give other ranges the serial numbers
            // that the supervisor has closed, so another pilot must run them.
            let kill_request = RunEvent::Kill {
                grace_ms: entry.bounded_grace_ms(),
                stop: StopReason::SpecChanged,
            };
            return self.apply(id, kill_request, now_ms, effects);
        }
        let is_news = known.is_none_or(|known| has_new_orders(wanted, known));
        entry.spec.pilot = Some(wanted.clone());
        if is_news {
            effects.push(Effect::UpdateSpec(id.clone(), Box::new(entry.spec.clone())));
        }
    }
}

const fn is_behind(wanted: &PilotSpec, known: &PilotSpec) -> bool {
    wanted.last_serial < known.last_serial || wanted.recorded_rows < known.recorded_rows
}

/// Whether the supervisor must act. A range loses only indexes that will not start anyway.
fn has_new_orders(wanted: &PilotSpec, known: &PilotSpec) -> bool {
    wanted.last_serial != known.last_serial
        || wanted.withdrawn_serial != known.withdrawn_serial
        || wanted.cancelled != known.cancelled
        || wanted.is_ending != known.is_ending
}
