//! Shows the kills that a success would otherwise hide.

use std::collections::BTreeMap;

use kube::ResourceExt;
use manifests::kinds::{Task, TaskStatus};
use manifests::lifecycle::{OOM_KILLED, TaskState};

use super::{count, reason_suffix};

/// Returns a line about a run that has succeeded although one of its processes was killed.
pub(super) fn tolerated_kill(status: &TaskStatus) -> Option<String> {
    if status.reason.as_deref() != Some(OOM_KILLED) {
        return None;
    }
    Some(format!(
        "its result may be incomplete{}",
        reason_suffix(status)
    ))
}

/// The interrupted runs of a Job, whose Pods are gone or have succeeded.
#[derive(Debug, Default)]
pub(crate) struct StoppedRuns {
    /// The number of runs, and a description of the first.
    by_reason: BTreeMap<String, (usize, String)>,
}

impl StoppedRuns {
    pub(crate) fn add(&mut self, task: &Task) {
        let Some(status) = &task.status else { return };
        let (Some(reason), _) = status.cause() else {
            return;
        };
        if status.state != TaskState::Killed && reason != OOM_KILLED {
            return;
        }
        let example = || {
            (
                0,
                format!("task/{}{}", task.name_any(), reason_suffix(status)),
            )
        };
        let (runs, _) = self
            .by_reason
            .entry(reason.to_owned())
            .or_insert_with(example);
        *runs += 1;
    }

    /// Returns a line for each reason.
    pub(crate) fn lines(self) -> Vec<String> {
        let line = |(runs, example)| format!("{}, e.g. {example}", count(runs, "interrupted run"));
        self.by_reason.into_values().map(line).collect()
    }
}
