//! Compares the writes that replace stored text with the same writes on the whole object.

use std::sync::Arc;

use jiff::Timestamp;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use serde::Deserialize;
use serde_json::json;
use stoa_manifests::kinds::{GROUP, TaskSpec, TaskStatus};
use stoa_objects::managed::field_manager::FieldManager;
use stoa_objects::object;
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, MASTERS, User};
use stoa_store::{MemoryStore, Txn};

use super::*;
use crate::authorize::Authorizer;
use crate::testing::REGISTRY;
use crate::verbs::accept::binding;
use crate::verbs::accept::placement::TaskPlacement;
use crate::verbs::{paired, patch};
use crate::write::WriteAction;

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 123_456_000);
const TIME: &str = "2027-01-15T08:00:00.000001Z";

type Verb =
    fn(&mut StagedTxn, &ObjectWrite, &mut WriteContext<'_>) -> Result<PlannedResult, StatusError>;

const WITH_FAST_PATH: Verb =
    |staged, write, context| patch::run(staged, write, media(write), context);
const GENERAL_PATH: Verb =
    |staged, write, context| patch::run_on_whole_object(staged, write, media(write), context);
const FAST_PATH: Verb = |staged, write, context| {
    try_patch(staged, write, media(write), context)
        .ok_or_else(|| StatusError::internal("not taken"))
};

fn media(write: &ObjectWrite) -> BodyMediaType {
    if write.input.value.is_array() {
        BodyMediaType::JsonPatch
    } else {
        BodyMediaType::MergePatch
    }
}

fn write(subresource: &str, body: Value) -> ObjectWrite {
    let tasks = REGISTRY.by_plural(GROUP, "tasks").unwrap();
    ObjectWrite {
        action: WriteAction::Patch(BodyMediaType::MergePatch),
        subresource: subresource.to_owned(),
        input: ParsedBody::from_value(body),
        validation: FieldValidation::Warn,
        ..ObjectWrite::deletion(&tasks, Some("n"), "t")
    }
}

/// Returns a store with a task that has these changes.
fn store_with(changes: &[Value]) -> MemoryStore {
    let mut task = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": {"name": "t", "namespace": "n", "uid": "u", "generation": 1},
        "spec": {"framework": "f", "command": ["true"], "agent": "a1", "resources": {"cpus": "1"}},
        "status": {"state": "Staging", "attempt": 0},
    });
    changes
        .iter()
        .for_each(|change| json_patch::merge(&mut task, change));
    // Every write leaves these conditions.
    crate::kinds::task::progress::on_state_change(&mut task, &Value::Null);
    let mut store = MemoryStore::default();
    let mut staged = StagedTxn::new(store.view().clone());
    staged.put(&write("", Value::Null).key(), task);
    store.apply(0, &staged.commit(0, 0).unwrap().txn);
    store
}

/// Returns the store transaction and the warnings of some writes, or their error.
fn plan(
    store: &MemoryStore,
    user: &User,
    writes: &[ObjectWrite],
    verb: Verb,
) -> Result<(Txn, Vec<Vec<String>>), String> {
    let params = Params::default();
    let authorizer = Authorizer::with_roles(Arc::default());
    let mut context = WriteContext {
        field_manager: FieldManager::for_request(user, &params),
        ..WriteContext::new(user, authorizer, &REGISTRY, NOW, 1)
    };
    let mut staged = StagedTxn::new(store.view().clone());
    let results = writes
        .iter()
        .map(|write| verb(&mut staged, write, &mut context));
    let results = results
        .collect::<Result<_, _>>()
        .and_then(|all| paired::complete(&mut staged, &mut context, all));
    let results = results.map_err(|failure| format!("{} {}", failure.code(), failure.message()))?;
    let warnings = results.into_iter().map(|result| result.warnings).collect();
    Ok((staged.commit(0, 0).unwrap().txn, warnings))
}

fn owners(subresource: Option<&str>) -> Value {
    let fields = json!({"f:status": {"f:message": {}, "f:state": {}}});
    let mut entry = json!({
        "manager": "m", "operation": "Update", "apiVersion": "stoa.dev/v1",
        "time": "2027-01-01T00:00:00Z", "fieldsType": "FieldsV1", "fieldsV1": fields,
    });
    match subresource {
        Some(subresource) => entry["subresource"] = subresource.into(),
        None => entry["fieldsV1"] = json!({"f:spec": {"f:command": {}}}),
    }
    json!({"metadata": {"managedFields": [entry]}})
}

fn mesos_task() -> Value {
    let updates = json!([{"uuid": "first", "state": "TASK_STARTING"}, {"uuid": "second"}]);
    json!({"spec": {"mesos": {"task": {"task_id": {"value": "t"}}}}, "status": {"updates": updates}})
}

fn acknowledgement(uuid: &str) -> Value {
    json!([
        {"op": "test", "path": "/status/updates/0/uuid", "value": uuid},
        {"op": "remove", "path": "/status/updates/0"},
    ])
}

fn task_changes() -> impl Strategy<Value = Vec<Value>> {
    let all = vec![
        owners(None),
        owners(Some("status")),
        mesos_task(),
        json!({"metadata": {"labels": {"uid": "x"}, "annotations": {"a": "\"é\n"}}}),
        json!({"metadata": {"finalizers": ["example.com/f"]}}),
        json!({"metadata": {"deletionTimestamp": "2027-01-01T00:00:00Z"}}),
        json!({"spec": {"restartPolicy": "OnFailure", "bid": 0.1, "pool": "old", "reservation": "n/r"}}),
        json!({"spec": {"agent": "a2"}}),
        json!({"status": {"queuedAt": TIME, "message": "m", "process": {"digest": "old", "since": 0}}}),
        json!({"status": {"state": "Running", "attempt": 2}}),
        json!({"status": {"eviction": {"reason": "Drained", "attempt": 0}}}),
    ];
    subsequence(all, 0..5)
}

fn patches() -> impl Strategy<Value = Value> {
    let states = [
        "Pending",
        "Starting",
        "Running",
        "Finished",
        "Failed",
        "Killed",
        "Unreachable",
    ];
    let parts = vec![
        json!({"status": {"source": "Agent", "startedAt": TIME, "message": null, "notEnforced": null}}),
        json!({"status": {"exitCode": 1, "message": "é\"", "finishedAt": TIME, "attempt": null}}),
        json!({"status": {"conditions": [{"type": "Ready", "status": "True", "reason": null}]}}),
        json!({"status": {"queuedAt": "2030-01-01T00:00:00.000000Z", "healthy": true}}),
        json!({"status": {"process": {"claims": {"c": {"persistentVolume": "v"}}}}}),
        json!({"status": {"unknown": 1}}),
        json!({"status": {"exitCode": "text"}}),
        json!({"status": {"exitCode": 2.0}}),
        json!({"status": null}),
        json!({"metadata": {"uid": "u", "resourceVersion": "1"}}),
        json!({"metadata": {"resourceVersion": "7"}}),
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"killed": true}}),
    ];
    let merge = (select(states.to_vec()), subsequence(parts, 0..3)).prop_map(|(state, parts)| {
        let mut patch = json!({"status": {"state": state}});
        // Not a merge, which would drop the nulls.
        for (name, value) in parts.iter().flat_map(|part| part.as_object().unwrap()) {
            match (patch[name].as_object_mut(), value.as_object()) {
                (Some(fields), Some(more)) => fields.extend(more.clone()),
                _ => patch[name] = value.clone(),
            }
        }
        patch
    });
    let operations = vec![
        acknowledgement("first"),
        acknowledgement("second"),
        json!([{"op": "copy", "from": "/spec/framework", "path": "/status/message"}]),
        json!([{"op": "test", "path": "/spec/agent", "value": "a1"}]),
    ];
    prop_oneof![4 => merge, 1 => select(operations)]
}

fn users() -> Vec<User> {
    vec![
        User::controllers(),
        User::new("stoa:agent:a1", AGENTS),
        User::new("admin", MASTERS),
        User::new("ann", "users"),
    ]
}

#[test]
fn reports_and_acknowledgements_take_the_fast_path() {
    let store = store_with(&[owners(None), mesos_task()]);
    let report = json!({"metadata": {"uid": "u", "resourceVersion": "1"}, "status": {"state": "Running", "reason": null}});
    let writes = [report, acknowledgement("first")].map(|body| write("status", body));
    for user in users() {
        let planned = plan(&store, &user, &writes, FAST_PATH);
        assert_eq!(planned.map(|(txn, _)| txn.ops.len()), Ok(1), "{user:?}");
    }
}

fn pod_key() -> bytes::Bytes {
    stoa_objects::keys::object("", "pods", Some("n"), "t")
}

/// Commits a write unless it is rejected. Returns the stored Pod and Task, after checking that each
/// has the bytes of its JSON tree.
fn commit(store: &mut MemoryStore, write: ObjectWrite, verb: Verb) -> [Option<Value>; 2] {
    if let Ok((txn, _)) = plan(store, &User::controllers(), &[write], verb) {
        store.apply(0, &txn);
    }
    [pod_key(), self::write("", Value::Null).key()].map(|key| {
        let item = store.view().get(&key)?;
        let decoded = object::decode(&item);
        assert_eq!(object::encode(&decoded), item.value);
        Some(decoded)
    })
}

/// Returns a store with a bound Pod that has these changes.
fn store_with_pod(changes: &[Value], is_deleted: bool) -> MemoryStore {
    let mut pod = json!({
        "metadata": {"name": "t", "annotations": {"a": "\"é"}},
        "spec": {"containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}}]},
    });
    changes
        .iter()
        .for_each(|change| json_patch::merge(&mut pod, change));
    let create = |plural, name: &str, body| {
        let resource = REGISTRY.by_plural("", plural).unwrap();
        ObjectWrite {
            action: WriteAction::Create,
            input: ParsedBody::from_value(body),
            ..ObjectWrite::deletion(&resource, resource.namespaced.then_some("n"), name)
        }
    };
    let (mut store, run): (_, Verb) = (MemoryStore::default(), |staged, write, context| {
        crate::verbs::run(staged, write, context)
    });
    commit(&mut store, create("namespaces", "n", json!({})), run);
    commit(&mut store, create("pods", "t", pod), run);
    let [bound, _] = commit(
        &mut store,
        write("binding", json!({"agent": "a1"})),
        binding::bind,
    );
    assert_eq!(bound.unwrap()["spec"]["nodeName"], "a1");
    if is_deleted {
        let pods = REGISTRY.by_plural("", "pods").unwrap();
        commit(
            &mut store,
            ObjectWrite::deletion(&pods, Some("n"), "t"),
            run,
        );
    }
    store
}

fn pod_changes() -> impl Strategy<Value = Vec<Value>> {
    let term = json!({"topologyKey": "zone", "labelSelector": {}});
    let all = vec![
        json!({"metadata": {"finalizers": ["example.com/f"]}}),
        json!({"spec": {"initContainers": [{"name": "i", "image": "i"}]}}),
        json!({"spec": {"readinessGates": [{"conditionType": "example.com/gate"}]}}),
        json!({"spec": {"hostNetwork": true, "restartPolicy": "Never"}}),
        json!({"spec": {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}}),
    ];
    subsequence(all, 0..4)
}

fn pod_reports() -> impl Strategy<Value = Value> {
    let report = |state, ready, container| {
        let container = json!({"name": "c", "image": "i", "imageID": "", "restartCount": 0, "ready": ready, "state": container});
        json!({"status": {"state": state, "address": "10.0.0.2", "containers": [container]}})
    };
    select(vec![
        report("Running", true, json!({"running": {}})),
        report(
            "Running",
            false,
            json!({"waiting": {"reason": "CrashLoopBackOff"}}),
        ),
        report("Finished", false, json!({"terminated": {"exitCode": 0}})),
        report("Killed", false, json!({"terminated": {"exitCode": 143}})),
        json!({"status": {"state": "Unreachable"}}),
        json!({"status": {"eviction": {"reason": "Drained", "attempt": 0}}}),
    ])
}

proptest! {
    #[test]
    fn a_pod_follows_its_task_as_if_both_were_decoded_whole(
        changes in pod_changes(),
        is_deleted: bool,
        reports in prop::collection::vec(pod_reports(), 1..4),
    ) {
        // A Pod that is written is decoded whole.
        let with_whole_pod: Verb = |staged, write, context| {
            let result = GENERAL_PATH(staged, write, context)?;
            let pod = staged.read(&pod_key()).unwrap();
            staged.put(&pod_key(), Value::clone(&pod));
            Ok(result)
        };
        let [mut fast, mut whole] = [(); 2].map(|()| store_with_pod(&changes, is_deleted));
        for report in reports {
            let followed = commit(&mut fast, write("status", report.clone()), FAST_PATH);
            prop_assert_eq!(followed, commit(&mut whole, write("status", report.clone()), with_whole_pod));
            if report["status"]["state"] == "Finished" || report["status"]["state"] == "Killed" {
                break;
            }
        }
    }

    #[test]
    fn a_deletion_reaches_the_task_as_if_both_were_decoded_whole(
        changes in pod_changes(),
        reports in prop::collection::vec(pod_reports(), 0..3),
        grace_s in prop::option::of(0..3_i64),
    ) {
        let verbs: [Verb; 2] = [crate::verbs::run, |staged, write, context| {
            let result = crate::verbs::run(staged, write, context);
            staged.decoded_mut(&pod_key()).starts_deletion = false;
            result
        }];
        let [fast, whole] = verbs.map(|verb| {
            let mut store = store_with_pod(&changes, false);
            for report in &reports {
                commit(&mut store, write("status", report.clone()), GENERAL_PATH);
            }
            let options = crate::write::Options { grace_period_seconds: grace_s, ..Default::default() };
            let pods = REGISTRY.by_plural("", "pods").unwrap();
            let deletion = ObjectWrite::deletion(&pods, Some("n"), "t");
            commit(&mut store, ObjectWrite { action: WriteAction::Delete(options), ..deletion }, verb)
        });
        prop_assert_eq!(fast, whole);
    }
}

#[test]
fn a_write_trims_the_updates_that_the_framework_has_acknowledged() {
    for (revision, left) in [(0, 4), (1, 2)] {
        let mut store = store_with(&[mesos_task()]);
        let mut staged = StagedTxn::new(store.view().clone());
        let status = json!({"acknowledgedRevision": revision});
        let key = stoa_objects::keys::object(GROUP, "frameworks", Some("n"), "f");
        staged.put(&key, json!({"metadata": {"name": "f"}, "status": status}));
        store.apply(0, &staged.commit(0, 0).unwrap().txn);
        // The second write must keep the update of the first.
        let writes =
            ["Running", "Finished"].map(|it| write("status", json!({"status": {"state": it}})));
        for verb in [FAST_PATH, GENERAL_PATH] {
            let mut store = store.clone();
            store.apply(
                0,
                &plan(&store, &User::controllers(), &writes, verb).unwrap().0,
            );
            let task = object::decode(&store.view().get(&writes[0].key()).unwrap());
            assert_eq!(task["status"]["updates"].as_array().unwrap().len(), left);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn status_patches_store_the_bytes_of_the_general_path(
        changes in task_changes(),
        user in select(users()),
        patches in prop::collection::vec(patches(), 1..3),
    ) {
        let store = store_with(&changes);
        let writes: Vec<_> = patches.into_iter().map(|body| write("status", body)).collect();
        prop_assert_eq!(plan(&store, &user, &writes, WITH_FAST_PATH), plan(&store, &user, &writes, GENERAL_PATH));
    }

    #[test]
    fn bindings_store_the_bytes_of_a_placement_of_the_whole_task(mut changes in task_changes(), has_pool: bool) {
        changes.push(json!({"metadata": {"deletionTimestamp": null}, "status": {"state": "Pending"}}));
        let (store, pool) = (store_with(&changes), has_pool.then(|| json!("p")));
        let writes = [write("binding", json!({"agent": "a3", "pool": pool}))];
        let on_whole_task: Verb = |staged, write, _| {
            let task = object::decode(&staged.view().get(&write.key()).unwrap());
            let spec = TaskSpec::deserialize(&task["spec"]).unwrap();
            let before = TaskStatus::deserialize(&task["status"]).unwrap();
            let requested = spec.resources.exact().unwrap();
            let taken = stoa_manifests::ports::allocate(&spec, requested.clone(), &requested, &Default::default());
            let placement = TaskPlacement {
                is_revocable: false,
                terms: &stoa_manifests::kinds::RunTerms::default(),
                agent: "a3",
                reserved: &Default::default(),
                reservation: None,
                pool: write.input.value["pool"].as_str(),
                reason: "Scheduled",
                allocation: &taken.unwrap(),
            };
            staged.put(&write.key(), placement.bind(task, &spec, &before, NOW));
            Ok(PlannedResult::stored(write, 200, write.key(), Vec::new()))
        };
        let [bound, expected] = [binding::bind, on_whole_task].map(|verb| plan(&store, &User::controllers(), &writes, verb));
        prop_assert_eq!(bound.unwrap(), expected.unwrap());
    }
}
