//! Engine tests on a real single-replica store.
#![allow(
    clippy::disallowed_methods,
    clippy::needless_pass_by_value,
    reason = "certificates need the present time; json!() makes values to give away"
)]

pub(crate) mod rig;

mod defaults;

mod definitions;

mod derived;

mod accept_checks;

mod apply;

mod changes;

mod choices;

mod claims;

mod containers;

mod first_leader;

mod groups;

mod host_notices;

mod operators;
mod owners;

mod inputs;

mod large_lists;

mod migrations;

mod mutations;

mod naming;

mod nodes;
mod non_pod_tasks;

mod offers;

mod pod_blocks;

mod pod_frameworks;

mod pod_rules;

mod pods;

mod policies;

mod pools;

mod quotas;

mod permissions;

mod resource_names;

mod retries;

mod value_budget;

mod services;

mod service_webhooks;

mod shared_names;

mod slow_webhooks;

mod storage;

mod storage_admission;
mod stored_bytes;

mod field_indexes;
mod healthy_runs;

mod transactions;

mod typing;

mod webhooks;

mod workloads;

mod workload_authors;

use serde_json::{Value, json};
use stoa_objects::body::{BodyMediaType, RawBody};

use crate::table::IncludeObject;
use rig::{EngineFixture, config_map, task};

#[tokio::test]
async fn object_lifecycle() {
    let fixture = EngineFixture::start().await;
    let created = fixture.create("tasks", task("x")).await.unwrap();
    assert_eq!(created["metadata"]["generation"], 1);
    assert_eq!(created["metadata"]["namespace"], "default");
    assert_eq!(created["status"]["state"], "Pending");
    assert_eq!(
        created["spec"]["restartPolicy"], "Never",
        "defaults are filled in"
    );
    let failure = fixture.create("tasks", task("x")).await.unwrap_err();
    assert_eq!(
        (failure.code(), failure.message()),
        (409, r#"tasks.stoa.dev "x" already exists"#)
    );
    let mut changed = created.clone();
    changed["spec"]["priority"] = json!(7);
    let updated = fixture.update("tasks", changed.clone()).await.unwrap();
    assert_eq!(updated["metadata"]["generation"], 2);
    assert_ne!(
        updated["metadata"]["resourceVersion"],
        created["metadata"]["resourceVersion"]
    );
    let failure = fixture.update("tasks", changed).await.unwrap_err();
    assert_eq!((failure.code(), failure.reason()), (409, "Conflict"));
    let gone = fixture
        .delete("tasks", "x", json!({"propagationPolicy": "Background"}))
        .await
        .unwrap();
    assert_eq!(
        (&gone["status"], &gone["details"]["kind"]),
        (&json!("Success"), &json!("tasks"))
    );
    assert_eq!(
        fixture.get("tasks", "x").await.unwrap_err().message(),
        r#"tasks.stoa.dev "x" not found"#
    );
}

#[tokio::test]
async fn a_write_that_changes_nothing_has_no_revision() {
    let fixture = EngineFixture::start().await;
    let created = fixture.create("tasks", task("x")).await.unwrap();
    let again = fixture.update("tasks", created.clone()).await.unwrap();
    assert_eq!(again, created);
    let patched = fixture
        .merge("tasks", "x", "", json!({"spec": {"priority": 0}}))
        .await
        .unwrap();
    assert_eq!(patched, created);
}

#[tokio::test]
async fn all_validation_errors_are_reported_at_once() {
    let fixture = EngineFixture::start().await;
    let mut bad = task("x");
    bad["spec"] = json!({"command": "echo", "priority": "high"});
    let failure = fixture.create("tasks", bad).await.unwrap_err();
    assert_eq!(failure.code(), 422);
    for part in [
        "spec.framework: Required value",
        "spec.priority",
        "spec.command",
    ] {
        assert!(failure.message().contains(part), "{failure}");
    }
    let mut unnamed = task("x");
    unnamed["metadata"] = json!({});
    assert!(
        fixture
            .create("tasks", unnamed)
            .await
            .unwrap_err()
            .message()
            .contains("generateName is required")
    );
    let mut elsewhere = task("x");
    elsewhere["metadata"]["namespace"] = json!("other");
    assert_eq!(
        fixture.create("tasks", elsewhere).await.unwrap_err().code(),
        400
    );
    let missing = fixture
        .call("tasks", Some("nowhere"), |call| {
            call.body = rig::json_body(&task("x"))
        })
        .await;
    assert_eq!(
        missing.unwrap_err().message(),
        r#"namespaces "nowhere" not found"#
    );
}

#[tokio::test]
async fn cel_rules_are_enforced() {
    let fixture = EngineFixture::start().await;
    fixture.create("tasks", task("x")).await.unwrap();
    let failure = fixture
        .merge("tasks", "x", "", json!({"spec": {"framework": "g"}}))
        .await
        .unwrap_err();
    assert_eq!(failure.code(), 422);
    assert!(
        failure.message().contains("framework is immutable"),
        "{failure}"
    );
}

#[tokio::test]
async fn unknown_fields_are_refused_or_warned_of() {
    let fixture = EngineFixture::start().await;
    let mut object = task("x");
    object["spec"]["comand"] = json!(["x"]);
    let strict = fixture
        .create_with("tasks", object.clone(), "fieldValidation=Strict")
        .await
        .unwrap_err();
    assert_eq!(strict.code(), 400);
    assert!(
        strict
            .message()
            .ends_with(r#"strict decoding error: unknown field "spec.comand""#),
        "{strict}"
    );
    let (created, warnings) = fixture.create_warned("tasks", object).await;
    assert_eq!(warnings, [r#"unknown field "spec.comand""#]);
    assert!(created["spec"].get("comand").is_none());
    let twice =
        br#"{"metadata":{"name":"y"},"spec":{"framework":"f","framework":"f","command":["x"]}}"#;
    let failure = fixture
        .create_bytes("tasks", twice, "fieldValidation=Strict")
        .await
        .unwrap_err();
    assert!(
        failure
            .message()
            .contains(r#"duplicate field "spec.framework""#),
        "{failure}"
    );
}

#[tokio::test]
async fn status_is_written_separately() {
    let fixture = EngineFixture::start().await;
    fixture.create("tasks", task("x")).await.unwrap();
    let ignored = fixture
        .merge("tasks", "x", "", json!({"status": {"state": "Running"}}))
        .await
        .unwrap();
    assert_eq!(ignored["status"]["state"], "Pending");
    let patch = json!({"status": {"state": "Staging"}, "spec": {"priority": 9}});
    let status = fixture.merge("tasks", "x", "status", patch).await.unwrap();
    assert_eq!(
        (&status["status"]["state"], &status["spec"]["priority"]),
        (&json!("Staging"), &json!(0))
    );
    assert_eq!(status["metadata"]["generation"], 1);
    let wrong = json!({"metadata": {"uid": "other"}, "status": {"state": "Running"}});
    assert_eq!(
        fixture
            .merge("tasks", "x", "status", wrong)
            .await
            .unwrap_err()
            .code(),
        409
    );
}

#[tokio::test]
async fn patches() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
    let added = json!([{"op": "test", "path": "/data/v", "value": "1"}, {"op": "add", "path": "/data/w", "value": "2"}]);
    let patched = fixture
        .patch("configmaps", "c", "json-patch", &added)
        .await
        .unwrap();
    assert_eq!(patched["data"], json!({"v": "1", "w": "2"}));
    let failing = json!([{"op": "test", "path": "/data/v", "value": "9"}]);
    assert_eq!(
        fixture
            .patch("configmaps", "c", "json-patch", &failing)
            .await
            .unwrap_err()
            .code(),
        422
    );
    let merged = fixture
        .patch(
            "configmaps",
            "c",
            "strategic",
            &json!({"data": {"w": null}}),
        )
        .await
        .unwrap();
    assert_eq!(merged["data"], json!({"v": "1"}));
    let failure = fixture
        .patch("tasks", "x", "strategic", &json!({}))
        .await
        .unwrap_err();
    assert_eq!(failure.code(), 415);
    assert!(
        failure
            .message()
            .ends_with("application/merge-patch+json, application/apply-patch+yaml")
    );
    let stale = json!({"metadata": {"resourceVersion": "1"}, "data": {"v": "3"}});
    assert_eq!(
        fixture
            .merge("configmaps", "c", "", stale)
            .await
            .unwrap_err()
            .code(),
        409
    );
    assert_eq!(
        fixture
            .patch("configmaps", "c", "merge", &json!([1]))
            .await
            .unwrap_err()
            .code(),
        400
    );
}

#[tokio::test]
async fn a_deletion_that_expects_other_owners_conflicts() {
    let fixture = EngineFixture::start().await;
    let owner = |uid| json!({"apiVersion": "v1", "kind": "Secret", "name": uid, "uid": uid});
    for (name, owners, code) in [
        ("adopted", vec![owner("a"), owner("b")], Some(409)),
        ("orphaned", vec![], Some(409)),
        ("unchanged", vec![owner("a")], None),
    ] {
        let mut object = config_map(name, "1");
        object["metadata"]["ownerReferences"] = owners.into();
        fixture.create("configmaps", object).await.unwrap();
        let options = json!({"preconditions": {"owners": ["a"]}});
        let deleted = fixture.delete("configmaps", name, options).await;
        assert_eq!(deleted.err().map(|it| it.code()), code, "{name}");
    }
}

#[tokio::test]
async fn finalizers_block_deletion() {
    let fixture = EngineFixture::start().await;
    let mut object = config_map("c", "1");
    object["metadata"]["finalizers"] = json!(["example.com/hold"]);
    let created = fixture.create("configmaps", object).await.unwrap();
    let uid = created["metadata"]["uid"].as_str().unwrap();
    let wrong = json!({"preconditions": {"uid": "other"}});
    assert_eq!(
        fixture
            .delete("configmaps", "c", wrong)
            .await
            .unwrap_err()
            .code(),
        409
    );
    let right = json!({"preconditions": {"uid": uid}, "propagationPolicy": "Foreground"});
    let marked = fixture.delete("configmaps", "c", right).await.unwrap();
    assert_eq!(
        marked["metadata"]["finalizers"],
        json!(["example.com/hold", "foregroundDeletion"])
    );
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    let again = fixture
        .delete("configmaps", "c", json!(null))
        .await
        .unwrap();
    assert_eq!(again, marked);
    let more = json!({"metadata": {"finalizers": ["example.com/hold", "example.com/more"]}});
    assert_eq!(
        fixture
            .merge("configmaps", "c", "", more)
            .await
            .unwrap_err()
            .code(),
        422
    );
    let freed = fixture
        .merge(
            "configmaps",
            "c",
            "",
            json!({"metadata": {"finalizers": null}}),
        )
        .await
        .unwrap();
    assert_ne!(
        freed["metadata"]["resourceVersion"],
        marked["metadata"]["resourceVersion"]
    );
    assert_eq!(
        fixture.get("configmaps", "c").await.unwrap_err().code(),
        404
    );
}

#[tokio::test]
async fn a_propagation_policy_applies_until_another_is_given() {
    let fixture = EngineFixture::start().await;
    let policy = |policy: &str| json!({ "propagationPolicy": policy });
    let orphans = json!({ "orphanDependents": true });
    // Each case: the object's metadata, the deletions, and the finalizers after each; `None` means
    // that it is gone.
    let table = [
        (
            "foregroundDeletion",
            json!(null),
            Some("foregroundDeletion"),
        ),
        ("foregroundDeletion", policy("Background"), None),
        ("orphan", policy("Foreground"), Some("foregroundDeletion")),
        ("foregroundDeletion", orphans, Some("orphan")),
    ];
    for (n, (before, options, after)) in table.into_iter().enumerate() {
        // The same holds for a deletion that is in progress.
        for under_way in [false, true] {
            let name = format!("c{n}-{under_way}");
            let mut object = config_map(&name, "1");
            object["metadata"]["finalizers"] = json!([before]);
            fixture.create("configmaps", object).await.unwrap();
            if under_way {
                let marked = fixture
                    .delete("configmaps", &name, json!(null))
                    .await
                    .unwrap();
                assert_eq!(marked["metadata"]["finalizers"], json!([before]));
            }
            fixture
                .delete("configmaps", &name, options.clone())
                .await
                .unwrap();
            let left = fixture.get("configmaps", &name).await.ok();
            let left = left.map(|object| object["metadata"]["finalizers"].clone());
            assert_eq!(left, after.map(|after| json!([after])), "{name} {options}");
        }
    }
}

#[tokio::test]
async fn pages_share_one_revision() {
    let fixture = EngineFixture::start().await;
    for n in 0..5 {
        fixture
            .create("configmaps", config_map(&format!("c{n}"), "1"))
            .await
            .unwrap();
    }
    let first = fixture.list("configmaps", "limit=2").await.unwrap();
    assert_eq!(
        (first.names(), first.remaining),
        (vec!["c0".to_owned(), "c1".into()], Some(3))
    );
    fixture
        .create("configmaps", config_map("c2a", "1"))
        .await
        .unwrap();
    fixture
        .delete("configmaps", "c3", json!(null))
        .await
        .unwrap();
    let query = format!("limit=2&continue={}", first.continue_.as_deref().unwrap());
    let second = fixture.list("configmaps", &query).await.unwrap();
    assert_eq!(
        (second.names(), second.revision),
        (vec!["c2".to_owned(), "c3".into()], first.revision)
    );
    let query = format!("limit=2&continue={}", second.continue_.as_deref().unwrap());
    let third = fixture.list("configmaps", &query).await.unwrap();
    assert_eq!(
        (third.names(), third.continue_.clone()),
        (vec!["c4".to_owned()], None)
    );
    let now = fixture.list("configmaps", "").await.unwrap();
    assert_eq!(now.names().len(), 5);
    let failure = fixture
        .list("configmaps", "resourceVersion=99999999")
        .await
        .unwrap_err();
    assert_eq!((failure.code(), failure.reason()), (504, "Timeout"));
}

#[tokio::test]
async fn selectors_select() {
    let fixture = EngineFixture::start().await;
    for (name, label) in [("a", "x"), ("b", "y"), ("c", "x")] {
        let mut object = task(name);
        object["metadata"]["labels"] = json!({"app": label});
        fixture.create("tasks", object).await.unwrap();
    }
    for (query, names) in [
        ("labelSelector=app%3Dx", vec!["a", "c"]),
        ("labelSelector=app+notin+(x)", vec!["b"]),
        ("fieldSelector=metadata.name%3Db", vec!["b"]),
        ("fieldSelector=spec.framework%3Df", vec!["a", "b", "c"]),
        ("fieldSelector=spec.agent%3Da1", vec![]),
        (
            "fieldSelector=status.state%3DPending&labelSelector=app%3Dy",
            vec!["b"],
        ),
    ] {
        assert_eq!(
            fixture.list("tasks", query).await.unwrap().names(),
            names,
            "{query}"
        );
    }
    let failure = fixture
        .list("tasks", "fieldSelector=spec.priority%3D1")
        .await
        .unwrap_err();
    assert_eq!(
        (failure.code(), failure.message()),
        (400, "field label not supported: spec.priority")
    );
    let deleted = fixture
        .delete_collection("tasks", "labelSelector=app%3Dx")
        .await
        .unwrap();
    assert_eq!(deleted["items"].as_array().unwrap().len(), 2);
    assert_eq!(fixture.list("tasks", "").await.unwrap().names(), ["b"]);
}

#[tokio::test]
async fn dry_runs_write_nothing() {
    let fixture = EngineFixture::start().await;
    let (created, _) = fixture
        .create_with("tasks", task("x"), "dryRun=All")
        .await
        .unwrap();
    assert!(created["metadata"]["uid"].is_string());
    assert!(created["metadata"].get("resourceVersion").is_none());
    assert_eq!(fixture.get("tasks", "x").await.unwrap_err().code(), 404);
}

#[tokio::test]
async fn too_large_is_refused() {
    let fixture = EngineFixture::start().await;
    let failure = fixture
        .create("configmaps", config_map("c", &"v".repeat(4 << 20)))
        .await
        .unwrap_err();
    assert_eq!(
        (failure.code(), failure.reason()),
        (413, "RequestEntityTooLarge")
    );
    let failure = fixture
        .create("configmaps", config_map("c", &"v".repeat(2 << 20)))
        .await
        .unwrap_err();
    assert_eq!(failure.code(), 422, "a ConfigMap holds a mebibyte");
    let mut large = task("c");
    large["spec"]["command"] = json!(["v".repeat(2 << 20)]);
    let failure = fixture.create("tasks", large).await.unwrap_err();
    assert_eq!(failure.code(), 413);
    assert_eq!(
        fixture.get("configmaps", "c").await.unwrap_err().code(),
        404
    );
}

#[tokio::test]
async fn writers_of_one_object_do_not_lose_updates() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("c", "0"))
        .await
        .unwrap();
    let writers = (0..8).map(|n| {
        let fixture = &fixture;
        async move {
            for m in 0..5 {
                let key = format!("k{n}-{m}");
                while fixture
                    .merge("configmaps", "c", "", json!({"data": {&key: "1"}}))
                    .await
                    .is_err()
                {}
            }
        }
    });
    futures::future::join_all(writers).await;
    let object = fixture.get("configmaps", "c").await.unwrap();
    assert_eq!(object["data"].as_object().unwrap().len(), 41);
}

#[tokio::test]
async fn namespaces_are_removed_only_when_empty() {
    let fixture = EngineFixture::start().await;
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n"}});
    let created = fixture.create("namespaces", namespace).await.unwrap();
    assert_eq!(created["status"]["phase"], "Active");
    let marked = fixture
        .delete("namespaces", "n", json!(null))
        .await
        .unwrap();
    assert_eq!(marked["status"]["phase"], "Terminating");
    let late = fixture
        .call("tasks", Some("n"), |call| {
            call.body = rig::json_body(&task("x"))
        })
        .await
        .unwrap_err();
    assert_eq!(late.code(), 403);
    assert_eq!(
        late.to_status()["details"]["causes"][0]["reason"],
        "NamespaceTerminating"
    );
    let mut freed = marked.clone();
    freed["spec"]["finalizers"] = json!([]);
    fixture.put("namespaces", "finalize", freed).await.unwrap();
    assert_eq!(
        fixture.get("namespaces", "n").await.unwrap_err().code(),
        404
    );
    assert_eq!(
        fixture
            .delete("namespaces", "default", json!(null))
            .await
            .unwrap_err()
            .code(),
        403
    );
}

#[tokio::test]
async fn bootstrap_is_idempotent() {
    let fixture = EngineFixture::start().await;
    let before = fixture.engine.store().view().revision();
    crate::bootstrap::ensure_system_objects(&fixture.engine, rig::now(), 99)
        .await
        .unwrap();
    assert_eq!(fixture.engine.store().view().revision(), before);
    assert_eq!(
        fixture
            .list("customresourcedefinitions", "")
            .await
            .unwrap()
            .names()
            .len(),
        stoa_manifests::kinds::definitions().len()
    );
}

#[tokio::test]
async fn each_page_has_the_number_of_remaining_objects_at_its_revision() {
    let fixture = EngineFixture::start().await;
    let create = async |name: &str| {
        let created = fixture.create("configmaps", config_map(name, "1"));
        created.await.unwrap();
    };
    for n in 0..7 {
        create(&format!("c{n}")).await;
    }
    for name in ["x", "y", "z"] {
        let secret = json!({"metadata": {"name": name}});
        fixture.create("secrets", secret).await.unwrap();
    }
    let mut page = fixture.list("configmaps", "limit=1").await.unwrap();
    let mut left = fixture.list("configmaps", "").await.unwrap().names().len() as u64 - 1;
    create("later").await;
    let reused = format!("limit=1&continue={}", page.continue_.as_ref().unwrap());
    let other = fixture.list("secrets", &reused).await.unwrap();
    assert_eq!(other.remaining, Some(2), "another list has its own count");
    for limit in [2, 3, 1].into_iter().cycle() {
        assert_eq!(page.remaining, (left > 0).then_some(left));
        let Some(token) = page.continue_ else { break };
        let query = format!("limit={limit}&continue={token}");
        page = fixture.list("configmaps", &query).await.unwrap();
        left -= page.names().len() as u64;
    }
    assert_eq!(left, 0);
}

#[tokio::test]
async fn an_expired_continue_token_returns_a_new_one() {
    let limits = stoa_store::StoreLimits {
        history_bytes: 0,
        ..stoa_store::StoreLimits::default()
    };
    let fixture = EngineFixture::start_with(limits).await;
    for n in 0..4 {
        fixture
            .create("configmaps", config_map(&format!("c{n}"), "1"))
            .await
            .unwrap();
    }
    let first = fixture.list("configmaps", "limit=1").await.unwrap();
    for n in 0..4 {
        fixture
            .merge(
                "configmaps",
                &format!("c{n}"),
                "",
                json!({"data": {"v": "2"}}),
            )
            .await
            .unwrap();
    }
    let query = format!("limit=2&continue={}", first.continue_.unwrap());
    let failure = fixture.list("configmaps", &query).await.unwrap_err();
    assert_eq!((failure.code(), failure.reason()), (410, "Expired"));
    let status = failure.to_status();
    let query = format!(
        "limit=2&continue={}",
        status["metadata"]["continue"].as_str().unwrap()
    );
    assert_eq!(
        fixture.list("configmaps", &query).await.unwrap().names(),
        ["c1", "c2"]
    );
    let exact = format!(
        "resourceVersion={}&resourceVersionMatch=Exact",
        first.revision
    );
    assert_eq!(
        fixture.list("configmaps", &exact).await.unwrap_err().code(),
        410
    );
}

#[tokio::test]
async fn names_are_generated() {
    let fixture = EngineFixture::start().await;
    let mut object = config_map("", "1");
    object["metadata"] = json!({"generateName": "run-"});
    let (one, two) = (
        fixture.create("configmaps", object.clone()).await,
        fixture.create("configmaps", object).await,
    );
    let names = [one, two].map(|made| {
        made.unwrap()["metadata"]["name"]
            .as_str()
            .unwrap()
            .to_owned()
    });
    assert!(
        names[0] != names[1]
            && names
                .iter()
                .all(|name| name.starts_with("run-") && name.len() == 9)
    );
}

#[tokio::test]
async fn yaml_is_understood() {
    let fixture = EngineFixture::start().await;
    let text = "kind: ConfigMap\napiVersion: v1\nmetadata: {name: y}\ndata: {reply: 'yes'}\n";
    let made = fixture.call("configmaps", Some("default"), |call| {
        call.body = RawBody {
            bytes: text.into(),
            media: BodyMediaType::Yaml,
        };
    });
    made.await.unwrap();
    assert_eq!(
        fixture.get("configmaps", "y").await.unwrap()["data"]["reply"],
        "yes"
    );
}

#[tokio::test]
async fn built_in_kinds_have_tables() {
    let fixture = EngineFixture::start().await;
    let event = json!({
        "metadata": {"name": "e"}, "involvedObject": {"kind": "Task", "name": "x", "namespace": "default"},
        "reason": "Started", "message": "it runs", "type": "Normal", "lastTimestamp": "2026-01-01T00:00:00Z",
    });
    let made = fixture.create("events", event).await.unwrap();
    let resource = fixture
        .engine
        .registry()
        .lookup("", "v1", "events")
        .unwrap();
    let table = crate::table::single(&resource, made, IncludeObject::None, true, rig::now());
    let shown = &table["rows"][0]["cells"].as_array().unwrap()[..8];
    assert_eq!(
        shown,
        ["e", "10s", "Normal", "Started", "task/x", "", "", "it runs"].map(|text| match text {
            "" => json!(null),
            text => json!(text),
        })
    );
    assert_eq!(
        fixture
            .list("events", "fieldSelector=involvedObject.name%3Dx")
            .await
            .unwrap()
            .names(),
        ["e"]
    );
    let owned = json!({"metadata": {"name": "n", "annotations": {"a": "b"}}});
    fixture.create("namespaces", owned).await.unwrap();
    let failure = fixture
        .create(
            "secrets",
            json!({"metadata": {"name": "s"}, "data": {"k": "?"}}),
        )
        .await;
    assert_eq!(failure.unwrap_err().code(), 400);
}

#[tokio::test]
async fn agents_read_only_their_own_objects() {
    let mut fixture = EngineFixture::start().await;
    fixture.create("tasks", task("x")).await.unwrap();
    fixture.engine = crate::engine::ApiEngine::new(
        fixture.engine.store().clone(),
        stoa_registry::authorize::policy(),
    );
    fixture.user = stoa_objects::user::User::new("stoa:agent:a1", stoa_objects::user::AGENTS);
    assert_eq!(fixture.get("tasks", "x").await.unwrap_err().code(), 403);
    let agent = |name: &str| json!({"metadata": {"name": name}, "spec": {}});
    assert_eq!(
        fixture
            .create("agents", agent("a2"))
            .await
            .unwrap_err()
            .code(),
        403
    );
    fixture.create("agents", agent("a1")).await.unwrap();
    let bad = json!({"status": {"capacity": {"cpus": "-1"}}});
    assert_eq!(
        fixture
            .merge("agents", "a1", "status", bad)
            .await
            .unwrap_err()
            .code(),
        422
    );
}

#[tokio::test]
async fn a_small_json_patch_cannot_make_a_huge_object() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
    let copies = |from: &str, count: usize| -> Vec<Value> {
        let copy = |n| json!({"op": "copy", "from": from, "path": format!("{from}/c{n}")});
        (0..count).map(copy).collect()
    };
    let nested = |levels: usize| {
        let deep = (0..levels).fold(json!(1), |inner, _| json!([inner]));
        let path = format!("/data/deep{}", "/0".repeat(30));
        json!([{"op": "add", "path": "/data/deep", "value": deep},
               {"op": "copy", "from": "/data/deep", "path": path}])
    };
    for (patch, code) in [
        (json!(copies("/data", 60)), 413),
        (nested(100), 400),
        (
            json!([{"op": "test", "path": "/kind", "value": "ConfigMap"}, {"op": "remove", "path": "/nowhere"}]),
            422,
        ),
        (
            json!([{"op": "copy", "from": "/data", "path": "/metadata/annotations"}]),
            200,
        ),
    ] {
        let response = fixture.patch("configmaps", "c", "json-patch", &patch).await;
        let found = response.as_ref().map_or_else(|f| f.code(), |_| 200);
        assert_eq!(found, code, "{response:?}");
        if let (Err(failure), 422) = (response, code) {
            assert!(failure.message().contains("'/1'"), "{}", failure.message());
        }
    }
}
