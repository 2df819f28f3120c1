//! Name conflicts between definitions: which one has a name, which ones wait for it, and which gets
//! it next.

use serde_json::{Value, json};

use super::rig::EngineFixture;

fn definition(plural: &str, kind: &str) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.example.com")},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": plural, "singular": plural, "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true,
                          "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    })
}

async fn define(fixture: &EngineFixture, plural: &str, kind: &str) -> Value {
    let definition = definition(plural, kind);
    fixture
        .create("customresourcedefinitions", definition)
        .await
        .unwrap()
}

/// Status of `NamesAccepted` and `Established`.
async fn conditions(fixture: &EngineFixture, plural: &str) -> [Value; 2] {
    let name = format!("{plural}.example.com");
    let found = fixture
        .get("customresourcedefinitions", &name)
        .await
        .unwrap();
    [0, 1].map(|n| found["status"]["conditions"][n]["status"].clone())
}

#[tokio::test]
async fn a_waiting_definition_gets_a_released_name() {
    let fixture = EngineFixture::start().await;
    define(&fixture, "foos", "Foo").await;
    define(&fixture, "fums", "Foo").await;
    define(&fixture, "fees", "Foo").await;
    assert_eq!(conditions(&fixture, "foos").await, ["True", "True"]);
    assert_eq!(conditions(&fixture, "fums").await, ["False", "False"]);
    fixture
        .delete("customresourcedefinitions", "foos.example.com", json!(null))
        .await
        .unwrap();
    fixture.reconcile().await;
    // Exactly one of the waiting definitions gets it.
    assert_eq!(conditions(&fixture, "fees").await, ["True", "True"]);
    assert_eq!(conditions(&fixture, "fums").await, ["False", "False"]);
    let registry = fixture.engine.registry();
    assert!(registry.lookup("example.com", "v1", "fees").is_some());
    assert!(registry.lookup("example.com", "v1", "fums").is_none());
    fixture
        .delete("customresourcedefinitions", "fees.example.com", json!(null))
        .await
        .unwrap();
    fixture.reconcile().await;
    assert_eq!(conditions(&fixture, "fums").await, ["True", "True"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_definitions_do_not_both_get_a_name() {
    let fixture = EngineFixture::start().await;
    for round in 0..8 {
        let kind = format!("Kind{round}");
        let plurals = ["a", "b", "c"].map(|word| format!("{word}{round}s"));
        let made = plurals.iter().map(|plural| define(&fixture, plural, &kind));
        futures::future::join_all(made).await;
        let mut accepted = 0;
        for plural in &plurals {
            accepted += usize::from(conditions(&fixture, plural).await == ["True", "True"]);
        }
        assert_eq!(accepted, 1, "round {round}");
    }
}
