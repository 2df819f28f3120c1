//! A gang is created, counted and replaced as one unit.

use super::*;

fn gang(size: i32, more: &Value) -> JobFixture {
    let mut job = indexed(size, size, more);
    job.job["metadata"]["annotations"] = json!({ "stoa.dev/gang": "true" });
    job
}

impl JobFixture {
    /// Returns the gang size of each Pod that has not finished, in the order of their indexes.
    fn sizes(&self) -> String {
        let size = |it: String| &self.pods[&it]["metadata"]["annotations"]["stoa.dev/gang-size"];
        let names = self.live("").into_iter();
        names.filter_map(|name| size(name).as_str()).collect()
    }

    fn run(&mut self) {
        self.settle();
        self.start_all();
    }

    /// Ends all Pods at once.
    fn exit_all(&mut self, code: i32) {
        for name in self.live("") {
            self.set_exited(&name, code);
        }
        self.settle();
    }

    /// Evicts all Pods at once, and lets them stop one after the other.
    fn preempt(&mut self) {
        let names = self.live("");
        names.iter().for_each(|name| self.set_evicted(name));
        self.settle();
        for name in &names {
            assert_eq!(self.counts()[0], 0, "new Pods wait for the old ones");
            self.exit(name, 143);
        }
    }
}

#[test]
fn a_gang_waits_for_the_size_that_the_job_has() {
    let mut job = gang(3, &json!({}));
    job.settle();
    assert_eq!(job.sizes(), "333");
    job.job["spec"]["parallelism"] = json!(2);
    job.settle();
    assert_eq!(job.sizes(), "22");
    job.start_all();
    job.exit("j-0-", 0);
    assert_eq!(job.sizes(), "21", "the next index joins the running Pod");
}

#[test]
fn each_preemption_counts_once() {
    for policy in ["TerminatingOrFailed", "Failed"] {
        let more = json!({ "backoffLimit": 2, "podReplacementPolicy": policy });
        let mut job = gang(4, &more);
        for failed in 1..=2 {
            job.run();
            job.preempt();
            assert_eq!(job.counts(), [4, 0, 0, failed], "{policy}");
            assert_eq!(job.sizes(), "4444");
        }
        job.run();
        job.preempt();
        assert_eq!(job.conditions()[1], "Failed=BackoffLimitExceeded");
        assert_eq!(job.counts(), [0, 0, 0, 3]);
    }
}

#[test]
fn an_ignored_preemption_does_not_count() {
    let rule = json!({ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget" }] });
    let more = json!({ "backoffLimit": 0, "podFailurePolicy": { "rules": [rule] } });
    let mut job = gang(3, &more);
    job.run();
    job.preempt();
    assert_eq!(job.counts(), [3, 0, 0, 0]);
}

#[test]
fn one_failed_pod_restarts_the_unfinished_indexes() {
    let mut job = gang(4, &json!({ "backoffLimit": 1 }));
    job.run();
    job.exit("j-0-", 0);
    job.wait(1);
    job.exit("j-1-", 1);
    assert_eq!(job.counts(), [0, 2, 1, 1]);
    job.exit_all(143);
    job.wait(10);
    assert_eq!((job.counts(), job.sizes()), ([3, 0, 1, 1], "333".into()));
}

#[test]
fn pods_that_fail_together_count_and_back_off_once() {
    let mut job = gang(150, &json!({}));
    for (failed, delay_s) in [(1, 10), (2, 20)] {
        job.run();
        job.exit_all(1);
        job.wait(delay_s - 1);
        assert_eq!(job.counts(), [0, 0, 0, failed]);
        job.wait(1);
        assert_eq!(job.counts(), [150, 0, 0, failed]);
    }
}

#[test]
fn containers_that_restart_together_count_once() {
    let template = json!({ "spec": { "restartPolicy": "OnFailure" } });
    let mut job = gang(3, &json!({ "backoffLimit": 2, "template": template }));
    job.run();
    for (count, conditions) in [(1, 0), (2, 1)] {
        for pod in job.pods.values_mut() {
            pod["status"]["initContainerStatuses"] = json!([{ "restartCount": count }]);
        }
        job.settle();
        assert_eq!(job.conditions().len(), conditions);
    }
}

#[test]
fn a_pod_that_never_stops_delays_the_gang_for_a_limited_time() {
    let mut job = gang(2, &json!({}));
    job.run();
    job.evict("j-0-");
    let plan = job.exit("j-1-", 143);
    assert_eq!(job.counts(), [0, 1, 0, 1]);
    job.inner.now = plan.requeue_at.unwrap();
    job.settle();
    assert_eq!(job.counts(), [2, 1, 0, 1]);
}

#[test]
fn with_limits_per_index_a_failed_pod_is_replaced_alone() {
    let mut job = gang(2, &json!({ "backoffLimitPerIndex": 1 }));
    job.run();
    job.exit("j-0-", 1);
    job.wait(10);
    assert_eq!(job.sizes(), "12");
}

#[test]
fn a_gang_has_all_its_pods_or_none() {
    let mut job = gang(150, &json!({}));
    job.inner.put("jobs", job.job.clone());
    assert_eq!(job.inner.reconcile("j").operations.len(), 150 + 1);

    // The gang lacks a Pod, and the quota admits none.
    let mut job = gang(3, &json!({}));
    job.settle();
    let (name, _) = job.pods.pop_last().unwrap();
    job.inner.remove("pods", &name);
    job.inner.failure = Some(WriteFailure {
        verb: TransactionVerb::Create,
        message: "pods \"j-2-x\" is forbidden: exceeded quota: q".into(),
    });
    let plan = job.settle();
    assert_eq!((job.counts(), job.pods.len()), ([0; 4], 0));
    assert_eq!(job.conditions(), ["ReplicaFailure=FailedCreate"]);
    let expected = "3 Pods are created together or not at all: exceeded quota: q";
    assert!(plan.events[0].message.contains(expected));
    job.inner.failure = None;
    job.settle();
    assert_eq!((job.sizes(), job.conditions().len()), ("333".into(), 0));
}

#[test]
fn peers_never_start_again_without_one_that_has_succeeded() {
    let mut job = gang(2, &json!({ "backoffLimit": 5 }));
    job.job["spec"]["template"]["metadata"]["annotations"] = json!({ "stoa.dev/peers": "true" });
    job.run();
    job.exit("j-0-", 0);
    job.exit("j-1-", 1);
    assert_eq!(
        job.conditions(),
        ["FailureTarget=PeerLost", "Failed=PeerLost"]
    );
}
