//! Which work makes an AgentGroup grow, and which agents it keeps.

use crate::check;

const POOL: &str = "pool p
    framework f pool=p";

/// Runs the lines with a provisioned group `g`, and shows its size.
#[track_caller]
pub(crate) fn check_size(group: &str, lines: &str, expected: &str) {
    let size = "show status kind=agentgroups name=g fields=agents";
    check(
        &format!(
            "{POOL}\nagentgroup g {group}\nprovision g\npass 1000\n{}",
            lines.replace("size?", size)
        ),
        expected,
    );
}

#[test]
fn waiting_work_starts_the_agents_that_it_needs() {
    for (work, agents) in [
        ("task t count=5 framework=f cpus=1", "2"),
        ("task t count=3 framework=f cpus=3", "3"),
        ("task t count=50 framework=f cpus=1", "4"),
        ("task t count=3 framework=f cpus=1 label=a:b apart=a:b", "3"),
        ("group j size=3 framework=f cpus=2", "2"),
        ("group j size=2 framework=f cpus=2 in=agent", "1"),
        (
            "task t framework=f cpus=1 constraint=kubernetes.io/arch:amd64,arm64",
            "1",
        ),
        ("reservation r pool=p count=3 cpus=1", "3"),
        ("framework e pool=p external wants=cpus:2 count=5", "3"),
        ("agent n1 cpus=4\ntask t count=5 framework=f cpus=1", "1"),
        (
            "pool p limits=cpus:4\ntask t count=50 framework=f cpus=1",
            "1",
        ),
    ] {
        check_size("cpus=4 max=4", &format!("{work}\npass 3000\nsize?"), agents);
    }
}

#[test]
fn work_that_would_not_run_there_starts_nothing() {
    for work in [
        "task t framework=f cpus=5",
        "task t framework=f cpus=1 gpus=1",
        "task t framework=f cpus=1 constraint=rack:r2",
        "group j size=9 framework=f cpus=2",
        "group j size=2 framework=f cpus=1 in=zone",
        "task t framework=f cpus=1 revocable",
        "agentgroup g cpus=4 pools=q,p.child\ntask t framework=f cpus=1",
        "task t framework=f cpus=1 constraint=kubernetes.io/arch:s390x",
        "pool p limits=cpus:3\ngroup j size=4 framework=f cpus=1",
        "agentgroup g cpus=4 taint=gpu\ntask t framework=f cpus=1",
    ] {
        check_size(
            "cpus=4 max=4 rack=r1",
            &format!("{work}\npass 3000\nsize?"),
            "0",
        );
    }
}

#[test]
fn a_waiting_task_is_explained_by_its_group() {
    check_size(
        "cpus=1 max=2",
        "task t count=2 framework=f cpus=1
         pass 3000
         show why
         provision g ready
         task u framework=f cpus=1
         pass 5000
         show status kind=agentgroups name=g fields=reason",
        r#"t-1: 2 agents of group g are starting
           t-2: 2 agents of group g are starting
           "AtMaximum""#,
    );
}

#[test]
fn a_failed_start_makes_the_next_group_grow() {
    check_size(
        "cpus=2 priority=1",
        "agentgroup h cpus=2
         provision h
         task t framework=f cpus=1
         pass 1000
         provision g fail
         pass 1000
         provision g
         pass 1000
         show status kind=agentgroups name=g fields=agents,reason
         show status kind=agentgroups name=h fields=agents,reason",
        r#"0 "StartFailed"
           1 "Ready""#,
    );
}

#[test]
fn only_an_agent_without_work_is_removed_and_not_below_the_minimum() {
    let wait = "pass 12000\nprovision g\npass 1000\nsize?";
    check_size(
        "cpus=1 min=1",
        &format!(
            "task t count=2 framework=f cpus=1
             reservation r pool=p cpus=1
             pass 3000
             provision g ready
             {wait}
             run t-1
             finish t-1
             {wait}
             delete r kind=reservations
             {wait}
             run t-2
             finish t-2
             {wait}"
        ),
        "3\n2\n1\n1",
    );
}

#[test]
fn borrowed_agents_are_the_last_choice_and_need_an_opt_in() {
    check_size(
        "cpus=1 borrowed priority=9",
        "task plain framework=f cpus=1
         pass 1000
         size?
         agentgroup h cpus=1 max=2
         provision h
         pass 1000
         task t count=3 framework=f cpus=1 tolerates=stoa.dev/borrowed
         pass 2000
         size?",
        "0\n2",
    );
}

#[test]
fn a_template_without_disk_serves_small_requests_and_says_why_not_large_ones() {
    check_size(
        "cpus=1",
        "task small framework=f cpus=1 disk=1Mi
         task large framework=f cpus=1 disk=1Ti
         pass 3000
         show why",
        "large: the only agent cannot take it now: is Registering; a new agent of group g would not take it: needs 1Ti disk, 10Gi free
         small: 1 agent of group g is starting",
    );
}

#[test]
fn an_idle_agent_of_an_older_template_is_replaced_despite_the_minimum() {
    check_size(
        "cpus=1 min=1 max=1",
        "provision g ready
         agentgroup g cpus=2 min=1 max=1
         task t framework=f cpus=2
         pass 12000
         provision g
         pass 3000
         show why",
        "t: 1 agent of group g is starting",
    );
}

#[test]
fn groups_without_stock_do_not_take_turns() {
    let round = "provision g\nprovision h\nprovision i\npass 20000\n";
    check_size(
        "cpus=1 priority=2 timeout=1m",
        &format!(
            "agentgroup h cpus=1 priority=1 timeout=1m
             agentgroup i cpus=1
             task t framework=f cpus=1
             {}
             show why",
            round.repeat(8)
        ),
        "t: 1 agent of group i is starting",
    );
}

#[test]
fn an_agent_with_a_startup_taint_is_still_starting() {
    let start = "task t framework=f cpus=1\npass 1000\nprovision g ready\npass 3000";
    let status = "show status kind=agentgroups name=g fields=agents,ready,reason";
    check_size(
        "cpus=1 startup=cni",
        &format!("{start}\n{status}\nprovision g untaint\npass 1000\n{status}\nshow shares"),
        "1 0 \"Ready\"\n1 1 \"Ready\"\nf 1",
    );
    check_size(
        "cpus=1 startup=cni timeout=5s",
        &format!("{start}\npass 4000\n{status}"),
        "1 0 \"StartTimedOut\"",
    );
}

#[test]
fn a_startup_taint_that_stays_doubles_the_backoff() {
    let script = format!(
        "{POOL}
         agentgroup g cpus=1 startup=cni timeout=5s
         task t framework=f cpus=1
         {}
         show status kind=agentgroups name=g fields=backoff",
        "provision g ready\npass 1000\n".repeat(35)
    );
    let shown = crate::run(&script).unwrap();
    assert!(shown.contains(r#""failures":2"#), "{shown}");
}

#[test]
fn new_work_goes_to_permanent_agents_and_then_to_the_fullest_host() {
    check_size(
        "cpus=4",
        "task burst count=3 framework=f cpus=4
         pass 1000
         provision g ready
         pass 1000
         finish burst-1
         finish burst-2
         finish burst-3
         agent n1 cpus=2
         pass 1000
         task t count=6 framework=f cpus=1
         pass 12000
         provision g
         pass 1000
         size?",
        "1",
    );
}

#[test]
fn consolidation_moves_only_what_restarts_and_is_within_its_budget() {
    for (task, more, expected) in [
        ("restart=Always", "", "\"Moved\""),
        ("restart=Never", "", "null"),
        (
            "restart=Always label=app:web",
            "budget b min=1 select=app:web",
            "null",
        ),
        (
            "restart=Always",
            "agentgroup g cpus=4 min=1 consolidate=5s",
            "null",
        ),
        (
            "restart=Always constraint=stoa.dev/agent-group:g",
            "",
            "null",
        ),
    ] {
        let script = format!(
            "{POOL}
             agentgroup g cpus=4 consolidate=5s
             provision g
             task t framework=f cpus=1 {task}
             {more}
             pass 1000
             provision g ready
             pass 1000
             run t
             agent n1 cpus=4
             pass 25000
             show status kind=tasks name=t fields=eviction"
        );
        let shown = crate::run(&script).unwrap();
        assert!(shown.contains(expected), "{task} {more}: {shown}");
    }
}

#[test]
fn consolidation_keeps_a_required_spread() {
    for (zone, expected) in [("a", "null"), ("b", "\"Moved\"")] {
        let task = "framework=f cpus=1 restart=Always label=app:web spread=zone:1";
        let script = format!(
            "{POOL}
             agent n1 cpus=1 zone=a
             task s {task}
             agentgroup g cpus=4 zone=b consolidate=5s
             provision g
             task t {task}
             pass 1000
             provision g ready
             pass 1000
             run s
             run t
             agent n2 cpus=4 zone={zone}
             pass 25000
             show status kind=tasks name=t fields=eviction"
        );
        let shown = crate::run(&script).unwrap();
        assert!(shown.contains(expected), "{zone}: {shown}");
    }
}
