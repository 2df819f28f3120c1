//! Jobs that run only some indexes, and Jobs that are rerun.

use super::*;

#[test]
fn only_the_named_indexes_run_and_count() {
    for (code, end) in [
        (0, "Complete=CompletionsReached"),
        (1, "Failed=FailedIndexes"),
    ] {
        let mut job = indexed(8, 2, &json!({ "backoffLimitPerIndex": 0 }));
        job.job["metadata"]["annotations"] = json!({ "stoa.dev/indexes": "1,2,7" });
        job.settle();
        assert_eq!(job.counts(), [2, 0, 0, 0]);
        job.exit("j-2-", 0);
        job.exit("j-7-", code);
        job.exit("j-1-", 0);
        assert_eq!(job.pods.len(), 3);
        assert_eq!(job.conditions().last().unwrap(), end);
    }
}

#[test]
fn a_rerun_starts_without_the_backoff_of_earlier_failures() {
    let mut job = JobFixture::new(json!({ "completions": 1, "backoffLimit": 0 }));
    job.settle();
    job.exit("j-", 1);
    job.job["metadata"]["annotations"] = json!({ "stoa.dev/rerun": "1" });
    job.job["status"] = json!({});
    job.wait(1);
    assert_eq!(job.counts(), [1, 0, 0, 0]);
}

/// Returns an array that has one running Pod, and five that wait for capacity.
fn backlogged() -> JobFixture {
    let mut job = indexed(20, 6, &json!({ "backoffLimitPerIndex": 0 }));
    job.settle();
    job.pod("j-0-")["status"] = json!({ "phase": "Running", "startTime": job.inner.now });
    job
}

#[test]
fn successes_are_counted_together_while_more_pods_wait() {
    let mut job = backlogged();
    job.exit("j-0-", 0);
    let plan = job.exit("j-1-", 0);
    assert_eq!(job.counts(), [6, 0, 0, 0]);
    job.inner.now = plan.requeue_at.unwrap();
    job.settle();
    assert_eq!(job.counts(), [6, 0, 2, 0]);

    for prefix in ["j-2-", "j-3-", "j-4-"] {
        job.exit(prefix, 0);
    }
    assert_eq!(job.counts(), [6, 0, 5, 0], "half of the Pods have ended");
}

#[test]
fn a_failure_a_retry_and_a_users_change_wait_for_no_batch() {
    let mut job = backlogged();
    job.exit("j-0-", 1);
    assert_eq!(job.counts(), [6, 0, 0, 1]);

    let mut job = backlogged();
    job.inner.creates_max = 2;
    job.exit("j-0-", 0);
    assert_eq!(job.counts(), [6, 0, 1, 0]);

    let mut job = backlogged();
    job.job["spec"]["suspend"] = json!(true);
    job.settle();
    assert_eq!(job.counts()[0], 0);
}

#[test]
fn a_counted_pod_is_still_released_when_its_labels_change() {
    let mut job = indexed(2, 1, &json!({}));
    job.settle();
    let name = job.live("j-0-").remove(0);
    job.exit("j-0-", 0);
    job.pods.get_mut(&name).unwrap()["metadata"]["labels"] = json!({});
    job.settle();
    assert_eq!(job.pods[&name]["metadata"]["ownerReferences"], json!([]));
}

#[test]
fn a_cancellation_first_deletes_the_pods_that_cannot_change_meanwhile() {
    let mut job = indexed(9, 9, &json!({ "backoffLimitPerIndex": 0 }));
    job.settle();
    job.pod("j-0-")["status"] = json!({ "phase": "Running", "startTime": job.inner.now });
    job.settle();
    job.job["metadata"]["annotations"][JobCancellation::ANNOTATION] = json!(JobCancellation::ALL);
    job.inner.put("jobs", job.job.clone());

    let mut deletes = job.inner.reconcile("j").operations;
    deletes.retain(|write| write.verb == TransactionVerb::Delete);
    let indexes = Vec::from_iter(deletes.iter().map(|write| &write.target.name[..3]));
    assert_eq!(indexes, ["j-8", "j-7", "j-6", "j-5"]);
    for delete in &deletes {
        let version = &delete.body["preconditions"]["resourceVersion"];
        assert!(version.is_string(), "a finished Pod would lose its logs");
    }

    job.settle();
    assert_eq!(job.counts()[..2], [0, 1]);
}

#[test]
fn a_cancelled_index_keeps_a_success_from_before_the_signal() {
    for policy in ["Failed", "TerminatingOrFailed"] {
        let more = json!({ "backoffLimitPerIndex": 0, "podReplacementPolicy": policy });
        let mut job = indexed(2, 2, &more);
        job.settle();
        job.start_all();
        job.job["metadata"]["annotations"] =
            json!({ JobCancellation::ANNOTATION: JobCancellation::ALL });
        job.settle();
        job.exit("j-0-", 0);
        job.exit("j-1-", 143);

        assert_eq!(job.conditions()[1], "Failed=Cancelled", "{policy}");
        // The other policy has given the Pod up before it stopped.
        let completed = (policy == "Failed").then_some("0");
        assert_eq!(job.job["status"]["completedIndexes"].as_str(), completed);
    }
}
