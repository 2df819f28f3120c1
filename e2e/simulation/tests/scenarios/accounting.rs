//! Specific races between the watch streams of different kinds.

use serde_json::json;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

/// Tests use the model if they are large, or need a write that the real verbs reject.
fn cluster(backend: ScenarioBackend) -> ControllerSimulation {
    let mut sim = ControllerSimulation::new(backend);
    play(
        &mut sim,
        "pool p
         framework e pool=p external
         framework f pool=p
         agent n1 cpus=4",
    );
    sim.run_until_idle().unwrap();
    sim
}

fn play(sim: &mut ControllerSimulation, script: &str) {
    let scenario: SimScenario = script.parse().unwrap();
    for (_, command) in &scenario.commands {
        sim.execute(command).unwrap();
    }
}

/// Accepts the only offer with a new task, without delivering any events.
fn accept(sim: &mut ControllerSimulation, task: &str) {
    let offer = sim.server.all("offers").next().expect("an offer");
    let offer = ObjectKey::new("default", offer["metadata"]["name"].as_str().unwrap());
    let spec = json!({ "framework": "e", "command": ["true"], "resources": { "cpus": 1 } });
    let task = json!({ "metadata": { "name": task }, "spec": spec });
    let body = json!({ "tasks": [task], "refuseSeconds": 100 });
    sim.reply(&offer, "accept", body).unwrap();
}

/// Finishes the task and deletes its object.
fn remove(sim: &mut ControllerSimulation, task: &str) {
    let task = ObjectKey::new("default", task);
    let free = json!({ "metadata": { "finalizers": [] } });
    sim.server.patch("tasks", &task, &free).unwrap();
    sim.server.delete("tasks", &task).unwrap();
}

fn free(sim: &ControllerSimulation) -> String {
    let account = sim.core.allocator.ledger().get("n1");
    account.expect("an account").clone().free(&None).to_string()
}

#[test]
fn the_offer_is_seen_first() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    assert_eq!(free(&sim), "nothing");
    accept(&mut sim, "t");
    while sim.deliver("offers") {}
    sim.step().unwrap();
    assert_eq!(
        free(&sim),
        "nothing",
        "a task nobody saw may be as large as the offer"
    );
    while sim.deliver("tasks") {}
    sim.step().unwrap();
    assert_eq!(free(&sim), "cpus 3");
    sim.run_until_idle().unwrap();
    assert_eq!(sim.core.allocator.offers().iter().count(), 0);
}

#[test]
fn the_task_is_seen_first() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    accept(&mut sim, "t");
    while sim.deliver("tasks") {}
    sim.step().unwrap();
    assert_eq!(
        free(&sim),
        "nothing",
        "the rest of the offer is not known to be free"
    );
    while sim.deliver("offers") {}
    sim.step().unwrap();
    assert_eq!(free(&sim), "cpus 3");
    sim.run_until_idle().unwrap();
    assert_eq!(sim.core.allocator.offers().iter().count(), 0);
}

#[test]
fn the_task_is_created_and_deleted_before_the_offer_is_seen() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    accept(&mut sim, "t");
    play(&mut sim, "finish t");
    remove(&mut sim, "t");
    while sim.deliver("tasks") {}
    sim.step().unwrap();
    while sim.deliver("offers") {}
    sim.run_until_idle().unwrap();
    // The task's resources were offered again before the acceptance was observed. The rest is
    // filtered.
    assert_eq!(free(&sim), "cpus 3");
    let standing = sim.core.allocator.offers().iter();
    let standing: Vec<_> = standing.map(|e| e.charged.to_string()).collect();
    assert_eq!(standing, ["cpus 1"]);
}

#[test]
fn the_task_is_created_and_deleted_between_two_lists() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    accept(&mut sim, "t");
    remove(&mut sim, "t");
    sim.server.relist("tasks");
    sim.run_until_idle().unwrap();
    assert_eq!(free(&sim), "cpus 4");
}

#[test]
fn a_task_whose_run_was_never_observed_runs_again() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(
        &mut sim,
        "pool p
         framework f pool=p
         agent n1 cpus=4",
    );
    sim.run_until_idle().unwrap();
    play(&mut sim, "task t framework=f cpus=1");
    while sim.deliver("tasks") {}
    sim.step().unwrap();
    while sim.serve() {}
    let task = ObjectKey::new("default", "t");
    let agent = |sim: &ControllerSimulation| {
        sim.server.get("tasks", &task).unwrap()["spec"]["agent"].clone()
    };
    assert_eq!(agent(&sim), "n1");
    // The task is already pending for its next run when tasks are relisted.
    let again =
        json!({ "spec": { "agent": null }, "status": { "state": "Pending", "attempt": 1 } });
    sim.server.patch("tasks", &task, &again).unwrap();
    sim.server.relist("tasks");
    sim.advance(1_000).unwrap();
    assert_eq!(agent(&sim), "n1");
}

#[test]
fn an_acceptance_wins_a_race_with_a_rescind() {
    let mut sim = cluster(ScenarioBackend::Model);
    accept(&mut sim, "t");
    // The offer expires before the watch shows the acceptance.
    sim.set_clock(sim.now_ms() + 30_000);
    sim.step().unwrap();
    sim.run_until_idle().unwrap();
    assert_eq!(free(&sim), "cpus 3");
    assert!(
        sim.server
            .get("tasks", &ObjectKey::new("default", "t"))
            .is_some()
    );
}

#[test]
fn an_accepted_offer_is_deleted_after_its_rescind_was_rejected() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    accept(&mut sim, "t");
    sim.set_clock(sim.now_ms() + 30_000);
    sim.step().unwrap();
    while sim.serve() {}
    while sim.deliver("offers") {}
    // The rejection arrives after the task's watch event, and before the step that recomputes the
    // charge.
    while sim.deliver("tasks") {}
    while sim.deliver_response() {}
    sim.run_until_idle().unwrap();
    assert_eq!(sim.server.all("offers").count(), 0);
    assert_eq!(sim.core.allocator.offers().iter().count(), 0);
}

#[test]
fn the_tasks_of_an_offer_that_is_gone_are_forgotten() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    accept(&mut sim, "t");
    let task = sim
        .server
        .get("tasks", &ObjectKey::new("default", "t"))
        .unwrap();
    let uid = task["metadata"]["uid"].as_str().unwrap().to_owned();
    while sim.deliver("offers") {}
    assert!(sim.core.allocator.offers().launching_offer(&uid).is_some());
    sim.run_until_idle().unwrap();
    assert!(sim.core.allocator.offers().launching_offer(&uid).is_none());
}

#[test]
fn a_removal_that_the_server_refuses_is_repeated() {
    for verb in ["accept", "decline"] {
        let mut sim = cluster(ScenarioBackend::Model);
        let offer = sim.server.all("offers").next().expect("an offer");
        let offer = ObjectKey::new("default", offer["metadata"]["name"].as_str().unwrap());
        let nothing = json!({ "tasks": [], "refuseSeconds": 100 });
        sim.reply(&offer, verb, nothing).unwrap();
        while sim.deliver("offers") {}
        sim.step().unwrap();
        let other = json!({ "metadata": { "uid": "other" } });
        sim.server.patch("offers", &offer, &other).unwrap();
        sim.run_until_idle().unwrap();
        assert!(sim.server.get("offers", &offer).is_some(), "{verb}");
        sim.advance(1_000).unwrap();
        assert!(sim.server.get("offers", &offer).is_none(), "{verb}");
    }
}

#[test]
fn every_class_gets_a_turn_at_hoarded_resources() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    for cpus in 100..120 {
        let task = format!("task large{cpus} framework=f cpus={cpus}");
        play(&mut sim, &task);
    }
    play(
        &mut sim,
        "framework g pool=p
         task t framework=g cpus=1",
    );
    sim.advance(2_000).unwrap();
    let task = sim
        .server
        .get("tasks", &ObjectKey::new("default", "t"))
        .unwrap();
    assert_eq!(task["spec"]["agent"], "n1");
}

#[test]
fn many_unplaceable_frameworks_do_not_keep_the_controllers_busy() {
    let mut sim = cluster(ScenarioBackend::Verbs);
    for n in 0..80 {
        play(&mut sim, &format!("framework e{n} pool=p external"));
    }
    play(&mut sim, "agent n1 cpus=4");
    sim.advance(1_000).unwrap();
    let now_ms = sim.now_ms();
    let wake_ms = sim.core.step(now_ms).wake_ms;
    assert!(wake_ms.is_none_or(|at_ms| at_ms > now_ms), "{wake_ms:?}");
}

#[test]
fn a_thousand_tasks_take_few_transactions() {
    let mut sim = cluster(ScenarioBackend::Model);
    play(&mut sim, "framework e pool=p external suppressed");
    sim.advance(31_000).unwrap();
    let before = sim.served();
    play(&mut sim, "task t count=1000 framework=f cpus=0.004");
    sim.run_until_idle().unwrap();
    let bound = sim.server.all("tasks");
    let bound = bound.filter(|task| task["spec"]["agent"] == "n1").count();
    assert_eq!(bound, 1_000);
    let served = sim.served() - before;
    assert!(served < 40, "{served} transactions");
}

#[test]
fn a_namespace_that_is_deleted_is_emptied() {
    let mut sim = cluster(ScenarioBackend::Model);
    play(&mut sim, "task t framework=f cpus=100");
    let metadata = json!({ "name": "default", "finalizers": ["example.com/keep"] });
    let namespace = json!({ "metadata": metadata });
    sim.server.put("namespaces", namespace).unwrap();
    sim.run_until_idle().unwrap();
    sim.server
        .delete("namespaces", &ObjectKey::new("", "default"))
        .unwrap();
    sim.run_until_idle().unwrap();
    assert_eq!(sim.server.all("tasks").count(), 0);
}
