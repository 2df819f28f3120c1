//! One scenario for each allocation rule that applies to both built-in and external frameworks.

use stoa_simulation::allocator::{ScenarioBackend, run};

use crate::check;

#[test]
fn a_cordoned_agent_is_given_neither_tasks_nor_offers() {
    check(
        "pool p
         agent n1 cpus=4 cordoned
         framework f pool=p
         framework e pool=p external
         task t framework=f cpus=1
         pass 1000
         show tasks
         show offers
         show why
         agent n1 cpus=4
         show tasks
         show offers
         agent n1 cpus=4 cordoned
         task u framework=f cpus=1
         show tasks
         show offers",
        "t Pending -
         t: the only agent cannot take it now: is cordoned
         t Staging n1
         e on n1: cpus 3 Open
         t Staging n1
         u Pending -",
    );
}

#[test]
fn an_agent_whose_disk_is_nearly_full_is_given_neither_tasks_nor_offers() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         framework e pool=p external
         show offers
         agent n1 cpus=4 full
         task t framework=f cpus=1
         pass 1000
         show tasks
         show offers
         show why
         agent n1 cpus=4
         show tasks
         show offers",
        "e on n1: cpus 4 Open
         t Pending -
         t: the only agent cannot take it now: has a disk that is nearly full
         t Staging n1
         e on n1: cpus 3 Open",
    );
}

#[test]
fn a_limit_applies_to_external_frameworks_across_all_agents() {
    check(
        "pool eng limits=cpus:3
         pool eng.a
         agent n1 cpus=8
         agent n2 cpus=8
         framework e pool=eng.a external
         show offers
         accept n1 tasks=x cpus=2 refuse=0
         pass 6000
         show offers",
        "e on n1: cpus 3 Open
         e on n2: cpus 1 Open",
    );
}

#[test]
fn a_guarantee_is_held_back_from_external_frameworks() {
    check(
        "pool big
         pool small guarantees=cpus:4
         agent n1 cpus=4
         agent n2 cpus=4
         framework e pool=big external
         show offers
         framework s pool=small
         task t count=4 framework=s cpus=1
         show shares",
        "e on n1: cpus 4 Open
         s 4",
    );
}

#[test]
fn memory_is_not_offered_alone_where_a_guarantee_keeps_the_cpus() {
    check(
        "pool big
         pool small guarantees=cpus:4
         agent n1 cpus=4 mem=4Gi
         agent n2 cpus=4 mem=4Gi
         framework e pool=big external
         show offers",
        "e on n1: cpus 4, mem 4Gi Open",
    );
}

#[test]
fn only_the_larger_of_nested_guarantees_is_held_back() {
    check(
        "pool big
         pool eng guarantees=cpus:4
         pool eng.a guarantees=cpus:3
         agent n1 cpus=10
         framework b pool=big
         task t count=10 framework=b cpus=1
         show shares",
        "b 6",
    );
    // Admission rejects children that exceed their parent, but the allocator does not rely on that.
    let script = "pool big
         pool eng guarantees=cpus:4
         pool eng.a guarantees=cpus:3
         pool eng.b guarantees=cpus:3
         agent n1 cpus=10
         framework b pool=big
         task t count=10 framework=b cpus=1
         show shares";
    assert_eq!(run(script, ScenarioBackend::Verbs).unwrap_err().line, 4);
    assert_eq!(run(script, ScenarioBackend::Model).unwrap(), "b 4\n");
}

#[test]
fn a_constraint_may_exclude_a_value() {
    check(
        "pool p
         agent n1 cpus=4 rack=r1
         agent n2 cpus=4 rack=r2
         agent n3 cpus=4
         framework f pool=p
         task t count=3 framework=f cpus=2 constraint=rack!:r1
         show tasks",
        "t-1 Staging n2
         t-2 Staging n3
         t-3 Staging n2",
    );
}

/// The example from the DRF paper: 9 CPUs and 18 GB, here on two agents.
#[test]
fn shares_are_fractions_of_the_whole_cluster() {
    check(
        "pool a
         pool b
         agent n1 cpus=6 mem=6Gi
         agent n2 cpus=3 mem=12Gi
         framework fa pool=a
         framework fb pool=b
         task ta count=9 framework=fa cpus=1 mem=4Gi
         task tb count=9 framework=fb cpus=3 mem=1Gi
         show shares
         pass 2000
         show status kind=resourcepools name=a fields=dominantShare
         show status kind=resourcepools name=b fields=dominantShare",
        "fa 3
         fb 2
         \"0.666\"
         \"0.666\"",
    );
}

#[test]
fn a_framework_can_set_its_offer_timeout() {
    check(
        "pool p
         agent n1 cpus=8
         framework e pool=p external timeout=5s
         show offers
         pass 4999
         show offers
         pass 1
         show offers
         pass 1000
         show offers",
        "e on n1: cpus 8 Open
         e on n1: cpus 8 Open
         e on n1: cpus 8 Open",
    );
}

#[test]
fn a_slice_holds_only_what_is_free() {
    check(
        "pool a
         pool b
         agent n1 cpus=8 mem=8Gi
         framework f pool=b
         task hog framework=f cpus=1 mem=8Gi
         show tasks
         framework e pool=a external
         task t count=20 framework=f cpus=1
         show offers
         show shares",
        "hog Staging n1
         e on n1: cpus 7 Open
         f 1",
    );
}

#[test]
fn an_offer_of_a_large_agent_excludes_resources_held_for_guarantees() {
    check(
        "pool big
         pool small guarantees=cpus:4
         agent n1 cpus=10
         framework e pool=big external
         show offers",
        "e on n1: cpus 6 Open",
    );
}

#[test]
fn a_part_of_an_agent_that_was_declined_is_not_offered_again_at_once() {
    check(
        "pool p limits=cpus:3
         agent n1 cpus=8
         framework e pool=p external
         decline n1 refuse=10
         show offers
         pass 10000
         show offers",
        "e on n1: cpus 3 Open",
    );
}
