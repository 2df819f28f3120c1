//! Shows the kills that a success would otherwise hide.

use std::collections::BTreeMap;

use kube::ResourceExt;
use stoa_manifests::kinds::{Task, TaskStatus};
use stoa_manifests::lifecycle::{OOM_KILLED, TaskState};

use super::reason_suffix;
use crate::finding::{Finding, ObjectName, Phrase, finding, phrase};

/// Returns a finding about a run that has succeeded although one of its processes was killed.
pub(super) fn tolerated_kill(status: &TaskStatus) -> Option<Finding> {
    if status.reason.as_deref() != Some(OOM_KILLED) {
        return None;
    }
    Some(finding!(
        RunInterrupted,
        "its result may be incomplete{cause}",
        cause = reason_suffix(status)
    ))
}

/// The interrupted runs of a Job, whose Pods are gone or have succeeded.
#[derive(Debug, Default)]
pub(crate) struct StoppedRuns {
    /// The number of runs, and a description of the first.
    by_reason: BTreeMap<String, (usize, Phrase)>,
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
                phrase!(
                    "{task}{cause}",
                    task = ObjectName::new("task", &task.name_any()),
                    cause = reason_suffix(status)
                ),
            )
        };
        let (runs, _) = self
            .by_reason
            .entry(reason.to_owned())
            .or_insert_with(example);
        *runs += 1;
    }

    /// Returns a finding for each reason.
    pub(crate) fn lines(self) -> Vec<Finding> {
        let line = |(runs, example): (usize, Phrase)| {
            finding!(
                RunInterrupted,
                "{runs}, e.g. {example}",
                runs = Phrase::count(runs, "interrupted run"),
                example
            )
        };
        self.by_reason.into_values().map(line).collect()
    }
}
