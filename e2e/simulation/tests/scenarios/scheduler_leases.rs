//! External schedulers that hold a Lease: their loss, their successors, and `failoverTeardown`.

use crate::run;

/// Starts a task and suppresses offers. The scheduler's Lease expires 15 s after `rest` starts.
fn play(settings: &str, rest: &str) -> String {
    run(&format!(
        "pool p
         agent n1 cpus=4
         framework e pool=p external
         accept n1 tasks=t cpus=1
         run t
         framework e pool=p external suppressed {settings}
         lease e
         {rest}"
    ))
    .unwrap()
}

/// Returns whether the scheduler is lost, and whether the framework has ended.
fn state(settings: &str, rest: &str) -> [bool; 2] {
    ["schedulerLostAt", "endedAt"].map(|field| {
        let rest = format!("{rest}\nshow status kind=frameworks name=e fields={field}");
        play(settings, &rest).trim() != "null"
    })
}

const TEARDOWN: &str = "teardown failover=1m";

#[test]
fn a_scheduler_is_lost_from_the_expiry_of_its_lease_until_the_next_renewal() {
    for (rest, is_lost) in [
        ("pass 14999", false),
        ("pass 15000", true),
        ("pass 10000\nlease e at=1\npass 14999", false),
        ("pass 20000\nlease e at=1", false),
        ("pass 20000\nleader 2\npass 1000", true),
        ("pass 20000\nframework e pool=p", false),
        ("lease e released\npass 20000", false),
    ] {
        assert_eq!(state("", rest), [is_lost, false], "{rest}");
    }
}

#[test]
fn a_lost_scheduler_is_not_ready_and_no_longer_suppresses_offers() {
    let show = "pass 18000\nshow offers\nshow status kind=frameworks name=e fields=conditions";
    let shown = play("", show);
    assert!(shown.contains("e on n1: cpus 3"), "{shown}");
    assert!(shown.contains("SchedulerLost"), "{shown}");
}

#[test]
fn only_the_setting_ends_a_framework() {
    let wait = "pass 15000\npass 59999";
    assert_eq!(state(TEARDOWN, wait), [true, false]);
    let longer = format!("{wait}\npass 1");
    assert_eq!(state(TEARDOWN, &longer), [true, true]);
    assert_eq!(state("failover=1m", &longer), [true, false]);
}

#[test]
fn a_new_leader_waits_for_a_renewal_before_a_teardown() {
    let wait = "pass 15000\npass 59000\nleader 2\npass 14000";
    assert_eq!(state(TEARDOWN, wait), [true, false]);
    let longer = format!("{wait}{}", "\npass 1000".repeat(60));
    assert_eq!(state(TEARDOWN, &longer), [true, true]);
}

#[test]
fn a_framework_that_is_created_again_ignores_the_old_lease() {
    let again =
        format!("pass 90000\ndelete e kind=frameworks\nframework e pool=p external {TEARDOWN}");
    for (rest, is_lost) in [("", false), ("leader 2", false), ("lease e at=1", true)] {
        let script = format!("{again}\n{rest}\npass 1\npass 20000");
        assert_eq!(state(TEARDOWN, &script), [is_lost, false], "{rest}");
    }
}

#[test]
fn a_successor_without_a_lease_keeps_the_framework() {
    let revive = format!("framework e pool=p external revived=7 {TEARDOWN}");
    for successor in [
        "pass 16000\ndecline n1".to_owned(),
        format!("pass 16000\n{revive}"),
        format!("{revive}\npass 6000\ndecline n1\npass 10000"),
    ] {
        let rest = format!("{successor}\npass 1\nleader 2{}", "\npass 15000".repeat(10));
        assert_eq!(state(TEARDOWN, &rest), [false, false], "{successor}");
    }
}
