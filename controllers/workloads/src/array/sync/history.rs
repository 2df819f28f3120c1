//! Reads and writes the head of an array's history.

use k8s_openapi::api::batch::v1::Job;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::workload::{ArrayProgress, RERUN_ANNOTATION};

use crate::array::pilot::PilotDraft;
use crate::array::recording::RowRecorder;
use crate::cache::WorkloadCache;
use crate::object::ApiObject;
use crate::plan::WritePlan;

/// Returns the stored head, or a new one, which has no uid.
pub(super) fn head(job: &Job, deleted: Option<&RunHistory>, cache: &WorkloadCache) -> RunHistory {
    let name = RunHistory::job_head_name(job.name(), job.uid());
    if let Some(head) = cache.run_histories.object(&job.key().sibling(&name)) {
        return head.clone();
    }
    let mut head = RunHistory::job_head(job.namespace(), job.name(), job.uid());
    head.metadata.owner_references = Some(vec![job.as_controller()]);
    head.spec.items = Submission::of_job(job).and_then(|submission| submission.items);
    if let Some(deleted) = deleted {
        // The old chunks may not be collected yet, so new ones must have other names.
        head.spec.chunks = vec![String::new(); deleted.spec.chunks.len()];
        head.spec.progress.clone_from(&deleted.spec.progress);
    }
    head
}

/// Returns the progress in the head, without the failures from before a rerun.
pub(super) fn progress(job: &Job, head: &RunHistory) -> ArrayProgress {
    let progress = head.spec.progress.clone().unwrap_or_default();
    let rerun = job.annotation(RERUN_ANNOTATION);
    if rerun.is_none() || progress.rerun.as_deref() == rerun {
        return progress;
    }
    ArrayProgress {
        rerun: rerun.map(str::to_owned),
        awaited: progress.awaited,
        runs: progress.runs,
        newest_range: progress.newest_range,
        ..ArrayProgress::default()
    }
}

/// Whether the cache shows a plan's write of the head, but not yet its ranges. That happens if the
/// response to the plan was lost.
pub(super) fn is_ahead_of(progress: &ArrayProgress, pilots: &[PilotDraft<'_>]) -> bool {
    progress.newest_range.as_ref().is_some_and(|newest| {
        let mut pilots = pilots.iter();
        pilots.any(|pilot| pilot.task.name() == newest.pilot && pilot.last_serial < newest.serial)
    })
}

/// Returns the size of the parts of the progress that grow with the indexes.
pub(super) fn bytes(progress: &ArrayProgress) -> usize {
    let lists = [
        &progress.runs,
        &progress.failures,
        &progress.supervisor_losses,
        &progress.backoff_ends,
    ];
    lists
        .into_iter()
        .flatten()
        .map(|group| group.indexes.len())
        .chain(progress.awaited.values().map(String::len))
        .sum()
}

/// Writes the new chunks and the head, or makes the plan depend on the head if that is unchanged.
pub(super) fn write(
    job: &Job,
    recorder: &mut RowRecorder<'_>,
    progress: &ArrayProgress,
    creates_pilots: bool,
    plan: &mut WritePlan,
) {
    let head = &mut recorder.head;
    let is_changed = recorder.row_count > 0 || head.spec.progress.as_ref() != Some(progress);
    head.spec.progress = Some(progress.clone());
    if head.metadata.uid.is_none() {
        // A user who deletes the history of a finished array wants it gone.
        let has_news = progress.newest_range.is_some()
            || progress.start_failures.is_some()
            || !progress.awaited.is_empty();
        if creates_pilots || (has_news && !crate::job::is_finished(job)) {
            plan.create(&*head);
        }
    } else if is_changed {
        // The cache has no chunks, so it shows the plan only if the head is written after them.
        recorder.chunks.iter().for_each(|chunk| plan.create(chunk));
        plan.update(&*head);
    } else {
        plan.require(&*head);
    }
}
