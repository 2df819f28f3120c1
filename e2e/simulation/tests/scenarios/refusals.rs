//! An unsatisfiable request harms no other: the rest are served, and nothing starts partially.

use crate::check;

#[test]
fn a_gang_larger_than_the_cluster_stays_pending_and_blocks_nothing() {
    check(
        "pool p
         agent n1 cpus=2
         framework f pool=p
         group g framework=f size=3 cpus=1
         pass 1000
         task t framework=f cpus=1
         show shares",
        "f 1",
    );
}

#[test]
fn a_task_with_an_unsatisfiable_constraint_blocks_nothing() {
    check(
        "pool p
         agent n1 cpus=2 rack=r1
         framework f pool=p
         task never framework=f cpus=1 constraint=rack:r9
         task t framework=f cpus=1
         show tasks",
        "never Pending -
         t Staging n1",
    );
}

#[test]
fn an_offer_is_accepted_once_and_not_after_it_expires() {
    for (script, line) in [
        (
            "accept n1 tasks=a cpus=2 refuse=60\naccept n1 tasks=b cpus=1",
            5,
        ),
        ("pass 4999\npass 1\naccept n1 tasks=b cpus=1", 6),
    ] {
        let cluster = "pool p\nagent n1 cpus=2\nframework e pool=p external timeout=5s\n";
        let error = crate::run(&format!("{cluster}{script}")).unwrap_err();
        assert_eq!(error.line, line, "{error}");
        assert!(
            error.to_string().contains("no open offer of agent n1"),
            "{error}"
        );
    }
}
