//! Large calls fit the budget of values.

use serde_json::json;
use stoa_manifests::value_budget::count_json;

use super::*;

const CALL: MesosMessageType = MesosMessageType::SchedulerCall;

fn reconcile(task: &Value, tasks: usize) -> Value {
    json!({"type": "RECONCILE", "reconcile": {"tasks": vec![task; tasks]}})
}

/// The sizes are those that `docs/mesos/migrating.md` states.
#[test]
fn the_largest_documented_calls_fit() {
    let id = json!({"value": "123456"});
    let cpus = json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}});
    let task = json!({
        "name": "t", "task_id": id, "agent_id": id, "resources": [cpus], "command": {"value": "id"},
    });
    let launch = json!({"type": "LAUNCH", "launch": {"task_infos": vec![task; 100]}});
    for (times, sample) in [
        (
            350,
            json!({"type": "ACCEPT", "accept": {"operations": [launch]}}),
        ),
        (1_150, reconcile(&json!({"task_id": id}), 100)),
    ] {
        let bytes = encode(CALL, MesosWireFormat::Protobuf, &sample).len();
        let values = count_json(sample.to_string().as_bytes());
        assert!(times * values <= CALL.values_max(times * bytes), "{sample}");
    }
    assert_eq!(CALL.values_max(usize::MAX), SCHEDULER_CALL_VALUES_MAX);
}

#[test]
fn a_long_call_is_decoded_beyond_the_budget_of_a_transaction() {
    let call = reconcile(
        &json!({"task_id": {"value": "123456"}}),
        BATCH_VALUES_MAX / 10,
    );
    for format in [MesosWireFormat::Json, MesosWireFormat::Protobuf] {
        assert!(decode(CALL, format, &encode(CALL, format, &call)).unwrap() == call);
    }
}
