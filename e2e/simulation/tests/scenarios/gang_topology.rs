//! Gangs that need one domain, and the hosts that are started for placement rules.

use serde_json::json;
use stoa_simulation::allocator::{ControllerSimulation, SimScenario};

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

/// Zone a has two agents of no group, so that a script can name them.
const ZONES: &str = "pool p
    framework f pool=p
    agent a1 cpus=1 zone=a
    agent a2 cpus=1 zone=a
    agentgroup a cpus=1 zone=a idle=10m
    agentgroup b cpus=1 zone=b idle=10m";

/// A TaskGroup that runs in zone a, and loses the host of `j-2`.
const SPLIT_GROUP: &str = "group j size=2 framework=f cpus=1 in=zone restart=Always
    pass 100
    run j-1
    run j-2
    delete a2 kind=agents
    pass 100";

/// Lets time pass, in which zone b has stock and the provisioner of zone a does this.
fn provision(seconds: usize, zone_a: &str) -> String {
    format!("provision a {zone_a}\nprovision b ready\npass 5000\n").repeat(seconds / 5)
}

pub(crate) fn play(simulation: &mut ControllerSimulation, script: &str) -> String {
    let scenario: SimScenario = script.parse().unwrap();
    let commands = scenario.commands.iter();
    let shown = commands.flat_map(|(_, command)| simulation.execute(command).unwrap());
    shown.collect::<Vec<_>>().join("\n")
}

fn evicted(simulation: &ControllerSimulation) -> Vec<&str> {
    let tasks = simulation.server.all("tasks");
    let moved = tasks.filter(|task| task["status"]["eviction"]["reason"] == "Moved");
    moved
        .filter_map(|task| task["metadata"]["name"].as_str())
        .collect()
}

#[test]
fn a_group_moves_as_a_whole_if_its_zone_has_no_stock() {
    let mut simulation = ControllerSimulation::default();
    let start = [ZONES, SPLIT_GROUP, &provision(55, "fail")].join("\n");
    let why = play(&mut simulation, &format!("{start}show why"));
    assert!(why.contains("it is confined to zone a"), "{why}");
    assert!(!why.contains("can move"), "{why}");

    // The running member stays until the new hosts are ready.
    let waiting = "provision a fail\nprovision b\npass 5000\n".repeat(6);
    let why = play(&mut simulation, &format!("{waiting}show why"));
    let expected = "2 agents of group b are starting, so that its whole group can move";
    assert!(why.contains(expected), "{why}");
    assert!(evicted(&simulation).is_empty());

    play(&mut simulation, &provision(10, "fail"));
    assert_eq!(evicted(&simulation), ["j-1"]);
    let tasks = play(&mut simulation, "killed j-1\npass 1000\nshow tasks");
    assert_eq!(tasks.matches("Staging b-").count(), 2, "{tasks}");
}

#[test]
fn a_group_stays_if_its_zone_gets_a_host_or_a_budget_forbids_the_move() {
    for (budget, zone_a) in [("", ""), ("", "ready"), ("budget all min=1", "fail")] {
        let mut simulation = ControllerSimulation::default();
        let script = [ZONES, budget, SPLIT_GROUP, &provision(150, zone_a)];
        play(&mut simulation, &script.join("\n"));
        assert!(evicted(&simulation).is_empty(), "{budget} {zone_a}");
        let mut agents = simulation.server.all("agents");
        assert!(agents.all(|agent| agent["spec"]["group"]["name"] != "b"));
    }
}

#[test]
fn a_group_moves_to_free_agents_in_a_cluster_without_groups() {
    check(
        &format!(
            "pool p
             framework f pool=p
             agent a1 cpus=1 zone=a
             agent a2 cpus=1 zone=a
             {SPLIT_GROUP}
             agent b1 cpus=1 zone=b
             agent b2 cpus=1 zone=b
             pass 90000
             show status kind=tasks name=j-1 fields=eviction.reason
             killed j-1
             pass 1000
             show tasks"
        ),
        "\"Moved\"\nj-1 Staging b2\nj-2 Staging b1",
    );
}

/// Creates the Task of a Pod whose PodGroup needs two Pods in one zone.
fn add_pod(simulation: &mut ControllerSimulation, name: &str, owner: &str) {
    let labels = (owner == "Job").then(|| json!({"batch.kubernetes.io/controller-uid": "u"}));
    let task = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": {
            "name": name, "namespace": "default", "labels": labels,
            "annotations": {"stoa.dev/required-topology": "zone"},
        },
        "spec": {
            "framework": "f", "command": ["true"], "resources": {"cpus": "1"},
            "restartPolicy": "Never",
            "pod": {
                "uid": name, "restartPolicy": "Never",
                "replacedBy": (owner == "MPIJob").then_some("MPIJob/j"),
                "gang": {"name": "j", "size": 2, "podGroup": "j"},
            },
        },
    });
    simulation.server.put("tasks", task).unwrap();
}

#[test]
fn the_explanation_follows_the_size_of_a_pod_group() {
    let mut simulation = ControllerSimulation::default();
    play(&mut simulation, ZONES);
    add_pod(&mut simulation, "j-1", "none");
    let key = stoa_controllers::model::ObjectKey::new("default", "j-1");
    for (size, expected) in [(0, "does not exist"), (5, "1 of the 5"), (3, "1 of the 3")] {
        let patch = json!({"spec": {"pod": {"gang": {"size": size}}}});
        simulation.server.patch("tasks", &key, &patch).unwrap();
        let why = play(&mut simulation, "pass 5000\nshow why");
        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn a_pod_group_moves_only_if_its_pods_are_replaced() {
    for (owner, ignores_disruptions, moves) in [
        ("MPIJob", false, true),
        ("Job", true, true),
        ("Job", false, false),
        ("none", true, false),
    ] {
        let mut simulation = ControllerSimulation::default();
        play(&mut simulation, ZONES);
        let patch = json!({"spec": {"ignoreDisruptions": ignores_disruptions}});
        let pool = stoa_controllers::model::ObjectKey::new("", "p");
        simulation
            .server
            .patch("resourcepools", &pool, &patch)
            .unwrap();
        add_pod(&mut simulation, "j-1", owner);
        add_pod(&mut simulation, "j-2", owner);
        play(
            &mut simulation,
            "pass 100\nrun j-1\nrun j-2\ndelete a2 kind=agents\npass 100",
        );
        add_pod(&mut simulation, "j-3", owner);
        play(&mut simulation, &provision(90, "fail"));
        assert_eq!(evicted(&simulation).len(), usize::from(moves), "{owner}");
        if moves {
            play(&mut simulation, "killed j-1\npass 100");
            add_pod(&mut simulation, "j-4", owner);
            let tasks = play(&mut simulation, "pass 1000\nshow tasks");
            assert_eq!(tasks.matches("Staging b-").count(), 2, "{tasks}");
        }
    }
}
