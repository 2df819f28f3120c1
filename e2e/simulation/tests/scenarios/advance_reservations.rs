//! Reservations with a start. Scenarios begin at 1000 s.

use super::check;

const BOOKED: &str = "
    pool a
    pool b
    agent n1 cpus=4
    framework f pool=b
    reservation r pool=a cpus=4 starts=1100 expires=1200
    pass 1";

#[test]
fn until_its_start_the_agent_runs_what_ends_in_time() {
    check(
        &format!(
            "{BOOKED}
             task long framework=f cpus=1 max=2m
             task unknown framework=f cpus=1
             task short framework=f cpus=1 max=1m
             task cheap framework=f cpus=1 revocable restart=OnFailure
             show status kind=reservations name=r fields=phase,agents
             show tasks
             run cheap
             finish short
             pass 2000
             show details name=long
             pass 93000
             show status kind=tasks name=cheap fields=eviction.message
             pass 2000
             show status kind=tasks name=cheap fields=eviction.message
             killed cheap
             pass 3000
             show status kind=reservations name=r fields=phase,agents
             pass 101000
             show shares"
        ),
        "\"Confirmed\" []
         cheap Staging n1
         long Pending -
         short Staging n1
         unknown Pending -
         the only agent cannot take it now: keeps capacity for reservation default/r from \
           1970-01-01T00:18:20Z; only tasks that end by then, revocable ones and services may use it
         waits for a shorter time limit, that reservation to end (or to start, if it is for the \
           task's pool), or other resources to become free
         starts at 1970-01-01T00:20:00Z
         no task is preempted for it: the tasks that it may preempt would not free enough
         null
         \"stopped for reservation default/r, which starts at 1970-01-01T00:18:20Z\"
         \"Bound\" [\"n1\"]
         f 3",
    );
}

#[test]
fn a_conflict_is_named_with_the_earliest_start() {
    check(
        &format!(
            "{BOOKED}
             reservation second pool=b cpus=2 starts=1150 expires=1250
             reservation later pool=b cpus=2 starts=1200 expires=1250
             show status kind=reservations name=second fields=phase,earliestStart,message
             show status kind=reservations name=later fields=phase
             delete r kind=reservations
             show status kind=reservations name=second fields=phase"
        ),
        "\"Unconfirmed\" \"1970-01-01T00:20:00Z\" \"0 of 1 agents: agent n1 is held by reservation default/r from 1970-01-01T00:18:20Z until 1970-01-01T00:20:00Z; it would fit from 1970-01-01T00:20:00Z\"
         \"Confirmed\"
         \"Confirmed\"",
    );
}

#[test]
fn a_task_without_a_limit_is_not_counted_on_to_end() {
    check(
        "pool a
         agent n1 cpus=4
         framework f pool=a
         task t framework=f cpus=1 lasts=10s
         pass 1
         run t
         reservation r pool=a cpus=4 starts=1100 expires=1200
         show status kind=reservations name=r fields=phase,earliestStart,message
         finish t
         pass 500
         show status kind=reservations name=r fields=phase",
        "\"Unconfirmed\" null \"0 of 1 agents: agent n1 runs task default/t, which has no time limit\"
         \"Confirmed\"",
    );
}

#[test]
fn it_moves_when_its_agent_is_lost() {
    check(
        &format!(
            "{BOOKED}
             silence n1
             show status kind=reservations name=r fields=phase,message
             agent n2 cpus=4
             leader 2
             pass 100000
             show status kind=reservations name=r fields=phase,agents"
        ),
        "\"Unconfirmed\" \"0 of 1 agents: agent n1 is unreachable\"
         \"Bound\" [\"n2\"]",
    );
}

#[test]
fn a_limit_bounds_what_overlaps() {
    check(
        "pool a limits=cpus:4
         agent n1 cpus=8
         reservation one pool=a cpus=3 starts=1100 expires=1200
         pass 1
         reservation two pool=a cpus=3 starts=1150 expires=1300
         reservation three pool=a cpus=3 starts=1400 expires=1500
         show status kind=reservations name=two fields=phase,message
         show status kind=reservations name=three fields=phase",
        "\"Unconfirmed\" \"0 of 1 agents: agent n1 would add 3 cpus to pool a, which uses or reserves 3 of its limit of 4; it would fit from 1970-01-01T00:20:00Z\"
         \"Confirmed\"",
    );
}

#[test]
fn an_external_framework_is_offered_booked_capacity_only_well_before_the_start() {
    check(
        &format!(
            "{BOOKED}
             framework e pool=b external timeout=1h
             show offers
             pass 75000
             show offers"
        ),
        "e on n1: cpus 4 Open",
    );
}

#[test]
fn an_agent_group_grows_ahead_of_the_start() {
    check(
        "pool a
         agentgroup g cpus=4 max=3 timeout=1m idle=1s
         provision g
         reservation r pool=a cpus=4 count=2 starts=1100 expires=1200
         show status kind=reservations name=r fields=phase,message
         pass 38000
         provision g
         show status kind=agentgroups name=g fields=starting
         pass 5000
         provision g
         pass 2000
         show status kind=agentgroups name=g fields=starting
         provision g ready
         show status kind=reservations name=r fields=phase
         pass 56000
         show status kind=reservations name=r fields=phase",
        "\"Unconfirmed\" \"0 of 2 agents: there are no other agents; agent groups start hosts for it from 1970-01-01T00:17:20Z, if they can\"
         0
         2
         \"Confirmed\"
         \"Bound\"",
    );
}

#[test]
fn a_task_of_its_pool_starts_with_it_and_takes_other_resources_from_the_agent() {
    check(
        "pool a
         pool b guarantees=mem:2Gi
         agent n1 cpus=4 mem=4Gi
         framework f pool=a
         reservation r pool=a cpus=4 starts=1100 expires=1200
         pass 1
         task t framework=f cpus=1 mem=1Gi count=3
         pass 2000
         show status kind=tasks name=t-1 fields=waiting.earliestStart
         pass 98000
         leader 2
         show tasks",
        "\"1970-01-01T00:18:20Z\"
         t-1 Staging n1
         t-2 Staging n1
         t-3 Pending -",
    );
}

#[test]
fn a_start_in_two_days_admits_a_task_without_a_limit_and_evicts_it_then() {
    check(
        "pool a
         pool b max=90d
         agent n1 cpus=4
         framework f pool=b
         reservation r pool=a cpus=4 starts=174000 expires=175000
         pass 1
         task long framework=f cpus=1 max=8d
         task unknown framework=f cpus=1
         show tasks
         run unknown
         pass 172998000
         show status kind=tasks name=unknown fields=eviction.reason",
        "long Pending -
         unknown Staging n1
         \"Preempted\"",
    );
}

#[test]
fn a_job_that_runs_again_uses_a_booking_until_its_start() {
    check(
        "pool a
         pool b
         agent n1 cpus=4
         framework f pool=b
         reservation r pool=a cpus=4 starts=9000 expires=9100
         pass 1
         task once framework=f cpus=1
         task again framework=f cpus=1 restart=OnFailure
         show tasks
         run again
         pass 7000000
         task late framework=f cpus=3 restart=OnFailure
         show tasks
         pass 998000
         show status kind=tasks name=again fields=eviction.reason
         killed again
         pass 3000
         show status kind=reservations name=r fields=phase,agents",
        r#"again Staging n1
           once Pending -
           again Running n1
           late Pending -
           once Pending -
           "Preempted"
           "Bound" ["n1"]"#,
    );
}

#[test]
fn bookings_on_different_agents_add_up_whenever_they_are() {
    for pools in [
        "pool a limits=cpus:4",
        "pool a\npool b guarantees=cpus:4 lend",
    ] {
        check(
            &format!(
                "agent n1 cpus=4
                 agent n2 cpus=4
                 {pools}
                 reservation one pool=a cpus=4 starts=1100 expires=1200 select=agent:n2
                 pass 1
                 reservation other pool=a cpus=4 starts=1300 expires=1400 select=agent:n1
                 reservation same pool=a cpus=4 starts=1500 expires=1600
                 show status kind=reservations name=other fields=phase
                 show status kind=reservations name=same fields=phase"
            ),
            "\"Unconfirmed\"
             \"Confirmed\"",
        );
    }
}

#[test]
fn a_namespace_does_not_get_its_limit_twice() {
    check(
        "pool a limits=cpus:4
         agent n1 cpus=4
         agent n2 cpus=4
         framework f pool=a
         reservation r pool=a cpus=4 starts=1100 expires=1200
         pass 1
         task t framework=f cpus=4
         pass 1000
         show status kind=reservations name=r fields=phase,message
         pass 100000
         show status kind=reservations name=r fields=phase,agents
         finish t
         pass 2000
         show status kind=reservations name=r fields=phase",
        "\"Unconfirmed\" \"0 of 1 agents: agent n1 would add 4 cpus to pool a, which uses or reserves 4 of its limit of 4\"
         \"Pending\" []
         \"Bound\"",
    );
}

/// A task without a limit fills the reservation `first`, which ends at 1100 s.
const IN_USE: &str = "
    pool a limits=cpus:4
    pool b
    agent n2 cpus=4
    framework f pool=a
    reservation first pool=a cpus=4 starts=1010 expires=1100
    pass 11000
    task t framework=f cpus=4
    pass 1
    run t
    pass 20000";

#[test]
fn adjacent_reservations_hand_their_task_over() {
    check(
        &format!(
            "{IN_USE}
             agent n1 cpus=4
             reservation second pool=a cpus=4 starts=1100 expires=1200
             reservation third pool=a cpus=4 starts=1200 expires=1300
             pass 70000
             show status kind=reservations name=second fields=phase,agents
             leader 2
             pass 100000
             show status kind=reservations name=third fields=phase,agents
             show status kind=tasks name=t fields=state,eviction,process.reserved"
        ),
        r#""Bound" ["n2"]
           "Bound" ["n2"]
           "Running" null {"default/third":{"cpus":"4"}}"#,
    );
}

#[test]
fn a_reservation_in_use_is_extended_by_an_edit() {
    check(
        &format!(
            "{IN_USE}
             reservation first pool=a cpus=4 starts=1010 expires=1200
             pass 100000
             show status kind=reservations name=first fields=phase,endsAt,message"
        ),
        "\"Bound\" \"1970-01-01T00:20:00Z\" null",
    );
}

#[test]
fn an_extension_waits_until_nothing_conflicts() {
    check(
        &format!(
            "{BOOKED}
             reservation next pool=b cpus=1 starts=1250 expires=1300
             pass 1
             reservation r pool=a cpus=4 starts=1100 expires=1260
             leader 2
             show status kind=reservations name=r fields=phase,message
             show status kind=reservations name=next fields=phase
             delete next kind=reservations
             show status kind=reservations name=r fields=endsAt,message"
        ),
        "\"Confirmed\" \"it still ends at 1970-01-01T00:20:00Z: agent n1 is held by reservation default/next \
           from 1970-01-01T00:20:50Z until 1970-01-01T00:21:40Z; set an earlier spec.expiresAt\"
         \"Confirmed\"
         \"1970-01-01T00:21:00Z\" null",
    );
}

#[test]
fn no_task_enters_a_reservation_in_the_last_grace_period_before_another() {
    check(
        &format!(
            "{BOOKED}
             reservation before pool=b cpus=4 starts=1010 expires=1100
             pass 80000
             task quick framework=f cpus=1 grace=5s
             pass 1
             task slow framework=f cpus=1 grace=30s
             show tasks"
        ),
        "quick Staging n1
         slow Pending -",
    );
}
