//! What consolidation may move, and how it moves replicas.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, SimScenario};

fn play(sim: &mut ControllerSimulation, script: &str) {
    let scenario: SimScenario = script.parse().unwrap();
    for (_, command) in &scenario.commands {
        sim.execute(command).unwrap();
    }
}

/// The task t runs alone on a host of a group, and would fit on a permanent agent.
fn under_used(pool: &str, restart: &str) -> ControllerSimulation {
    let mut sim = ControllerSimulation::default();
    let script = format!(
        "pool p {pool}
         framework f pool=p
         agentgroup g cpus=4 consolidate=5s
         provision g
         task t framework=f cpus=1 restart={restart}
         pass 1000
         provision g ready
         pass 1000
         run t
         agent n1 cpus=4"
    );
    play(&mut sim, &script);
    sim
}

fn task_key(name: &str) -> ObjectKey {
    ObjectKey::new("default", name)
}

fn task(sim: &ControllerSimulation) -> &Value {
    sim.server.get("tasks", &task_key("t")).unwrap()
}

fn host_key(sim: &ControllerSimulation) -> ObjectKey {
    ObjectKey::new("", task(sim)["spec"]["agent"].as_str().unwrap())
}

fn is_evicted(sim: &ControllerSimulation) -> bool {
    !task(sim)["status"]["eviction"].is_null()
}

#[test]
fn services_move_and_batch_runs_stay_unless_annotated() {
    let safe = "cluster-autoscaler.kubernetes.io/safe-to-evict";
    let keep = "karpenter.sh/do-not-disrupt";
    for (restart, resource, annotations, moves) in [
        ("Always", "tasks", json!({ keep: "false" }), true),
        ("Always", "tasks", json!({ safe: "false" }), false),
        (
            "Always",
            "tasks",
            json!({ safe: "true", keep: "true" }),
            false,
        ),
        ("Always", "agents", json!({ keep: "true" }), false),
        ("OnFailure", "tasks", json!({}), false),
        ("OnFailure", "tasks", json!({ safe: "true" }), true),
        ("Never", "tasks", json!({ safe: "true" }), false),
    ] {
        let mut sim = under_used("", restart);
        let key = if resource == "tasks" {
            task_key("t")
        } else {
            host_key(&sim)
        };
        let patch = json!({ "metadata": { "annotations": annotations } });
        sim.server.patch(resource, &key, &patch).unwrap();
        play(&mut sim, "pass 25000");
        assert_eq!(is_evicted(&sim), moves, "{restart} {resource} {patch}");
    }
}

#[test]
fn a_service_has_its_minimum_run_time_first() {
    let mut sim = under_used("min=15s", "Always");
    play(&mut sim, "pass 14000");
    assert!(!is_evicted(&sim));
    play(&mut sim, "pass 11000");
    assert!(is_evicted(&sim));
}

#[test]
fn a_replica_is_never_evicted_and_its_host_reopens_without_a_successor() {
    let pod = json!({ "uid": "u", "restartPolicy": "Always", "replacedBy": "Deployment/web" });
    let replica = json!({ "spec": { "pod": pod } });
    let is_marked = |sim: &ControllerSimulation| {
        let host = sim.server.get("agents", &host_key(sim)).unwrap();
        host["metadata"]["annotations"]["stoa.dev/consolidating"] == "true"
    };
    for (has_successor, script, stays_marked) in [
        (true, "pass 40000", true),
        (true, "pass 640000", false),
        (true, "leader 2\npass 1000", false),
        (false, "pass 40000", false),
    ] {
        let mut sim = under_used("", "Never");
        sim.server.patch("tasks", &task_key("t"), &replica).unwrap();
        play(&mut sim, "pass 15000");
        assert!(is_marked(&sim));
        if has_successor {
            play(&mut sim, "task next framework=f cpus=1\npass 1");
            sim.server
                .patch("tasks", &task_key("next"), &replica)
                .unwrap();
        }
        play(&mut sim, script);
        assert_eq!(is_marked(&sim), stays_marked, "{has_successor} {script}");
        assert!(!is_evicted(&sim));
    }
}
