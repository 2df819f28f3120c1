//! `SimulatedCluster`: the array `j`, a store that applies its controller's plans, and slots for pilots.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::kinds::run_table::RunRow;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{
    ARRAY_MANAGER, IndexSet, JobCancellation, RERUN_ANNOTATION, RERUN_INDEXES_ANNOTATION,
};

use super::pilot::{SimulatedPilot, SimulatedRun, Workload, indexes};
use crate::array::ArrayController;
use crate::fixture::ControllerFixture;

const TICK_MS: i64 = 5;

pub(super) const HEAD: &str = "j.uid-j";

pub(super) struct SimulatedCluster {
    pub fixture: ControllerFixture<ArrayController>,
    pub job: Value,
    pub histories: BTreeMap<String, RunHistory>,
    pub pilots: BTreeMap<String, SimulatedPilot>,
    pub slots: usize,
    /// How long a directive or a report takes.
    pub delay_ms: i64,
    /// The status with which each new pilot ends before it has started an index.
    pub start_failure: Option<Value>,
    pub starts: Vec<SimulatedRun>,
    /// The indexes that pilots held when they were lost.
    pub lost: Vec<i32>,
    pub plan_count: usize,
    pub created_count: usize,
    workload: Workload,
    wake_at: Option<Timestamp>,
}

pub(super) fn merge(target: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        return target.clone_from(patch);
    };
    for (key, value) in fields {
        merge(&mut target[key], value);
    }
    if let Some(merged) = target.as_object_mut() {
        merged.retain(|_, value| !value.is_null());
    }
}

impl SimulatedCluster {
    pub(super) fn new(count: i32, more: &Value, workload: Workload) -> Self {
        let mut spec = json!({
            "managedBy": ARRAY_MANAGER, "completionMode": "Indexed", "completions": count,
            "parallelism": count, "backoffLimitPerIndex": 0,
            "template": { "spec": { "containers": [{ "name": "c" }] } },
        });
        merge(&mut spec, more);
        let mut cluster = Self {
            fixture: ControllerFixture::new(ArrayController::default()),
            job: json!({ "metadata": { "name": "j" }, "spec": spec }),
            histories: BTreeMap::new(),
            pilots: BTreeMap::new(),
            slots: 16,
            delay_ms: 10,
            start_failure: None,
            starts: Vec::new(),
            lost: Vec::new(),
            plan_count: 0,
            created_count: 0,
            workload,
            wake_at: None,
        };
        cluster.edit(&json!({ "status": { "ready": 0 } }));
        cluster
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.fixture.now.as_millisecond()
    }

    pub(super) fn edit(&mut self, patch: &Value) {
        merge(&mut self.job, patch);
        self.fixture.put("jobs", self.job.clone());
    }

    pub(super) fn cancel(&mut self, what: &str) {
        self.edit(&json!({ "metadata": { "annotations": { JobCancellation::ANNOTATION: what } } }));
    }

    /// Does what admission does for a rerun.
    pub(super) fn rerun(&mut self) {
        let annotations = json!({ JobCancellation::ANNOTATION: null, RERUN_ANNOTATION: self.now_ms().to_string() });
        let status = json!({ "failedIndexes": null, "failed": null, "conditions": null });
        self.edit(&json!({ "metadata": { "annotations": annotations }, "status": status }));
    }

    /// Does what admission does for a rerun of these indexes, none of which has failed.
    pub(super) fn redo(&mut self, named: &str) {
        let annotations =
            json!({ RERUN_INDEXES_ANNOTATION: named, RERUN_ANNOTATION: self.now_ms().to_string() });
        let kept = indexes(self.status_text("completedIndexes")).without(&indexes(named));
        let status = json!({ "completedIndexes": kept.to_string(), "conditions": null });
        self.edit(&json!({ "metadata": { "annotations": annotations }, "status": status }));
    }

    pub(super) fn change_leader(&mut self) {
        self.fixture.restart(ArrayController::default());
        self.fixture.put("jobs", self.job.clone());
        if let Some(head) = self.histories.get(HEAD) {
            self.fixture.put("runhistories", json!(head));
        }
        for pilot in self.pilots.values() {
            self.fixture.put("tasks", pilot.task.clone());
        }
    }

    /// Cuts off the first pilot that runs, and sets its state as the leader would.
    pub(super) fn lose_pilot(&mut self, state: TaskState) {
        let mut pilots = self.pilots.values_mut();
        if let Some(pilot) = pilots.find(|pilot| pilot.task["status"]["state"] == "Running") {
            self.lost.extend(pilot.held());
            pilot.has_exited = true;
            pilot.reports.clear();
            pilot.task["status"]["state"] = json!(state);
            self.fixture.put("tasks", pilot.task.clone());
        }
    }

    /// Returns the reason of a true condition.
    pub(super) fn reason(&self, type_: &str) -> Option<&str> {
        let mut conditions = self.job["status"]["conditions"].as_array()?.iter();
        conditions.find(|condition| condition["type"] == type_ && condition["status"] == "True")?["reason"].as_str()
    }

    pub(super) fn end_reason(&self) -> Option<&str> {
        self.reason("Complete").or(self.reason("Failed"))
    }

    pub(super) fn status_text(&self, field: &str) -> &str {
        self.job["status"][field].as_str().unwrap_or_default()
    }

    pub(super) fn rows(&self) -> Vec<RunRow<'_>> {
        self.histories
            .values()
            .flat_map(|history| history.spec.runs.iter())
            .collect()
    }

    pub(super) fn run_for(&mut self, duration_ms: i64) {
        for _ in 0..duration_ms / TICK_MS {
            self.tick();
        }
    }

    /// Returns how many milliseconds it takes until the Job has finished.
    pub(super) fn finish(&mut self) -> i64 {
        let start_ms = self.now_ms();
        while self.end_reason().is_none() {
            assert!(
                self.now_ms() - start_ms < 200_000,
                "stalled: {}",
                self.job["status"]
            );
            self.tick();
        }
        self.now_ms() - start_ms
    }

    /// Checks the history against the status and against what has run.
    pub(super) fn check_rows(&self) {
        let rows = self.rows();
        let runs = BTreeSet::from_iter(rows.iter().map(|row| (row.index, row.run)));
        assert_eq!(runs.len(), rows.len(), "a run has two rows");
        let (good, bad): (Vec<&RunRow<'_>>, Vec<_>) = rows
            .iter()
            .partition(|row| row.result.state == TaskState::Finished);
        let succeeded = IndexSet::default().with(good.iter().filter_map(|row| row.index));
        assert_eq!(
            succeeded.iter().count(),
            good.len(),
            "an index has succeeded twice"
        );
        assert_eq!(succeeded, indexes(self.status_text("completedIndexes")));

        let mut unexplained = BTreeMap::<i32, i32>::new();
        for start in &self.starts {
            *unexplained.entry(start.index).or_default() += 1;
        }
        assert!(
            succeeded
                .iter()
                .all(|index| unexplained.contains_key(&index))
        );
        for index in bad
            .iter()
            .filter_map(|row| row.index)
            .chain(self.lost.iter().copied())
        {
            *unexplained.entry(index).or_default() -= 1;
        }
        unexplained.retain(|_, starts| *starts > 1);
        assert!(
            unexplained.is_empty(),
            "started again without a cause: {unexplained:?}"
        );
    }

    fn tick(&mut self) {
        self.fixture.now += SignedDuration::from_millis(TICK_MS);
        self.step_pilots();
        let is_due = self.wake_at.is_some_and(|at| at <= self.fixture.now);
        if !self.fixture.queued.remove("j") && !is_due {
            return;
        }

        let plan = self.fixture.reconcile("j");
        self.wake_at = plan.requeue_at;
        if plan.is_empty() {
            return;
        }
        self.plan_count += 1;
        for operation in plan.operations {
            self.apply(operation);
        }
        let held = Vec::from_iter(self.pilots.values().flat_map(SimulatedPilot::held));
        assert_eq!(
            BTreeSet::from_iter(&held).len(),
            held.len(),
            "two pilots hold an index"
        );
    }

    fn step_pilots(&mut self) {
        let now_ms = self.now_ms();
        let is_pending = |pilot: &SimulatedPilot| pilot.task["status"].is_null();
        let mut used = self
            .pilots
            .values()
            .filter(|pilot| !is_pending(pilot))
            .count();
        for pilot in self.pilots.values_mut() {
            if is_pending(pilot) {
                if used < self.slots {
                    used += 1;
                    pilot.task["spec"]["agent"] = json!("a1");
                    pilot.task["status"] =
                        json!({ "state": "Staging", "boundAt": MicroTime(self.fixture.now) });
                    self.fixture.put("tasks", pilot.task.clone());
                }
            } else if let Some(failure) = &self.start_failure {
                merge(&mut pilot.task["status"], failure);
                self.fixture.put("tasks", pilot.task.clone());
            } else if !pilot.has_exited {
                self.starts
                    .extend(pilot.step(now_ms, self.delay_ms, self.workload));
            }
            while let Some((_, state, report)) =
                pilot.reports.pop_front_if(|(due_ms, ..)| *due_ms <= now_ms)
            {
                if pilot.task["status"]["state"] == "Staging" {
                    pilot.task["status"]["startedAt"] = json!(MicroTime(self.fixture.now));
                }
                pilot.task["status"]["state"] = json!(state);
                pilot.task["status"]["pilot"] = json!(report);
                self.fixture.put("tasks", pilot.task.clone());
            }
        }
    }

    fn apply(&mut self, operation: TransactionOperation) {
        let name = operation.target.name;
        let mut body = operation.body;
        if operation.target.resource == "jobs" && operation.subresource.is_none() {
            self.edit(&body);
        } else if operation.target.resource == "jobs" {
            self.job["status"] = body["status"].take();
            self.fixture.put("jobs", self.job.clone());
        } else if operation.target.resource == "runhistories" {
            body["metadata"]["uid"] = json!(format!("uid-{name}"));
            if name == HEAD {
                self.fixture.put("runhistories", body.clone());
            }
            let old = self
                .histories
                .insert(name, serde_json::from_value(body).unwrap());
            assert_eq!(old.is_none(), operation.verb == TransactionVerb::Create);
        } else if operation.verb == TransactionVerb::Delete {
            self.pilots.remove(&name);
            self.fixture.remove("tasks", &name);
        } else {
            self.created_count += usize::from(operation.verb == TransactionVerb::Create);
            let due_ms = self.now_ms() + self.delay_ms;
            let pilot = self.pilots.entry(name).or_default();
            merge(&mut pilot.task, &body);
            pilot.task["spec"]["framework"] = json!("default");
            pilot
                .directives
                .push_back((due_ms, pilot.task["spec"].clone()));
            self.fixture.put("tasks", pilot.task.clone());
        }
    }
}
