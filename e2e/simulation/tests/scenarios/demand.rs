//! External frameworks and reservations wait under the rules of pending tasks.

use crate::check;

/// Pool `b` has borrowed the guarantee of pool `a`, and has more tasks.
const BORROWED: &str = "agent n1 cpus=4
    pool a guarantees=cpus:2 lend
    pool b
    framework f pool=b
    task t count=6 framework=f cpus=1
    pass 1";

#[test]
fn a_lent_guarantee_returns_to_a_framework_that_declares_nothing() {
    check(
        &format!(
            "{BORROWED}
             framework e pool=a external
             pass 2000
             show status kind=frameworks name=e fields=demand.size,demand.source,demand.waiting.summary
             show status kind=resourcepools name=a fields=conditions.0.message
             killed t-1
             killed t-2
             show offers"
        ),
        r#"{"cpus":"2"} "Share" "preempting task default/t-1, task default/t-2"
           "it is guaranteed cpus 2, and lacks cpus 2 of that while a framework or reservation waits"
           e on n1: cpus 2 Open"#,
    );
}

#[test]
fn a_framework_that_declines_what_was_freed_backs_off_also_under_a_new_leader() {
    check(
        &format!(
            "{BORROWED}
             framework e pool=a external
             pass 2000
             killed t-1
             killed t-2
             decline n1
             pass 300000
             leader 2
             beat n1
             pass 300000
             show status kind=frameworks name=e fields=demand.wasted,demand.backoffUntil
             show status kind=tasks name=t-5 fields=eviction
             show status kind=tasks name=t-6 fields=eviction
             show shares"
        ),
        r#"1 "1970-01-01T00:31:42Z"
           null
           null
           f 4"#,
    );
}

#[test]
fn declared_and_requested_tasks_reclaim_no_more_than_their_count() {
    for demand in ["wants", "requests"] {
        check(
            &format!(
                "{BORROWED}
                 framework e pool=a external {demand}=cpus:1 count=1
                 pass 2000
                 killed t-1
                 accept n1 tasks=x cpus=1
                 pass 120000
                 show status kind=frameworks name=e fields=demand.count
                 show shares"
            ),
            match demand {
                "wants" => "0\ne 1\nf 3",
                // Once the request is served, the framework is taken to want more of the same.
                _ => "1\ne 1\nf 3",
            },
        );
    }
}

#[test]
fn the_pending_tasks_of_an_external_framework_are_its_demand() {
    check(
        &format!(
            "{BORROWED}
             framework e pool=a external suppressed
             task x framework=e cpus=1
             pass 2000
             show status kind=frameworks name=e fields=demand.source
             framework e pool=a external
             pass 2000
             show status kind=frameworks name=e fields=demand.source,demand.count
             killed t-1
             show offers"
        ),
        r#"null
           "Pending" 1
           e on n1: cpus 1 Open"#,
    );
}

#[test]
fn capacity_is_held_for_a_framework_beside_a_stream_of_small_tasks() {
    check(
        "pool a weight=10 ageing=5s
         pool b
         agent n1 cpus=4
         framework f pool=b
         task t count=20 framework=f cpus=1
         pass 1
         framework e pool=a external wants=cpus:3 count=1 minimum=cpus:3
         pass 10000
         finish t-1
         finish t-2
         show offers
         finish t-3
         show offers
         pass 10000
         show offers
         show shares",
        "e on n1: cpus 3 Open
         e on n1: cpus 3 Open
         f 1",
    );
}

#[test]
fn a_framework_preempts_down_to_its_fair_share() {
    check(
        "pool a weight=3 fair
         pool b
         agent n1 cpus=4
         framework f pool=b
         task t count=20 framework=f cpus=1
         pass 1
         framework e pool=a external
         pass 2000
         killed t-1
         killed t-2
         killed t-3
         show offers
         show shares",
        "e on n1: cpus 3 Open
         f 1",
    );
}

#[test]
fn offers_respect_taints_and_the_tolerations_of_frameworks_and_pools() {
    check(
        "pool p
         agent n1 cpus=4 taint=db
         framework e pool=p external
         pass 3000
         show offers
         show status kind=frameworks name=e fields=demand.waiting.summary
         framework e pool=p external tolerates=db
         show offers
         framework e pool=p external
         show offers
         pool p tolerates=db
         show offers
         agent n1 cpus=4 taint=other
         show offers",
        r#""it can never start on the only agent: has the taint db:NoSchedule, which it does not tolerate"
           e on n1: cpus 4 Open
           e on n1: cpus 4 Open"#,
    );
}

#[test]
fn the_tolerations_of_a_pool_place_its_tasks_and_keep_them_running() {
    check(
        "pool p tolerates=db
         agent n1 cpus=4 taint=db:NoExecute
         framework f pool=p
         task t framework=f cpus=1
         pass 1000
         show status kind=tasks name=t fields=state,eviction.reason
         pool p
         show status kind=tasks name=t fields=eviction.reason",
        r#""Staging" null
           "Drained""#,
    );
}

#[test]
fn the_status_of_a_mesos_framework_names_the_missing_gpu_capability() {
    check(
        "pool p
         agent n1 cpus=4 gpus=1
         framework m pool=p external mesos=
         connect m
         pass 3000
         show status kind=frameworks name=m fields=demand.waiting.summary",
        r#""it can never start on the only agent: has GPUs, and the framework lacks the capability GPU_RESOURCES""#,
    );
}

#[test]
fn a_reservation_reclaims_its_guarantee() {
    check(
        &format!(
            "{BORROWED}
             reservation r pool=a cpus=2
             pass 2000
             show status kind=reservations name=r fields=phase,waiting.summary
             killed t-1
             killed t-2
             pass 1000
             show status kind=reservations name=r fields=phase,waiting
             show shares"
        ),
        r#""Pending" "preempting task default/t-1, task default/t-2"
           "Bound" null
           f 2"#,
    );
}

#[test]
fn capacity_is_held_for_an_exclusive_reservation() {
    check(
        "pool a ageing=5s
         pool b
         agent n1 cpus=2
         framework f pool=b
         task t count=9 framework=f cpus=1
         pass 1
         reservation r pool=a exclusive cpus=1
         pass 10000
         finish t-1
         finish t-2
         pass 1000
         show status kind=reservations name=r fields=phase
         show shares",
        r#""Bound""#,
    );
}

#[test]
fn a_reservation_takes_no_guarantee_of_another_pool() {
    for lend in ["", "lend"] {
        check(
            &format!(
                "agent n1 cpus=4
                 pool a guarantees=cpus:3 {lend}
                 pool b
                 reservation r pool=b cpus=2
                 pass 3000
                 show status kind=reservations name=r fields=phase,waiting.refusals.0.cause
                 pool a guarantees=cpus:2 {lend}
                 pass 1000
                 show status kind=reservations name=r fields=phase"
            ),
            r#""Pending" "Guaranteed"
               "Bound""#,
        );
    }
}

#[test]
fn a_reservation_prefers_an_agent_that_its_pool_tolerates() {
    check(
        "pool p
         agent n1 cpus=4 taint=x
         agent n2 cpus=4
         reservation r pool=p cpus=2
         show status kind=reservations name=r fields=agents",
        r#"["n2"]"#,
    );
}

#[test]
fn a_pending_task_ends_the_long_backoff_after_a_guess() {
    check(
        &format!(
            "{BORROWED}
             framework e pool=a external
             pass 2000
             killed t-1
             killed t-2
             decline n1
             pass 1
             task x framework=e cpus=1
             pass 15000
             show status kind=frameworks name=e fields=demand.waiting.summary"
        ),
        r#""preempting task default/t-1""#,
    );
}

#[test]
fn a_total_below_the_size_of_a_task_is_reported() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external wants=cpus:2 total=cpus:1
         pass 2000
         show status kind=frameworks name=e fields=conditions.1.reason",
        r#""TotalTooSmall""#,
    );
}

#[test]
fn a_total_below_the_minimum_gives_no_smaller_offer() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external minimum=cpus:2 total=cpus:1
         show offers
         framework e pool=p external minimum=cpus:2 total=cpus:3
         show offers",
        "e on n1: cpus 3 Open",
    );
}

#[test]
fn a_new_leader_counts_the_evictions_of_the_last_as_wasted() {
    check(
        &format!(
            "{BORROWED}
             framework e pool=a external
             pass 2000
             leader 2
             pass 1000
             killed t-1
             killed t-2
             decline n1
             pass 2000
             show status kind=frameworks name=e fields=demand.wasted"
        ),
        "1",
    );
}

#[test]
fn a_task_cannot_name_the_placeholder_of_a_reservation_as_its_framework() {
    check(
        "pool p
         agent n1 cpus=4
         reservation r pool=p cpus=8
         pass 1000
         task t framework=reservation/r cpus=1
         pass 2000
         show why",
        "t: framework reservation%2Fr does not exist",
    );
}
