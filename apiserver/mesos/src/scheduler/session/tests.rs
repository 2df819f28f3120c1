//! Tests of the events that a framework receives.

use stoa_manifests::kinds::Task;
use stoa_mesos_types::status;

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
    let mut session = SchedulerSession::new("s", &FrameworkInfo::default());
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
            other @ (SessionEffect::RemoveUpdate { .. }
            | SessionEffect::Delivered { .. }
            | SessionEffect::Kill(_)
            | SessionEffect::MarkConnected(_)
            | SessionEffect::Close
            | SessionEffect::End(_)) => {
                format!("{other:?}")
            }
        })
        .collect()
}

#[test]
fn updates_are_sent_one_at_a_time_and_resent_until_acknowledged() {
    let mut session = session();
    let both = task("Finished", &[("TASK_RUNNING", A), ("TASK_FINISHED", B)]);
    assert_eq!(
        describe(session.on_task(&both, 0)),
        ["UPDATE TASK_RUNNING!"]
    );
    assert!(session.on_task(&both, 5_000).is_empty(), "already sent");
    assert!(session.tick(9_999).is_empty());
    assert_eq!(describe(session.tick(10_000)), ["UPDATE TASK_RUNNING!"]);
    assert!(session.tick(29_999).is_empty(), "the pause has doubled");
    let rest = task("Finished", &[("TASK_FINISHED", B)]);
    assert_eq!(
        describe(session.on_task(&rest, 11_000)),
        ["UPDATE TASK_FINISHED!"]
    );
    assert!(session.on_task(&task("Finished", &[]), 12_000).is_empty());
    assert!(session.tick(99_000).is_empty());
}

#[test]
fn an_update_is_not_resent_while_the_framework_reads_earlier_ones() {
    let named = |id: &str| {
        let mut task = task("Running", &[("TASK_RUNNING", A)]);
        task.metadata.name = Some(id.to_owned());
        task.spec.mesos =
            serde_json::from_value(json!({"task": {"task_id": {"value": id}}})).unwrap();
        task
    };
    let acknowledge = |session: &mut SchedulerSession, id, now_ms| {
        assert!(
            session.on_acknowledge(id, B, now_ms).is_empty(),
            "another update"
        );
        session.on_acknowledge(id, A, now_ms);
        session.on_task_deleted(id);
    };
    let mut session = session();
    for (sent_ms, id) in (0..).zip(["first", "skipped", "third", "last"]) {
        session.on_task(&named(id), sent_ms);
    }
    acknowledge(&mut session, "first", 9_000);
    assert!(session.tick(11_000).is_empty());
    acknowledge(&mut session, "third", 12_000);
    assert_eq!(session.tick(13_000).len(), 1, "it has skipped one");
    assert!(session.tick(21_999).is_empty());
    assert_eq!(session.tick(22_000).len(), 1, "it has stopped");
}

#[test]
fn adjacent_offers_share_an_event() {
    let offered = |id| SessionEffect::Send(events::offer(&json!(id)));
    let rescinded = SessionEffect::Send(events::rescind("a"));
    let mut effects = vec![offered("a"), offered("b"), rescinded.clone(), offered("c")];
    SessionEffect::merge_offers(&mut effects);
    let both = json!({"type": "OFFERS", "offers": {"offers": ["a", "b"]}});
    assert_eq!(
        effects,
        [SessionEffect::Send(both), rescinded, offered("c")]
    );
}

#[test]
fn a_framework_that_tears_itself_down_gets_no_error() {
    let mut session = session();
    assert!(matches!(session.on_removed(), SessionEffect::End(_)));
    session.on_teardown_call();
    assert_eq!(session.on_removed(), SessionEffect::Close);
}

#[test]
fn updates_wait_for_the_first_offers() {
    let mut session = SchedulerSession::new("s", &FrameworkInfo::default());
    let running = task("Running", &[("TASK_RUNNING", A)]);
    assert!(session.on_task(&running, 0).is_empty());
    assert_eq!(
        describe(session.on_offer(&offer("Open"), "a1:1")),
        ["OFFERS "]
    );
    assert_eq!(
        describe(session.release_updates(1)),
        ["UPDATE TASK_RUNNING!"]
    );
    assert!(session.release_updates(2).is_empty());
}

#[test]
fn updates_with_unsupported_states_are_acknowledged_automatically() {
    let mut session = session();
    let killed = task("Killed", &[("TASK_KILLING", A), ("TASK_KILLED", B)]);
    assert_eq!(session.on_task(&killed, 0), [removal(A)]);
    let killed = task("Killed", &[("TASK_KILLED", B)]);
    assert_eq!(
        describe(session.on_task(&killed, 0)),
        ["UPDATE TASK_KILLED!"]
    );
}

fn removal(uuid: &str) -> SessionEffect {
    SessionEffect::RemoveUpdate {
        task: "f.t".to_owned(),
        uuid: uuid.to_owned(),
    }
}

#[test]
fn an_update_of_an_executor_is_removed_at_once() {
    let mut session = session();
    let mut version = |updates: &[(&str, &str)], uuid: &str| {
        let mut task = task("Finished", updates);
        task.spec.executor = Some("e".to_owned());
        let mut effects = session.on_task(&task, 0);
        effects.extend(session.on_acknowledge("T", uuid, 0));
        effects.retain(|effect| !matches!(effect, SessionEffect::Send(_)));
        effects
    };
    let both = [("TASK_RUNNING", A), ("TASK_FINISHED", B)];
    assert_eq!(version(&both, A), [removal(A)]);
    assert_eq!(version(&both[1..], B), [removal(B)]);
}

#[test]
fn pending_updates_of_a_deleted_task_are_sent() {
    let mut session = session();
    session.on_task(
        &task("Killed", &[("TASK_RUNNING", A), ("TASK_KILLED", B)]),
        0,
    );
    assert_eq!(
        describe(session.on_task_deleted("f.t")),
        ["UPDATE TASK_KILLED"]
    );
    session.on_task(&task("Running", &[]), 0);
    session.start_task_list();
    assert_eq!(describe(session.finish_task_list()), ["UPDATE TASK_LOST"]);
}

#[test]
fn offers_are_sent_once_and_rescinded_unless_resolved() {
    let mut session = session();
    assert_eq!(
        describe(session.on_offer(&offer("Open"), "a1:1")),
        ["OFFERS "]
    );
    assert!(session.on_offer(&offer("Open"), "a1:1").is_none());
    assert_eq!(describe(session.on_offer_removed("o")), ["RESCIND "]);
    session.on_offer(&offer("Open"), "a1:1");
    assert_eq!(session.outstanding_offer("o"), Some(&offer("Open").spec));
    session.resolve_offers(["o"]);
    assert_eq!(session.outstanding_offer("o"), None);
    assert!(session.on_offer(&offer("Accepted"), "a1:1").is_none());
    assert!(session.on_offer_removed("o").is_none());
    session.on_offer(&offer("Open"), "a1:1");
    assert_eq!(
        describe(session.on_offers_listed(&BTreeSet::new())),
        ["RESCIND "]
    );
}

#[test]
fn reconciliation_reports_each_requested_task() {
    let mut session = session();
    session.on_task(&task("Running", &[]), 0);
    let request = [
        json!({"task_id": {"value": "T"}}),
        json!({"task_id": {"value": "U"}}),
    ]
    .map(Into::into);
    let unknown = status::unknown(
        "U",
        Some("a1"),
        Some(&stoa_manifests::kinds::AgentStatus::default()),
        0.0,
    );
    let others = BTreeMap::from([("U".to_owned(), unknown)]);
    assert_eq!(
        describe(session.reconcile(&request, &others, 0.0)),
        ["UPDATE TASK_RUNNING", "UPDATE TASK_LOST"]
    );
    let none = BTreeMap::new();
    assert_eq!(
        describe(session.reconcile(&request, &none, 0.0)),
        ["UPDATE TASK_RUNNING"],
        "nobody has looked for the other: it may be there"
    );
    assert_eq!(
        describe(session.reconcile(&[], &none, 0.0)),
        ["UPDATE TASK_RUNNING"]
    );
    session.on_task(&task("Finished", &[]), 0);
    assert!(
        session.reconcile(&[], &none, 0.0).is_empty(),
        "acknowledged ends are over"
    );
}

#[test]
fn failover_or_teardown_ends_the_stream() {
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
    assert_eq!(session.on_framework(&own(true)), None);
    let stay = SessionEffect::MarkConnected("7".to_owned());
    assert_eq!(session.on_framework(&own(false)), Some(stay.clone()));
    assert_eq!(session.tick(0), [stay]);
    assert_eq!(session.on_framework(&own(true)), None);
    assert!(session.tick(0).is_empty());
    let over = session.on_framework(&framework(json!({"connection": {"stream": "t"}})));
    assert_eq!(
        over,
        Some(SessionEffect::End(events::error("Framework failed over")))
    );
    let ended =
        framework(json!({"connection": {"stream": "s"}, "endedAt": "2026-01-01T00:00:00.000000Z"}));
    assert_eq!(
        session.on_framework(&ended),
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
    session.on_task(&executor("first", "Failed"), 0);
    session.on_task(&executor("second", "Running"), 0);
    assert!(session.is_terminal("first") && !session.is_terminal("second"));
    assert_eq!(session.executor_task_name("a1", "E"), Some("second"));
    assert_eq!(session.executor_task_name("a2", "E"), None);
    let Some(SessionEffect::Send(event)) = session.on_offer(&offer("Open"), "a1:1") else {
        panic!("no offer");
    };
    let shown = &event["offers"]["offers"][0]["executor_ids"];
    assert_eq!(*shown, json!([{"value": "E"}]));
    session.on_task_deleted("second");
    assert_eq!(session.executor_task_name("a1", "E"), None);
}

#[test]
fn a_failed_group_is_killed_regardless_of_event_order() {
    let one = |name: &str, state: &str, killed: bool| -> Task {
        serde_json::from_value(json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name, "labels": {GROUP_LABEL: "g"}},
            "spec": {"framework": "f", "killed": killed, "mesos": {"task": {"task_id": {"value": name}}}},
            "status": {"state": state, "agent": "a1"},
        }))
        .unwrap()
    };
    let mut session = session();
    let kill = [SessionEffect::Kill("b".to_owned())];
    session.on_task(&one("b", "Running", false), 0);
    assert_eq!(session.on_task(&one("a", "Failed", false), 0), kill);
    assert_eq!(session.tick(1), kill, "repeated until the kill is observed");
    session.on_task(&one("b", "Running", true), 2);
    assert!(session.tick(3).is_empty());
    session.on_task(&one("c", "Running", false), 4);
    assert_eq!(
        session.tick(5),
        [SessionEffect::Kill("c".to_owned())],
        "it was listed late"
    );
    session.on_task_deleted("a");
    assert!(session.tick(6).is_empty());
}

#[test]
fn inverse_offers_are_sent_for_agents_that_run_the_frameworks_tasks() {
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

    session.on_task(&task("Running", &[]), 0);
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

/// RECONCILE looks up only the tasks that have no name here, and would send no update for this one.
#[test]
fn the_id_of_a_deleted_task_is_unknown() {
    let mut session = session();
    session.on_task(&task("Finished", &[]), 0);
    assert_eq!(session.task_name("T"), Some("f.t"));
    session.on_task_deleted("f.t");
    assert_eq!(session.task_name("T"), None);
}
