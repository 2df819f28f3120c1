//! What may use held capacity, and when waiting work is expected to start.

use stoa_simulation::allocator::promises::check_expected_starts;

use crate::check;

/// Capacity is held for `large`, and nobody knows when `notebook` ends.
const UNKNOWN_START: &str = "pool p ageing=1s
    framework f pool=p
    agent n1 cpus=4
    task notebook framework=f cpus=1
    pass 1000
    task large framework=f cpus=4
    pass 10000";

#[test]
fn a_hold_admits_limited_tasks_until_its_start_is_known() {
    check(
        &format!(
            "{UNKNOWN_START}
             task endless framework=f cpus=1
             task month framework=f cpus=1 lasts=30d
             task hour framework=f cpus=1 lasts=1h
             pass 2000
             finish notebook
             pass 2000
             task late framework=f cpus=1 lasts=2h
             pass 2000
             finish hour
             show tasks"
        ),
        "endless Pending -
         hour Finished n1
         large Staging n1
         late Pending -
         month Pending -
         notebook Finished n1",
    );
}

#[test]
fn a_service_uses_such_a_hold_until_the_holder_can_start() {
    check(
        &format!(
            "{UNKNOWN_START}
             task web framework=f cpus=1 restart=Always
             pass 2000
             run web
             pass 60000
             show status kind=tasks name=web fields=state,eviction.reason
             finish notebook
             pass 2000
             show status kind=tasks name=web fields=eviction.reason
             killed web
             pass 2000
             show tasks"
        ),
        "\"Running\" null
         \"Preempted\"
         large Staging n1
         notebook Finished n1
         web Pending -",
    );
}

#[test]
fn a_job_that_runs_again_uses_a_hold_whatever_its_time_limit() {
    let known_start = UNKNOWN_START.replace("cpus=1", "cpus=1 max=2h");
    let low_priority = UNKNOWN_START
        .replace("ageing=1s", "ageing=1s preempts")
        .replace("framework=f cpus=1", "framework=f cpus=1 priority=9");
    for (cluster, fields, notebook_ms) in [
        (UNKNOWN_START, "restart=OnFailure", 60_000),
        (UNKNOWN_START, "restart=OnFailure max=2d", 60_000),
        (&known_start, "restart=OnFailure max=30d", 7_200_000),
        (&low_priority, "priority=-1", 60_000),
    ] {
        check(
            &format!(
                "{cluster}
                 task job framework=f cpus=3 {fields}
                 pass 2000
                 run job
                 pass {notebook_ms}
                 show status kind=tasks name=job fields=state,eviction.reason
                 finish notebook
                 pass 2000
                 show status kind=tasks name=job fields=eviction.reason
                 killed job
                 pass 2000
                 show status kind=tasks name=large fields=state"
            ),
            "\"Running\" null
             \"Preempted\"
             \"Staging\"",
        );
    }
}

#[test]
fn a_job_that_will_be_evicted_does_not_move_the_holders_expected_start() {
    check(
        "pool p ageing=1s
         framework f pool=p
         agent n1 cpus=4
         task notebook framework=f cpus=1 max=5h
         task short framework=f cpus=3 max=1h
         pass 1000
         task large framework=f cpus=4 max=1h
         pass 10000
         task job framework=f cpus=3 max=30d restart=OnFailure
         pass 30000
         show status kind=tasks name=job fields=waiting.earliestStart
         show status kind=tasks name=large fields=waiting.earliestStart",
        "\"1970-01-01T01:16:40Z\"
         \"1970-01-01T05:16:40Z\"",
    );
}

#[test]
fn any_task_may_take_what_the_holder_will_not_need() {
    check(
        "pool p ageing=1s
         framework f pool=p
         agent n1 cpus=8
         task first count=2 framework=f cpus=2 max=1h
         pass 1000
         task large framework=f cpus=7
         pass 10000
         task endless count=2 framework=f cpus=1
         pass 2000
         finish first-1
         pass 0
         finish first-2
         show tasks",
        "endless-1 Staging n1
         endless-2 Pending -
         first-1 Finished n1
         first-2 Finished n1
         large Staging n1",
    );
}

#[test]
fn a_larger_task_that_has_waited_very_long_gets_a_hold_behind_the_first() {
    for (wait_ms, running) in [(10_000, "f 2"), (150_000, "f 1")] {
        check(
            &format!(
                "pool p ageing=1s
                 framework f pool=p
                 agent n1 cpus=4
                 task first framework=f cpus=2 max=1h
                 pass 1000
                 task medium framework=f cpus=3 max=1h
                 pass 1000
                 task large framework=f cpus=4
                 pass {wait_ms}
                 task long framework=f cpus=1 max=3h
                 show shares"
            ),
            running,
        );
    }
}

#[test]
fn the_shortest_task_backfills_first() {
    check(
        "pool p ageing=1s
         framework f pool=p
         agent n1 cpus=2
         task first count=2 framework=f cpus=1 max=1h
         pass 1000
         task large framework=f cpus=2
         pass 2000
         task older framework=f cpus=1 max=30m
         task shorter framework=f cpus=1 max=5m
         pass 2000
         finish first-1
         show tasks",
        "first-1 Finished n1
         first-2 Staging n1
         large Pending -
         older Pending -
         shorter Staging n1",
    );
}

#[test]
fn expected_starts_count_the_work_ahead() {
    assert!(check_expected_starts(0, 14).unwrap_or_else(|failure| panic!("{failure}")) > 1);
}

#[test]
#[ignore = "system tier: large input"]
fn fifty_expected_starts_are_right() {
    let seeds = std::env::var("STOA_PROMISE_SEEDS").map_or(1, |count| count.parse().unwrap());
    let mut failures = Vec::new();
    for seed in 1..=seeds {
        match check_expected_starts(seed, 66) {
            Ok(compared) => assert!(compared >= 50, "seed {seed}: only {compared} jobs wait"),
            Err(failure) => failures.push(failure),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn a_hold_opens_if_its_task_should_fit_and_does_not() {
    super::check(
        "pool a ageing=10s
         pool b
         agent n1 cpus=4
         framework f pool=a
         framework g pool=b
         reservation r pool=a cpus=2
         pass 1
         task large framework=f cpus=4
         pass 100000
         task short framework=g cpus=1 max=5s
         show tasks",
        "large Pending -
         short Staging n1",
    );
}
