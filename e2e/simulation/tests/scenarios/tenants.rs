//! Tenant isolation: namespaces stay within their pools and limits, and learn nothing about each
//! other.

use super::check;

#[test]
fn a_framework_gets_nothing_more_in_a_pool_that_is_closed_to_it() {
    for (close, open) in [
        ("pool eng namespaces=a", "pool eng namespaces=a,b"),
        ("namespace b pools=b", "namespace b pools=b,eng"),
    ] {
        check(
            &format!(
                "pool eng.web
                 agent n1 cpus=4
                 framework b/f pool=eng.web
                 task b/old framework=f cpus=1
                 reservation b/r pool=eng.web cpus=1
                 pass 2000
                 {close}
                 pass 1
                 task b/new framework=f cpus=1
                 pass 2000
                 show tasks
                 show status kind=reservations name=b/r fields=phase,agents
                 {open}
                 pass 2000
                 show tasks
                 show status kind=reservations name=b/r fields=phase"
            ),
            "new Pending -
             old Staging n1
             \"Degraded\" []
             new Staging n1
             old Staging n1
             \"Bound\"",
        );
    }
}

#[test]
fn closing_a_pool_ends_its_offers_and_reports_the_reason() {
    let shown = crate::run(
        "pool p
         agent n1 cpus=4
         framework b/e pool=p external
         framework b/f pool=p
         pass 2000
         pool p namespaces=a
         pass 1
         task b/t framework=f cpus=1
         pass 5000
         show offers
         show why
         show status kind=frameworks name=b/e fields=conditions",
    )
    .unwrap();
    let lines: Vec<&str> = shown.lines().collect();
    assert_eq!(lines.len(), 2, "{shown}");
    assert!(lines[0].contains("may not use pool p"), "{shown}");
    assert_eq!(lines[1].matches("PoolForbidden").count(), 2, "{shown}");
}

#[test]
fn priorities_preempt_across_namespaces_only_in_a_pool_that_names_them() {
    for (namespaces, victim, is_stopped) in [
        ("", "a", false),
        ("", "b", true),
        ("namespaces=a,b", "a", true),
    ] {
        let shown = crate::run(&format!(
            "pool p preempts {namespaces}
             agent n1 cpus=4
             framework a/f pool=p
             framework b/f pool=p
             task {victim}/shop framework=f cpus=4 priority=1000
             pass 1
             run {victim}/shop
             task b/mine framework=f cpus=4 priority=2000
             pass 2000
             show status kind=tasks name={victim}/shop fields=eviction"
        ))
        .unwrap();
        assert_eq!(
            shown.contains("Preempted"),
            is_stopped,
            "{namespaces} {victim}"
        );
    }
}

#[test]
fn no_message_names_another_namespace_or_its_objects() {
    for harm in [
        "task secret/secret-task framework=f cpus=4",
        "reservation secret/secret-hold pool=secret cpus=4 exclusive drain",
    ] {
        let shown = crate::run(&format!(
            "pool secret namespaces=secret
             pool own namespaces=own
             agent n1 cpus=4
             framework secret/f pool=secret
             framework own/f pool=own
             task own/victim framework=f cpus=4 revocable restart=Always
             pass 1
             run own/victim
             {harm}
             pass 5000
             show events
             show why
             show status kind=reservations name=secret/secret-hold fields=message
             killed own/victim
             pass 1000
             reservation own/r pool=own cpus=1 exclusive
             pass 5000
             show events
             show why
             show status kind=reservations name=own/r fields=message"
        ))
        .unwrap();
        assert!(shown.contains("of another namespace"), "{shown}");
        for line in shown.lines() {
            let hidden = if line.starts_with("secret") {
                "victim"
            } else {
                "secret"
            };
            assert!(
                !line.contains(hidden) && !line.contains("own/victim"),
                "{line}"
            );
        }
    }
}

#[test]
fn reservations_count_against_the_limits_of_their_pool_and_those_above() {
    check(
        "pool eng limits=cpus:3
         pool eng.web
         agent n1 cpus=4
         reservation all pool=eng.web cpus=1 exclusive
         pass 100
         show status kind=reservations name=all fields=phase,message
         reservation first pool=eng cpus=2
         pass 100
         reservation part pool=eng.web cpus=2 from=first
         reservation second pool=eng.web cpus=2
         pass 100
         show status kind=reservations name=part fields=phase
         show status kind=reservations name=second fields=phase
         reservation second pool=eng.web cpus=1
         pass 100
         show status kind=reservations name=second fields=phase
         reservation second pool=eng.web cpus=2
         pass 100
         show status kind=reservations name=first fields=phase
         show status kind=reservations name=second fields=phase,agents",
        "\"Pending\" \"0 of 1 agents: agent n1 would add 4 cpus to pool eng, which uses or reserves 0 of its limit of 3\"
         \"Bound\"
         \"Pending\"
         \"Bound\"
         \"Bound\"
         \"Degraded\" []",
    );
}

#[test]
fn a_reservation_over_its_limit_drains_no_agent() {
    check(
        "pool prod
         pool small limits=cpus:1
         agent n1 cpus=4
         framework a/f pool=prod
         task a/shop framework=f cpus=1 restart=Always
         pass 1
         run a/shop
         reservation b/mine pool=small cpus=1 exclusive drain
         pass 5000
         show status kind=reservations name=b/mine fields=phase,agents
         show status kind=tasks name=a/shop fields=eviction",
        "\"Pending\" []
         null",
    );
}

#[test]
fn tasks_use_reserved_resources_and_stay_within_the_limit() {
    check(
        "pool p limits=cpus:4
         agent n1 cpus=4 rack=r1
         agent n2 cpus=8 rack=r2
         framework f pool=p
         reservation r pool=p cpus=1 exclusive select=rack:r1
         pass 100
         task beside framework=f cpus=1 constraint=rack:r2
         task within framework=f cpus=3
         pass 2000
         show tasks
         show why
         show status kind=reservations name=r fields=phase",
        "beside Pending -
         within Staging n1
         beside: pool p uses or reserves 4 of at most 4 cpus, and this requests 1 more than its reservations can provide
         \"Bound\"",
    );
}

#[test]
fn tasks_stay_charged_when_their_framework_is_deleted_or_replaced() {
    for change in ["", "framework f pool=other", "leader 2"] {
        check(
            &format!(
                "pool p limits=cpus:2
                 pool other
                 agent n1 cpus=8
                 framework f pool=p
                 framework g pool=p
                 task first framework=f cpus=2
                 pass 1
                 run first
                 delete f kind=frameworks
                 pass 1
                 {change}
                 task second framework=g cpus=2
                 pass 2000
                 show tasks
                 show status kind=resourcepools name=p fields=running"
            ),
            "first Running n1
             second Pending -
             1",
        );
    }
}

#[test]
fn anti_affinity_does_not_repel_tasks_of_other_namespaces() {
    check(
        "pool p
         agent n1 cpus=4
         framework a/f pool=p
         framework b/f pool=p
         task a/picky framework=f cpus=1 apart=app:web everywhere
         pass 1
         task a/own framework=f cpus=1 label=app:web
         task b/other framework=f cpus=1 label=app:web
         pass 1
         show tasks",
        "own Pending -
         picky Staging n1
         other Staging n1",
    );
}

#[test]
fn a_disruption_budget_does_not_keep_the_guarantee_of_another_namespace() {
    check(
        "agent n1 cpus=2
         pool a guarantees=cpus:2 lend
         pool b
         framework owner/f pool=a
         framework f pool=b
         budget all min=1
         task borrower framework=f cpus=2
         pass 1
         run borrower
         task owner/t framework=f cpus=2
         pass 3000
         show status kind=tasks name=borrower fields=eviction.reason",
        "\"Reclaimed\"",
    );
}
