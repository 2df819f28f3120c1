//! Lost hosts, and the replacement of their tasks.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_manifests::kinds::agent::UNREACHABLE_TAINT;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

use crate::check;

/// Both tasks run on n1: `t` may restart and `once` may not. n2 has free capacity.
const START: &str = "
    pool p
    framework f pool=p
    agent n1 cpus=4
    task t framework=f cpus=1 restart=OnFailure
    task once framework=f cpus=1
    pass 0
    run t
    run once
    agent n2 cpus=4";

/// Checks the task states after these steps.
#[track_caller]
fn assert_states_after(steps: &str, expected: &str) {
    check(&format!("{START}\n{steps}\nshow tasks"), expected);
}

fn play(sim: &mut ControllerSimulation, script: &str) {
    let scenario: SimScenario = script.parse().unwrap();
    for (_, command) in &scenario.commands {
        sim.execute(command).unwrap();
    }
}

fn count(sim: &ControllerSimulation, state: &str) -> usize {
    let tasks = sim.server.all("tasks");
    tasks
        .filter(|task| task["status"]["state"] == state)
        .count()
}

const STAYS: &str = "once Unreachable n1\nt Unreachable n1";
const MOVES: &str = "once Unreachable n1\nt Staging n2";

#[test]
fn a_task_that_may_run_again_moves_after_five_minutes() {
    assert_states_after("silence n1\npass 299000", STAYS);
    assert_states_after("silence n1\npass 300000", MOVES);
    // Its first run is over, even if it is still running on the host.
    assert_states_after("silence n1\npass 300000\nbeat n1", MOVES);
    // The agent returned in time, or an operator deleted it.
    assert_states_after(
        "silence n1\npass 299000\nbeat n1\nrun t\nrun once\npass 60000",
        "once Running n1\nt Running n1",
    );
    assert_states_after(
        "silence n1\ndelete n1 kind=agents",
        "once GoneByOperator n1\nt Pending -",
    );
}

#[test]
fn a_task_can_set_its_unreachable_timeout() {
    for (more, moved) in [
        ("replace=10s", true),
        ("restart=Always replace=10s", true),
        ("restart=Always replace=10m", false),
        ("restart=Always replace=never", false),
    ] {
        let expected = if moved {
            "u Staging n2"
        } else {
            "u Unreachable n1"
        };
        check(
            &format!(
                "pool p
                 framework f pool=p
                 agent n1 cpus=1
                 task u framework=f cpus=1 {more}
                 pass 0
                 agent n2 cpus=1
                 silence n1
                 pass 400000
                 show tasks"
            ),
            expected,
        );
    }
}

#[test]
fn the_scheduler_of_an_external_framework_decides_by_itself() {
    check(
        "pool p
         framework e pool=p external
         agent n1 cpus=2
         agent n2 cpus=2
         accept n1 tasks=x cpus=2 restart=Always
         accept n2 tasks=y cpus=2 restart=Always replace=1m
         agent n3 cpus=2
         agent n4 cpus=2
         silence n1,n2
         pass 400000
         show tasks",
        "x Unreachable n1
         y Pending -",
    );
}

#[test]
fn the_status_shows_the_unreachable_time_and_the_deadline() {
    let script = format!(
        "{START}
         silence n1
         show status kind=tasks name=once fields=message
         show status kind=tasks name=t fields=message"
    );
    let end = "if the host is gone, `stoa delete agent n1` ends the wait immediately";
    let silent = "agent n1 has been unreachable since 1970-01-01T00:16:40Z, and may still be running the task";
    check(
        &script,
        &format!(
            "\"{silent}; the task waits for the agent; {end}\"
             \"{silent}; the task is replaced at 1970-01-01T00:21:40Z; {end}\""
        ),
    );
}

#[test]
fn a_new_leader_keeps_the_deadline_but_waits_for_heartbeats_first() {
    assert_states_after("silence n1\npass 200000\nleader 2\npass 200000", STAYS);
    assert_states_after(
        "silence n1\npass 200000\nleader 2\npass 100000\nsilence n1\npass 2000",
        MOVES,
    );
    // The new leader waits for the agent's heartbeat before it decides anything.
    assert_states_after(
        "silence n1\npass 290000\nleader 2\npass 20000\nbeat n1\nrun t\nrun once\npass 60000",
        "once Running n1\nt Running n1",
    );
}

#[test]
fn nothing_moves_while_most_agents_are_silent() {
    let cut = "agent n3 cpus=0.5\nsilence n1,n2\npass 900000";
    assert_states_after(cut, STAYS);
    // The hold waits 20 s for the next agent, and then the task's whole timeout runs.
    assert_states_after(&format!("{cut}\nbeat n2\npass 319000"), STAYS);
    assert_states_after(&format!("{cut}\nbeat n2\npass 321000"), MOVES);
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(&mut sim, &format!("{START}\n{cut}"));
    let reasons = |sim: &ControllerSimulation| {
        let agent = sim.server.get("agents", &ObjectKey::new("", "n1")).unwrap();
        let conditions = agent["status"]["conditions"].as_array().unwrap().iter();
        conditions.map(|c| c["reason"].clone()).collect::<Value>()
    };
    assert_eq!(
        reasons(&sim),
        json!(["HeartbeatLost", "Recovering", "MostAgentsSilent"])
    );
    play(&mut sim, "beat n2\npass 21000");
    assert_eq!(reasons(&sim), json!(["HeartbeatLost"]));
}

fn recovery(sim: &ControllerSimulation) -> &Value {
    let key = ObjectKey::new("", "cluster");
    &sim.server.get("recoverystates", &key).unwrap()["status"]
}

#[test]
fn the_downtime_of_the_servers_counts_against_no_timeout() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(&mut sim, &format!("{START}\nsilence n1\npass 200000"));
    sim.stop_servers(3_600_000);
    // The next leader knows of the outage only from the stored state.
    play(&mut sim, "pass 50000\nleader 3\nbeat n2\npass 49000");
    assert_eq!(recovery(&sim)["outages"][0]["cause"], "NoLeader");
    assert_eq!(count(&sim, "Unreachable"), 2);
    play(&mut sim, "pass 2000");
    assert_eq!(count(&sim, "Unreachable"), 1);
}

#[test]
fn a_long_partition_ends_up_holding_only_the_replacements() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(
        &mut sim,
        &format!("{START}\nagent n3 cpus=4\nsilence n1,n2"),
    );
    assert_eq!(recovery(&sim)["hold"]["cause"], "MassPartition");
    play(
        &mut sim,
        "pass 600000\nleader 2\nbeat n3\npass 3600000\nbeat n3",
    );
    assert_eq!(recovery(&sim)["hold"]["cause"], "MostAgentsLost");
    assert_eq!(count(&sim, "Unreachable"), 2);
    play(&mut sim, "beat n1,n2");
    assert_eq!(recovery(&sim)["hold"], Value::Null);
}

#[test]
fn a_pod_is_deleted_when_its_toleration_ends_unless_all_nodes_are_silent() {
    for (silent, is_deleted) in [("n1", true), ("n1,n2", false)] {
        let mut sim = ControllerSimulation::default();
        play(&mut sim, START);
        let key = ObjectKey::new("default", "once");
        let toleration =
            json!({ "key": UNREACHABLE_TAINT, "operator": "Exists", "tolerationSeconds": 60 });
        let spec = json!({ "spec": { "pod": { "uid": "u" }, "tolerations": [toleration] } });
        sim.server.patch("tasks", &key, &spec).unwrap();
        // The server deletes a Pod in the transaction that evicts its Task.
        let is_evicted = |sim: &ControllerSimulation| {
            sim.server.get("tasks", &key).unwrap()["status"]["eviction"].is_object()
        };
        play(&mut sim, &format!("silence {silent}\npass 59000"));
        assert!(!is_evicted(&sim));
        play(&mut sim, "pass 1000");
        assert_eq!(is_evicted(&sim), is_deleted, "{silent}");
    }
}

#[test]
fn replacement_after_many_losses_is_rate_limited() {
    let mut sim = ControllerSimulation::default();
    play(
        &mut sim,
        "pool p
         framework f pool=p
         agent a1 cpus=200
         agent a2 cpus=200
         agent a3 cpus=200
         task t count=600 framework=f cpus=1 restart=Always
         pass 1000
         agent b1 cpus=200
         agent b2 cpus=200
         agent b3 cpus=200
         silence a1,a2,a3
         pass 299000",
    );
    assert_eq!(count(&sim, "Unreachable"), 600);
    play(&mut sim, "pass 2000");
    assert_eq!(count(&sim, "Unreachable"), 200);
    play(&mut sim, "pass 20000");
    assert_eq!(count(&sim, "Staging"), 600);
}

#[test]
fn same_agent_members_move_together() {
    check(
        "pool p
         framework f pool=p
         agent n1 cpus=4
         group g framework=f size=2 cpus=2 same restart=OnFailure
         pass 0
         agent n2 cpus=4
         silence n1
         pass 301000
         show tasks",
        "g-1 Staging n2
         g-2 Staging n2",
    );
}

#[test]
fn a_timestamp_from_a_fast_clock_does_not_delay_replacement() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(&mut sim, START);
    let lost = json!({ "status": { "phase": "Unreachable", "since": "1970-01-01T09:00:00Z" } });
    let agent = ObjectKey::new("", "n1");
    sim.server.patch("agents", &agent, &lost).unwrap();
    play(&mut sim, "silence n1\npass 400000");
    let task = sim
        .server
        .get("tasks", &ObjectKey::new("default", "t"))
        .unwrap();
    assert_eq!(task["spec"]["agent"], "n2");
}

#[test]
fn an_agent_that_is_shutting_down_gets_no_tasks() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(&mut sim, START);
    let stopped = json!({ "type": "Ready", "status": "False", "reason": "Stopped" });
    let stopped = json!({ "status": { "conditions": [stopped] } });
    let agent = ObjectKey::new("", "n2");
    sim.server.patch("agents", &agent, &stopped).unwrap();
    sim.run_until_idle().unwrap();
    play(&mut sim, "task u count=3 framework=f cpus=1\npass 1000");
    let on_n2 = |task: &&Value| task["spec"]["agent"] == "n2";
    assert_eq!(sim.server.all("tasks").filter(on_n2).count(), 0);
    assert_eq!(
        sim.server.get("agents", &agent).unwrap()["status"]["phase"],
        "Unreachable"
    );
}

#[test]
fn an_agent_that_announces_its_shutdown_gets_no_tasks_and_stays_reachable() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(&mut sim, START);
    let notice = json!({ "type": "Ready", "status": "False", "reason": "ShuttingDown" });
    let notice = json!({ "status": { "conditions": [notice] } });
    let agent = ObjectKey::new("", "n2");
    sim.server.patch("agents", &agent, &notice).unwrap();
    sim.run_until_idle().unwrap();
    play(&mut sim, "task u count=3 framework=f cpus=1\npass 10000");
    let on_n2 = |task: &&Value| task["spec"]["agent"] == "n2";
    assert_eq!(sim.server.all("tasks").filter(on_n2).count(), 0);
    let stored = sim.server.get("agents", &agent).unwrap();
    assert_eq!(stored["status"]["phase"], "Ready");
}
