//! Tests of the events that a framework receives.

use manifests::kinds::Task;
use mesos::status;

use super::*;

const A: &str = "QUFBQUFBQUFBQUFBQUFBQQ==";
const B: &str = "QkJCQkJCQkJCQkJCQkJCQg==";

fn task(state: &str, updates: &[(&str, &str)]) -> Task {
    let updates: Vec<Value> = updates
        .iter()
        .map(|(state, uuid)| json!({"task_id": {"value": "T"}, "state": state, "uuid": uuid}))
        .collect();
    serde_json::from_value(json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "f.t"},
        "spec": {"framework": "f", "agent": "a1", "mesos": {"task": {"task_id": {"value": "T"}}}},
        "status": {"state": state, "agent": "a1", "updates": updates},
    }))
    .unwrap()
}

fn session() -> SchedulerSession {
    let mut session = SchedulerSession::new("s", &json!({}));
    assert!(session.release_updates(0).is_empty());
    session
}

fn offer(phase: &str) -> Offer {
    serde_json::from_value(json!({
        "apiVersion": "stoa.dev/v1", "kind": "Offer", "metadata": {"name": "o"},
        "spec": {"framework": "f", "pool": "default", "agent": "a1", "resources": {"cpus": "1"}},
        "status": {"phase": phase},
    }))
    .unwrap()
}

fn describe(out: impl IntoIterator<Item = SessionEffect>) -> Vec<String> {
    out.into_iter()
        .map(|out| match out {
            SessionEffect::Send(event) => {
                let status = &event["update"]["status"];
                let state = status["state"].as_str().unwrap_or_default();
                let uuid = if status.get("uuid").is_some() {
                    "!"
                } else {
                    ""
                };
                format!("{} {state}{uuid}", event["type"].as_str().unwrap())
            }
            other @ (SessionEffect::Acknowledge { .. }
            | SessionEffect::Delivered { .. }
            | SessionEffect::Kill(_)
            | SessionEffect::MarkConnected(_)
            | SessionEffect::End(_)) => {
                format!("{other:?}")
            }
        })
        .collect()
}

#[test]
fn updates_come_in_order_one_at_a_time_and_again_until_acknowledged() {
    let mut session = session();
    let both = task("Finished", &[("TASK_RUNNING", A), ("TASK_FINISHED", B)]);
    assert_eq!(describe(session.task(&both, 0)), ["UPDATE TASK_RUNNING!"]);
    assert!(session.task(&both, 5_000).is_empty(), "already sent");
    assert!(session.tick(9_999).is_empty());
    assert_eq!(describe(session.tick(10_000)), ["UPDATE TASK_RUNNING!"]);
    assert!(session.tick(29_999).is_empty(), "the pause has doubled");
    let rest = task("Finished", &[("TASK_FINISHED", B)]);
    assert_eq!(
        describe(session.task(&rest, 11_000)),
        ["UPDATE TASK_FINISHED!"]
    );
    assert!(session.task(&task("Finished", &[]), 12_000).is_empty());
    assert!(session.tick(99_000).is_empty());
}

#[test]
fn updates_wait_for_the_first_offers() {
    let mut session = SchedulerSession::new("s", &json!({}));
    let running = task("Running", &[("TASK_RUNNING", A)]);
    assert!(session.task(&running, 0).is_empty());
    assert_eq!(describe(session.offer(&offer("Open"), "a1:1")), ["OFFERS "]);
    assert_eq!(
        describe(session.release_updates(1)),
        ["UPDATE TASK_RUNNING!"]
    );
    assert!(session.release_updates(2).is_empty());
}

#[test]
fn states_that_a_framework_does_not_know_are_acknowledged_for_it() {
    let mut session = session();
    let out = session.task(&task("Killing", &[("TASK_KILLING", A)]), 0);
    let wanted = SessionEffect::Acknowledge {
        task: "f.t".to_owned(),
        uuid: A.to_owned(),
    };
    assert_eq!(out, [wanted]);
}

#[test]
fn what_a_deleted_task_had_to_say_is_said() {
    let mut session = session();
    session.task(
        &task("Killed", &[("TASK_RUNNING", A), ("TASK_KILLED", B)]),
        0,
    );
    assert_eq!(describe(session.task_gone("f.t")), ["UPDATE TASK_KILLED"]);
    session.task(&task("Running", &[]), 0);
    session.start_task_list();
    assert_eq!(describe(session.finish_task_list()), ["UPDATE TASK_LOST"]);
}

#[test]
fn offers_are_sent_once_and_rescinded_unless_resolved() {
    let mut session = session();
    assert_eq!(describe(session.offer(&offer("Open"), "a1:1")), ["OFFERS "]);
    assert!(session.offer(&offer("Open"), "a1:1").is_none());
    assert_eq!(describe(session.offer_gone("o")), ["RESCIND "]);
    session.offer(&offer("Open"), "a1:1");
    session.resolve_offers(["o"]);
    assert!(session.offer(&offer("Accepted"), "a1:1").is_none());
    assert!(session.offer_gone("o").is_none());
    session.offer(&offer("Open"), "a1:1");
    assert_eq!(
        describe(session.offers_listed(&BTreeSet::new())),
        ["RESCIND "]
    );
}

#[test]
fn reconciliation_reports_each_requested_task() {
    let mut session = session();
    session.task(&task("Running", &[]), 0);
    let request = [
        json!({"task_id": {"value": "T"}}),
        json!({"task_id": {"value": "U"}}),
    ];
    let unknown = status::unknown("U", Some("a1"), true, 0.0);
    let others = BTreeMap::from([("U".to_owned(), unknown)]);
    assert_eq!(
        describe(session.reconcile(&request, &others)),
        ["UPDATE TASK_RUNNING", "UPDATE TASK_LOST"]
    );
    let none = BTreeMap::new();
    assert_eq!(
        describe(session.reconcile(&request, &none)),
        ["UPDATE TASK_RUNNING"],
        "nobody has looked for the other: it may be there"
    );
    assert_eq!(
        describe(session.reconcile(&[], &none)),
        ["UPDATE TASK_RUNNING"]
    );
    session.task(&task("Finished", &[]), 0);
    assert!(
        session.reconcile(&[], &none).is_empty(),
        "acknowledged ends are over"
    );
}

#[test]
fn a_newer_stream_or_the_end_of_the_framework_ends_the_stream() {
    let mut session = session();
    let framework = |status: Value| -> Framework {
        serde_json::from_value(json!({
            "apiVersion": "stoa.dev/v1", "kind": "Framework", "metadata": {"name": "f", "resourceVersion": "7"},
            "spec": {"pool": "default"}, "status": status,
        }))
        .unwrap()
    };
    let own =
        |connected: bool| framework(json!({"connection": {"stream": "s", "connected": connected}}));
    assert_eq!(session.framework(&own(true)), None);
    let stay = SessionEffect::MarkConnected("7".to_owned());
    assert_eq!(session.framework(&own(false)), Some(stay.clone()));
    assert_eq!(session.tick(0), [stay]);
    assert_eq!(session.framework(&own(true)), None);
    assert!(session.tick(0).is_empty());
    let over = session.framework(&framework(json!({"connection": {"stream": "t"}})));
    assert_eq!(
        over,
        Some(SessionEffect::End(events::error("Framework failed over")))
    );
    let ended =
        framework(json!({"connection": {"stream": "s"}, "endedAt": "2026-01-01T00:00:00.000000Z"}));
    assert_eq!(
        session.framework(&ended),
        Some(SessionEffect::End(events::error(
            "Framework has been removed"
        )))
    );
}

#[test]
fn an_executor_is_found_on_its_agent_until_it_ends() {
    let executor = |name: &str, state: &str| -> Task {
        serde_json::from_value(json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name},
            "spec": {"framework": "f", "agent": "a1", "mesos": {"executor": {"executor_id": {"value": "E"}}}},
            "status": {"state": state, "agent": "a1"},
        }))
        .unwrap()
    };
    let mut session = session();
    session.task(&executor("first", "Failed"), 0);
    session.task(&executor("second", "Running"), 0);
    assert!(session.has_ended("first") && !session.has_ended("second"));
    assert_eq!(session.executor("a1", "E"), Some("second"));
    assert_eq!(session.executor("a2", "E"), None);
    let Some(SessionEffect::Send(event)) = session.offer(&offer("Open"), "a1:1") else {
        panic!("no offer");
    };
    let shown = &event["offers"]["offers"][0]["executor_ids"];
    assert_eq!(*shown, json!([{"value": "E"}]));
    session.task_gone("second");
    assert_eq!(session.executor("a1", "E"), None);
}

#[test]
fn a_group_is_stopped_in_whatever_order_its_tasks_are_seen() {
    let one = |name: &str, state: &str, killed: bool| -> Task {
        serde_json::from_value(json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name, "labels": {GROUP: "g"}},
            "spec": {"framework": "f", "killed": killed, "mesos": {"task": {"task_id": {"value": name}}}},
            "status": {"state": state, "agent": "a1"},
        }))
        .unwrap()
    };
    let mut session = session();
    let kill = [SessionEffect::Kill("b".to_owned())];
    session.task(&one("b", "Running", false), 0);
    assert_eq!(session.task(&one("a", "Failed", false), 0), kill);
    assert_eq!(session.tick(1), kill, "repeated until the kill is observed");
    session.task(&one("b", "Running", true), 2);
    assert!(session.tick(3).is_empty());
    session.task(&one("c", "Running", false), 4);
    assert_eq!(
        session.tick(5),
        [SessionEffect::Kill("c".to_owned())],
        "it was listed late"
    );
    session.task_gone("a");
    assert!(session.tick(6).is_empty());
}

#[test]
fn a_framework_is_warned_of_maintenance_where_it_has_tasks() {
    let windows = |from: &str| -> MaintenanceWindowsByAgent {
        let window = json!([{"from": from, "until": "1970-01-01T01:00:00Z"}]);
        serde_json::from_value(json!({"a1": window, "a2": window})).unwrap()
    };
    let (early, late) = (
        windows("1970-01-01T00:10:00Z"),
        windows("1970-01-01T00:20:00Z"),
    );
    let (mut session, id) = (session(), json!({"value": "f"}));
    assert!(session.update_inverse_offers(&id, &early, 0).is_empty());

    session.task(&task("Running", &[]), 0);
    let expected = events::inverse_offer(
        "inverse-s-1",
        &id,
        "a1",
        &json!({"start": {"nanoseconds": 600_000_000_000_i64}, "duration": {"nanoseconds": 3_000_000_000_000_i64}}),
    );
    assert_eq!(
        session.update_inverse_offers(&id, &early, 0),
        [SessionEffect::Send(expected)]
    );
    assert!(
        session
            .update_inverse_offers(&id, &early, 60_000)
            .is_empty()
    );

    session.resolve_inverse_offers(&["inverse-s-1".to_owned()].into(), None, 60_000);
    assert!(
        session
            .update_inverse_offers(&id, &early, 64_999)
            .is_empty()
    );
    assert_eq!(
        describe(session.update_inverse_offers(&id, &early, 65_000)),
        ["INVERSE_OFFERS "]
    );

    let moved = describe(session.update_inverse_offers(&id, &late, 66_000));
    assert_eq!(moved, ["RESCIND_INVERSE_OFFER ", "INVERSE_OFFERS "]);
    let over = describe(session.update_inverse_offers(&id, &late, 3_600_000));
    assert_eq!(over, ["RESCIND_INVERSE_OFFER "]);
}
