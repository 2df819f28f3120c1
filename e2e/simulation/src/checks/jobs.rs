//! No Job counts a Pod twice or misses a success, a gang starts as a whole, and a CronJob starts no
//! run twice.

use std::collections::{BTreeMap, BTreeSet};

use super::{PodFacts, PodTransition, ensure};
use crate::fields::{has_condition, number, text};
use crate::server::{SimulatedServer, StoredChange};

/// The uids of the Pods that a Job may have counted.
#[derive(Debug, Default)]
struct EndedPods {
    /// Those that have succeeded while they had the finalizer.
    succeeded: BTreeSet<String>,
    /// Those that have succeeded, failed or been deleted.
    all: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(super) struct JobLedger {
    /// By the uid of the Job.
    ended: BTreeMap<String, EndedPods>,
    /// The uid of each Job that has existed, by name.
    uids: BTreeMap<String, String>,
}

impl JobLedger {
    pub(super) fn check(
        &mut self,
        pods: &[PodTransition],
        changes: &[StoredChange],
    ) -> Result<(), String> {
        for PodTransition { uid, old, new } in pods.iter().filter(|it| !it.new.is_active()) {
            let ended = self.ended.entry(new.owner.clone()).or_default();
            ended.all.insert(uid.clone());
            if new.phase == "Succeeded" && old.has_finalizer {
                ended.succeeded.insert(uid.clone());
            }
        }
        let placed = || {
            pods.iter()
                .filter(|it| it.new.is_placed && !it.old.is_placed)
        };
        for pod in placed().map(|it| &it.new) {
            ensure(placed().count() >= pod.gang_size, || {
                format!("{} starts without its gang", pod.name)
            })?;
        }
        let mut jobs = changes.iter().filter(|it| it.object.plural == "jobs");
        jobs.try_for_each(|change| {
            let (name, job) = (&change.object.name, change.object.value());
            let (uid, status) = (text(&job["metadata"]["uid"]), &job["status"]);
            let first = self.uids.entry(name.clone()).or_insert(uid.clone());
            ensure(*first == uid, || format!("the Job {name} is created twice"))?;
            let ended = self.ended.entry(uid).or_default();
            let (succeeded, failed) = (number(&status["succeeded"]), number(&status["failed"]));
            let holds = succeeded <= ended.succeeded.len() && succeeded + failed <= ended.all.len();
            ensure(holds, || {
                format!("{name} counts a Pod twice: {status} for {ended:?}")
            })
        })
    }

    /// Checks that every Job has finished, and has counted and released its Pods.
    pub(super) fn check_finished(
        &self,
        server: &SimulatedServer,
        pods: &BTreeMap<String, PodFacts>,
    ) -> Result<(), String> {
        for job in server.all("jobs").map(|job| job.value()) {
            let (spec, status) = (&job["spec"], &job["status"]);
            let ended = self.ended.get(&text(&job["metadata"]["uid"]));
            let (succeeded, counted) = (
                ended.map_or(0, |ended| ended.succeeded.len()),
                number(&status["succeeded"]),
            );
            let is_complete = has_condition(job, "Complete");
            let holds = (is_complete || has_condition(job, "Failed"))
                && (!is_complete || counted >= number(&spec["completions"]))
                && (counted == succeeded || spec["completionMode"] == "Indexed")
                && spec["ttlSecondsAfterFinished"].is_null();
            ensure(holds, || {
                format!("{succeeded} Pods have succeeded, and the Job is {job}")
            })?;
        }
        let mut unfinished = pods.values();
        let unfinished = unfinished.find(|it| it.is_active() || it.is_deleted || it.has_finalizer);
        ensure(unfinished.is_none(), || format!("{unfinished:?} remains"))
    }
}
