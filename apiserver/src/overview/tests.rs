//! Tests the sums of the overview.

use serde_json::{Value, json};
use stoa_objects::{keys, object};
use stoa_store::KvItem;

use super::agents::{AgentChanges, AgentIndex, AgentTile};
use super::pools::PoolIndex;
use super::tasks::TaskSums;
use crate::object_index::ObjectIndex;

/// Writes an object, or deletes it if it is null.
fn set(index: &mut impl ObjectIndex, name: &str, mut object: Value) -> Option<KvItem> {
    let key = keys::object("stoa.dev", "xs", Some("a"), name);
    let item = (!object.is_null()).then(|| {
        object["metadata"]["name"] = name.into();
        KvItem {
            key: key.clone(),
            value: object::encode(&object),
            create_revision: 1,
            mod_revision: 1,
            version: 1,
        }
    });
    index.set(&key, item.as_ref());
    item
}

fn agent(spec: &Value) -> Value {
    let allocatable = json!({"cpus": "8", "mem": "16Gi", "gpus": 2, "ports": "80-90"});
    json!({"spec": spec, "status": {"phase": "Ready", "allocatable": allocatable}})
}

fn bound_task(state: &str) -> Value {
    let resources = json!({"cpu": "500m", "memory": "1Gi", "gpus": 1});
    json!({"spec": {"agent": "a1", "resources": resources}, "status": {"state": state}})
}

#[test]
fn tiles_follow_agents_and_their_active_tasks() {
    let (mut agents, mut sums) = (AgentIndex::default(), TaskSums::default());
    let mut sent: Vec<AgentTile> = Vec::new();
    let mut changes = |agents: &AgentIndex, sums: &TaskSums| {
        let mut tiles = agents.tiles();
        tiles.iter_mut().for_each(|tile| tile.set_load(sums));
        let before = std::mem::replace(&mut sent, tiles);
        serde_json::to_string(&AgentChanges::between(&before, &sent)).unwrap()
    };
    for name in ["a0", "a1", "a2"] {
        set(&mut agents, name, agent(&json!({})));
    }
    assert_eq!(changes(&agents, &sums).matches("Ready").count(), 3);

    let mut resized = bound_task("Staging");
    resized["status"]["process"] = json!({"resources": {"cpus": "2"}});
    set(&mut sums, "resized", resized);
    set(&mut sums, "x", bound_task("Running"));
    set(&mut sums, "ended", bound_task("Finished"));
    let expected = r#"{"changed":[["a1","Ready",2,2.5,8.0,1024,16384,1,2]],"removed":[]}"#;
    assert_eq!(changes(&agents, &sums), expected);

    set(&mut sums, "resized", Value::Null);
    set(&mut sums, "x", bound_task("Finished"));
    set(
        &mut agents,
        "a1",
        agent(&json!({"unschedulable": true, "drain": {}})),
    );
    set(&mut agents, "a0", Value::Null);
    set(&mut agents, "a2", Value::Null);
    let expected = r#"{"changed":[["a1","Draining",0,0.0,8.0,0,16384,0,2]],"removed":["a0","a2"]}"#;
    assert_eq!(changes(&agents, &sums), expected);
    assert_eq!(json!(sums.states()), json!({"Finished": 2}));
    assert_eq!(agents.total().get("cpus").floor(), 8);
}

#[test]
fn pending_tasks_are_grouped_by_reason_with_the_oldest_first() {
    let task = |second: u32, waiting: Value| {
        let created = format!("2027-01-01T00:00:{second:02}Z");
        json!({"metadata": {"creationTimestamp": created}, "status": {"waiting": waiting}})
    };
    let refusal = json!({"cause": "Insufficient", "agents": 1, "detail": "d"});
    let mut sums = TaskSums::default();
    let mut stored = Vec::from_iter(set(&mut sums, "new", task(0, Value::Null)));
    for second in [5, 4, 3, 2, 1] {
        let waiting = json!({"summary": format!("s{second}"), "refusals": [refusal]});
        stored.extend(set(&mut sums, &format!("t{second}"), task(second, waiting)));
    }
    set(&mut sums, "t1", bound_task("Running"));
    let groups = sums.waiting(|key| stored.iter().find(|item| item.key == key).cloned());
    let example = |name| json!({"namespace": "a", "name": name});
    let expected = json!([
        {"reason": "Insufficient", "count": 4, "since": "2027-01-01T00:00:02Z", "summary": "s2",
         "examples": (["t2", "t3", "t4"].map(example))},
        {"reason": "Queued", "count": 1, "since": "2027-01-01T00:00:00Z", "summary": "",
         "examples": [example("new")]},
    ]);
    assert_eq!(json!(groups), expected);
}

#[test]
fn entitlements_are_divided_by_weight_among_pools_with_tasks() {
    let mut pools = PoolIndex::default();
    let quota =
        json!({"guarantees": {"cpu": "2", "mem": "8Gi"}, "limits": {"cpus": "6", "gpus": 0}});
    for (name, weight, running) in [
        ("eng", 3, 3),
        ("eng-2", 1, 1),
        ("eng.batch", 2, 1),
        ("eng.web", 1, 1),
        ("idle", 4, 0),
    ] {
        let spec = json!({"weight": weight, "quota": (name == "idle").then_some(&quota)});
        set(
            &mut pools,
            name,
            json!({"spec": spec, "status": {"running": running}}),
        );
    }
    let mut agents = AgentIndex::default();
    set(&mut agents, "a1", agent(&json!({})));
    let shares = json!(pools.shares(agents.total()));
    let summary = |pool: &Value| {
        json!([
            pool["name"],
            pool["entitlement"],
            pool["guarantee"],
            pool["limit"]
        ])
    };
    let found: Value = shares.as_array().unwrap().iter().map(summary).collect();
    let expected = json!([
        ["eng", 0.75, 0.0, null],
        // One task of eng is its own, so its children share it with a third of weight 1.
        ["eng.batch", 0.375, 0.0, null],
        ["eng.web", 0.1875, 0.0, null],
        ["eng-2", 0.25, 0.0, null],
        ["idle", 0.5, 0.5, 0.75],
    ]);
    assert_eq!(found, expected);
}
