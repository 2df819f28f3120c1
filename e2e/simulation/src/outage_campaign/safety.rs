//! The first promise: an outage ends no task, deletes no volume and stops no busy host.
//!
//! It holds for every host that has not failed, also if others have. A process may end only as its
//! user has requested: by a Job's deadline, or by the next run of a CronJob.
//!
//! An outage does not count towards a Job's deadline. No framework may be torn down, and no Pod may
//! run twice at any time.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::checks::CommitChecker;
use crate::fields::{has_condition, number};
use crate::host::SimulatedHost;
use crate::server::{SimulatedServer, StoredChange};
use crate::transport::ApiClient;

/// How early a deadline may end: the skew between two leaders, and the rounding to seconds.
const DEADLINE_MARGIN_MS: u64 = 7_000;

#[derive(Debug, Default)]
pub(super) struct SafetyChecker {
    /// The first violation. The seed goes on, so that the other promise is judged too.
    pub violation: Option<String>,
    pub failed_hosts: BTreeSet<String>,
    /// The workloads whose Pods may end.
    pub ended_by_user: BTreeSet<String>,
    /// The time outside outages.
    observed_ms: u64,
    is_in_outage: bool,
    /// That time at the creation of each Job.
    jobs: BTreeMap<String, u64>,
}

impl SafetyChecker {
    /// Counts time that passes.
    pub(super) fn pass(&mut self, length_ms: u64, is_in_outage: bool) {
        self.is_in_outage = is_in_outage;
        self.observed_ms += if is_in_outage { 0 } else { length_ms };
    }

    fn report(&mut self, text: &str) {
        self.violation
            .get_or_insert_with(|| format!("safety: {text}"));
    }

    pub(super) fn check_hosts(&mut self, hosts: &mut [SimulatedHost], server: &SimulatedServer) {
        for host in hosts {
            let interrupted = std::mem::take(&mut host.interrupted);
            if self.failed_hosts.contains(&host.name) {
                continue;
            }
            for task in interrupted {
                let owner = task.rsplit_once('-').map_or("", |(owner, _)| owner);
                if !self.ended_by_user.contains(owner) {
                    self.report(&format!("{task} is ended on {}", host.name));
                }
            }
            let mut volumes = server.all("volumes");
            if host.is_off && volumes.any(|it| it.value()["spec"]["agent"] == *host.name) {
                self.report(&format!("{} is stopped with a volume", host.name));
            }
        }
    }

    fn check_job(&mut self, name: &str, job: &Value, is_deleted: bool) {
        let created_ms = *self.jobs.entry(name.to_owned()).or_insert(self.observed_ms);
        let is_failed = has_condition(job, "FailureTarget");
        let is_ended = is_failed || is_deleted && !has_condition(job, "Complete");
        if !is_ended || !self.ended_by_user.insert(name.to_owned()) {
            return;
        }
        let ran_ms = self.observed_ms - created_ms;
        let deadline_ms = number(&job["spec"]["activeDeadlineSeconds"]) as u64 * 1_000;
        if is_failed && (deadline_ms == 0 || ran_ms + DEADLINE_MARGIN_MS < deadline_ms) {
            self.report(&format!("{name} fails after {ran_ms} ms outside outages"));
        } else if is_deleted && self.is_in_outage {
            self.report(&format!("{name} is replaced during an outage"));
        }
    }
}

impl CommitChecker for SafetyChecker {
    fn check_commit(
        &mut self,
        _: ApiClient,
        changes: &[StoredChange],
        _: &SimulatedServer,
    ) -> Result<(), String> {
        for StoredChange { object, is_removal } in changes {
            let name = &object.name;
            let is_deleted =
                || *is_removal || object.value()["metadata"]["deletionTimestamp"].is_string();
            match &*object.plural {
                "volumes" | "persistentvolumes" | "persistentvolumeclaims" if is_deleted() => {
                    self.report(&format!("{}/{name} is deleted", object.plural));
                }
                "frameworks" if object.value()["status"]["endedAt"].is_string() => {
                    self.report(&format!("the framework {name} is torn down"));
                }
                "jobs" => self.check_job(name, object.value(), is_deleted()),
                _ => {}
            }
        }
        Ok(())
    }
}
