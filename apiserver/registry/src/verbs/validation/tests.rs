//! Validation ratcheting: what can be done with a stored object that validation refuses.

use serde_json::{Value, json};
use stoa_objects::metadata;
use stoa_objects::user::User;

use crate::testing::resource;
use crate::verbs;
use crate::verbs::admit::fixture::{AdmissionFixture, object, object_write};
use crate::write::{ObjectWrite, WriteAction};

const FINALIZER: &str = "example.com/keep";

/// Creates a valid object with a finalizer, and merges `fault` into it in the store.
fn stored_with(valid: &Value, fault: &Value) -> AdmissionFixture {
    let mut fixture = AdmissionFixture::new();
    let mut valid = valid.clone();
    metadata::ensure_finalizer(&mut valid, FINALIZER);
    fixture.create(&valid).unwrap();
    let refused = fixture.patch("", &patch_of(&valid, fault));
    assert_invalid(refused);

    let key = object_write(WriteAction::Create, "", &valid).key();
    let planned = fixture.plan(|staged, _| {
        let mut stored = Value::clone(&staged.read(&key).unwrap());
        json_patch::merge(&mut stored, fault);
        staged.put(&key, stored);
        Ok(Vec::new())
    });
    planned.unwrap();
    fixture
}

fn patch_of(object: &Value, change: &Value) -> Value {
    let mut patch = json!({"kind": object["kind"], "metadata": {"name": "x"}});
    for (part, fields) in change.as_object().unwrap() {
        // A merge would drop the nulls, which the patch must keep.
        for (name, value) in fields.as_object().unwrap() {
            patch[part][name] = value.clone();
        }
    }
    patch
}

#[track_caller]
fn assert_invalid(result: Result<Vec<String>, String>) -> String {
    let message = result.unwrap_err();
    assert!(message.contains("is invalid"), "{message}");
    message
}

fn task() -> Value {
    object("Task", json!({"framework": "f", "command": ["id"]}))
}

fn spread(max_skew: i32) -> Value {
    let rule =
        json!({"maxSkew": max_skew, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"});
    json!({"spec": {"topologySpreadConstraints": [rule]}})
}

#[test]
fn an_invalid_object_can_be_labelled_and_deleted() {
    let lease = object("Lease", json!({"leaseDurationSeconds": 5}));
    let budget = object("PodDisruptionBudget", json!({"minAvailable": 1}));
    for (valid, fault) in [
        (task(), spread(0)),
        (task(), json!({"metadata": {"labels": {"a b": "c"}}})),
        (task(), json!({"spec": {"priority": "high"}})),
        (lease, json!({"spec": {"leaseDurationSeconds": -1}})),
        (budget, json!({"spec": {"minAvailable": "200%"}})),
    ] {
        let mut fixture = stored_with(&valid, &fault);
        let label = json!({"metadata": {"labels": {"team": "a"}}});
        fixture.patch("", &patch_of(&valid, &label)).unwrap();

        let kind = valid["kind"].as_str().unwrap();
        let deletion = ObjectWrite::deletion(resource(kind), Some("n"), "x");
        let deleted =
            fixture.plan(|staged, context| Ok(verbs::run(staged, &deletion, context)?.warnings));
        deleted.unwrap();
        assert_eq!(fixture.list(kind).len(), 1, "{fault}");

        let release = json!({"metadata": {"finalizers": null}});
        fixture.patch("", &patch_of(&valid, &release)).unwrap();
        assert!(fixture.list(kind).is_empty(), "{fault}");
    }
}

#[test]
fn an_invalid_task_takes_status_writes_and_can_be_killed() {
    let mut fixture = stored_with(&task(), &spread(0));
    let kill = json!({"spec": {"killed": true}});
    fixture.patch("", &patch_of(&task(), &kill)).unwrap();

    fixture.user = User::controllers();
    let report = json!({"status": {"state": "Killed"}});
    fixture
        .patch("status", &patch_of(&task(), &report))
        .unwrap();
    assert_eq!(fixture.list("Task")[0]["status"]["state"], "Killed");
}

#[test]
fn a_stored_error_excuses_no_other() {
    let mut fixture = stored_with(&task(), &spread(0));
    for (change, field) in [
        (json!({"spec": {"maxRunTime": "soon"}}), "spec.maxRunTime"),
        (json!({"spec": {"framework": "g"}}), "spec.framework"),
    ] {
        let message = assert_invalid(fixture.patch("", &patch_of(&task(), &change)));
        assert!(
            message.contains(field) && !message.contains("maxSkew"),
            "{message}"
        );
    }

    fixture.patch("", &patch_of(&task(), &spread(1))).unwrap();
    assert_invalid(fixture.patch("", &patch_of(&task(), &spread(0))));
}

#[test]
fn a_definition_may_keep_a_pattern_that_is_refused() {
    let resource = resource("CustomResourceDefinition");
    let mut stored = serde_json::to_value(&stoa_manifests::kinds::definitions()[0]).unwrap();
    stored["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"] =
        json!({"type": "object", "properties": {"a": {"type": "string", "pattern": "(?=a)"}}});
    let refuses_pattern = |old| {
        let causes = super::new_causes(resource, &stored.clone().into(), old);
        causes.iter().any(|cause| cause.field.ends_with(".pattern"))
    };
    assert!(refuses_pattern(None) && !refuses_pattern(Some(&stored)));
}
