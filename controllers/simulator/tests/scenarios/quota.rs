//! Quota at every level of the pool tree: who is served first, and what is withheld for guarantees.

use super::check;

#[test]
fn a_limit_holds_for_all_pools_below_it_together() {
    check(
        "pool a limits=cpus:4
         pool a.b
         pool a.c
         framework f pool=a.b
         framework g pool=a.c
         task s count=10 framework=f cpus=1
         task t count=10 framework=g cpus=1
         agent n1 cpus=10
         show shares",
        "f 2
         g 2",
    );
}

#[test]
fn a_pool_is_served_first_until_it_has_what_it_was_promised() {
    check(
        "pool a guarantees=cpus:3
         pool b weight=3
         framework f pool=a
         framework g pool=b
         task s count=8 framework=f cpus=1
         task t count=8 framework=g cpus=1
         agent n1 cpus=8
         show shares",
        "f 3
         g 5",
    );
}

#[test]
fn a_promise_that_is_used_up_in_one_resource_puts_nobody_first() {
    check(
        "pool a guarantees=cpus:2,mem:8Gi
         pool b
         framework f pool=a
         framework g pool=b
         task s count=8 framework=f cpus=1
         task t count=8 framework=g cpus=1
         agent n1 cpus=8 mem=16Gi
         show shares",
        "f 4
         g 4",
    );
}

#[test]
fn a_promise_of_one_resource_puts_nobody_first_for_all_of_another() {
    check(
        "pool a guarantees=mem:8Gi
         pool b
         framework f pool=a
         framework g pool=b
         task s count=8 framework=f cpus=1
         task t count=8 framework=g cpus=1
         agent n1 cpus=8 mem=16Gi
         show shares",
        "f 4
         g 4",
    );
}

#[test]
fn what_was_kept_for_others_is_given_when_another_agent_has_it() {
    check(
        "pool a guarantees=cpus:2
         pool b
         framework f pool=b
         agent n1 cpus=2
         task t framework=f cpus=1
         show shares
         agent n2 cpus=2
         show shares",
        "f 1",
    );
}

#[test]
fn what_a_child_is_promised_is_kept_from_its_parent() {
    check(
        "pool a
         pool a.b guarantees=cpus:3
         framework f pool=a
         framework g pool=a.b
         agent n1 cpus=8
         task s count=8 framework=f cpus=1
         show shares
         task t count=8 framework=g cpus=1
         show shares",
        "f 5
         f 5
         g 3",
    );
}
