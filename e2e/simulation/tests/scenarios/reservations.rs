//! Reservations that drain their agents, are nested, or expire.

use super::check;

#[test]
fn a_draining_exclusive_reservation_evicts_other_tasks() {
    check(
        "pool a
         pool b
         agent n1 cpus=4
         framework fb pool=b
         task t framework=fb cpus=1 restart=Always
         pass 1
         run t
         reservation r pool=a cpus=4 exclusive drain
         show status kind=reservations name=r fields=phase,agents,message
         agent n2 cpus=4
         pass 1
         killed t
         show status kind=reservations name=r fields=phase,agents
         show tasks",
        "\"Pending\" [\"n1\"] \"1 of 1 agents: agent n1 still runs task default/t\"
         \"Bound\" [\"n1\"]
         t Staging n2",
    );
}

#[test]
fn a_child_pools_reservation_is_nested_in_its_ancestors() {
    check(
        "pool eng
         pool eng.web
         pool ops
         agent n1 cpus=8
         agent n2 cpus=8
         reservation all pool=eng cpus=4
         pass 100
         reservation web pool=eng.web cpus=3 from=all
         pass 100
         reservation more pool=eng.web cpus=2 from=all
         reservation ops pool=ops cpus=1 from=all
         reservation big pool=eng cpus=5 from=all
         show status kind=reservations name=web fields=phase,agents
         show status kind=reservations name=more fields=phase,message
         show status kind=reservations name=ops fields=message
         show status kind=reservations name=big fields=message
         delete all kind=reservations
         show status kind=reservations name=web fields=phase,message",
        "\"Bound\" [\"n1\"]
         \"Pending\" \"0 of 1 agents: agent n1 needs 2 cpus, of which reservation default/all has 1 left there; agent n2 is not held by reservation default/all\"
         \"0 of 1 agents: pool ops is not below pool eng, which reservation default/all is for\"
         \"0 of 1 agents: needs 5 cpus, and reservation default/all holds 4 on each agent\"
         \"Degraded\" \"0 of 1 agents: its parent, reservation default/all, does not exist\"",
    );
}

#[test]
fn a_reservation_reports_its_expiry_before_and_after() {
    check(
        "pool a
         agent n1 cpus=4
         reservation r pool=a cpus=1 expires=1060
         pass 61000
         show status kind=reservations name=r fields=phase
         show events",
        "null
         r ReservationBound x1: holds on n1
         r ReservationExpires x1: is deleted at 1970-01-01T00:17:40Z
         r ReservationExpired x1: the reservation expired; tasks that use it keep running",
    );
}

#[test]
fn a_pending_reservation_counts_agents_by_reason() {
    check(
        "pool a
         agent n1 cpus=1
         agent n2 cpus=2
         agent n3 cpus=1
         agent n4 cpus=9 cordoned
         reservation r pool=a cpus=4
         show status kind=reservations name=r fields=message",
        "\"0 of 1 agents: 3 agents have too little free capacity (agent n1 needs 4 cpus, 1 free); \
         agent n4 is cordoned\"",
    );
}

#[test]
fn a_reservation_warns_while_its_pool_does_not_exist() {
    check(
        "pool a
         agent n1 cpus=4
         reservation r pool=a cpus=1
         pass 100
         delete a kind=resourcepools
         show status kind=reservations name=r fields=phase,message
         pass 2000
         leader 2
         pass 2000
         show events
         pool a.b
         show status kind=reservations name=r fields=phase,message",
        "\"Bound\" \"pool a does not exist, so no task can use the reserved resources\"
         r ReservationBound x1: holds on n1
         r ReservationPoolMissing x1: pool a does not exist, so no task can use the reserved resources
         \"Bound\" null",
    );
}

#[test]
fn an_enlarged_reservation_leaves_other_pools_their_guarantees() {
    check(
        "agent n1 cpus=4
         agent n2 cpus=4
         pool a
         pool b guarantees=cpus:3 lend
         reservation r pool=a cpus=1 count=2
         pass 1
         reservation r pool=a cpus=3 count=2
         show status kind=reservations name=r fields=phase,bound",
        "\"Degraded\" 1",
    );
}
