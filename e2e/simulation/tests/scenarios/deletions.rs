//! Deletion of tasks, agents, groups and their namespace, in every order. It completes once the
//! processes have stopped, or an operator has declared their host gone.

use crate::check;

/// The initial state for each case.
const START: &str = "namespace x
    pool p
    agent n1 cpus=8
    framework x/f pool=p
    task x/t framework=f cpus=1
    group x/g framework=f size=2 cpus=1
    beat n1
    run x/t
    run x/g-1
    run x/g-2
    show shares
";

const ALL: &str = "f 3\n";

const OUT_OF_SERVICE: &str =
    "agent n1 cpus=8 phase=Unreachable taint=node.kubernetes.io/out-of-service";

#[test]
fn deletion_completes_in_any_order() {
    // Each case has the steps and the remaining tasks. `finish` stands for the agent stopping the
    // process.
    let table = [
        // The agent is reachable, so the deletion waits for its report.
        (
            "delete x/t\nshow tasks\nfinish x/t",
            "g-1 Running n1\ng-2 Running n1\nt Running n1",
            "g",
        ),
        ("agent n1 cpus=8 cordoned\ndelete x/t\nfinish x/t", "", "g"),
        // The agent is lost before or after the deletion.
        ("silence n1\ndelete x/t\npass 900000", "", "all"),
        ("delete x/t\nsilence n1\npass 900000", "", "all"),
        ("silence n1\ndelete x/t\nbeat n1\nkilled x/t", "", "g"),
        // Its host is declared off before or after the deletion.
        ("silence n1\ndelete x/t\nOFF", "", "g"),
        ("silence n1\nOFF\ndelete x/t", "", "g"),
        // The agent is deleted before or after, whether lost or not.
        ("delete n1 kind=agents\ndelete x/t", "", "g"),
        ("delete x/t\ndelete n1 kind=agents", "", "g"),
        ("silence n1\ndelete n1 kind=agents\ndelete x/t", "", "g"),
        ("silence n1\ndelete x/t\ndelete n1 kind=agents", "", "g"),
        // A group whose members are on a lost host.
        ("silence n1\ndelete x/g kind=taskgroups", "", "all"),
        ("delete x/g kind=taskgroups\nsilence n1\nOFF", "", "t"),
        // The namespace that contains all of these.
        ("silence n1\ndelete x kind=namespaces\npass 2000", "", "all"),
        (
            "delete x kind=namespaces\npass 2000\nsilence n1\nOFF",
            "",
            "",
        ),
        (
            "delete x/t\ndelete x/g kind=taskgroups\ndelete n1 kind=agents\n\
          delete x kind=namespaces\npass 2000",
            "",
            "",
        ),
        (
            "delete x kind=namespaces\nfinish x/t\nfinish x/g-1\nfinish x/g-2\npass 2000",
            "",
            "",
        ),
    ];
    for (steps, shown, left) in table {
        let steps = steps.replace("OFF", OUT_OF_SERVICE);
        let script = format!("{START}{steps}\npass 2000\nshow tasks");
        let all = crate::run(&script).unwrap_or_else(|e| panic!("{e}\n{script}"));
        let lines: Vec<&str> = all.lines().skip(1 + shown.lines().count()).collect();
        let names: Vec<&str> = lines
            .iter()
            .filter_map(|line| line.split(' ').next())
            .collect();
        let expected: &[&str] = match left {
            "g" => &["g-1", "g-2"],
            "t" => &["t"],
            "all" => &["g-1", "g-2", "t"],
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
             delete x kind=namespaces
             delete n1 kind=agents
             pass 2000
             show status kind=namespaces name=x fields=phase
             show tasks"
        ),
        &format!("{ALL}null"),
    );
}

#[test]
fn a_group_does_not_start_beside_its_deleted_namesake() {
    let script = format!(
        "{START}
         agent n2 cpus=8
         agent n3 cpus=8
         silence n1
         delete x/g kind=taskgroups
         pass 2000
         group x/g framework=f size=2 cpus=1
         pass 900000
         show tasks
         delete n1 kind=agents
         pass 2000
         show tasks"
    );
    let shown = crate::run(&script).unwrap();
    let states = shown.lines().filter(|line| line.starts_with("g-1 "));
    let states = Vec::from_iter(states.filter_map(|line| line.split(' ').nth(1)));
    assert_eq!(states, ["Unreachable", "Staging"], "{shown}");
}
