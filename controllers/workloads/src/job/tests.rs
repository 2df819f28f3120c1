//! Runs the Job controller against a cache to which its plans are applied.

mod arrays;
mod gangs;

use std::collections::BTreeMap;

use jiff::SignedDuration;
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionGuard, TransactionVerb};

use super::tracking::FINALIZER;
use super::*;
use crate::controller::WriteFailure;
use crate::fixture::ControllerFixture;

/// The Job `j` and its Pods, by name.
struct JobFixture {
    inner: ControllerFixture<JobController>,
    job: Value,
    pods: BTreeMap<String, Value>,
}

impl JobFixture {
    fn new(mut spec: Value) -> Self {
        spec["selector"] = json!({ "matchLabels": { "job": "j" } });
        spec["template"]["metadata"] = json!({ "labels": { "job": "j" } });
        spec["template"]["spec"]["containers"] = json!([{ "name": "c" }]);
        Self {
            inner: ControllerFixture::new(JobController::default()),
            job: json!({ "metadata": { "name": "j" }, "spec": spec }),
            pods: BTreeMap::new(),
        }
    }

    /// Reconciles until nothing is left to write. Returns the last plan.
    fn settle(&mut self) -> WritePlan {
        for _ in 0..20 {
            self.inner.put("jobs", self.job.clone());
            for (name, pod) in self.pods.clone() {
                self.inner.put("pods", pod.clone());
                let (metadata, phase) = (&pod["metadata"], &pod["status"]["phase"]);
                let is_released = metadata["finalizers"].is_null();
                if is_released && metadata["deletionTimestamp"].is_string() && phase != "Running" {
                    self.pods.remove(&name);
                    self.inner.remove("pods", &name);
                }
            }
            let plan = self.inner.reconcile("j");
            if plan.is_empty() {
                return plan;
            }
            for write in plan.operations {
                self.apply(write.verb, &write.target.name, &write.body);
            }
        }
        panic!("the Job does not settle: {}", self.job);
    }

    fn apply(&mut self, verb: TransactionVerb, name: &str, body: &Value) {
        match verb {
            TransactionVerb::Create => {
                let pod = self.pods.entry(name.to_owned()).or_insert(body.clone());
                pod["metadata"]["creationTimestamp"] = json!(self.inner.now.to_string());
            }
            TransactionVerb::Update => self.job["status"] = body["status"].clone(),
            TransactionVerb::Patch
            | TransactionVerb::Apply
            | TransactionVerb::ThreeWayMerge
            | TransactionVerb::ServerSideApply => {
                for (field, value) in body["metadata"].as_object().unwrap() {
                    self.pods.get_mut(name).unwrap()["metadata"][field] = value.clone();
                }
            }
            TransactionVerb::Delete => {
                let metadata = &mut self.pods.get_mut(name).unwrap()["metadata"];
                metadata["deletionTimestamp"] = json!(self.inner.now.to_string());
            }
        }
    }

    /// Returns the names of the Pods that have not finished and start with the prefix.
    fn live(&self, prefix: &str) -> Vec<String> {
        let is_live = |pod: &Value| pod["status"]["containerStatuses"].is_null();
        let live = self.pods.iter();
        let live = live.filter(|(name, pod)| name.starts_with(prefix) && is_live(pod));
        live.map(|(name, _)| name.clone()).collect()
    }

    fn pod(&mut self, prefix: &str) -> &mut Value {
        let name = self.live(prefix).remove(0);
        self.pods.get_mut(&name).unwrap()
    }

    fn start_all(&mut self) {
        for name in self.live("") {
            let status = json!({ "phase": "Running", "startTime": self.inner.now.to_string() });
            self.pods.get_mut(&name).unwrap()["status"] = status;
        }
        self.settle();
    }

    fn exit(&mut self, prefix: &str, code: i32) -> WritePlan {
        self.set_exited(prefix, code);
        self.settle()
    }

    fn set_exited(&mut self, prefix: &str, code: i32) {
        let ended = json!({ "exitCode": code, "finishedAt": self.inner.now.to_string() });
        let status = &mut self.pod(prefix)["status"];
        status["phase"] = json!(if code == 0 { "Succeeded" } else { "Failed" });
        status["containerStatuses"] = json!([{ "name": "c", "state": { "terminated": ended } }]);
    }

    fn evict(&mut self, prefix: &str) {
        self.set_evicted(prefix);
        self.settle();
    }

    fn set_evicted(&mut self, prefix: &str) {
        let name = self.live(prefix).remove(0);
        self.apply(TransactionVerb::Delete, &name, &Value::Null);
        let condition = json!({ "type": "DisruptionTarget", "status": "True" });
        self.pod(&name)["status"]["conditions"] = json!([condition]);
    }

    fn wait(&mut self, seconds: i64) -> WritePlan {
        self.inner.now += SignedDuration::from_secs(seconds);
        self.settle()
    }

    /// Returns the counts of active, terminating, succeeded and failed Pods.
    fn counts(&self) -> [i64; 4] {
        let count = |field: &str| self.job["status"][field].as_i64().unwrap_or(0);
        ["active", "terminating", "succeeded", "failed"].map(count)
    }

    fn conditions(&self) -> Vec<String> {
        let all = self.job["status"]["conditions"].as_array().into_iter();
        let text = |one: &Value| format!("{}={}", one["type"], one["reason"]).replace('"', "");
        all.flatten().map(text).collect()
    }
}

fn indexed(completions: i32, parallelism: i32, more: &Value) -> JobFixture {
    let mut spec = more.clone();
    spec["completionMode"] = json!("Indexed");
    (spec["completions"], spec["parallelism"]) = (json!(completions), json!(parallelism));
    JobFixture::new(spec)
}

#[test]
fn a_job_runs_to_its_completions_and_expires() {
    let spec = json!({ "completions": 3, "parallelism": 2, "ttlSecondsAfterFinished": 60 });
    let mut job = JobFixture::new(spec);
    job.settle();
    assert_eq!(job.pod("j-")["metadata"]["finalizers"], json!([FINALIZER]));
    job.exit("j-", 0);
    assert_eq!(job.counts(), [2, 0, 1, 0]);
    job.exit("j-", 0);
    assert_eq!(job.counts(), [1, 0, 2, 0]);
    let plan = job.exit("j-", 0);
    let ends = ["SuccessCriteriaMet", "Complete"].map(|it| format!("{it}=CompletionsReached"));
    assert_eq!(job.conditions(), ends);
    assert!(
        job.pods
            .values()
            .all(|it| it["metadata"]["finalizers"].is_null())
    );
    job.inner.now = plan.requeue_at.unwrap();
    assert_eq!(job.inner.now.to_string(), "2030-01-01T00:01:00Z");
    let deletion = job.inner.reconcile("j").operations.remove(0);
    assert_eq!(deletion.body["propagationPolicy"], "Foreground");
}

#[test]
fn a_work_queue_creates_nothing_after_the_first_success() {
    let mut job = JobFixture::new(json!({ "parallelism": 2 }));
    job.settle();
    job.exit("j-", 0);
    assert_eq!((job.counts(), job.conditions().len()), ([1, 0, 1, 0], 0));
    job.exit("j-", 0);
    assert_eq!(job.conditions()[1], "Complete=CompletionsReached");
}

#[test]
fn failures_back_off_until_the_limit() {
    let mut job = JobFixture::new(json!({ "completions": 1, "backoffLimit": 2 }));
    job.settle();
    for (failed, delay_s) in [(1, 10), (2, 20)] {
        job.exit("j-", 1);
        job.wait(delay_s - 1);
        assert_eq!(job.counts(), [0, 0, 0, failed]);
        job.wait(1);
        assert_eq!(job.counts(), [1, 0, 0, failed]);
    }
    job.exit("j-", 1);
    assert_eq!(job.conditions()[1], "Failed=BackoffLimitExceeded");
}

#[test]
fn restarts_count_against_the_limit() {
    let template = json!({ "spec": { "restartPolicy": "OnFailure" } });
    let mut job = JobFixture::new(json!({ "backoffLimit": 2, "template": template }));
    job.settle();
    job.start_all();
    job.pod("j-")["status"]["initContainerStatuses"] = json!([
        { "name": "init", "restartCount": 2, "lastState": { "terminated": { "exitCode": 3 } } }
    ]);
    let pod = job.pod("j-").clone();
    job.inner.put("pods", pod);
    let events = job.inner.reconcile("j").events;
    assert!(events[0].message.contains("exited with code 3"));
    job.settle();
    assert_eq!(job.conditions(), ["FailureTarget=BackoffLimitExceeded"]);
}

#[test]
fn a_job_fails_only_once_its_pods_have_stopped() {
    let mut job = JobFixture::new(json!({ "completions": 1, "activeDeadlineSeconds": 30 }));
    assert!(job.settle().requeue_at.is_some());
    job.start_all();
    job.wait(30);
    assert_eq!(job.conditions(), ["FailureTarget=DeadlineExceeded"]);
    assert_eq!(job.counts(), [0, 1, 0, 1]);
    job.exit("j-", 143);
    assert_eq!(job.conditions()[1], "Failed=DeadlineExceeded");
    assert_eq!(job.counts(), [0, 0, 0, 1]);
}

#[test]
fn the_pods_follow_the_deadline_of_their_job() {
    let mut job = JobFixture::new(json!({ "completions": 1 }));
    for (generation, seconds) in [(1, 30), (2, 90)] {
        job.job["metadata"]["generation"] = json!(generation);
        job.job["spec"]["activeDeadlineSeconds"] = json!(seconds);
        job.settle();
        let annotations = &job.pod("j-")["metadata"]["annotations"];
        assert_eq!(annotations["stoa.dev/job-deadline"], format!("{seconds}s"));
    }
}

#[test]
fn suspension_counts_no_failure_and_restarts_the_deadline() {
    let mut job = JobFixture::new(json!({ "completions": 1, "activeDeadlineSeconds": 30 }));
    job.settle();
    job.start_all();
    job.job["spec"]["suspend"] = json!(true);
    job.settle();
    job.exit("j-", 143);
    job.wait(60);
    assert_eq!(job.counts(), [0; 4]);
    assert_eq!(job.conditions(), ["Suspended=JobSuspended"]);
    job.job["spec"]["suspend"] = json!(false);
    job.wait(1);
    assert_eq!(job.conditions(), ["Suspended=JobResumed"]);
    assert_eq!(job.job["status"]["startTime"], "2030-01-01T00:01:01Z");
    assert_eq!(job.counts(), [1, 0, 0, 0]);
}

#[test]
fn each_index_has_its_own_backoff_limit() {
    let mut job = indexed(4, 2, &json!({ "backoffLimitPerIndex": 1 }));
    job.settle();
    assert_eq!(job.pod("j-1-")["spec"]["hostname"], "j-1");
    let variable = &job.pod("j-1-")["spec"]["containers"][0]["env"][0];
    assert_eq!(variable["name"], "JOB_COMPLETION_INDEX");
    for (even, odd) in [("j-0-", "j-1-"), ("j-2-", "j-3-")] {
        job.exit(odd, 1);
        job.exit(even, 0);
        job.wait(10);
        let annotations = &job.pod(odd)["metadata"]["annotations"];
        assert_eq!(annotations[backoff::FAILURES_KEY], "1");
        job.exit(odd, 1);
    }
    assert_eq!(job.conditions()[1], "Failed=FailedIndexes");
    assert_eq!(job.job["status"]["completedIndexes"], "0,2");
    assert_eq!(job.job["status"]["failedIndexes"], "1,3");
    assert_eq!(job.counts(), [0, 0, 2, 4]);
}

#[test]
fn too_many_failed_indexes_fail_the_job() {
    let limits = json!({ "backoffLimitPerIndex": 0, "maxFailedIndexes": 0 });
    let mut job = indexed(4, 1, &limits);
    job.settle();
    job.exit("j-0-", 1);
    assert_eq!(job.conditions()[1], "Failed=MaxFailedIndexesExceeded");
    assert_eq!(job.counts(), [0, 0, 0, 1]);
}

#[test]
fn the_first_matching_failure_rule_decides() {
    let rules = json!([
        { "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget" }] },
        { "action": "FailIndex", "onExitCodes": { "operator": "In", "values": [2] } },
        { "action": "FailJob", "onExitCodes": { "operator": "NotIn", "values": [1] } },
    ]);
    let more = json!({ "backoffLimitPerIndex": 5, "podFailurePolicy": { "rules": rules } });
    let mut job = indexed(2, 2, &more);
    job.settle();
    job.start_all();
    job.evict("j-0-");
    assert_eq!(
        job.counts(),
        [1, 1, 0, 0],
        "it is replaced once it has stopped"
    );
    job.exit("j-0-", 143);
    job.wait(10);
    assert_eq!(job.counts(), [2, 0, 0, 0]);
    job.exit("j-0-", 2);
    assert_eq!(job.job["status"]["failedIndexes"], "0");
    job.exit("j-1-", 3);
    assert_eq!(job.conditions()[1], "Failed=PodFailurePolicy");
}

#[test]
fn a_pod_that_its_host_has_dropped_uses_no_attempt() {
    let rule = json!({ "action": "FailJob", "onPodConditions": [{ "type": "DisruptionTarget" }] });
    let policy = json!({ "rules": [rule] });
    let mut job = JobFixture::new(json!({ "backoffLimit": 0, "podFailurePolicy": policy }));
    job.settle();
    job.start_all();
    let name = job.live("").remove(0);
    let dropped = json!({ "type": "DisruptionTarget", "status": "True", "reason": "Dropped" });
    job.pod(&name)["status"] = json!({ "phase": "Failed", "conditions": [dropped] });
    job.settle();
    job.wait(10);
    assert_eq!(job.counts(), [1, 0, 0, 0]);
}

#[test]
fn a_deleted_pod_counts_as_one_failure() {
    for (policy, while_terminating) in [
        ("TerminatingOrFailed", [1, 1, 0, 1]),
        ("Failed", [0, 1, 0, 0]),
    ] {
        let mut job = JobFixture::new(json!({ "completions": 1, "podReplacementPolicy": policy }));
        job.settle();
        job.start_all();
        let name = job.live("").remove(0);
        job.evict(&name);
        assert_eq!(job.counts(), while_terminating);
        job.exit(&name, 143);
        assert_eq!(job.counts(), [1, 0, 0, 1]);
        // A Pod without an agent never gets the phase Failed.
        job.evict("j-");
        assert_eq!(job.counts(), [1, 0, 0, 2]);
    }
}

#[test]
fn a_success_policy_stops_the_other_pods() {
    let rule = json!({ "succeededIndexes": "0,2-3", "succeededCount": 2 });
    let mut job = indexed(5, 5, &json!({ "successPolicy": { "rules": [rule] } }));
    job.settle();
    job.exit("j-0-", 0);
    job.exit("j-1-", 0);
    assert_eq!(job.counts(), [3, 0, 2, 0]);
    job.exit("j-3-", 0);
    assert_eq!(job.conditions()[1], "Complete=SuccessPolicy");
    assert_eq!(job.counts(), [0, 0, 3, 0]);
}

#[test]
fn large_jobs_are_written_in_batches() {
    let mut job = indexed(250, 250, &json!({ "activeDeadlineSeconds": 1 }));
    job.settle();
    assert_eq!(job.counts(), [250, 0, 0, 0]);
    job.wait(1);
    assert_eq!((job.counts(), job.pods.len()), ([0, 0, 0, 250], 0));
}

#[test]
fn rejected_pods_are_reported_and_foreign_jobs_left_alone() {
    let mut job = JobFixture::new(json!({}));
    job.inner.failure = Some(WriteFailure {
        verb: TransactionVerb::Create,
        message: "exceeded quota".into(),
    });
    let plan = job.settle();
    assert_eq!(plan.events[0].message, "Error creating: exceeded quota");
    assert!(job.pods.is_empty());
    let mut job = JobFixture::new(json!({ "managedBy": "example.com/queue" }));
    job.settle();
    assert!(job.pods.is_empty() && job.job["status"].is_null());
}

#[test]
fn pods_lose_the_finalizer_when_their_job_is_gone() {
    let mut job = JobFixture::new(json!({}));
    job.settle();
    let name = job.live("").remove(0);
    let mut untracked = ControllerFixture::new(UntrackedPodController);
    untracked.put("jobs", job.job.clone());
    untracked.put("pods", job.pod(&name).clone());
    assert!(untracked.reconcile(&name).is_empty());
    untracked.queued.clear();
    untracked.remove("jobs", "j");
    assert!(untracked.queued.contains(&name));
    let plan = untracked.reconcile(&name);
    assert!(matches!(plan.guards[..], [TransactionGuard::Absent(_)]));
    assert!(plan.operations[0].body["metadata"]["finalizers"].is_null());
}

#[test]
fn a_pool_can_ignore_disruptions_and_nothing_else() {
    for (ignores, condition, failed) in [
        (true, "DisruptionTarget", 0),
        (true, "Other", 1),
        (false, "DisruptionTarget", 1),
    ] {
        let mut job = JobFixture::new(json!({ "backoffLimit": 0 }));
        job.settle();
        for (plural, namespace, name, spec) in [
            (
                "resourcepools",
                "",
                "a",
                json!({ "ignoreDisruptions": ignores }),
            ),
            ("frameworks", "default", "f", json!({ "pool": "a.b" })),
            (
                "tasks",
                "default",
                &job.live("j-")[0],
                json!({ "framework": "f", "pod": {} }),
            ),
        ] {
            let metadata = json!({ "namespace": namespace, "name": name });
            job.inner
                .put(plural, json!({ "metadata": metadata, "spec": spec }));
        }
        job.pod("j-")["status"]["conditions"] = json!([{ "type": condition, "status": "True" }]);
        job.exit("j-", 143);
        job.wait(10);
        assert_eq!(job.counts(), [1 - failed, 0, 0, failed]);
    }
}

#[test]
fn a_job_beyond_the_bound_on_pending_pods_goes_on_as_they_start() {
    let mut job = JobFixture::new(json!({ "parallelism": 5, "completions": 5 }));
    job.inner.pending_max = 3;
    job.settle();
    assert_eq!(job.counts(), [3, 0, 0, 0]);
    assert_eq!(job.conditions(), ["ReplicaFailure=TooManyPendingPods"]);
    job.start_all();
    assert_eq!(job.counts(), [5, 0, 0, 0]);
    assert!(job.conditions().is_empty());
}
