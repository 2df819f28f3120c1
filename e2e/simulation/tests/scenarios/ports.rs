//! Host ports: static and dynamic port requests.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

fn play(sim: &mut ControllerSimulation, script: &str) {
    let scenario: SimScenario = script.parse().unwrap();
    for (_, command) in &scenario.commands {
        sim.execute(command).unwrap();
        sim.run_until_idle().unwrap();
    }
}

/// Returns the state and ports of the tasks t-1, t-2 and so on.
fn shown(sim: &ControllerSimulation, count: usize) -> Vec<String> {
    let one = |n: usize| {
        let key = ObjectKey::new("default", &format!("t-{n}"));
        let status = &sim.server.get("tasks", &key).unwrap()["status"];
        let ports = &status["process"]["resources"]["ports"];
        let state = status["state"].as_str().unwrap_or("Pending");
        format!("{state} {}", ports.as_str().unwrap_or("-"))
    };
    (1..=count).map(one).collect()
}

#[test]
fn a_port_has_one_task_at_a_time() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(
        &mut sim,
        "pool p
         framework f pool=p
         agent n1 cpus=9 ports=100-102 cordoned
         task t count=5 framework=f cpus=1",
    );
    let any = json!({"containerPort": 80, "hostPort": 0});
    let fixed = |port: u16| json!({"containerPort": 80, "hostPort": port});
    let rules: [Value; 5] = [
        json!([any]),
        json!([fixed(101)]),
        // This port is outside the agent's advertised range.
        json!([fixed(8080)]),
        json!([fixed(8080)]),
        json!([any, any]),
    ];
    for (n, ports) in (1..).zip(rules) {
        let key = ObjectKey::new("default", &format!("t-{n}"));
        let patch = json!({"spec": {"network": {"mode": "Bridge"}, "ports": ports}});
        sim.server.patch("tasks", &key, &patch).unwrap();
    }
    play(&mut sim, "agent n1 cpus=9 ports=100-102");
    let expected = [
        "Staging 100",
        "Staging 101",
        "Staging 8080",
        "Pending -",
        "Pending -",
    ];
    assert_eq!(shown(&sim, 5), expected);
    play(&mut sim, "finish t-3\nfinish t-1");
    let shown = shown(&sim, 5);
    assert_eq!(shown[3], "Staging 8080");
    assert_eq!(shown[4], "Staging 100,102");
}

#[test]
fn a_group_has_ports_of_both_kinds_on_one_agent() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(
        &mut sim,
        "pool p
         framework f pool=p
         agent n1 cpus=9 ports=100-101 cordoned
         group t framework=f size=2 cpus=1 same",
    );
    let key = ObjectKey::new("default", "t");
    let group = sim.server.get("taskgroups", &key).unwrap();
    let mut tasks = group["spec"]["tasks"].clone();
    // The first task may get any port except the second task's static one.
    for (n, port) in [0, 100].into_iter().enumerate() {
        let spec = &mut tasks[n]["spec"];
        spec["network"] = json!({"mode": "Bridge"});
        spec["ports"] = json!([{"containerPort": 80, "hostPort": port}]);
    }
    let patch = json!({"spec": {"tasks": tasks}});
    sim.server.patch("taskgroups", &key, &patch).unwrap();
    sim.run_until_idle().unwrap();
    play(&mut sim, "agent n1 cpus=9 ports=100-101");
    assert_eq!(shown(&sim, 2), ["Staging 101", "Staging 100"]);
}

#[test]
fn pod_addresses_are_allocated_and_come_back_for_a_guarantee() {
    let mut sim = ControllerSimulation::default();
    // The block has five addresses for Pods.
    play(
        &mut sim,
        "pool a guarantees=cpus:1
         pool b
         framework f pool=a
         framework g pool=b
         agent n1 cpus=2 block=10.192.0.0/29
         task t count=7 framework=g bridge
         task host framework=g",
    );
    let tasks = |sim: &ControllerSimulation, which: fn(&Value) -> bool| {
        sim.server.all("tasks").filter(|task| which(task)).count()
    };
    let is_bound = |task: &Value| task["status"]["state"] == "Staging";
    assert_eq!(tasks(&sim, is_bound), 6);
    sim.advance(5_000).unwrap();
    let waiting = sim
        .server
        .get("tasks", &ObjectKey::new("default", "t-7"))
        .unwrap();
    let waiting = waiting["status"]["waiting"].to_string();
    assert!(
        waiting.contains("has too few of its 5 Pod addresses free"),
        "{waiting}"
    );
    play(&mut sim, "finish t-1");
    assert_eq!(shown(&sim, 7)[5..], ["Staging -", "Pending -"]);

    play(&mut sim, "task web framework=f cpus=0.1 bridge");
    sim.advance(2_000).unwrap();
    let is_evicted = |task: &Value| !task["status"]["eviction"].is_null();
    assert_eq!(tasks(&sim, is_evicted), 1);
    let victim = sim
        .server
        .all("tasks")
        .find(|task| is_evicted(task))
        .unwrap();
    let victim = victim["metadata"]["name"].as_str().unwrap().to_owned();
    assert!(victim.starts_with("t-"), "{victim}");
    play(&mut sim, &format!("fail {victim}"));
    let web = sim
        .server
        .get("tasks", &ObjectKey::new("default", "web"))
        .unwrap();
    assert!(is_bound(web), "{web}");
}
