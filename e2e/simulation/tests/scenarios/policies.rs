//! Queue order: one scenario for each policy. The agent is added last, so that all tasks are
//! pending when the first is chosen.

use crate::check;

#[test]
fn fifo_is_oldest_first() {
    check(
        "pool p
         framework f pool=p
         task old framework=f cpus=1
         pass 1000
         task new framework=f cpus=1 priority=9 bid=9 lasts=1s
         agent n1 cpus=1
         show tasks",
        "new Pending -
         old Staging n1",
    );
}

#[test]
fn ageing_compensates_for_low_priority() {
    check(
        "pool p policy=Priority ageing=2s
         framework f pool=p
         task old framework=f cpus=1
         pass 3000
         task new framework=f cpus=1 priority=1
         task top framework=f cpus=1 priority=2
         agent n1 cpus=1
         show tasks
         finish top
         show tasks",
        "new Pending -
         old Pending -
         top Staging n1
         new Pending -
         old Staging n1
         top Finished n1",
    );
}

#[test]
fn the_shortest_job_goes_first_and_jobs_without_a_duration_last() {
    check(
        "pool p policy=ShortestJobFirst
         framework f pool=p
         task silent framework=f cpus=1
         task long framework=f cpus=1 lasts=1h
         task short framework=f cpus=1 lasts=1m
         agent n1 cpus=1
         show tasks
         finish short
         show tasks",
        "long Pending -
         short Staging n1
         silent Pending -
         long Staging n1
         short Finished n1
         silent Pending -",
    );
}

#[test]
fn an_aged_long_job_goes_before_later_arrivals() {
    check(
        "pool p policy=ShortestJobFirst ageing=2s
         framework f pool=p
         task long framework=f cpus=1 lasts=1h
         pass 3000
         task short framework=f cpus=1 lasts=1s
         agent n1 cpus=1
         show tasks",
        "long Staging n1
         short Pending -",
    );
}

/// R/B is 5/10 for t1 and 3/15 for t2. The first agent fits either of them, but not both.
#[test]
fn the_lower_price_goes_first_and_each_gets_the_pool_with_most_headroom() {
    check(
        "pool a policy=LimitedPrice limits=cpus:10
         pool b policy=LimitedPrice limits=cpus:10
         framework f pool=a pools=b
         task t1 framework=f cpus=5 bid=10 priority=1
         task t2 framework=f cpus=3 bid=15 priority=2
         agent n1 cpus=5
         show tasks
         agent n2 cpus=5
         pass 2000
         show tasks
         show status kind=resourcepools name=a fields=running,allocated
         show status kind=resourcepools name=b fields=running,allocated",
        "t1 Pending -
         t2 Staging n1
         t1 Staging n2
         t2 Staging n1
         1 {\"cpus\":\"3\"}
         1 {\"cpus\":\"5\"}",
    );
}

#[test]
fn urgency_breaks_price_ties_and_tasks_without_a_bid_go_last() {
    check(
        "pool p policy=LimitedPrice
         framework f pool=p
         task free framework=f cpus=2 priority=9
         task calm framework=f cpus=1 bid=2
         task urgent framework=f cpus=2 bid=4 priority=1
         agent n1 cpus=2
         show tasks
         finish urgent
         show tasks",
        "calm Pending -
         free Pending -
         urgent Staging n1
         calm Staging n1
         free Pending -
         urgent Finished n1",
    );
}

#[test]
fn a_gang_that_does_not_fit_blocks_neither_gangs_nor_tasks() {
    check(
        "pool p
         agent n1 cpus=3
         framework f pool=p
         group big framework=f size=4 cpus=1
         show tasks
         group even framework=f size=2 cpus=1
         task t framework=f cpus=1
         show tasks",
        "big-1 Pending -
         big-2 Pending -
         big-3 Pending -
         big-4 Pending -
         big-1 Pending -
         big-2 Pending -
         big-3 Pending -
         big-4 Pending -
         even-1 Staging n1
         even-2 Staging n1
         t Staging n1",
    );
}

/// Each gang could start two of its three tasks, and then both would deadlock.
#[test]
fn two_gangs_never_deadlock_on_partial_allocations() {
    check(
        "pool p
         framework f pool=p
         framework g pool=p
         group a framework=f size=3 cpus=1
         group b framework=g size=3 cpus=1
         show tasks
         agent n1 cpus=4
         show shares
         agent n2 cpus=2
         show shares",
        "a-1 Pending -
         a-2 Pending -
         a-3 Pending -
         b-1 Pending -
         b-2 Pending -
         b-3 Pending -
         f 3
         f 3
         g 3",
    );
}

#[test]
fn the_order_of_submission_survives_a_change_of_leader() {
    for policy in ["Fifo", "Priority", "Priority ageing=1m", "ShortestJobFirst"] {
        check(
            &format!(
                "pool p policy={policy}
                 framework f pool=p
                 task z framework=f cpus=1
                 group m framework=f size=1 cpus=1
                 task b framework=f cpus=1
                 task a framework=f cpus=1
                 pass 100
                 leader 2
                 agent n1 cpus=1
                 show tasks
                 agent n1 cpus=2
                 show tasks
                 leader 3
                 agent n1 cpus=3
                 show tasks"
            ),
            "a Pending -
             b Pending -
             m-1 Pending -
             z Staging n1
             a Pending -
             b Pending -
             m-1 Staging n1
             z Staging n1
             a Pending -
             b Staging n1
             m-1 Staging n1
             z Staging n1",
        );
    }
}
