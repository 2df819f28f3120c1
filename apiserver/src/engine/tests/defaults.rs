//! Objects that are older than their definition get its fields and defaults on every read path.

use serde_json::{Value, json};

use super::rig::EngineFixture;

fn definition(properties: Value) -> Value {
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": properties}, "status": {"type": "object", "properties": {}}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "foos.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "foos", "kind": "Foo"},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                          "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

fn foo(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Foo", "metadata": {"name": name}, "spec": spec})
}

async fn define(fixture: &EngineFixture, properties: Value) {
    let definition = definition(properties);
    let made = fixture
        .create("customresourcedefinitions", definition.clone())
        .await;
    if made.is_err() {
        let spec = json!({"spec": definition["spec"]});
        fixture
            .merge("customresourcedefinitions", "foos.example.com", "", spec)
            .await
            .unwrap();
    }
}

/// Returns the spec as stored.
fn stored(fixture: &EngineFixture, name: &str) -> Value {
    let view = fixture.engine.store().view();
    let key = stoa_objects::keys::object("example.com", "foos", Some("default"), name);
    stoa_objects::object::decode(&view.get(&key).unwrap())["spec"].clone()
}

#[tokio::test]
async fn reads_apply_new_defaults_and_writes_keep_them() {
    let fixture = EngineFixture::start().await;
    define(&fixture, json!({"a": {"type": "string"}})).await;
    for name in ["x", "y", "z"] {
        fixture
            .create("foos", foo(name, json!({"a": name})))
            .await
            .unwrap();
    }
    define(&fixture, json!({"a": {"type": "string"}, "n": {"type": "integer", "default": 3},
                        "m": {"type": "integer", "x-kubernetes-validations": [{"rule": "self == oldSelf"}], "default": 1}}))
    .await;
    assert_eq!(stored(&fixture, "x"), json!({"a": "x"}));
    let full = |name: &str| json!({"a": name, "n": 3, "m": 1});
    assert_eq!(fixture.get("foos", "x").await.unwrap()["spec"], full("x"));
    let all = fixture
        .object("foos", |call| call.verb = crate::call::RequestVerb::List)
        .await
        .unwrap();
    let specs: Vec<Value> = all
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["spec"].clone())
        .collect();
    assert_eq!(specs, ["x", "y", "z"].map(full));

    // A patch applies to the defaulted object, and a transition rule sees the default as the old
    // value.
    let test = json!([{"op": "test", "path": "/spec/n", "value": 3}, {"op": "replace", "path": "/spec/a", "value": "b"}]);
    let patched = fixture
        .patch("foos", "x", "json-patch", &test)
        .await
        .unwrap();
    assert_eq!(
        (&patched["spec"]["n"], &patched["metadata"]["generation"]),
        (&json!(3), &json!(2))
    );
    assert_eq!(stored(&fixture, "x"), json!({"a": "b", "n": 3, "m": 1}));
    let failure = fixture
        .merge("foos", "y", "", json!({"spec": {"m": 2}}))
        .await
        .unwrap_err();
    assert!(
        failure.message().contains("failed rule: self == oldSelf"),
        "{failure}"
    );

    // Writing back what was read causes no visible change.
    let read = fixture.get("foos", "z").await.unwrap();
    let written = fixture.update("foos", read.clone()).await.unwrap();
    assert_eq!(
        (&written["spec"], &written["metadata"]["generation"]),
        (&read["spec"], &json!(1))
    );
}

#[tokio::test]
async fn the_storage_version_may_change() {
    let fixture = EngineFixture::start().await;
    define(&fixture, json!({"a": {"type": "string"}})).await;
    fixture
        .create("foos", foo("x", json!({"a": "x"})))
        .await
        .unwrap();
    let mut versions = definition(json!({"a": {"type": "string"}}))["spec"]["versions"].clone();
    versions[0]["storage"] = false.into();
    let mut newer = versions[0].clone();
    (newer["name"], newer["storage"]) = ("v2".into(), true.into());
    versions.as_array_mut().unwrap().push(newer);
    fixture
        .merge(
            "customresourcedefinitions",
            "foos.example.com",
            "",
            json!({"spec": {"versions": versions}}),
        )
        .await
        .unwrap();
    for version in ["v1", "v2"] {
        let resource = fixture
            .engine
            .registry()
            .lookup("example.com", version, "foos")
            .unwrap();
        let shown = fixture.object("foos", |call| {
            call.resource = resource;
            call.verb = crate::call::RequestVerb::Get;
            call.name = Some("x".into());
        });
        assert_eq!(
            shown.await.unwrap()["apiVersion"],
            format!("example.com/{version}")
        );
    }
}

#[tokio::test]
async fn fields_that_are_no_longer_known_are_not_shown() {
    let fixture = EngineFixture::start().await;
    let both = json!({"a": {"type": "string"}, "b": {"type": "string"}});
    define(&fixture, both).await;
    for name in ["x", "y"] {
        let spec = json!({"a": name, "b": "old"});
        fixture.create("foos", foo(name, spec)).await.unwrap();
    }
    define(&fixture, json!({"a": {"type": "string"}})).await;
    assert_eq!(stored(&fixture, "x"), json!({"a": "x", "b": "old"}));
    assert_eq!(
        fixture.get("foos", "x").await.unwrap()["spec"],
        json!({"a": "x"})
    );
    let all = fixture.object("foos", |call| call.verb = crate::call::RequestVerb::List);
    let all = all.await.unwrap();
    assert_eq!(all[1]["spec"], json!({"a": "y"}));

    let test = json!([{"op": "test", "path": "/spec/b", "value": "old"}]);
    assert!(
        fixture
            .patch("foos", "x", "json-patch", &test)
            .await
            .is_err()
    );
    let spec = json!({"spec": {"a": "z"}});
    let patched = fixture.merge("foos", "x", "", spec).await.unwrap();
    assert_eq!(patched["spec"], json!({"a": "z"}));
    assert_eq!(stored(&fixture, "x"), json!({"a": "z"}));
    let gone = fixture.delete("foos", "y", json!(null)).await.unwrap();
    assert_eq!(gone["status"], "Success");
}

#[tokio::test]
async fn a_version_shows_its_own_fields_alone() {
    let fixture = EngineFixture::start().await;
    let mut both = definition(json!({"a": {"type": "string"}, "one": {"type": "string"}}));
    let mut newer = definition(json!({"a": {"type": "string"}, "two": {"type": "string"}}))["spec"]
        ["versions"][0]
        .take();
    (newer["name"], newer["storage"]) = ("v2".into(), false.into());
    both["spec"]["versions"].as_array_mut().unwrap().push(newer);
    fixture
        .create("customresourcedefinitions", both)
        .await
        .unwrap();
    let registry = fixture.engine.registry();
    let in_two = registry.lookup("example.com", "v2", "foos").unwrap();
    let old = foo("x", json!({"a": "x", "one": "1"}));
    let in_one = registry.lookup("example.com", "v1", "foos").unwrap();
    let made = fixture.object("foos", |call| {
        call.resource = in_one;
        call.body = super::rig::json_body(&old);
    });
    made.await.unwrap();
    let mut new = foo("y", json!({"a": "y", "two": "2"}));
    new["apiVersion"] = "example.com/v2".into();
    let made = fixture.object("foos", |call| {
        call.resource = std::sync::Arc::clone(&in_two);
        call.body = super::rig::json_body(&new);
    });
    // The stored version has no such field.
    assert_eq!(made.await.unwrap()["spec"], json!({"a": "y"}));
    assert_eq!(stored(&fixture, "y"), json!({"a": "y"}));
    let shown = fixture.object("foos", |call| {
        call.resource = in_two;
        call.verb = crate::call::RequestVerb::Get;
        call.name = Some("x".into());
    });
    assert_eq!(shown.await.unwrap()["spec"], json!({"a": "x"}));
}
