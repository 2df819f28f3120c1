//! Deletion always completes: tasks, agents, groups and their namespace, in every order, even with
//! a lost host.

use crate::check;

/// The initial state for each case.
const START: &str = "namespace default
    pool p
    agent n1 cpus=8
    framework f pool=p
    task t framework=f cpus=1
    group g framework=f size=2 cpus=1
    beat n1
    run t
    run g-1
    run g-2
    show shares
";

const ALL: &str = "f 3\n";

#[test]
fn deletion_completes_in_any_order() {
    // Each case has the steps and the remaining tasks. `finish` stands for the agent stopping the
    // process.
    let table = [
        // The agent is reachable, so the deletion waits for its report.
        (
            "delete t\nshow tasks\nfinish t",
            "g-1 Running n1\ng-2 Running n1\nt Running n1",
            "g",
        ),
        ("agent n1 cpus=8 cordoned\ndelete t\nfinish t", "", "g"),
        // The agent is lost before or after the deletion.
        ("silence n1\ndelete t", "", "g"),
        ("delete t\nsilence n1", "", "g"),
        ("silence n1\ndelete t\nbeat n1", "", "g"),
        // The agent is deleted before or after, whether lost or not.
        ("delete n1 kind=agents\ndelete t", "", "g"),
        ("delete t\ndelete n1 kind=agents", "", "g"),
        ("silence n1\ndelete n1 kind=agents\ndelete t", "", "g"),
        ("silence n1\ndelete t\ndelete n1 kind=agents", "", "g"),
        // A group whose members are on a lost host.
        ("silence n1\ndelete g kind=taskgroups", "", "t"),
        ("delete g kind=taskgroups\nsilence n1", "", "t"),
        ("delete g-1\nsilence n1\ndelete g kind=taskgroups", "", "t"),
        // The namespace that contains all of these.
        (
            "silence n1\ndelete default kind=namespaces\npass 2000",
            "",
            "",
        ),
        (
            "delete default kind=namespaces\npass 2000\nsilence n1\npass 2000",
            "",
            "",
        ),
        (
            "delete t\ndelete g kind=taskgroups\ndelete n1 kind=agents\n\
          delete default kind=namespaces\npass 2000",
            "",
            "",
        ),
        (
            "delete default kind=namespaces\nfinish t\nfinish g-1\nfinish g-2\npass 2000",
            "",
            "",
        ),
    ];
    for (steps, shown, left) in table {
        let script = format!("{START}{steps}\npass 2000\nshow tasks");
        let all = simulator::run(&script).unwrap_or_else(|e| panic!("{e}\n{script}"));
        let lines: Vec<&str> = all.lines().skip(1 + shown.lines().count()).collect();
        let names: Vec<&str> = lines
            .iter()
            .filter_map(|line| line.split(' ').next())
            .collect();
        let expected: &[&str] = match left {
            "g" => &["g-1", "g-2"],
            "t" => &["t"],
            _none => &[],
        };
        assert_eq!(names, expected, "{steps}\n{all}");
    }
    check(START, ALL);
}

#[test]
fn an_empty_namespace_is_deleted() {
    check(
        &format!(
            "{START}
             silence n1
             delete default kind=namespaces
             pass 2000
             show status kind=namespaces name=default fields=phase
             show tasks"
        ),
        &format!("{ALL}null"),
    );
}

#[test]
fn a_task_that_may_still_run_on_a_lost_host_is_reported() {
    let shown = simulator::run(
        "pool p
         agent n1 cpus=8
         framework f pool=p
         task t framework=f cpus=1
         beat n1
         run t
         silence n1
         delete t
         pass 1000
         show events",
    )
    .unwrap();
    let reported: Vec<&str> = shown
        .lines()
        .filter(|line| line.contains("DeletedUnreachable"))
        .collect();
    assert_eq!(reported.len(), 2, "{shown}");
    assert!(
        reported
            .iter()
            .all(|line| line.contains("may still be running")),
        "{reported:?}"
    );
}
