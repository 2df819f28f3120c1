//! CustomResourceDefinitions: served as soon as they are created, and deleted together with their
//! objects.

use serde_json::{Value, json};

use std::sync::Arc;

use stoa_objects::body::BodyMediaType;

use super::rig::{EngineFixture, json_body};
use crate::call::{EngineReply, RequestVerb, ResourceCall};
use crate::render;

fn definition(schema: Value) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "foos.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "foos", "kind": "Foo"},
            "versions": [
                {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
                 "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.n",
                                  "statusReplicasPath": ".status.n"}},
                 "additionalPrinterColumns": [{"name": "N", "type": "integer", "jsonPath": ".spec.n"}]},
                {"name": "v1beta1", "served": true, "storage": false,
                 "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}},
            ],
        },
    })
}

fn schema() -> Value {
    json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": {
            "n": {"type": "integer", "minimum": 0, "default": 3},
            "name": {"type": "string", "x-kubernetes-validations": [
                {"rule": "self == oldSelf", "message": "name is for ever"}]},
        }},
        "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    }})
}

fn foo(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Foo", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn a_kind_is_served_until_its_definition_is_deleted() {
    let fixture = EngineFixture::start().await;
    let made = fixture
        .create("customresourcedefinitions", definition(schema()))
        .await
        .unwrap();
    assert_eq!(made["status"]["conditions"][1]["type"], "Established");
    assert_eq!(made["status"]["storedVersions"], json!(["v1"]));
    assert_eq!(made["spec"]["names"]["listKind"], "FooList");
    let registry = fixture.engine.registry();
    let versions: Vec<_> = registry
        .iter()
        .filter(|d| d.kind == "Foo")
        .map(|d| d.version.clone())
        .collect();
    assert_eq!(versions, ["v1", "v1beta1"]);
    let created = fixture
        .create("foos", foo("x", json!({"name": "a", "other": 1})))
        .await
        .unwrap();
    assert_eq!(created["spec"], json!({"name": "a", "n": 3}));
    let failure = fixture
        .merge("foos", "x", "", json!({"spec": {"name": "b"}}))
        .await
        .unwrap_err();
    assert!(failure.message().contains("name is for ever"), "{failure}");
    let scaled = fixture
        .merge("foos", "x", "scale", json!({"spec": {"replicas": 5}}))
        .await
        .unwrap();
    assert_eq!(
        (&scaled["kind"], &scaled["spec"]["replicas"]),
        (&json!("Scale"), &json!(5))
    );
    assert_eq!(fixture.get("foos", "x").await.unwrap()["spec"]["n"], 5);
    let gone = fixture
        .delete("customresourcedefinitions", "foos.example.com", json!(null))
        .await
        .unwrap();
    assert_eq!(gone["kind"], "CustomResourceDefinition");
    fixture.reconcile().await;
    assert!(fixture.engine.registry().iter().all(|d| d.kind != "Foo"));
    assert_eq!(
        fixture
            .engine
            .store()
            .view()
            .prefix(b"/example.com/")
            .count(),
        0
    );
}

#[tokio::test]
async fn versions_are_views_of_one_object() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("customresourcedefinitions", definition(schema()))
        .await
        .unwrap();
    fixture
        .create("foos", foo("x", json!({"name": "a"})))
        .await
        .unwrap();
    let beta = fixture
        .engine
        .registry()
        .lookup("example.com", "v1beta1", "foos")
        .unwrap();
    let get = |call: &mut ResourceCall| {
        call.resource = Arc::clone(&beta);
        call.verb = RequestVerb::Get;
        call.name = Some("x".into());
    };
    let EngineReply::Object { object, .. } =
        fixture.call("foos", Some("default"), get).await.unwrap()
    else {
        panic!("expected an object")
    };
    let shown: Value = serde_json::from_slice(&render::object(&beta, &object)).unwrap();
    assert_eq!(shown["apiVersion"], "example.com/v1beta1");
    let patch = |call: &mut ResourceCall| {
        get(call);
        call.verb = RequestVerb::Patch;
        call.body = json_body(&json!({"spec": {"n": 8}}));
        call.body.media = BodyMediaType::MergePatch;
    };
    fixture.call("foos", Some("default"), patch).await.unwrap();
    let stored = fixture.get("foos", "x").await.unwrap();
    assert_eq!(
        (&stored["apiVersion"], &stored["spec"]["n"]),
        (&json!("example.com/v1"), &json!(8))
    );
}

#[tokio::test]
async fn deleting_a_definition_waits_for_finalizers() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("customresourcedefinitions", definition(schema()))
        .await
        .unwrap();
    let mut held = foo("x", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    fixture.create("foos", held).await.unwrap();
    let marked = fixture
        .delete("customresourcedefinitions", "foos.example.com", json!(null))
        .await
        .unwrap();
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(marked["status"]["conditions"][2]["type"], "Terminating");
    fixture.reconcile().await;
    assert_eq!(
        fixture
            .create("foos", foo("y", json!({})))
            .await
            .unwrap_err()
            .code(),
        405
    );
    fixture
        .merge("foos", "x", "", json!({"metadata": {"finalizers": null}}))
        .await
        .unwrap();
    fixture.reconcile().await;
    assert_eq!(
        fixture
            .get("customresourcedefinitions", "foos.example.com")
            .await
            .unwrap_err()
            .code(),
        404
    );
}

#[tokio::test]
async fn deleting_a_definition_leaves_no_objects() {
    let fixture = EngineFixture::start().await;
    let make = || fixture.create("customresourcedefinitions", definition(schema()));
    make().await.unwrap();
    let foos = fixture.engine.registry();
    let foos = foos.lookup("example.com", "v1", "foos").unwrap();
    // Requests that have already resolved the kind are in flight while it is deleted.
    let late = |name: String, finalizers: Value| {
        let mut object = foo(&name, json!({}));
        object["metadata"]["finalizers"] = finalizers;
        let foos = Arc::clone(&foos);
        fixture.call("tasks", Some("default"), move |call| {
            call.resource = foos;
            call.body = json_body(&object);
        })
    };
    let creates = futures::future::join_all((0..40).map(|n| late(format!("x{n}"), json!([]))));
    let ends = fixture.delete("customresourcedefinitions", "foos.example.com", json!(null));
    let (created, ended) = tokio::join!(creates, ends);
    assert!(ended.unwrap()["metadata"]["deletionTimestamp"].is_string());
    for failure in created.into_iter().filter_map(Result::err) {
        assert!([404, 405].contains(&failure.code()), "{failure}");
    }
    fixture.reconcile().await;
    let left = || {
        fixture
            .engine
            .store()
            .view()
            .prefix(b"/example.com/")
            .count()
    };
    assert_eq!(left(), 0);
    assert!(fixture.engine.registry().iter().all(|d| d.kind != "Foo"));
    assert_eq!(late("y".into(), json!([])).await.unwrap_err().code(), 404);

    // Two objects lose their finalizers at once, and the definition is not released before that.
    make().await.unwrap();
    late("a".into(), json!(["e.x/hold"])).await.unwrap();
    late("b".into(), json!(["e.x/hold"])).await.unwrap();
    let name = "foos.example.com";
    fixture
        .delete("customresourcedefinitions", name, json!(null))
        .await
        .unwrap();
    assert_eq!(late("y".into(), json!([])).await.unwrap_err().code(), 405);
    let free = || json!({"metadata": {"finalizers": null}});
    fixture
        .merge("customresourcedefinitions", name, "", free())
        .await
        .unwrap();
    fixture.reconcile().await;
    assert_eq!(left(), 2);
    let (a, b) = tokio::join!(
        fixture.merge("foos", "a", "", free()),
        fixture.merge("foos", "b", "", free())
    );
    a.unwrap();
    b.unwrap();
    fixture.reconcile().await;
    assert_eq!(left(), 0);
    assert!(fixture.engine.registry().iter().all(|d| d.kind != "Foo"));
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one table, one row for each rule")]
async fn bad_definitions_are_refused() {
    let fixture = EngineFixture::start().await;
    let with = |path: &str, value: Value| {
        let mut object = definition(schema());
        let (parent, key) = path.rsplit_once('/').unwrap();
        object.pointer_mut(parent).unwrap()[key] = value;
        object
    };
    for (object, part) in [
        (
            with("/metadata/name", json!("bars.example.com")),
            "must be spec.names.plural",
        ),
        (
            with("/spec/scope", json!("Galaxy")),
            "spec.scope: Unsupported value",
        ),
        (
            with("/spec/versions/0/storage", json!(false)),
            "exactly one version",
        ),
        (
            with("/spec/versions/1/name", json!("v1")),
            "must contain unique version names",
        ),
        (
            with("/spec/versions/0/schema", json!({})),
            "spec.versions[0].schema.openAPIV3Schema: Required value",
        ),
        (
            definition(json!({"type": "string"})),
            "must be object at the root",
        ),
        (
            definition(json!({"type": "object", "properties": {"a": {}}})),
            "must not be empty",
        ),
        (
            definition(json!({"type": "object", "x-kubernetes-validations": [{"rule": "self.("}]})),
            "spec.versions[0].schema.openAPIV3Schema.x-kubernetes-validations[0].rule: Invalid value: \
             {\"Rule\":\"self.(\",\"Message\":\"\",\"MessageExpression\":\"\",\"Reason\":null,\
             \"FieldPath\":\"\",\"OptionalOldSelf\":null}: compilation failed: ERROR: <input>:1:6: \
             Syntax error: mismatched input '(' expecting IDENTIFIER\n | self.(\n | .....^",
        ),
        (
            definition(
                json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
                "list": {"type": "array", "items": {"type": "string", "x-kubernetes-validations": [
                    {"rule": "self == oldSelf"}]}}}}}}),
            ),
            "oldSelf cannot be used on the uncorrelatable portion of the schema within \
             spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[list]",
        ),
        (
            definition(
                json!({"type": "object", "x-kubernetes-validations": [{"rule": "self.spec.x > 1"}],
                "properties": {"spec": {"type": "object"}}}),
            ),
            "compilation failed: ERROR: <input>:1:10: undefined field 'x'\n | self.spec.x > 1\n | .........^",
        ),
        (
            definition(
                json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
                "n": {"type": "integer", "default": "x"}}}}}),
            ),
            "spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[n].default: Invalid value: \"string\"",
        ),
        (
            definition(
                json!({"type": "object", "properties": {"spec": {"type": "object",
                "default": {"a": 1}}}}),
            ),
            "properties[spec].default: Invalid value: {\"a\":1}: must not have unknown fields",
        ),
        (
            with(
                "/spec/versions/0/selectableFields",
                json!([{"jsonPath": ".spec.nope"}]),
            ),
            "spec.versions[0].selectableFields[0].jsonPath: Invalid value: \".spec.nope\": is an invalid path: \
             does not refer to a valid field",
        ),
        (
            with(
                "/spec/versions/0/subresources/scale/specReplicasPath",
                json!(".status.n"),
            ),
            "spec.versions[0].subresources.scale.specReplicasPath: Invalid value: \".status.n\": should be a json \
             path under .spec",
        ),
        (
            with(
                "/spec/versions/0/additionalPrinterColumns/0/type",
                json!("int"),
            ),
            "must be one of boolean,date,integer,number,string",
        ),
        (
            with("/spec/preserveUnknownFields", json!(true)),
            "spec.preserveUnknownFields: Invalid value: true: cannot set to true",
        ),
        (
            with("/spec/conversion", json!({"strategy": "Webhook"})),
            "spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook",
        ),
    ] {
        let failure = fixture
            .create("customresourcedefinitions", object)
            .await
            .unwrap_err();
        assert_eq!(failure.code(), 422, "{part}: {failure}");
        assert!(failure.message().contains(part), "{part}: {failure}");
    }
    let ours = fixture
        .delete("customresourcedefinitions", "tasks.stoa.dev", json!(null))
        .await
        .unwrap_err();
    assert_eq!(ours.code(), 403);
}

#[tokio::test]
async fn a_definition_that_is_not_served_can_be_deleted() {
    let fixture = EngineFixture::start().await;
    let create = |definition: Value| fixture.create("customresourcedefinitions", definition);
    create(definition(schema())).await.unwrap();
    let mut second = definition(schema());
    second["metadata"]["name"] = json!("bars.example.com");
    second["spec"]["names"] = json!({"plural": "bars", "kind": "Foo"});
    let made = create(second).await.unwrap();
    assert_eq!(made["status"]["conditions"][1]["status"], "False");
    fixture
        .delete("customresourcedefinitions", "bars.example.com", json!(null))
        .await
        .unwrap();
    fixture.reconcile().await;
    let gone = fixture
        .get("customresourcedefinitions", "bars.example.com")
        .await;
    assert_eq!(gone.unwrap_err().code(), 404);
}

#[tokio::test]
async fn names_that_are_taken_are_not_served() {
    let fixture = EngineFixture::start().await;
    let create = |definition: Value| fixture.create("customresourcedefinitions", definition);
    create(definition(schema())).await.unwrap();
    let mut second = definition(schema());
    second["metadata"]["name"] = json!("bars.example.com");
    second["spec"]["names"] = json!({"plural": "bars", "kind": "Foo"});
    let made = create(second).await.unwrap();
    let conditions = &made["status"]["conditions"];
    let shown = |n: usize| {
        (
            &conditions[n]["type"],
            &conditions[n]["status"],
            &conditions[n]["reason"],
        )
    };
    assert_eq!(
        shown(0),
        (
            &json!("NamesAccepted"),
            &json!("False"),
            &json!("ListKindConflict")
        )
    );
    assert_eq!(conditions[0]["message"], "\"FooList\" is already in use");
    assert_eq!(
        shown(1),
        (
            &json!("Established"),
            &json!("False"),
            &json!("NotAccepted")
        )
    );
    assert_eq!(made["status"]["acceptedNames"]["kind"], "");
    assert!(
        fixture
            .engine
            .registry()
            .by_plural("example.com", "bars")
            .is_none()
    );
    let names =
        json!({"spec": {"names": {"kind": "Bar", "listKind": "BarList", "singular": "bar"}}});
    let healed = fixture
        .merge("customresourcedefinitions", "bars.example.com", "", names)
        .await
        .unwrap();
    assert_eq!(healed["status"]["conditions"][1]["status"], "True");
    assert!(
        fixture
            .engine
            .registry()
            .by_plural("example.com", "bars")
            .is_some()
    );
}

#[tokio::test]
async fn a_version_that_was_stored_stays_in_the_definition() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("customresourcedefinitions", definition(schema()))
        .await
        .unwrap();
    let only = json!([{"name": "v2", "served": true, "storage": true,
                       "schema": {"openAPIV3Schema": {"type": "object"}}}]);
    let failure = fixture
        .merge(
            "customresourcedefinitions",
            "foos.example.com",
            "",
            json!({"spec": {"versions": only}}),
        )
        .await
        .unwrap_err();
    let text = "status.storedVersions[0]: Invalid value: \"v1\": missing from spec.versions; v1 was previously \
                a storage version";
    assert!(failure.message().contains(text), "{failure}");
}

#[tokio::test]
async fn rules_are_evaluated_unless_their_inputs_may_be_missing() {
    let fixture = EngineFixture::start().await;
    let schema = json!({"type": "object", "properties": {"spec": {
        "type": "object", "required": ["n"],
        "x-kubernetes-validations": [{"rule": "self.n < 5", "message": "too many"}],
        "properties": {"n": {"type": "integer"}, "name": {"type": "string", "minLength": 2}}}}});
    fixture
        .create("customresourcedefinitions", definition(schema))
        .await
        .unwrap();
    let unchecked =
        "<root>: Invalid value: \"null\": some validation rules were not checked because";
    let rule = "spec: Invalid value: too many";
    for (spec, said, unsaid) in [
        (json!({"n": "x"}), unchecked, rule),
        (json!({}), unchecked, rule),
        (json!({"n": 9, "name": "a"}), rule, unchecked),
    ] {
        let failure = fixture.create("foos", foo("x", spec)).await.unwrap_err();
        let text = failure.message();
        assert!(text.contains(said) && !text.contains(unsaid), "{text}");
    }
}
