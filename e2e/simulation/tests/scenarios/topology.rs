//! Which agents and namespaces an affinity term or a spread constraint counts.

use crate::check;

/// Checks a scenario that starts with a pool and a framework.
#[track_caller]
fn check_in_pool(script: &str, expected: &str) {
    check(&format!("pool p\nframework f pool=p\n{script}"), expected);
}

#[test]
fn spread_counts_a_tainted_agent_unless_taints_are_honoured() {
    for (options, second) in [
        ("", "Pending -"),
        ("taints=Ignore", "Pending -"),
        ("taints=Honor", "Staging n1"),
        ("taints=Honor tolerates=gpu", "Staging n2"),
        ("taints=Honor domains=2", "Pending -"),
    ] {
        check_in_pool(
            &format!(
                "agent n1 cpus=9
                 agent n2 cpus=9 taint=gpu
                 task a count=2 framework=f cpus=1 label=app:db spread=agent:1 {options}
                 show tasks"
            ),
            &format!("a-1 Staging n1\na-2 {second}"),
        );
    }
}

#[test]
fn a_blocked_task_is_placed_when_the_emptiest_domain_stops_counting() {
    for change in [
        "agent n2 cpus=1 taint=gpu",
        "agent n2 cpus=1 cordoned",
        "delete n2 kind=agents",
    ] {
        check_in_pool(
            &format!(
                "agent n1 cpus=9
                 agent n2 cpus=1
                 task a count=2 framework=f cpus=2 label=app:db spread=agent:1 taints=Honor
                 show tasks
                 {change}
                 show tasks"
            ),
            "a-1 Staging n1
             a-2 Pending -
             a-1 Staging n1
             a-2 Staging n1",
        );
    }
}

#[test]
fn spread_skips_agents_that_constraints_exclude_unless_affinity_is_ignored() {
    for (options, second) in [("", "Staging n1"), ("affinity=Ignore", "Pending -")] {
        check_in_pool(
            &format!(
                "agent n1 cpus=9 rack=r1
                 agent n2 cpus=9 rack=r2
                 task a count=2 framework=f cpus=1 label=app:db spread=rack:1 constraint=rack:r1 {options}
                 show tasks"
            ),
            &format!("a-1 Staging n1\na-2 {second}"),
        );
    }
}

#[test]
fn spread_skips_the_tasks_on_an_excluded_agent() {
    check_in_pool(
        "agent n1 cpus=9 rack=r1 taint=gpu
         task a count=2 framework=f cpus=1 label=app:db tolerates=gpu
         pass 1
         agent n2 cpus=9 rack=r1
         agent n3 cpus=1 rack=r2
         pass 1
         task b framework=f cpus=2 label=app:db spread=rack:1 taints=Honor
         show tasks",
        "a-1 Staging n1
         a-2 Staging n1
         b Staging n2",
    );
}

#[test]
fn affinity_follows_the_labels_of_namespaces() {
    check_in_pool(
        "agent n1 cpus=9
         namespace x label=team:b
         framework x/f pool=p
         task x/db framework=f cpus=1 label=app:db
         pass 1
         task listed framework=f cpus=1 near=app:db within=team:a namespaces=x
         task near framework=f cpus=1 near=app:db within=team:a
         task shy framework=f cpus=1 apart=app:db within=team:b
         show tasks
         namespace x label=team:a
         show tasks",
        "listed Staging n1
         near Pending -
         shy Pending -
         db Staging n1
         listed Staging n1
         near Staging n1
         shy Staging n1
         db Staging n1",
    );
}

#[test]
fn a_namespace_that_becomes_selected_has_its_later_changes_counted() {
    check_in_pool(
        "agent n1 cpus=9
         framework x/f pool=p
         task x/db framework=f cpus=1 label=app:db
         task first framework=f cpus=1 apart=app:db within=team:a
         pass 1
         task x/db2 framework=f cpus=1 label=app:db
         pass 1
         namespace x label=team:a
         pass 1
         task second framework=f cpus=1 apart=app:db within=team:a
         show tasks
         finish x/db
         finish x/db2
         show status kind=tasks name=second fields=state",
        "first Staging n1
         second Pending -
         db Staging n1
         db2 Staging n1
         \"Staging\"",
    );
}

#[test]
fn the_label_keys_of_a_running_task_apply_to_new_tasks() {
    for (keys, same, other) in [
        ("match", "Pending -", "Staging n1"),
        ("mismatch", "Staging n1", "Pending -"),
    ] {
        check_in_pool(
            &format!(
                "agent n1 cpus=9
                 task a framework=f cpus=1 label=app:db,tier:1 apart=app:db {keys}=tier
                 pass 1
                 task b framework=f cpus=1 label=app:db,tier:1
                 task c framework=f cpus=1 label=app:db,tier:2
                 show tasks"
            ),
            &format!("a Staging n1\nb {same}\nc {other}"),
        );
    }
}

#[test]
fn a_topology_key_that_no_agent_has_is_named() {
    check_in_pool(
        "agent n1 cpus=9 rack=r1
         task full framework=f cpus=9
         pass 1000
         task a framework=f cpus=1 label=app:db spread=zone:1
         pass 1000
         show why",
        "a: it can never start on the only agent: no agent has the attribute zone, which is used as a topology key",
    );
}
