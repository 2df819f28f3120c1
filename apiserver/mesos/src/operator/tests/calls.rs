//! The v1 API: call validation, responses and subscriber events.

use stoa_manifests::kinds::{Agent, Framework, Task};

use super::*;
use crate::operator::call::decode_call;
use crate::operator::normalize_path;

fn ids(list: &Value, id: &str) -> Vec<String> {
    let list = list.as_array().into_iter().flatten();
    list.map(|one| {
        one.pointer(id)
            .and_then(Value::as_str)
            .unwrap_or("?")
            .to_owned()
    })
    .collect()
}

#[test]
fn calls_are_validated_in_mesos_order() {
    let json = Some("application/json");
    for (media, body, code, words) in [
        (None, "{}", 400, "Content-Type"),
        (Some("text/plain"), "{}", 415, "application/json"),
        (json, "{", 400, "Failed to parse"),
        (json, "[]", 400, "Failed to parse"),
        (json, "{}", 400, "'type'"),
        (json, r#"{"type": "NOTHING"}"#, 400, "'type'"),
        (json, r#"{"type": "UNKNOWN"}"#, 501, "UNKNOWN"),
        (json, r#"{"type": "GET_METRICS"}"#, 400, "'get_metrics'"),
        (json, r#"{"type": "TEARDOWN"}"#, 400, "'teardown'"),
        (
            json,
            r#"{"type": "TEARDOWN", "teardown": {}}"#,
            400,
            "framework_id",
        ),
        (json, r#"{"type": "GET_STATE"}"#, 200, ""),
        (
            Some("application/json; charset=utf-8"),
            r#"{"type": "GET_ROLES", "x": null}"#,
            200,
            "",
        ),
    ] {
        match decode_call(media, body.as_bytes()) {
            Ok(_) => assert_eq!(code, 200, "{body}"),
            Err(refusal) => {
                assert_eq!(refusal.code.as_u16(), code, "{body}: {refusal:?}");
                assert!(refusal.message.contains(words), "{body}: {refusal:?}");
            }
        }
    }
}

#[test]
fn the_master_path_prefix_is_optional() {
    for (path, name) in [
        ("/state", "state"),
        ("/state.json", "state"),
        ("/master/state", "state"),
        ("/master/frameworks/", "frameworks"),
        ("/master", ""),
        ("/", ""),
        ("/masters", "masters"),
        ("/api/v1/", "api/v1"),
        ("/metrics/snapshot", "metrics/snapshot"),
    ] {
        assert_eq!(normalize_path(path), name, "{path}");
    }
}

#[test]
fn the_state_is_the_same_in_both_formats() {
    let snapshot = cluster();
    let json = state(&snapshot, MesosWireFormat::Json);
    let state = &json["get_state"];
    let tasks = &state["get_tasks"];
    assert_eq!(ids(&tasks["tasks"], "/task_id/value"), ["own.1", "1", "2"]);
    assert_eq!(ids(&tasks["completed_tasks"], "/task_id/value"), ["3"]);
    let task = &tasks["tasks"][1];
    for (path, wanted) in [
        ("/name", json!("Task of Spark")),
        ("/framework_id/value", json!("spark")),
        ("/executor_id/value", json!("E")),
        ("/agent_id/value", json!("a1")),
        ("/state", json!("TASK_RUNNING")),
        ("/statuses/0/state", json!("TASK_RUNNING")),
        ("/resources/0/allocation_info/role", json!("eng/batch")),
        ("/discovery/name", json!("web")),
        ("/labels/labels/0/key", json!("k")),
    ] {
        assert_eq!(task.pointer(path), Some(&wanted), "{path}");
    }
    assert_eq!(tasks["tasks"][2]["status_update_state"], "TASK_FINISHED");
    assert_eq!(tasks["tasks"][0]["framework_id"]["value"], "eng:own");
    let executor = &state["get_executors"]["executors"][0];
    assert_eq!(executor["executor_info"]["command"]["value"], "run");
    assert!(executor["executor_info"].get("data").is_none());
    let frameworks = &state["get_frameworks"]["frameworks"];
    assert_eq!(
        ids(frameworks, "/framework_info/id/value"),
        ["eng:own", "spark"]
    );
    assert_eq!(frameworks[1]["active"], true);
    assert_eq!(ids(&frameworks[1]["offers"], "/id/value"), ["o1"]);
    let agents = &state["get_agents"];
    assert_eq!(ids(&agents["agents"], "/agent_info/id/value"), ["a1"]);
    assert_eq!(agents["agents"][0]["pid"], "slave(1)@10.0.0.5:7000");
    assert_eq!(ids(&agents["recovered_agents"], "/id/value"), ["a2"]);

    let protobuf = super::state(&snapshot, MesosWireFormat::Protobuf);
    let tasks = &protobuf["get_state"]["get_tasks"];
    assert_eq!(ids(&tasks["tasks"], "/task_id/value"), ["own.1", "1", "2"]);
    assert_eq!(protobuf["type"], "GET_STATE");
    assert_eq!(
        protobuf["get_state"]["get_frameworks"]["frameworks"][1]["active"],
        true
    );
}

#[test]
fn batched_protobuf_lists_decode_as_one_list() {
    let mut snapshot = cluster();
    for n in 0..250 {
        put::<Task>(&mut snapshot, task(&format!("x{n}"), "Running", &json!([])));
    }
    let state = state(&snapshot, MesosWireFormat::Protobuf);
    let tasks = state["get_state"]["get_tasks"]["tasks"].as_array().unwrap();
    assert_eq!(tasks.len(), 253);
}

#[test]
fn callers_see_only_permitted_objects() {
    let snapshot = cluster();
    let visibility = CallerVisibility::compute(&snapshot, |plural, namespace| {
        plural == "agents" || namespace == "other"
    });
    let state = state(&visibility.filter(&snapshot), MesosWireFormat::Json);
    let state = &state["get_state"];
    assert_eq!(ids(&state["get_tasks"]["tasks"], "/name"), [""; 0]);
    assert_eq!(
        ids(&state["get_frameworks"]["frameworks"], "/name"),
        [""; 0]
    );
    assert_eq!(
        ids(&state["get_agents"]["agents"], "/agent_info/id/value"),
        ["a1"]
    );
}

#[test]
fn subscribers_receive_events() {
    let mut snapshot = OperatorSnapshot::default();
    let kind = |event: Option<Value>| {
        event.map_or("-".to_owned(), |event| {
            event["type"].as_str().unwrap().to_owned()
        })
    };
    let none = json!([]);
    let mut ended = spark(false);
    ended["status"]["endedAt"] = json!("2026-01-01T00:00:00.000000Z");
    let mut counted = spark(true);
    counted["status"]["running"] = json!(5);
    for (n, (event, wanted)) in [
        (
            put::<Framework>(&mut snapshot, spark(true)),
            "FRAMEWORK_ADDED",
        ),
        (put::<Framework>(&mut snapshot, counted), "-"),
        (
            put::<Framework>(&mut snapshot, spark(false)),
            "FRAMEWORK_UPDATED",
        ),
        (
            put::<Agent>(&mut snapshot, agent("a1", "Registering", false)),
            "-",
        ),
        (
            put::<Agent>(&mut snapshot, agent("a1", "Ready", false)),
            "AGENT_ADDED",
        ),
        (put::<Agent>(&mut snapshot, agent("a1", "Ready", true)), "-"),
        (put::<Task>(&mut snapshot, task("1", "Pending", &none)), "-"),
        (
            put::<Task>(&mut snapshot, task("1", "Staging", &none)),
            "TASK_ADDED",
        ),
        (put::<Task>(&mut snapshot, task("1", "Staging", &none)), "-"),
        (
            put::<Task>(&mut snapshot, task("1", "Running", &none)),
            "TASK_UPDATED",
        ),
        (
            put::<Agent>(&mut snapshot, agent("a1", "Unreachable", false)),
            "AGENT_REMOVED",
        ),
        (put::<Framework>(&mut snapshot, ended), "FRAMEWORK_REMOVED"),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(kind(event), wanted, "change {n}");
    }
    let event = put::<Task>(&mut snapshot, task("1", "Failed", &none)).unwrap();
    let update = &event["task_updated"];
    assert_eq!(update["framework_id"]["value"], "spark");
    assert_eq!(
        (&update["state"], &update["status"]["state"]),
        (&json!("TASK_FAILED"), &json!("TASK_FAILED"))
    );
    for format in [MesosWireFormat::Json, MesosWireFormat::Protobuf] {
        let bytes = wire::encode(MesosMessageType::MasterEvent, format, &event);
        let back = wire::decode(MesosMessageType::MasterEvent, format, &bytes).unwrap();
        assert_eq!(back["task_updated"]["status"]["task_id"]["value"], "1");
    }
}
