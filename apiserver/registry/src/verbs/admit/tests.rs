//! Checks the chain's resources and errors, and counts how often an object is decoded on its way through it.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_manifests::kinds::TaskSpec;
use stoa_objects::body::{BodyMediaType, ParsedBody};
use stoa_objects::keys;
use stoa_objects::managed::field_manager::FieldManager;
use stoa_objects::params::Params;
use stoa_objects::user::{MASTERS, User};
use stoa_store::MemoryStore;

use super::fixture::{AdmissionFixture, object};
use super::{CHAIN, REINVOKED};
use crate::authorize::Authorizer;
use crate::draft::DraftObject;
use crate::kinds;
use crate::kinds::pod::pair::task_key;
use crate::staged_txn::StagedTxn;
use crate::testing::{self, REGISTRY};
use crate::verbs::{self, paired};
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// Plans the creation of a Pod, and then these patches of it. Returns the Pod and its Task.
fn create_pod(patches: &[Value]) -> [Arc<Value>; 2] {
    let (user, params) = (User::new("ann", MASTERS), Params::default());
    let mut context = WriteContext {
        field_manager: FieldManager::for_request(&user, &params),
        ..WriteContext::new(
            &user,
            Authorizer::open(),
            &REGISTRY,
            Timestamp::UNIX_EPOCH,
            1,
        )
    };
    let mut staged = StagedTxn::new(MemoryStore::default().view().clone());
    staged.put(&keys::object("", "namespaces", None, "n"), json!({}));
    let pod = json!({"spec": {"containers": [{"name": "c", "image": "first"}]}});
    let mut write = ObjectWrite {
        action: WriteAction::Create,
        ..ObjectWrite::deletion(testing::resource("Pod"), Some("n"), "p")
    };
    testing::take_counted();
    for body in [&pod].into_iter().chain(patches) {
        write.input = ParsedBody::from_value(body.clone());
        verbs::run(&mut staged, &write, &mut context).unwrap();
        write.action = WriteAction::Patch(BodyMediaType::StrategicMerge);
    }
    paired::complete(&mut staged, &mut context, Vec::new()).unwrap();
    [write.key(), task_key("n", "p")].map(|key| staged.read(&key).unwrap())
}

#[test]
fn a_new_pod_is_decoded_once_and_its_task_spec_is_built_once() {
    let once = create_pod(&[]);
    assert_eq!(testing::take_counted(), ["Pod", "TaskSpec"]);
    assert!(once[0]["metadata"]["managedFields"].is_array());
    // A second write drops the decoded forms, so both objects are derived from the JSON.
    assert_eq!(once, create_pod(&[json!({})]));
}

#[test]
fn the_task_follows_a_later_write_in_the_same_transaction() {
    let patch = json!({"spec": {"containers": [{"name": "c", "image": "second"}]}});
    for object in create_pod(&[patch]) {
        assert_eq!(object["spec"]["containers"][0]["image"], "second");
    }
}

#[test]
fn plugins_and_strategies_name_served_resources() {
    let admitted = CHAIN
        .iter()
        .chain(REINVOKED)
        .flat_map(|step| step.resources);
    for (group, plural) in admitted.chain(kinds::STRATEGIES.iter().map(|one| &one.resource)) {
        assert!(
            REGISTRY.by_plural(group, plural).is_some(),
            "{plural}.{group}"
        );
    }
}

#[test]
fn a_status_has_valid_addresses_and_names() {
    let mut fixture = AdmissionFixture::new();
    fixture
        .create(&object(
            "Pod",
            json!({"containers": [{"name": "c", "image": "i"}]}),
        ))
        .unwrap();
    let mut write = |status| {
        fixture.patch(
            "status",
            &json!({"kind": "Pod", "metadata": {"name": "x"}, "status": status}),
        )
    };
    for (status, path) in [
        (json!({"podIP": "bad"}), "status.podIP"),
        (json!({"qosClass": "Guaranteed"}), "status.qosClass"),
        (json!({"hostIPs": [{"ip": "10.0.0"}]}), "status.hostIPs[0]"),
        (
            json!({"nominatedNodeName": "B_ad"}),
            "status.nominatedNodeName",
        ),
        (
            json!({"conditions": [{"type": "bad type!", "status": "True"}]}),
            "status.conditions[0].type",
        ),
    ] {
        let message = write(status).unwrap_err();
        assert!(
            message.contains(&format!("{path}: Invalid value")),
            "{message}"
        );
    }
    write(json!({"podIP": "10.0.0.2", "conditions": [{"type": "example.com/gate", "status": "True"}]})).unwrap();
}

#[test]
fn the_error_for_an_immutable_field_names_it() {
    let mut fixture = AdmissionFixture::new();
    let task =
        json!({"framework": "x", "command": ["true"], "resources": {"cpus": 1, "mem": "16Mi"}});
    for (kind, spec, field) in [
        ("Framework", json!({"pool": "default"}), "pool"),
        ("Task", task, "framework"),
    ] {
        fixture.create(&object(kind, spec)).unwrap();
        let error = fixture
            .patch("", &object(kind, json!({field: "other"})))
            .unwrap_err();
        let expected = format!("is invalid: spec.{field}: Invalid value: {field} is immutable");
        assert!(error.contains(&expected), "{error}");
    }
}

#[test]
fn every_rule_on_the_spec_of_a_stoa_kind_has_a_field_path() {
    for definition in stoa_manifests::kinds::definitions() {
        for version in definition.spec.versions {
            let schema = version.schema.unwrap().open_api_v3_schema.unwrap();
            for rule in schema.x_kubernetes_validations.unwrap_or_default() {
                // A path must be in the schema, which does not describe the metadata.
                let is_about_metadata = rule.rule.starts_with("self.metadata.");
                assert!(
                    rule.field_path.is_some() || is_about_metadata,
                    "{}",
                    rule.rule
                );
            }
        }
    }
}

#[test]
fn the_plugins_share_one_decoded_spec_of_a_task() {
    let mut fixture = AdmissionFixture::new();
    fixture.enforce_baseline("");
    let spec = json!({
        "framework": "f", "image": "app", "network": {"mode": "Bridge"}, "maxRunTime": "1h",
        "resources": {"cpus": 1, "mem": "16Mi"},
    });
    testing::take_counted();
    fixture.create(&object("Task", spec)).unwrap();
    assert_eq!(testing::take_counted(), [std::any::type_name::<TaskSpec>()]);

    let labels = json!({"kind": "Task", "metadata": {"name": "x", "labels": {"a": "b"}}});
    fixture.patch("", &labels).unwrap();
    assert!(testing::take_counted().is_empty());
}

#[test]
fn a_level_may_allow_local_images_to_those_who_have_the_permission() {
    let task = object("Task", json!({"framework": "f", "image": "oci:/app:1"}));
    let mut fixture = AdmissionFixture::new();
    fixture.enforce_baseline("");
    assert!(fixture.create(&task).unwrap_err().contains("violates"));

    let metadata = json!({"name": "n", "annotations": {"stoa.dev/local-images": "true"}});
    let namespace = json!({"kind": "Namespace", "metadata": metadata});
    fixture.patch("", &namespace).unwrap();
    fixture.clone().create(&task).unwrap();

    fixture.user = User::new("bob", "users");
    fixture.authorizer = Authorizer::with_roles(Arc::default());
    assert!(fixture.create(&task).unwrap_err().contains("hostpaths"));
}

#[test]
fn the_decoded_spec_follows_the_json_which_keeps_unknown_fields() {
    let mut task =
        DraftObject::from(json!({"spec": {"priority": 1, "resources": {}, "newer": true}}));
    assert_eq!(task.spec::<TaskSpec>().unwrap().priority, 1);
    task.json_mut()["spec"]["priority"] = 2.into();
    assert_eq!(task.spec::<TaskSpec>().unwrap().priority, 2);
    assert_eq!(task.into_json()["spec"]["newer"], true);
}

#[test]
fn a_spec_that_matches_the_schema_but_not_the_type_is_rejected() {
    let spec = json!({
        "framework": "f", "command": ["true"], "priority": 2.0,
        "resources": {"cpus": 1, "mem": "16Mi"},
    });
    let error = AdmissionFixture::new()
        .create(&object("Task", spec))
        .unwrap_err();
    assert!(
        error.contains("spec: Invalid value: invalid type: floating point"),
        "{error}"
    );
}
