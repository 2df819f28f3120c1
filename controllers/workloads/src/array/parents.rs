//! `IndexParents`: which indexes of an array wait for its parents in `stoa.dev/after-each`, and what its
//! conditions say about that.
//!
//! The array keeps a copy of what it waits for. So the deletion of a parent takes back no success, and
//! grants none.

use k8s_openapi::api::batch::v1::Job;
use stoa_manifests::condition::Condition;
use stoa_manifests::dependency::{DependencyState, job_awaits_parents, job_conditions};
use stoa_manifests::workload::{
    ArrayProgress, IndexParent, IndexParentState, IndexSet, blocking_cause,
};

use crate::cache::WorkloadCache;
use crate::job::is_finished;
use crate::job::status::JobStatusDraft;
use crate::object::ApiObject;

/// A message lists so many indexes.
const INDEXES_SHOWN_MAX: usize = 10;

/// Each step of a chain may add its own cause, up to this length.
const CAUSES_BYTES_MAX: usize = 400;

#[derive(Debug)]
pub(super) struct IndexParents<'a>(Vec<AwaitedParent<'a>>);

#[derive(Debug)]
struct AwaitedParent<'a> {
    parent: IndexParent,
    /// `None` if it has been deleted, or is being deleted.
    job: Option<&'a Job>,
    /// The array's indexes that have not succeeded in it.
    awaited: IndexSet,
}

impl<'a> IndexParents<'a> {
    /// `all` has the indexes of the array `job`.
    pub(super) fn read(
        job: &Job,
        all: &IndexSet,
        progress: &ArrayProgress,
        cache: &'a WorkloadCache,
    ) -> Self {
        let read = |parent: IndexParent| {
            let stored = cache.jobs.object(&job.key().sibling(&parent.job.name));
            let stored = stored.filter(|stored| stored.uid() == parent.uid);
            let awaited = match stored {
                Some(stored) => {
                    let status = stored.status.as_ref();
                    let succeeded = status.and_then(|status| status.completed_indexes.as_deref());
                    all.without(&IndexSet::parse(succeeded, i32::MAX))
                }
                None => last_awaited(job, &parent, all, progress),
            };
            AwaitedParent {
                parent,
                job: stored.filter(|stored| !stored.is_terminating()),
                awaited,
            }
        };
        let parents = IndexParent::all_of(&job.metadata);
        Self(parents.into_iter().map(read).collect())
    }

    /// Returns the indexes that may not start yet.
    pub(super) fn awaited(&self) -> IndexSet {
        IndexSet::union_of(self.0.iter().map(|parent| &parent.awaited))
    }

    /// Whether a parent may still let one of these indexes start.
    pub(super) fn may_release(&self, remaining: &IndexSet) -> bool {
        let waiting = remaining.intersection(&self.awaited());
        !waiting.without(&self.blocked()).is_empty()
    }

    /// Returns the indexes that need a rerun of an earlier step, or a parent that is gone.
    fn blocked(&self) -> IndexSet {
        let sets = Vec::from_iter(self.0.iter().map(AwaitedParent::blocked));
        IndexSet::union_of(&sets)
    }

    /// Stores the copy. Returns whether an index has succeeded in a parent since the last one.
    pub(super) fn store(&self, progress: &mut ArrayProgress) -> bool {
        let before = std::mem::take(&mut progress.awaited);
        let mut has_advanced = false;
        for AwaitedParent {
            parent, awaited, ..
        } in &self.0
        {
            let name = &parent.job.name;
            let earlier = IndexSet::parse(before.get(name).map(String::as_str), i32::MAX);
            has_advanced |= earlier.count() > awaited.count();
            if !awaited.is_empty() {
                progress.awaited.insert(name.clone(), awaited.to_string());
            }
        }
        has_advanced
    }

    /// Sets the conditions. `remaining` has the indexes that have not ended.
    ///
    /// Like the failure of an index, that of a parent's index ends no wait while others are still to
    /// run. So the result is final only if the array `is_idle`, and its parents have stopped too.
    pub(super) fn record(
        &self,
        remaining: &IndexSet,
        is_idle: bool,
        draft: &mut JobStatusDraft<'_>,
    ) {
        let stopped = self.0.iter().filter(|parent| parent.has_stopped());
        let lost = IndexSet::union_of(stopped.map(|parent| &parent.awaited));
        let is_final = is_idle && remaining.without(&lost).is_empty();
        for parent in &self.0 {
            let (state, message) = parent.state(remaining, is_final);
            let is_met = state == IndexParentState::Met;
            let type_ = parent.parent.condition_type();
            draft.ensure_condition(&type_, is_met, state.reason(), &message);
        }
    }
}

/// Returns what the array has recorded about a parent that no longer exists.
fn last_awaited(
    job: &Job,
    parent: &IndexParent,
    all: &IndexSet,
    progress: &ArrayProgress,
) -> IndexSet {
    if let Some(text) = progress.awaited.get(&parent.job.name) {
        return IndexSet::parse(Some(text), i32::MAX);
    }
    match parent.recorded(&job_conditions(job.status.as_ref())) {
        Some((IndexParentState::Met, _)) => IndexSet::default(),
        Some(_) | None => all.clone(),
    }
}

impl AwaitedParent<'_> {
    /// Whether no further index of it succeeds without a rerun.
    fn has_stopped(&self) -> bool {
        self.job
            .is_none_or(|job| is_finished(job) || final_condition(job).is_some())
    }

    fn failed(&self) -> IndexSet {
        let status = self.job.and_then(|job| job.status.as_ref());
        let failed = status.and_then(|status| status.failed_indexes.as_deref());
        self.awaited
            .intersection(&IndexSet::parse(failed, i32::MAX))
    }

    fn blocked(&self) -> IndexSet {
        if self.has_stopped() {
            self.awaited.clone()
        } else {
            self.failed()
        }
    }

    fn state(&self, remaining: &IndexSet, is_final: bool) -> (IndexParentState, String) {
        let label = &self.parent.job;
        if self.awaited.is_empty() {
            let message = format!("its indexes have succeeded in {label}");
            return (IndexParentState::Met, message);
        }

        let waiting = self.awaited.intersection(remaining);
        let state = if !self.has_stopped() {
            IndexParentState::Waiting
        } else if !is_final || waiting.is_empty() {
            IndexParentState::ParentFailed
        } else if self.job.is_none() {
            IndexParentState::ParentDeleted
        } else {
            IndexParentState::NeverMet
        };
        let summary = match waiting.count() {
            1 => format!("1 index waits for {label}"),
            count => format!("{count} indexes wait for {label}"),
        };
        let causes = self.causes(&waiting);
        if causes.is_empty() {
            return (state, summary);
        }
        (state, format!("{summary}: {}", causes.join("; ")))
    }

    /// Says which of the waiting indexes will not succeed in which step, and what helps.
    fn causes(&self, waiting: &IndexSet) -> Vec<String> {
        let label = &self.parent.job;
        if waiting.is_empty() {
            return Vec::new();
        }
        let Some(job) = self.job else {
            let indexes = list(waiting);
            return vec![format!(
                "{label} was deleted before {indexes} had succeeded there, so submit both steps again"
            )];
        };

        let failed = self.failed().intersection(waiting);
        let unstarted = waiting.without(&failed);
        let mut causes = Vec::new();
        if !failed.is_empty() {
            let indexes = list(&failed);
            causes.push(format!("{indexes} failed in {label}, so rerun that step"));
        }
        if unstarted.is_empty() {
            return causes;
        }
        if is_finished(job) {
            let indexes = list(&unstarted);
            causes.push(format!(
                "{label} ended before {indexes}, so rerun that step"
            ));
        } else if let Some(condition) = final_condition(job) {
            match blocking_cause(&condition) {
                Some(cause) if causes.is_empty() || cause.len() < CAUSES_BYTES_MAX => {
                    causes.push(cause.to_owned());
                }
                Some(_) => {}
                None => causes.push(format!("{label} {}", condition.message.unwrap_or_default())),
            }
        }
        causes
    }
}

/// Returns the condition which says that one of the Job's own parents blocks it.
fn final_condition(job: &Job) -> Option<Condition> {
    let mut conditions = job_conditions(job.status.as_ref()).into_iter();
    conditions.find(|condition| {
        IndexParentState::of(condition).is_some_and(IndexParentState::is_final)
            || (DependencyState::of(condition) == Some(DependencyState::NeverMet)
                && job_awaits_parents(job))
    })
}

/// Returns `index 7`, `indexes 1,5-9` or `indexes 1-10 and 90 more`.
fn list(indexes: &IndexSet) -> String {
    let shown = IndexSet::default().with(indexes.iter().take(INDEXES_SHOWN_MAX));
    match (shown.count(), indexes.count() - shown.count()) {
        (1, _) => format!("index {shown}"),
        (_, 0) => format!("indexes {shown}"),
        (_, more) => format!("indexes {shown} and {more} more"),
    }
}
