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
