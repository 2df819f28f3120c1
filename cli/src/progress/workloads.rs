//! Tracks applied workloads until each has rolled out, completed or failed. No I/O; the time is an
//! argument.

use std::collections::BTreeMap;

use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_why::explain;
use stoa_why::workload::{PodOwnerKind, WorkloadPhase, WorkloadView};

use super::dependants::BlockedDependant;
use super::tracker::{FailedWorkload, ProgressLine};

/// Interval at which the causes of a delay are looked up. Most rollouts on one host take less.
const EXPLAIN_INTERVAL_MS: u64 = 5_000;

/// The followed workloads, by uid.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkloadTracker {
    entries: BTreeMap<String, TrackedWorkload>,
}

#[derive(Clone, Debug)]
struct TrackedWorkload {
    view: WorkloadView,
    is_deleted: bool,
    /// The latest explanation of its delay or failure.
    causes: Vec<String>,
    explained_ms: u64,
}

impl TrackedWorkload {
    fn phase(&self) -> WorkloadPhase {
        if self.is_deleted {
            WorkloadPhase::Failed
        } else {
            self.view.phase()
        }
    }

    fn is_open(&self) -> bool {
        self.phase() == WorkloadPhase::Progressing
    }

    fn subject(&self) -> String {
        match self.view.namespace() {
            "default" => self.view.label(),
            namespace => format!("{} in {namespace}", self.view.label()),
        }
    }

    fn state(&self) -> String {
        if self.is_deleted {
            "was deleted".to_owned()
        } else {
            self.view.state()
        }
    }

    fn with_causes(&self, first: String) -> String {
        let causes = self.causes.iter();
        causes.fold(first, |text, line| format!("{text}\n  {line}"))
    }

    fn line(&self) -> ProgressLine {
        ProgressLine {
            text: format!("{}  {}", self.subject(), self.state()),
            persistent: !self.is_open(),
        }
    }
}

fn uid(view: &WorkloadView) -> String {
    view.metadata.uid.clone().unwrap_or_default()
}

fn version(view: &WorkloadView) -> u64 {
    let version = view.metadata.resource_version.as_ref();
    version.and_then(|text| text.parse().ok()).unwrap_or(0)
}

impl WorkloadTracker {
    /// Starts to follow a workload as it was written.
    pub(crate) fn add(&mut self, view: WorkloadView, now_ms: u64) -> Option<ProgressLine> {
        let entry = TrackedWorkload {
            view,
            is_deleted: false,
            causes: Vec::new(),
            explained_ms: now_ms,
        };
        let line = (!entry.is_open()).then(|| entry.line());
        self.entries.insert(uid(&entry.view), entry);
        line
    }

    /// Handles an update. Versions before the write are ignored. A result is final, but a blocked Job
    /// waits again if its parent runs again.
    pub(crate) fn observe(&mut self, view: WorkloadView) -> Option<ProgressLine> {
        let entry = self.entries.get_mut(&uid(&view))?;
        let is_final = !entry.is_open() && entry.phase() != WorkloadPhase::Blocked;
        if is_final || version(&view) < version(&entry.view) {
            return None;
        }
        let before = std::mem::replace(&mut entry.view, view).state();
        (before != entry.view.state()).then(|| entry.line())
    }

    /// Handles a deletion. A Job can be deleted as soon as it ends, so its last state counts first.
    pub(crate) fn observe_deletion(&mut self, view: WorkloadView) -> Option<ProgressLine> {
        let uid = uid(&view);
        let last = self.observe(view);
        let entry = self.entries.get_mut(&uid)?;
        if !entry.is_open() {
            return last;
        }
        entry.is_deleted = true;
        Some(entry.line())
    }

    /// Returns the workload whose delay is due for an explanation.
    pub(crate) fn next_to_explain(&mut self, now_ms: u64) -> Option<WorkloadView> {
        let open = self.entries.values_mut().filter(|entry| entry.is_open());
        let entry = open.min_by_key(|entry| entry.explained_ms)?;
        if now_ms.saturating_sub(entry.explained_ms) < EXPLAIN_INTERVAL_MS {
            return None;
        }
        entry.explained_ms = now_ms;
        Some(entry.view.clone())
    }

    /// Records the causes of a delay or failure. Returns them as a line if they are new.
    pub(crate) fn explain(
        &mut self,
        of: &WorkloadView,
        causes: Vec<String>,
    ) -> Option<ProgressLine> {
        let entry = self.entries.get_mut(&uid(of))?;
        let is_new = !causes.is_empty() && causes != entry.causes;
        entry.causes = causes;
        (is_new && entry.is_open()).then(|| ProgressLine {
            text: entry.with_causes(entry.line().text),
            persistent: true,
        })
    }

    /// Returns the workloads that are in this phase and still exist.
    pub(crate) fn in_phase(&self, phase: WorkloadPhase) -> impl Iterator<Item = &WorkloadView> {
        let entries = self.entries.values();
        let entries = entries.filter(move |entry| entry.phase() == phase && !entry.is_deleted);
        entries.map(|entry| &entry.view)
    }

    pub(crate) fn is_done(&self) -> bool {
        !self.entries.values().any(TrackedWorkload::is_open)
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = FailedWorkload> {
        let entries = self.entries.values();
        let failed = entries.filter(|entry| entry.phase() == WorkloadPhase::Failed);
        failed.map(|entry| FailedWorkload {
            subject: entry.subject(),
            reason: entry.with_causes(format!("it {}", entry.state())),
            log: None,
        })
    }

    /// Returns the Jobs that can no longer start.
    pub(super) fn blocked(&self) -> impl Iterator<Item = BlockedDependant> {
        let entries = self.entries.values();
        let blocked = entries.filter(|entry| entry.phase() == WorkloadPhase::Blocked);
        blocked.filter_map(|entry| {
            Some(BlockedDependant {
                dependency: entry.view.blocking_dependency()?,
                namespace: entry.view.namespace().to_owned(),
                own: WorkRef {
                    kind: WorkKind::Job,
                    name: entry.view.name().to_owned(),
                },
                subject: entry.subject(),
            })
        })
    }

    /// Returns the state of each unfinished workload, with its causes if they are known.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = String> {
        let open = self.entries.values().filter(|entry| entry.is_open());
        open.map(|entry| entry.with_causes(format!("{} {}", entry.subject(), entry.state())))
    }

    /// Returns the lines of the live display.
    pub(crate) fn rows(&self) -> impl Iterator<Item = String> {
        let open = self.entries.values().filter(|entry| entry.is_open());
        open.map(|entry| entry.line().text)
    }

    /// Returns a summary such as `2 workloads: 1 complete, 1 rolled out`, if there are any.
    pub(crate) fn summary(&self) -> Option<String> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for entry in self.entries.values() {
            let word = match (entry.phase(), entry.view.kind == PodOwnerKind::Job) {
                (WorkloadPhase::Progressing, _) => "in progress",
                (WorkloadPhase::Done, true) => "complete",
                (WorkloadPhase::Done, false) => "rolled out",
                (WorkloadPhase::Stopped, true) => "suspended",
                (WorkloadPhase::Stopped, false) => "paused",
                (WorkloadPhase::Failed, _) => "failed",
                (WorkloadPhase::Blocked, _) => "not started",
            };
            *counts.entry(word).or_default() += 1;
        }
        let parts = counts.iter().map(|(word, count)| format!("{count} {word}"));
        let parts: Vec<_> = parts.collect();
        let all = explain::count(self.entries.len(), "workload");
        (!parts.is_empty()).then(|| format!("{all}: {}", parts.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_why::workload::fixtures::view;

    fn at(version: u64, kind: &str, status: &str) -> WorkloadView {
        let mut view = view(kind, "", status);
        view.metadata.resource_version = Some(version.to_string());
        view
    }

    #[test]
    fn the_status_from_before_the_write_does_not_end_the_wait() {
        let available = "replicas: 1, updatedReplicas: 1, availableReplicas: 1";
        let mut tracker = WorkloadTracker::default();
        tracker.add(at(5, "Deployment", "observedGeneration: 1"), 0);
        assert_eq!(tracker.observe(at(4, "Deployment", available)), None);
        assert!(!tracker.is_done());
        assert!(
            tracker
                .observe(at(6, "Deployment", available))
                .unwrap()
                .persistent
        );
        assert!(tracker.is_done());
        assert_eq!(tracker.summary().unwrap(), "1 workload: 1 rolled out");
    }

    #[test]
    fn a_deletion_is_a_failure_unless_the_job_has_completed() {
        let complete = r#"conditions: [{type: Complete, status: "True"}]"#;
        for (status, failures) in [("", 1), (complete, 0)] {
            let mut tracker = WorkloadTracker::default();
            tracker.add(at(1, "Job", ""), 0);
            tracker.observe_deletion(at(2, "Job", status));
            assert!(tracker.is_done());
            assert_eq!(tracker.failures().count(), failures);
        }
    }

    #[test]
    fn a_delay_is_explained_once_for_each_cause() {
        let mut tracker = WorkloadTracker::default();
        tracker.add(at(1, "Job", ""), 0);
        assert!(tracker.next_to_explain(EXPLAIN_INTERVAL_MS - 1).is_none());
        let job = tracker.next_to_explain(EXPLAIN_INTERVAL_MS).unwrap();
        assert!(tracker.next_to_explain(EXPLAIN_INTERVAL_MS).is_none());
        let line = tracker.explain(&job, vec!["quota".to_owned()]).unwrap();
        assert_eq!(line.text, "job/w  is not complete: 0 succeeded\n  quota");
        assert_eq!(tracker.explain(&job, vec!["quota".to_owned()]), None);
    }
}
