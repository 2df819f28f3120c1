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

/// Returns the commands that let minutes pass without a gap, which the leader would take for a suspension.
fn minutes(count: usize) -> String {
    "\npass 1000".repeat(count * 60)
}

#[test]
fn the_reason_of_a_release_decides_on_the_loss_and_the_teardown() {
    for (release, soon, later) in [
        ("released=Failed", [true, false], [true, true]),
        ("released=Stopped", [false, false], [true, false]),
        ("released=Finished", [false, false], [false, false]),
        // Another library, such as client-go, gives no reason, and keeps that of an earlier holder.
        (
            "released=Failed annotated=0",
            [false, false],
            [false, false],
        ),
    ] {
        let release = format!("lease e at=1 {release}\npass 1000");
        assert_eq!(state(TEARDOWN, &release), soon, "{release}");
        for leader in ["", "leader 2", "pass 20000\nleader 2"] {
            let rest = format!("{release}\n{leader}{}", minutes(2));
            assert_eq!(state(TEARDOWN, &rest), later, "{release} {leader}");
        }
    }
}

#[test]
fn a_successor_ends_a_release() {
    for reason in ["Failed", "Stopped", "Finished"] {
        for successor in ["lease e at=2", "decline n1", "lease e at=2 released"] {
            let rest =
                format!("lease e at=1 released={reason}\npass 20000\n{successor}\npass 2000");
            assert_eq!(state(TEARDOWN, &rest), [false, false], "{rest}");
            let show = format!("{rest}\nshow status kind=frameworks name=e fields=conditions");
            assert!(!play("", &show).contains("Scheduler"), "{rest}");
        }
    }
}

#[test]
fn a_failure_after_a_long_stop_gets_the_whole_failover_timeout() {
    let stop = format!("lease e at=1 released=Stopped{}", minutes(2));
    let failure = format!("{stop}\nlease e at=2 released=Failed\npass 15000\npass 44000");
    assert_eq!(state(TEARDOWN, &failure), [true, false]);
    let longer = format!("{failure}\npass 1000");
    assert_eq!(state(TEARDOWN, &longer), [true, true]);
}

/// The ways in which a scheduler leaves.
const DEPARTURES: [&str; 4] = [
    "pass 15000",
    "lease e at=1 released=Failed",
    "lease e at=1 released=Stopped",
    "lease e at=1 released=Finished",
];

/// Returns the offers on three idle agents after `rest`, which follows the departure of the scheduler of `e`.
fn offers_after(departure: &str, rest: &str) -> String {
    run(&format!(
        "pool p
         pool q
         agent n1 cpus=4
         agent n2 cpus=4
         agent n3 cpus=4
         framework e pool=p external timeout=1h
         lease e
         {departure}
         pass 1
         {rest}
         show offers"
    ))
    .unwrap()
}

#[test]
fn a_framework_without_a_scheduler_has_one_offer_until_a_successor_responds() {
    for departure in DEPARTURES {
        let offers = offers_after(departure, "");
        assert_eq!(offers.lines().count(), 1, "{departure}\n{offers}");
        let agent = offers.split([' ', ':']).nth(2).unwrap();
        let rest = format!("accept {agent} tasks=t cpus=4\npass 1");
        let offers = offers_after(departure, &rest);
        assert_eq!(offers.lines().count(), 2, "{departure}\n{offers}");
    }
}

#[test]
fn a_framework_without_a_scheduler_keeps_nothing_from_a_mesos_framework() {
    let mesos = "framework m pool=q external mesos\nconnect m";
    let declined = format!("{mesos}\ndecline n2 refuse=3\npass 1000\npass 2000");
    for departure in DEPARTURES {
        for rest in [mesos, &declined] {
            let offers = offers_after(departure, rest);
            let whole = offers.lines().filter(|line| line.starts_with("m on"));
            let whole = whole.filter(|line| line.contains("cpus 4"));
            assert_eq!(whole.count(), 3, "{departure}\n{rest}\n{offers}");
        }
    }
}

#[test]
fn nothing_is_preempted_for_a_framework_without_a_scheduler() {
    let is_preempted = |departure: &str| {
        let eviction = run(&format!(
            "pool p guarantees=cpus:4 lend
             pool q
             agent n1 cpus=4
             framework f pool=q
             task borrower framework=f cpus=4 restart=Always
             pass 1000
             run borrower
             framework e pool=p external suppressed
             task t framework=e cpus=4
             lease e
             {departure}
             pass 2000
             pass 2000
             show status kind=tasks name=borrower fields=eviction"
        ));
        eviction.unwrap().trim() != "null"
    };
    assert!(is_preempted("framework e pool=p external"));
    for departure in DEPARTURES {
        assert!(!is_preempted(departure), "{departure}");
    }
}

#[test]
fn the_choices_of_a_lost_scheduler_are_withdrawn() {
    let has_choice = |rest: &str| {
        let script = format!(
            "task u framework=e cpus=4
             choose u agent=n1
             {rest}
             pass 1000
             show status kind=tasks name=u fields=choice"
        );
        play("", &script).trim() != "null"
    };
    for (rest, expected) in [
        ("pass 15000", false),
        ("lease e at=1 released=Failed", false),
        ("lease e at=1 released=Stopped", true),
        ("lease e at=1 released=Stopped\npass 15000", false),
        ("lease e at=1 released=Finished\npass 15000", true),
    ] {
        assert_eq!(has_choice(rest), expected, "{rest}");
    }

    // This is the choice of a successor without a Lease.
    let again = "lease e at=1 released=Failed\npass 1000\nchoose u agent=n1";
    assert!(has_choice(again));
    let script = format!("task u framework=e cpus=4\n{again}\npass 1000");
    assert_eq!(state("", &script), [false, false]);
}
