//! Which work makes an AgentGroup grow, and which agents it keeps.

use crate::check;

const POOL: &str = "pool p
    framework f pool=p";

/// Runs the lines with a provisioned group `g`, and shows its size.
#[track_caller]
fn check_size(group: &str, lines: &str, expected: &str) {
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
