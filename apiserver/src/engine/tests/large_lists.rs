//! Lists that need a conversion webhook, and deleted collections, hold only a part of their objects.

use std::sync::Arc;

use futures::TryStreamExt;
use serde_json::{Value, json};
use stoa_objects::object;
use stoa_objects::params::Params;
use stoa_registry::read::ListRest;
use stoa_store::KvItem;

use super::rig::{EngineFixture, config_map, json_body};
use super::webhooks::{TestWebhookServer, two_versions};
use crate::call::{EngineReply, RequestVerb};

#[tokio::test]
async fn a_webhook_converts_a_large_list_in_chunks() {
    let fixture = EngineFixture::start().await;
    let hooks = TestWebhookServer::start().await;
    let mut definition = two_versions(&hooks);
    definition["spec"]["versions"][1]["schema"]["openAPIV3Schema"]["properties"] =
        json!({"name": {"type": "string"}});
    definition["spec"]["versions"][1]["selectableFields"] = json!([{"jsonPath": ".name"}]);
    let created = fixture.create("customresourcedefinitions", definition);
    created.await.unwrap();
    let registry = fixture.engine.registry();
    let [v1, v2] =
        ["v1", "v2"].map(|version| registry.lookup("example.com", version, "gates").unwrap());
    for name in ["a", "b", "c", "d"] {
        let gate = json!({
            "apiVersion": "example.com/v1", "kind": "Gate", "metadata": {"name": name},
            "name": name, "text": "x".repeat(530_000),
        });
        let created = fixture.call("gates", Some("default"), |call| {
            call.resource = Arc::clone(&v1);
            call.body = json_body(&gate);
        });
        created.await.unwrap();
    }

    for (verb, query, expected) in [
        (RequestVerb::List, "fieldSelector=name!=c", "d"),
        (RequestVerb::DeleteCollection, "", "cd"),
    ] {
        let reply = fixture.call("gates", Some("default"), |call| {
            call.verb = verb;
            call.resource = Arc::clone(&v2);
            call.params = Params::parse(query).unwrap();
        });
        let EngineReply::List(mut list) = reply.await.unwrap() else {
            panic!("no list");
        };
        assert_eq!(converted_names(&list.items), "ab");
        let rest = fixture.engine.take_rest(&v2, &mut list).unwrap();
        let rest: Vec<KvItem> = rest.try_concat().await.unwrap();
        assert_eq!(converted_names(&rest), expected);
    }
}

fn converted_names(items: &[KvItem]) -> String {
    let mut names = String::new();
    for gate in items.iter().map(object::decode) {
        assert_eq!(gate["apiVersion"], "example.com/v2");
        names.push_str(gate["name"].as_str().unwrap());
    }
    names
}

#[tokio::test]
async fn a_deleted_collection_keeps_only_what_the_deletion_has_changed() {
    let fixture = EngineFixture::start().await;
    let mut created = Vec::new();
    for name in ["a", "b", "c", "kept"] {
        let mut map = config_map(name, &name[..1].repeat(70_000));
        if name == "kept" {
            map["metadata"]["finalizers"] = json!(["example.com/keep"]);
        }
        map["metadata"]["labels"] = json!({"large": "yes"});
        created.push(fixture.create("configmaps", map).await.unwrap());
    }

    let reply = fixture.call("configmaps", Some("default"), |call| {
        call.verb = RequestVerb::DeleteCollection;
        call.params = Params::parse("labelSelector=large").unwrap();
    });
    let EngineReply::List(list) = reply.await.unwrap() else {
        panic!("no list");
    };
    let Some(ListRest::Deleted(rest)) = list.rest.as_deref() else {
        panic!("all objects are loaded");
    };
    assert!(rest.pushed_bytes() < 2_000);

    let deleted: Vec<Value> = list
        .into_items()
        .map(|item| object::decode(&item))
        .collect();
    assert_eq!(deleted.len(), created.len());
    assert!(deleted[2]["data"] == created[2]["data"]);
    assert!(deleted[3] == fixture.get("configmaps", "kept").await.unwrap());
    assert!(deleted[3]["metadata"]["deletionTimestamp"].is_string());
}
