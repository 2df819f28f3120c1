//! A small fixture cluster for the operator API tests.

mod calls;

mod changes;

mod pages;

use serde_json::{Value, json};
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};

use super::master_details::MasterDetails;
use super::read::{self, OperatorView};
use super::snapshot::{OperatorSnapshot, SnapshotKind, key};
use super::visibility::CallerVisibility;
use super::writer::ResponseWriter;

/// Stores an object and returns the event for subscribers.
fn put<K: SnapshotKind>(snapshot: &mut OperatorSnapshot, object: Value) -> Option<Value> {
    let object: K = serde_json::from_value(object).unwrap();
    snapshot.put::<K>(&key(object.meta()), object.into_cached(), true)
}

fn object(kind: &str, namespace: &str, name: &str, spec: &Value, status: &Value) -> Value {
    let mut object = json!({
        "apiVersion": "stoa.dev/v1", "kind": kind, "spec": spec, "status": status,
        "metadata": {"name": name, "uid": name, "creationTimestamp": "2026-01-01T00:00:00Z"},
    });
    if !namespace.is_empty() {
        object["metadata"]["namespace"] = namespace.into();
    }
    object
}

fn agent(name: &str, phase: &str, cordoned: bool) -> Value {
    let spec = json!({"unschedulable": cordoned, "attributes": {"rack": "r1"}});
    let status = json!({
        "phase": phase, "address": "10.0.0.5:7000",
        "allocatable": {"cpus": "4", "mem": "8Gi", "ports": "31000-31009"},
    });
    object("Agent", "", name, &spec, &status)
}

/// A task of the framework `spark`.
fn task(id: &str, state: &str, updates: &Value) -> Value {
    let info = json!({
        "name": "Task of Spark", "task_id": {"value": id}, "agent_id": {"value": "a1"},
        "executor": {"executor_id": {"value": "E"}},
        "labels": {"labels": [{"key": "k", "value": "v"}]},
        "discovery": {"visibility": "CLUSTER", "name": "web"},
    });
    let spec = json!({
        "framework": "spark", "agent": "a1", "executor": "spark.e", "mesos": {"task": info},
        "resources": {"cpus": "1", "mem": "64Mi", "ports": "31000-31001"},
    });
    let status = json!({
        "state": state, "agent": "a1", "startedAt": "2026-01-01T00:00:01.000000Z", "updates": updates,
    });
    object("Task", "eng", &format!("spark.{id}"), &spec, &status)
}

fn spark(connected: bool) -> Value {
    let spec = json!({
        "pool": "eng.batch", "scheduler": "External",
        "mesos": {"user": "root", "name": "Spark", "role": "eng/batch", "failover_timeout": 60.0,
            "webui_url": "http://h:4040"},
    });
    let status = json!({"connection": {"stream": "s", "connected": connected}});
    object("Framework", "eng", "spark", &spec, &status)
}

/// Two agents, a Mesos framework with tasks and an executor, a native framework, an offer and a
/// reservation.
fn cluster() -> OperatorSnapshot {
    use stoa_manifests::kinds::{Agent, Framework, Offer, Reservation, ResourcePool, Task};
    let mut snapshot = OperatorSnapshot::default();
    let empty = json!({});
    put::<Agent>(&mut snapshot, agent("a1", "Ready", false));
    put::<Agent>(&mut snapshot, agent("a2", "Unreachable", false));
    let quota = json!({"guarantees": {"cpus": "1"}, "limits": {"cpus": "2", "gpus": "0"}});
    let pool = json!({"weight": 2.0, "quota": quota});
    put::<ResourcePool>(
        &mut snapshot,
        object("ResourcePool", "", "eng", &pool, &empty),
    );
    put::<Framework>(&mut snapshot, spark(true));
    let own = json!({"pool": "default"});
    put::<Framework>(
        &mut snapshot,
        object("Framework", "eng", "own", &own, &empty),
    );
    let update = json!([{"state": "TASK_FINISHED", "uuid": "QUJDREVGR0hJSktMTU5PUA=="}]);
    put::<Task>(&mut snapshot, task("1", "Running", &json!([])));
    put::<Task>(&mut snapshot, task("2", "Finished", &update));
    put::<Task>(&mut snapshot, task("3", "Finished", &json!([])));
    put::<Task>(&mut snapshot, task("4", "Pending", &json!([])));
    let executor = json!({
        "executor_id": {"value": "E"}, "framework_id": {"value": "spark"}, "name": "Executor",
        "type": "CUSTOM", "command": {"value": "run", "shell": true}, "data": "aGVsbG8=",
    });
    let spec = json!({
        "framework": "spark", "agent": "a1", "command": ["run"], "mesos": {"executor": executor},
        "resources": {"cpus": "0.5"},
    });
    let status = json!({"state": "Running", "agent": "a1"});
    put::<Task>(
        &mut snapshot,
        object("Task", "eng", "spark.e", &spec, &status),
    );
    let own =
        json!({"framework": "own", "agent": "a1", "command": ["true"], "resources": {"cpus": "1"}});
    let mut own = object("Task", "eng", "own.1", &own, &status);
    own["metadata"]["labels"] = json!({"app": "x"});
    put::<Task>(&mut snapshot, own);
    let offer = json!({
        "framework": "spark", "pool": "eng.batch", "agent": "a1", "resources": {"cpus": "0.5"},
    });
    put::<Offer>(&mut snapshot, object("Offer", "eng", "o1", &offer, &empty));
    let held = json!({"pool": "eng", "resources": {"mem": "1Gi"}});
    let bound = json!({"phase": "Bound", "bound": 1, "agents": ["a1"]});
    put::<Reservation>(
        &mut snapshot,
        object("Reservation", "eng", "r", &held, &bound),
    );
    snapshot
}

fn details() -> MasterDetails {
    let address = std::net::Ipv4Addr::LOCALHOST;
    MasterDetails {
        info: crate::scheduler::events::master_info("m1", "127.0.0.1", address, 5_050).into(),
        server: "s1".to_owned(),
        started: "2026-01-01T00:00:00Z".parse().unwrap(),
        now: "2026-01-01T00:01:00Z".parse().unwrap(),
        subscribers: 0,
        counters: super::MessageCounters::default(),
    }
}

/// Renders `GET_STATE` in this format and decodes it again.
fn state(snapshot: &OperatorSnapshot, format: MesosWireFormat) -> Value {
    let mut writer = ResponseWriter::new(MesosMessageType::MasterResponse, format);
    writer.field("type", &"GET_STATE".into());
    read::state(&OperatorView::new(snapshot), &mut writer);
    wire::decode(MesosMessageType::MasterResponse, format, &writer.finish()).unwrap()
}
