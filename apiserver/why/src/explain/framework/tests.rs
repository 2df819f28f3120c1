//! The lines about an external framework, for each state that the allocator reports.

use serde_json::{Value, json};

use super::*;

const AT: &str = "2030-01-01T00:00:00Z";

fn object<K: serde::de::DeserializeOwned>(name: &str, spec: &Value, status: &Value) -> K {
    let object = json!({ "metadata": { "name": name }, "spec": spec, "status": status });
    serde_json::from_value(object).unwrap()
}

fn external(mesos: &Value, status: &Value) -> FrameworkOffers {
    let spec = json!({ "pool": "p", "mesos": mesos, "failoverTimeout": "1m" });
    FrameworkOffers {
        framework: object("f", &spec, status),
        offers: Vec::new(),
        agents: Some(Vec::new()),
    }
}

fn offered(status: &str, reason: &str, message: Option<&str>) -> Value {
    json!([{ "type": "Offered", "status": status, "reason": reason, "message": message }])
}

fn demand() -> Value {
    let offer = |outcome| json!({ "at": AT, "agent": "a1", "resources": { "cpus": "1" }, "outcome": outcome });
    json!({
        "size": { "cpus": "4" }, "count": 2, "source": "Launched",
        "waiting": { "summary": "needs 4 cpus, 1 free", "waitsFor": "tasks to end" },
        "lastOffers": [offer("Declined"), offer("Rescinded")],
    })
}

#[test]
fn a_waiting_framework_shows_its_obstacle_demand_backoff_and_offers() {
    let mut status = json!({ "demand": demand(), "conditions": offered("True", "Open", None) });
    status["demand"]["backoffUntil"] = json!(AT);
    status["demand"]["wasted"] = json!(2);
    assert_eq!(
        external(&Value::Null, &status).describe(),
        [
            "framework/f waits for an offer: needs 4 cpus, 1 free",
            "waits for: tasks to end",
            "backoff: no task is preempted for it until 2030-01-01T00:00:00Z, because it has left capacity unused that was held for it (2 times in a row)",
            "demand: 2 tasks of cpus 4 without an offer; the size is that of the task that it launched last",
            "offer rescinded at 2030-01-01T00:00:00Z: cpus 1 on a1",
            "offer declined at 2030-01-01T00:00:00Z: cpus 1 on a1",
        ]
    );
}

#[test]
fn a_framework_that_takes_no_offers_waits_for_none() {
    let conditions = offered("False", "Disconnected", Some("it is not connected"));
    let connection = json!({ "stream": "s", "since": "2030-01-01T00:00:00.000000Z" });
    let status = json!({ "demand": demand(), "conditions": conditions, "connection": connection });
    assert_eq!(
        external(&json!({}), &status).obstacles(),
        [
            "framework/f gets no offers: it is not connected",
            "disconnected since 2030-01-01T00:00:00Z; its tasks are stopped after its failover timeout of 60 s",
        ]
    );
}

#[test]
fn agents_with_gpus_are_named_only_without_the_capability() {
    let agent = |name, gpus| {
        object(
            name,
            &json!({}),
            &json!({ "allocatable": { "gpus": gpus } }),
        )
    };
    let capable = json!({ "capabilities": [{ "type": "GPU_RESOURCES" }] });
    let mixed = || Some(vec![agent("a1", "0"), agent("a2", "1")]);
    for (mesos, agents, expected) in [
        (json!({}), mixed(), Some("agents with GPUs: 1 of 2 (a2)")),
        (json!({}), None, Some("agents with GPUs")),
        (json!({}), Some(vec![agent("a1", "0")]), None),
        (capable, mixed(), None),
        (Value::Null, mixed(), None),
    ] {
        let framework = FrameworkOffers {
            agents,
            ..external(&mesos, &json!({}))
        };
        let note = framework.gpu_note().map(|note| note.text());
        let end = note.as_ref().and_then(|note| note.split(" from ").nth(1));
        assert_eq!(end, expected, "{mesos}");
    }
}

#[test]
fn the_share_is_that_of_the_dominant_resource() {
    let used = json!({ "used": { "cpus": "1", "gpus": "1" } });
    let allocated = json!({ "allocated": { "cpus": "4", "gpus": "2" } });
    let pool = object("p", &json!({}), &allocated);
    assert_eq!(
        share_line(&external(&Value::Null, &used).framework, &pool).unwrap(),
        "its share is 0.500 of the gpus that pool p holds"
    );
}

#[test]
fn a_lost_scheduler_is_the_only_obstacle() {
    let status = json!({ "demand": demand(), "schedulerLostAt": "2030-01-01T00:00:00.000000Z" });
    let mut lost = external(&Value::Null, &status);
    assert_eq!(
        lost.obstacles(),
        [
            "framework/f has no scheduler: lease/scheduler-f expired at 2030-01-01T00:00:00Z",
            "its running tasks continue, and the others wait for a scheduler",
        ]
    );
    lost.framework.spec.failover_teardown = true;
    assert!(
        lost.obstacles()[1]
            .text()
            .ends_with("failover timeout of 60 s")
    );
    assert!(stoa_health::of_framework(&lost.framework.status.unwrap()).is_problem());
}

#[test]
fn a_stopped_scheduler_threatens_no_teardown() {
    let released = json!({
        "type": "SchedulerReleased", "status": "True", "reason": "Stopped", "message": "its scheduler was stopped",
    });
    let status =
        json!({ "conditions": [released], "schedulerLostAt": "2030-01-01T00:00:00.000000Z" });
    let mut stopped = external(&Value::Null, &status);
    stopped.framework.spec.failover_teardown = true;
    assert_eq!(
        stopped.obstacles(),
        [
            "framework/f has no scheduler since 2030-01-01T00:00:00Z: its scheduler was stopped, \
             and no other has taken lease/scheduler-f",
            "its running tasks continue, and the others wait for a scheduler",
        ]
    );
}
