//! Quota at every level of the pool tree: who is served first, and what is withheld for guarantees.

use super::check;

#[test]
fn a_limit_applies_to_the_whole_subtree() {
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
fn a_tenants_tasks_wait_for_its_pods() {
    check(
        "pool a
         agent n1 cpus=10
         framework f pool=a
         quota tenant pods=2 count/tasks.stoa.dev=9
         task t count=5 framework=f cpus=1
         show shares
         finish t-1
         show shares
         quota tenant pods=3 count/tasks.stoa.dev=9
         show shares",
        "f 2
         f 2
         f 3",
    );
}

#[test]
fn a_pool_is_served_first_until_its_guarantee_is_met() {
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
fn a_guarantee_met_in_one_resource_gives_no_precedence() {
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
fn a_guarantee_of_one_resource_gives_no_precedence_for_all_of_another() {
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
fn withheld_resources_are_released_when_another_agent_covers_the_guarantee() {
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
fn a_childs_guarantee_is_withheld_from_its_parent() {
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

#[test]
fn a_volume_waits_for_a_guarantee_and_for_an_ancestors_limit() {
    check(
        "pool g guarantees=disk:8Gi
         pool p limits=disk:4Gi
         pool p.a
         agent n1 cpus=4 disk=10Gi
         volume v agent=n1 pool=p.a size=5Gi
         show status kind=volumes name=v fields=waiting
         volume v agent=n1 pool=p.a size=3Gi
         show status kind=volumes name=v fields=waiting
         pool g guarantees=disk:7Gi
         volume own agent=n1 pool=g size=7Gi
         pass 1000
         show status kind=volumes name=v fields=allocated
         show status kind=volumes name=own fields=allocated",
        r#""5Gi more would exceed the disk limit of pool p"
           "3Gi more would take disk that is guaranteed to pool g"
           "3Gi"
           "7Gi""#,
    );
}
