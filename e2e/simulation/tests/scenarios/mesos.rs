//! Scenarios for Mesos frameworks: multiple pools, accepting several offers at once, and
//! termination.

use serde_json::Value;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

use crate::check;

/// Runs a script on a new cluster.
fn play(script: &str) -> ControllerSimulation {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play_more(&mut sim, script);
    sim
}

fn play_more(sim: &mut ControllerSimulation, script: &str) {
    let scenario: SimScenario = script.parse().unwrap();
    for (line, command) in &scenario.commands {
        let done = sim.execute(command);
        done.unwrap_or_else(|problem| panic!("line {line}: {problem}\n{script}"));
    }
    sim.run_until_idle().unwrap();
}

fn names(
    sim: &ControllerSimulation,
    resource: &str,
    which: impl Fn(&Value) -> bool,
) -> Vec<String> {
    let found = sim.server.all(resource).filter(|object| which(object));
    let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
    found.map(name).collect()
}

#[test]
fn a_framework_gets_offers_for_each_pool_charged_to_that_pool() {
    check(
        "pool a
         pool b
         agent n1 cpus=4
         agent n2 cpus=4
         framework e pool=a pools=b external
         show offers
         accept n2 pool=b tasks=x cpus=1
         show offers
         pass 2000
         show status kind=resourcepools name=a fields=running,allocated
         show status kind=resourcepools name=b fields=running,allocated
         show status kind=frameworks name=e fields=running",
        "e on n1: cpus 4 Open
         e for b on n2: cpus 4 Open
         e on n1: cpus 4 Open
         e on n2: cpus 3 Open
         0 {\"cpus\":\"7\"}
         1 {\"cpus\":\"1\"}
         1",
    );
}

#[test]
fn each_pools_limit_applies_to_its_own_offers() {
    check(
        "pool a
         pool b limits=cpus:1
         agent n1 cpus=4
         agent n2 cpus=4
         framework e pool=a pools=b external
         show offers",
        "e on n1: cpus 4 Open
         e for b on n2: cpus 1 Open
         e on n2: cpus 3 Open",
    );
}

#[test]
fn offers_for_a_suppressed_pool_are_rescinded() {
    check(
        "pool a
         pool b
         agent n1 cpus=4
         agent n2 cpus=4
         framework e pool=a pools=b external
         show offers
         framework e pool=a pools=b external suppress=a
         show offers
         framework e pool=a pools=b external suppress=a,b
         show offers",
        "e on n1: cpus 4 Open
         e for b on n2: cpus 4 Open
         e for b on n2: cpus 4 Open
         e for b on n1: cpus 4 Open",
    );
}

#[test]
fn a_revive_clears_filters_and_keeps_outstanding_offers() {
    let mut sim = play(
        "pool p
         agent n1 cpus=4
         agent n2 cpus=4
         framework e pool=p external
         decline n1 refuse=3600",
    );
    let before = names(&sim, "offers", |_| true);
    assert_eq!(before.len(), 1);
    play_more(&mut sim, "framework e pool=p external revived=1");
    let after = names(&sim, "offers", |_| true);
    assert_eq!(after.len(), 2);
    assert!(after.contains(&before[0]), "{before:?} {after:?}");
}

#[test]
fn a_framework_that_declines_everything_at_once_has_to_wait_for_a_second() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external
         decline n1 refuse=0
         pass 999
         show offers
         pass 1
         show offers",
        "e on n1: cpus 4 Open",
    );
}

#[test]
fn tasks_may_use_several_offers_together() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external
         accept n1 tasks=x cpus=2 refuse=0
         pass 1
         finish x
         show offers
         accept n1 tasks=y cpus=3 refuse=10 all
         show tasks
         show offers
         pass 9999
         show offers
         pass 1
         show offers",
        "e on n1: cpus 2 Open
         e on n1: cpus 2 Open
         x Finished n1
         y Staging n1
         e on n1: cpus 1 Open",
    );
}

#[test]
fn an_agent_that_is_offered_in_slices_has_ports_in_each() {
    check(
        "pool a
         pool b
         agent n1 cpus=8 ports=1-16
         framework e pool=a external
         framework f pool=b
         task t count=20 framework=f cpus=1
         show shares
         show offers",
        "f 4
         e on n1: cpus 4, ports 1-8 Open",
    );
}

#[test]
fn an_offer_from_a_reservation_without_ports_gets_unreserved_ports() {
    check(
        "pool p
         agent n1 cpus=8 ports=1-16
         reservation r pool=p cpus=2
         show offers
         framework e pool=p external
         show offers",
        "e on n1: cpus 2, ports 1-2 of default/r Open
         e on n1: cpus 6, ports 3-16 Open",
    );
}

#[test]
fn gpu_agents_are_offered_only_to_gpu_capable_frameworks() {
    check(
        "pool p
         agent n1 cpus=4 gpus=1
         agent n2 cpus=2
         framework e pool=p external mesos
         connect e
         show offers
         framework g pool=p external mesos=GPU_RESOURCES
         connect g
         show offers",
        "e on n2: cpus 2 Open
         e on n2: cpus 2 Open
         g on n1: cpus 4, gpus 1 Open",
    );
}

#[test]
fn only_connected_schedulers_get_offers() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external mesos failover=1h
         show offers
         renew s1
         connect e
         show offers
         disconnect e
         show offers
         connect e
         pass 9999
         show offers
         pass 1
         show offers
         connect e server=s2
         show offers",
        "e on n1: cpus 4 Open
         e on n1: cpus 4 Open
         e on n1: cpus 4 Open",
    );
}

#[test]
fn a_restarted_server_may_hold_a_stream_before_renewing_its_lease() {
    check(
        "pool p
         agent n1 cpus=4
         framework e pool=p external mesos failover=1h
         renew s1
         pass 15000
         connect e
         show offers
         pass 9999
         show offers
         pass 1
         show offers",
        "e on n1: cpus 4 Open
         e on n1: cpus 4 Open",
    );
}

#[test]
fn a_stalled_leader_does_not_declare_servers_dead() {
    let mut sim = play("pool p\nframework e pool=p external mesos failover=1h\nconnect e");
    let connected = |sim: &ControllerSimulation| {
        let framework = sim
            .server
            .get("frameworks", &ObjectKey::new("default", "e"));
        framework.unwrap()["status"]["connection"]["connected"] == true
    };
    sim.set_clock(sim.now_ms() + 60_000);
    sim.run_until_idle().unwrap();
    assert!(connected(&sim));
    sim.advance(9_999).unwrap();
    assert!(connected(&sim));
    sim.advance(1).unwrap();
    assert!(!connected(&sim));
}

/// A framework with one running task and one that has not started.
const BUSY: &str = "pool p
    agent n1 cpus=4
    framework e pool=p external mesos failover=10s
    connect e
    accept n1 tasks=x,y cpus=1
    run x
";

#[test]
fn a_framework_is_torn_down_after_its_failover_timeout() {
    let killed =
        |sim: &ControllerSimulation| names(sim, "tasks", |task| task["spec"]["killed"] == true);
    for (end, expected) in [
        ("disconnect e\npass 9999", 0),
        ("disconnect e\npass 10000", 2),
        ("disconnect e\npass 9000\nconnect e\npass 9000", 0),
        // A new leader gives the scheduler time to reconnect.
        ("disconnect e\npass 9000\nleader 2\npass 9999", 0),
        ("disconnect e\npass 9000\nleader 2\npass 10000", 2),
        // First the server's ten-second Lease expires, then the framework's failover timeout.
        ("pass 19999", 0),
        ("pass 20000", 2),
        ("end e", 2),
    ] {
        let sim = play(&format!("{BUSY}{end}"));
        assert_eq!(killed(&sim).len(), expected, "{end}");
        let framework = sim
            .server
            .get("frameworks", &ObjectKey::new("default", "e"));
        let ended = !framework.unwrap()["status"]["endedAt"].is_null();
        assert_eq!(ended, expected > 0, "{end}");
    }
}

#[test]
fn a_termination_is_reported_once_with_its_reason() {
    for (end, expected) in [
        ("end e", "it was torn down; its tasks are stopped"),
        (
            "disconnect e\npass 10000",
            "its scheduler disconnected and did not reconnect in time: failoverTimeout is 10 s; \
             its tasks are stopped",
        ),
    ] {
        let shown = crate::run(&format!(
            "{BUSY}{end}\npass 1000\nleader 2\npass 5000\nshow events
             show status kind=frameworks name=e fields=conditions"
        ));
        let shown = shown.unwrap();
        let not_ready = r#""reason":"Ended","status":"False","type":"Ready""#;
        assert!(shown.contains(not_ready), "{shown}");
        let reported: Vec<&str> = shown.lines().filter(|l| l.starts_with("e Ended")).collect();
        assert_eq!(reported, [format!("e Ended x1: {expected}")], "{shown}");
    }
}

#[test]
fn deleting_a_mesos_framework_deletes_its_tasks() {
    check(
        &format!(
            "{BUSY}
             delete e kind=frameworks
             show tasks
             finish x
             show tasks
             finish y
             show tasks"
        ),
        "x Running n1
         y Staging n1
         y Staging n1",
    );
}

#[test]
fn a_framework_reports_why_it_gets_no_offers() {
    let mesos = "framework e pool=p external mesos failover=1h";
    let connected = format!("{mesos}\nconnect e");
    let ended = format!("{connected}\nend e");
    for (steps, expected) in [
        ("framework e pool=p external", "True Open"),
        ("framework e pool=q external", "False NoPool"),
        ("framework e pool=p pools=q external", "True Open"),
        ("framework e pool=p external suppressed", "False Suppressed"),
        ("framework e pool=p external suppress=p", "False Suppressed"),
        (
            "framework e pool=p external\ndecline n1 refuse=5",
            "True Open",
        ),
        (
            "framework e pool=p external\ndecline n1 refuse=99",
            "False Declined",
        ),
        (mesos, "False Disconnected"),
        (connected.as_str(), "True Open"),
        (ended.as_str(), "False Ended"),
        ("framework e pool=p", ""),
    ] {
        let sim = play(&format!("pool p\nagent n1 cpus=4\n{steps}\npass 2000"));
        let framework = sim
            .server
            .get("frameworks", &ObjectKey::new("default", "e"));
        let conditions = framework.unwrap()["status"]["conditions"].as_array();
        let mut conditions = conditions.unwrap().iter();
        let offered = conditions.find(|condition| condition["type"] == "Offered");
        let said = offered.map_or(String::new(), |offered| {
            let word = |field: &str| offered[field].as_str().unwrap();
            format!("{} {}", word("status"), word("reason"))
        });
        assert_eq!(said, expected, "{steps}");
    }
}

#[test]
fn a_framework_is_not_ready_while_its_scheduler_is_disconnected() {
    let start = "pool p\nframework e pool=p external mesos failover=1h\nconnect e\ndisconnect e";
    for (steps, expected) in [
        ("pass 2000", "False"),
        ("pass 2000\nconnect e\npass 2000", "True"),
    ] {
        let sim = play(&format!("{start}\n{steps}"));
        let framework = sim
            .server
            .get("frameworks", &ObjectKey::new("default", "e"));
        let conditions = framework.unwrap()["status"]["conditions"].as_array();
        let ready = conditions.unwrap().iter().find(|it| it["type"] == "Ready");
        assert_eq!(ready.unwrap()["status"], expected, "{steps}");
    }
}
