//! The time limits and the cap of a pool, and backfill that overruns its estimate.

use super::check;

#[test]
fn a_run_gets_the_limit_of_its_pool_when_it_is_bound() {
    check(
        "pool a max=1h
         pool a.b default=1m
         framework f pool=a.b
         task plain framework=f cpus=1
         task own framework=f cpus=1 max=5m
         task service framework=f cpus=1 restart=Always
         pass 600000
         agent n1 cpus=4
         show status kind=tasks name=plain fields=state,process.maxRunTime
         show status kind=tasks name=own fields=process.maxRunTime
         show status kind=tasks name=service fields=process.maxRunTime",
        "\"Staging\" \"1m\"
         \"5m\"
         \"1h\"",
    );
}

#[test]
fn a_task_of_an_external_framework_gets_the_limit_too() {
    check(
        "pool a default=1m
         agent n1 cpus=4
         framework f pool=a external
         accept n1 tasks=t cpus=1
         show status kind=tasks name=t fields=process.maxRunTime",
        "\"1m\"",
    );
}

#[test]
fn the_cap_counts_the_tasks_of_all_descendants() {
    check(
        "pool a cap=2
         pool a.b
         agent n1 cpus=8
         framework f pool=a
         framework g pool=a.b
         task t framework=f cpus=1
         pass 1
         group gang framework=g size=2 cpus=1
         pass 2000
         show why
         leader 2
         finish t
         show tasks",
        "gang-1: pool a runs at most 2 tasks at a time
         gang-2: pool a runs at most 2 tasks at a time
         gang-1 Staging n1
         gang-2 Staging n1
         t Finished n1",
    );
}

#[test]
fn an_external_framework_gets_no_offer_at_the_cap() {
    check(
        "pool a cap=1
         agent n1 cpus=2
         agent n2 cpus=2
         framework f pool=a external
         accept n1 tasks=t cpus=1 refuse=0
         pass 10000
         show offers
         finish t
         show offers",
        "f on n2: cpus 2 Open
         f on n1: cpus 2 Open",
    );
}

#[test]
fn a_task_is_not_preempted_before_the_minimum() {
    check(
        "pool a policy=Priority preempts min=1m
         agent n1 cpus=1
         framework f pool=a
         task low framework=f cpus=1 restart=OnFailure
         pass 1
         run low
         task high framework=f cpus=1 priority=5
         pass 59000
         show status kind=tasks name=low fields=eviction.reason
         show details name=high
         pass 7000
         show status kind=tasks name=low fields=eviction.reason",
        "null
         the only agent cannot take it now: needs 1 cpus, 0 free
         waits for cpus 1 to become free
         no task is preempted for it: a task that it could preempt has its pool's minimum run time until 1970-01-01T00:17:40Z
         its start time is unknown: task default/low has no `expectedDuration` or `maxRunTime`, or has overrun
         \"Preempted\"",
    );
}

const HELD: &str = "
    pool a ageing=10s
    agent n1 cpus=4
    framework f pool=a
    task first framework=f cpus=2 max=100s
    pass 1
    run first
    task large framework=f cpus=4
    pass 20000";

#[test]
fn a_hold_shows_in_the_status_although_nothing_else_happens() {
    check(
        &format!("{HELD}\nshow status kind=tasks name=large fields=waiting.held.agents"),
        "[\"n1\"]",
    );
}

#[test]
fn only_a_task_that_ends_in_time_enters_held_capacity() {
    check(
        &format!(
            "{HELD}
             task long framework=f cpus=2 max=5m
             task unknown framework=f cpus=2
             task short framework=f cpus=2 max=30s
             show tasks"
        ),
        "first Running n1
         large Pending -
         long Pending -
         short Staging n1
         unknown Pending -",
    );
}

#[test]
fn a_task_that_overruns_its_estimate_is_evicted_once_the_holder_could_start() {
    check(
        &format!(
            "{HELD}
             task late framework=f cpus=2 lasts=3s
             pass 1
             run late
             pass 40000
             leader 2
             pass 20000
             show status kind=tasks name=late fields=state,eviction.reason
             finish first
             show status kind=tasks name=late fields=eviction.message
             killed late
             show status kind=tasks name=large fields=state"
        ),
        "\"Running\" null
         \"stopped for task default/large: it has not ended in time in the capacity held for that\"
         \"Staging\"",
    );
}

#[test]
fn a_binding_fixes_the_bound_of_the_grace_period() {
    for (pool, own, bound) in [
        ("", "30d", "5m"),
        ("", "7s", "7s"),
        ("max=5s", "30d", "30s"),
        ("max=2m", "30d", "2m"),
        ("maxGracePeriod=1h", "30d", "1h"),
    ] {
        check(
            &format!(
                "pool a {pool}
                 pool a.b
                 agent n1 cpus=1
                 framework f pool=a.b
                 task t framework=f cpus=1 grace={own}
                 pass 1
                 edit t framework=f cpus=1 grace=60d
                 show status kind=tasks name=t fields=process.maxGracePeriod"
            ),
            &format!("{bound:?}"),
        );
    }
}

#[test]
fn a_task_that_was_deleted_with_a_long_grace_period_is_still_preempted() {
    for (grace, eviction) in [("30d", "\"Preempted\""), ("1m", "null")] {
        check(
            &format!(
                "pool a policy=Priority preempts
                 agent n1 cpus=1
                 framework f pool=a
                 task low framework=f cpus=1 grace={grace}
                 pass 1
                 run low
                 delete low
                 task high framework=f cpus=1 priority=5
                 pass 7000
                 show status kind=tasks name=low fields=eviction.reason"
            ),
            eviction,
        );
    }
}

const EXTENSIBLE: &str = "
    pool a ageing=10s
    pool b
    agent n1 cpus=4
    framework f pool=a
    task t framework=f cpus=2 max=2m
    pass 1
    run t";

#[test]
fn a_run_is_extended_unless_something_conflicts() {
    for (other, limit) in [
        ("", "10m"),
        ("pool a max=10m", "10m"),
        ("task large framework=f cpus=4", "2m"),
        ("reservation r pool=b cpus=4 starts=1300", "2m"),
        ("reservation r pool=b cpus=2 starts=1300", "10m"),
        ("reservation r pool=b cpus=4 starts=1700", "10m"),
        ("pass 120000", "2m"),
    ] {
        check(
            &format!(
                "{EXTENSIBLE}
                 {other}
                 pass 20000
                 edit t framework=f cpus=2 max=10m
                 pass 1
                 show status kind=tasks name=t fields=process.maxRunTime"
            ),
            &format!("{limit:?}"),
        );
    }
}

#[test]
fn a_run_is_extended_once_the_conflict_has_ended() {
    check(
        &format!(
            "{EXTENSIBLE}
             reservation r pool=b cpus=4 starts=1300
             pass 1000
             edit t framework=f cpus=2 max=10m
             pass 1000
             leader 2
             pass 1000
             show status kind=tasks name=t fields=process.maxRunTime
             delete r kind=reservations
             pass 6000
             show status kind=tasks name=t fields=process.maxRunTime"
        ),
        "\"2m\"
         \"10m\"",
    );
}
