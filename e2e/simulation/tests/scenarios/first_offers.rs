//! A framework that has had no offer gets one within 5 s, unless the holder is deciding.

use crate::check;

const HOLDER: &str = "pool a weight=3
    pool b
    agent n1 cpus=4 mem=4Gi
    framework holder pool=a external timeout=1h";

const NEWCOMER: &str = "framework new pool=b external mesos=MULTI_ROLE timeout=1h
    connect new";

#[test]
fn an_idle_holder_gives_way_whatever_its_timeout() {
    for age_ms in [1, 2_000, 60_000] {
        check(
            &format!("{HOLDER}\npass {age_ms}\nrenew s1\n{NEWCOMER}\npass 5000\nshow offers"),
            "new on n1: cpus 1, mem 1Gi Open
             holder on n1: cpus 3, mem 3Gi Open",
        );
    }
}

#[test]
fn a_framework_that_declines_its_share_gets_the_whole_agent_next() {
    check(
        &format!(
            "{HOLDER}
             pass 6000
             framework new pool=b external timeout=1h
             pass 1000
             decline n1 pool=b
             pass 5000
             show offers"
        ),
        "new on n1: cpus 4, mem 4Gi Open",
    );
}

#[test]
fn pending_tasks_protect_no_offer_of_a_framework_without_a_scheduler() {
    check(
        &format!(
            "{HOLDER}
             task t framework=holder cpus=1
             pass 1
             renew s1
             {NEWCOMER}
             pass 5000
             accept n1 tasks=x cpus=1 by=new
             show shares"
        ),
        "new 1",
    );
}

#[test]
fn any_idle_capacity_is_better_than_no_offer() {
    check(
        &format!(
            "{HOLDER}
             framework stock pool=a
             task busy framework=stock cpus=3.5
             pass 6000
             renew s1
             {NEWCOMER}
             pass 1000
             show offers"
        ),
        "new on n1: cpus 0.5, mem 4Gi Open",
    );
}

#[test]
fn a_slow_scheduler_keeps_its_offer_for_twice_its_usual_time() {
    let slow = format!(
        "{HOLDER}
         pass 8000
         accept n1 tasks=first cpus=1 refuse=0
         pass 1
         framework new pool=b external timeout=1h"
    );
    check(
        &format!("{slow}\npass 15000\naccept n1 tasks=second cpus=3 by=holder\nshow shares"),
        "holder 2",
    );
    check(
        &format!("{slow}\npass 17000\nshow offers"),
        "new on n1: cpus 1, mem 1Gi Open
         holder on n1: cpus 2, mem 3Gi Open",
    );
}

#[test]
fn a_live_scheduler_keeps_an_offer_for_its_pending_task() {
    check(
        &format!(
            "{HOLDER}
             lease holder at=1
             task t framework=holder cpus=4 mem=4Gi
             pass 1
             framework new pool=b external
             pass 10000
             show offers"
        ),
        "holder on n1: cpus 4, mem 4Gi Open",
    );
}
