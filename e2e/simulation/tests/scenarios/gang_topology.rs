//! Gangs that need one domain, and the hosts that are started for placement rules.

use crate::check;

const RACKS: &str = "pool p ageing=2s
    framework f pool=p
    agent a1 cpus=2 rack=a
    agent b1 cpus=2 rack=b
    agent b2 cpus=2 rack=b
    agent b3 cpus=2 rack=b
    agent c1 cpus=2 rack=c
    agent c2 cpus=2 rack=c";

#[test]
fn a_gang_takes_the_tightest_domain_in_which_it_fits() {
    for rule in ["in=rack", "prefers=rack"] {
        check(
            &format!("{RACKS}\ngroup j size=2 framework=f cpus=2 {rule}\nshow tasks"),
            "j-1 Staging c1\nj-2 Staging c2",
        );
    }
}

#[test]
fn only_a_required_domain_makes_a_gang_wait() {
    let script = |rule| format!("{RACKS}\ngroup j size=4 framework=f cpus=2 {rule}\npass 3000");
    check(&format!("{}\nshow shares", script("prefers=rack")), "f 4");
    let why = crate::run(&format!("{}\nshow why", script("in=rack"))).unwrap();
    assert!(
        why.contains("do not fit on the agents of one rack"),
        "{why}"
    );
}

#[test]
fn capacity_is_held_in_one_domain() {
    check(
        &format!(
            "{RACKS}
             task a framework=f cpus=1 lasts=1m constraint=agent:b1
             pass 100
             group j size=3 framework=f cpus=2 in=rack
             pass 5000
             task s count=4 framework=f cpus=2
             pass 1000
             finish a
             show tasks"
        ),
        "a Finished b1
         j-1 Staging b1
         j-2 Staging b2
         j-3 Staging b3
         s-1 Staging a1
         s-2 Staging c1
         s-3 Staging c2
         s-4 Pending -",
    );
}

#[test]
fn a_failed_member_restarts_in_its_domain_on_another_agent() {
    check(
        &format!(
            "{RACKS}
             agent a1 cpus=1 rack=a
             group j size=2 framework=f cpus=1 in=rack restart=OnFailure
             pass 100
             run j-1
             run j-2
             fail j-1
             pass 20000
             show tasks"
        ),
        "j-1 Staging c2\nj-2 Running c2",
    );
}

#[test]
fn the_plan_counts_future_hosts_and_planned_tasks() {
    for (work, sizes, allocated) in [
        ("group j size=3 framework=f cpus=4 in=zone", "0 3 0", "f 3"),
        (
            "group j size=3 framework=f cpus=4 prefers=zone",
            "0 3 0",
            "f 3",
        ),
        (
            "group j size=5 framework=f cpus=4 prefers=zone",
            "2 3 0",
            "f 5",
        ),
        (
            "task t count=3 framework=f cpus=1 label=a:b spread=zone:1",
            "1 1 1",
            "f 3",
        ),
        (
            "task t count=4 framework=f cpus=1 label=a:b apart=a:b@zone",
            "1 1 1",
            "f 3",
        ),
        (
            "task t count=3 framework=f cpus=4 label=a:b near=a:b@zone",
            "2 0 0",
            "f 2",
        ),
    ] {
        let each = |line: &str| {
            ["a", "b", "c"]
                .map(|zone| line.replace('?', zone))
                .join("\n")
        };
        let script = [
            "pool p\nframework f pool=p",
            &each("agentgroup ? cpus=4 max=4 zone=?\nprovision ?"),
            "agentgroup a cpus=4 max=2 zone=a\npass 1000",
            work,
            "pass 2000",
            &each("provision ? ready\npass 1000"),
            "pass 12000",
            &each("provision ?\npass 500\nshow status kind=agentgroups name=? fields=agents"),
            "show shares",
        ];
        check(
            &script.join("\n"),
            &format!("{}\n{allocated}", sizes.replace(' ', "\n")),
        );
    }
}
