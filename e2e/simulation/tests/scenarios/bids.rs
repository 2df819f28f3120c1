//! Budgets for bids, and weights that follow past usage.

use super::check;

#[test]
fn without_budget_a_namespace_competes_at_the_reserve_price() {
    check(
        "pool a policy=LimitedPrice reserve=1 budget=10 period=1h
         agent n1 cpus=1
         framework rich/f pool=a
         framework poor/f pool=a
         task rich/t1 framework=f cpus=1 bid=3600
         pass 1
         run rich/t1
         task poor/t2 framework=f cpus=1 bid=2
         task rich/t3 framework=f cpus=1 bid=3600
         task rich/t4 framework=f cpus=1 bid=3600
         pass 4000
         finish rich/t1
         show tasks
         run rich/t3
         pass 8000
         finish rich/t3
         pass 1000
         leader 2
         show tasks
         show status kind=resourcepools name=a fields=spending.namespaces.rich
         pass 3600000
         show status kind=resourcepools name=a fields=spending.namespaces.rich
         leader 3
         pass 3600000
         show status kind=resourcepools name=a fields=spending.namespaces.rich",
        "t2 Pending -
         t1 Finished n1
         t3 Staging n1
         t4 Pending -
         t2 Staging n1
         t1 Finished n1
         t3 Finished n1
         t4 Pending -
         12.001
         2.000999
         null",
    );
}

#[test]
fn a_bid_far_above_the_budget_does_not_win_again_in_the_next_period() {
    check(
        "pool a policy=LimitedPrice reserve=1 budget=10 period=1h
         agent n1 cpus=1
         framework rich/f pool=a
         framework poor/f pool=a
         task rich/t1 framework=f cpus=1 bid=36000
         pass 5000
         finish rich/t1
         pass 3600000
         leader 2
         pass 1000
         task rich/t2 framework=f cpus=1 bid=36000
         task poor/t3 framework=f cpus=1 bid=2
         show tasks",
        "t3 Staging n1
         t1 Finished n1
         t2 Pending -",
    );
}

/// Pool `old` has had the cluster for an hour, when both pools want all of it.
fn after_an_hour(pool_fields: &str) -> String {
    format!(
        "pool old halflife=24h {pool_fields}
         pool new halflife=24h range=0.5..2
         agent n1 cpus=10
         framework old pool=old
         framework new pool=new
         task first framework=old cpus=10
         pass 1
         run first
         pass 3600000
         task o framework=old cpus=1 count=10
         task n framework=new cpus=1 count=10
         pass 2000
         leader 2
         pass 2000
         finish first
         show shares"
    )
}

#[test]
fn a_pool_that_has_used_more_gets_a_lower_weight_within_its_range() {
    check(&after_an_hour("range=0.5..2"), "new 8\nold 2");
}

#[test]
fn past_usage_does_not_touch_a_guarantee() {
    check(
        &after_an_hour("range=0.5..2 guarantees=cpus:6"),
        "new 4\nold 6",
    );
}

#[test]
fn a_task_that_does_not_fit_does_not_let_past_usage_outweigh_shares() {
    let pools = [
        ("a", "b"),
        ("a", "a"),
        ("a", "a.x"),
        ("a.x", "a"),
        ("a.x", "a.y"),
        ("a.x", "b"),
    ];
    for (old, new) in pools {
        for cpus in [7, 90] {
            let script = format!(
                "pool a halflife=24h
                 pool a.x halflife=24h
                 pool a.y halflife=24h
                 pool b halflife=24h
                 agent n1 cpus=4
                 agent n2 cpus=4
                 framework old pool={old}
                 framework new pool={new}
                 task first framework=old cpus=4
                 task second framework=old cpus=4
                 pass 3600000
                 task large framework=old cpus={cpus}
                 task o framework=old cpus=1 count=8
                 task n framework=new cpus=1 count=8
                 pass 1000
                 finish first
                 finish second
                 show shares"
            );
            check(&script, "new 4\nold 4");
        }
    }
}
