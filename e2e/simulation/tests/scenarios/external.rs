//! Scenarios for external frameworks.

use crate::check;

#[test]
fn an_external_framework_is_offered_agents_and_accepts() {
    check(
        "pool p
         agent n1 cpus=4
         agent n2 cpus=4
         framework e pool=p external
         show offers
         accept n1 tasks=x,y cpus=1
         show tasks
         show offers
         pass 5000
         show offers",
        "e on n1: cpus 4 Open
         e on n2: cpus 4 Open
         x Staging n1
         y Staging n1
         e on n2: cpus 4 Open
         e on n2: cpus 4 Open
         e on n1: cpus 2 Open",
    );
}

#[test]
fn a_declined_offer_is_not_repeated_until_its_filter_expires() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external
         decline n1 refuse=10
         show offers
         pass 9999
         show offers
         pass 1
         show offers",
        "e on n1: cpus 4 Open",
    );
}

#[test]
fn an_external_framework_gets_its_share_alongside_builtin_demand() {
    check(
        "pool a
         pool b
         agent n1 cpus=8
         framework e pool=a external
         show offers
         framework f pool=b
         task t count=20 framework=f cpus=1
         show shares
         show offers",
        "e on n1: cpus 8 Open
         f 4
         e on n1: cpus 4 Open",
    );
}

/// More tasks are pending than one round places.
#[test]
fn a_full_round_does_not_increase_an_external_frameworks_share() {
    check(
        "pool a
         pool b
         framework e pool=a external
         framework f pool=b
         task t count=1000 framework=f cpus=1
         agent n1 cpus=1100
         show shares
         show offers",
        "f 550
         e on n1: cpus 550 Open",
    );
}

#[test]
fn demand_bounds_what_is_offered() {
    check(
        "pool p
         agent n1 cpus=8
         agent n2 cpus=8
         framework e pool=p external total=cpus:10
         show offers
         framework s pool=p external suppressed
         show offers",
        "e on n1: cpus 8 Open
         e on n2: cpus 2 Open
         e on n1: cpus 8 Open
         e on n2: cpus 2 Open",
    );
}

#[test]
fn an_ignored_offer_expires() {
    check(
        "pool p
         agent n1 cpus=8
         framework e pool=p external
         show offers
         pass 30000
         show offers
         pass 1000
         show offers",
        "e on n1: cpus 8 Open
         e on n1: cpus 8 Open",
    );
}

#[test]
fn offers_are_rescinded_when_their_agent_shrinks() {
    check(
        "pool p
         agent n1 cpus=8
         framework e pool=p external
         show offers
         agent n1 cpus=4
         show offers",
        "e on n1: cpus 8 Open
         e on n1: cpus 4 Open",
    );
}

#[test]
fn an_offer_is_rescinded_for_a_task_that_needs_all_of_it() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external
         show offers
         framework f pool=p
         task t framework=f cpus=4
         show tasks
         show offers",
        "e on n1: cpus 4 Open
         t Staging n1",
    );
}

#[test]
fn no_offer_is_rescinded_for_a_task_blocked_by_a_limit() {
    check(
        "pool a limits=cpus:1
         pool b
         agent n1 cpus=8
         framework e pool=b external
         framework f pool=a
         task t count=2 framework=f cpus=1
         show tasks
         show offers",
        "t-1 Staging n1
         t-2 Pending -
         e on n1: cpus 7 Open",
    );
}

#[test]
fn a_shared_offer_goes_to_the_framework_that_accepts_first() {
    check(
        "pool p
         pool q
         framework e pool=p external shared
         framework s pool=p external shared
         framework alone pool=p external suppressed
         framework other pool=q external shared suppressed
         agent n1 cpus=4
         show offers
         accept n1 by=s tasks=x cpus=3 refuse=60
         show shares
         show offers",
        "e or s on n1: cpus 4 Open
         s 1
         e on n1: cpus 1 Open",
    );
}

#[test]
fn offers_are_shared_within_a_pool_among_frameworks_that_opt_in() {
    for other in ["pool=p external", "pool=q external shared"] {
        let script = format!(
            "pool p
             pool q
             framework e pool=p external shared
             framework s {other}
             agent n1 cpus=4
             accept n1 by=s tasks=x cpus=1"
        );
        let error = crate::run(&script).unwrap_err();
        assert!(error.to_string().contains("not for"), "{other}: {error}");
    }
}

#[test]
fn a_framework_that_opts_out_loses_its_shared_offers() {
    check(
        "pool p
         framework e pool=p external shared
         framework s pool=p external shared
         agent n1 cpus=4
         show offers
         framework s pool=p external shared suppressed
         show offers",
        "e or s on n1: cpus 4 Open
         e on n1: cpus 4 Open",
    );
}

#[test]
fn a_new_weight_redistributes_the_offers() {
    check(
        "pool a
         pool b
         framework e pool=a external
         framework s pool=b external
         agent n1 cpus=1
         agent n2 cpus=1
         agent n3 cpus=1
         agent n4 cpus=1
         show offers
         pool b weight=3
         show offers",
        "e on n1: cpus 1 Open
         s on n2: cpus 1 Open
         e on n3: cpus 1 Open
         s on n4: cpus 1 Open
         e on n3: cpus 1 Open
         s on n4: cpus 1 Open
         s on n1: cpus 1 Open
         s on n2: cpus 1 Open",
    );
}

#[test]
fn a_pool_at_its_cpu_limit_is_not_offered_the_memory() {
    check(
        "pool a limits=cpus:4
         framework e pool=a external
         agent n1 cpus=4 mem=1Gi
         agent n2 cpus=4 mem=1Gi
         show offers
         decline n1 refuse=60
         show offers",
        "e on n1: cpus 4, mem 1Gi Open
         e on n2: cpus 4, mem 1Gi Open",
    );
}
