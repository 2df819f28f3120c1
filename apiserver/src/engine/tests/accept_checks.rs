//! An accept has the checks of a binding, and reports mistakes as other writes do.

use objects::params::Params;
use objects::status::StatusError;
use serde_json::{Value, json};

use super::offers::offer;
use super::pods::write_task;
use super::rig::{EngineFixture, json_body, named, task, value};

/// Makes a new offer of agent `a1` and accepts it. Returns the warnings.
async fn accept(
    fixture: &EngineFixture,
    body: Value,
    query: &str,
) -> Result<Vec<String>, StatusError> {
    let mut made = offer("");
    made["metadata"] = json!({"generateName": "o-"});
    let made = fixture.create("offers", made).await.unwrap();
    let reply = fixture.call("offers", Some("default"), |call| {
        call.name = made["metadata"]["name"].as_str().map(String::from);
        call.subresource = Some("accept".into());
        call.params = Params::parse(query).unwrap();
        call.body = json_body(&body);
    });
    reply.await.map(|reply| value(reply).1)
}

/// Returns the body that launches a new task with these further fields.
fn launch(mut spec: Value) -> Value {
    spec["command"] = json!(["true"]);
    json!({"tasks": [{"metadata": {"generateName": "t-"}, "spec": spec}]})
}

fn names(all: &[&str]) -> Value {
    json!({"tasks": Vec::from_iter(all.iter().map(|name| json!({"name": name})))})
}

#[tokio::test]
async fn the_agent_must_suit_the_task() {
    let fixture = EngineFixture::start().await;
    let rack =
        |rack| json!({"constraints": [{"attribute": "rack", "operator": "In", "values": [rack]}]});
    let term = json!({"matchExpressions": [{"key": "zone", "operator": "Exists"}]});
    let required =
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
    let tolerate = |key| json!({"tolerations": [{"key": key, "operator": "Exists"}]});
    let (racked, cordoned) = (
        json!({"attributes": {"rack": "r1"}}),
        json!({"unschedulable": true}),
    );
    let tainted = json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]});
    let soon = json!({"maintenance": [{"from": "2026-01-01T01:00:00Z"}]});
    let down = json!({"maintenance": [{"from": "2026-01-01T00:00:00Z"}]});
    for (agent, spec, code, text) in [
        (&racked, rack("r1"), 200, ""),
        (&racked, rack("r2"), 422, "tasks[0].spec.constraints"),
        (
            &racked,
            json!({"affinity": {"nodeAffinity": required}}),
            422,
            "tasks[0].spec.affinity",
        ),
        (
            &racked,
            json!({"initProcess": false, "image": "i"}),
            422,
            "agent a1 cannot run Pods",
        ),
        (&tainted, json!({}), 409, "has the taint gpu:NoSchedule"),
        (&tainted, tolerate("gpu"), 200, ""),
        (&cordoned, json!({}), 409, "agent a1 is cordoned"),
        (
            &cordoned,
            tolerate("node.kubernetes.io/unschedulable"),
            200,
            "",
        ),
        (&soon, json!({"expectedDuration": "10m"}), 200, ""),
        (
            &soon,
            json!({"expectedDuration": "2h"}),
            422,
            "tasks[0].spec.expectedDuration",
        ),
        (&down, json!({}), 409, "is down for maintenance"),
    ] {
        fixture
            .create("agents", named("a1", agent.clone()))
            .await
            .unwrap();
        let refused = accept(&fixture, launch(spec.clone()), "").await.err();
        let found = refused
            .as_ref()
            .map_or((200, ""), |own| (own.code(), own.message()));
        assert!(
            found.0 == code && found.1.contains(text),
            "{agent} {spec}: {found:?}"
        );
        fixture.delete("agents", "a1", json!({})).await.unwrap();
    }
}

#[tokio::test]
async fn the_tolerations_of_the_framework_and_the_pool_count() {
    let fixture = EngineFixture::start().await;
    let taints = ["a", "b"].map(|key| json!({"key": key, "effect": "NoSchedule"}));
    fixture
        .create("agents", named("a1", json!({"taints": taints})))
        .await
        .unwrap();
    let tolerate = |key| json!([{"key": key, "operator": "Exists"}]);
    let framework = json!({"pool": "p", "scheduler": "External", "tolerations": tolerate("a")});
    fixture
        .create("frameworks", named("f", framework))
        .await
        .unwrap();
    let refused = accept(&fixture, launch(json!({})), "").await.unwrap_err();
    assert!(refused.message().contains("taint b:"), "{refused}");
    let pool = named("p", json!({"tolerations": tolerate("b")}));
    fixture.create("resourcepools", pool).await.unwrap();
    accept(&fixture, launch(json!({})), "").await.unwrap();
}

#[tokio::test]
async fn mistakes_and_unchecked_rules_are_reported() {
    let fixture = EngineFixture::start().await;
    let mut entry = launch(json!({}));
    entry["tasks"][0]["metadata"]["lables"] = json!({});
    entry["tasks"][0]["reserve"] = json!({});
    for (body, paths) in [
        (json!({"kind": "OfferAcceptance", "task": []}), vec!["task"]),
        (
            launch(json!({"enviroment": {}})),
            vec!["tasks[0].spec.enviroment"],
        ),
        (entry, vec!["tasks[0].reserve", "tasks[0].metadata.lables"]),
    ] {
        let expected = Vec::from_iter(paths.iter().map(|path| format!("unknown field {path:?}")));
        assert_eq!(accept(&fixture, body.clone(), "").await.unwrap(), expected);
        let strict = accept(&fixture, body, "fieldValidation=Strict").await;
        assert_eq!(strict.unwrap_err().code(), 400);
    }
    let host = "kubernetes.io/hostname";
    let spread = json!([{"maxSkew": 1, "topologyKey": host, "whenUnsatisfiable": "DoNotSchedule"}]);
    for (spec, expected) in [
        (
            json!({"topologySpreadConstraints": spread}),
            "tasks[0].spec.topologySpreadConstraints: an accept",
        ),
        (
            json!({"resources": {"mem": 128}}),
            "tasks[0]: spec.resources.mem: 128 is 128 bytes",
        ),
        (
            json!({"tolerations": [{"effect": "NoSchedule"}]}),
            "tasks[0]: spec.tolerations[0].operator: ",
        ),
    ] {
        let warnings = accept(&fixture, launch(spec), "").await.unwrap();
        assert!(warnings.concat().starts_with(expected), "{warnings:?}");
    }
    let mut both = launch(json!({}));
    both["tasks"][0]["name"] = "x".into();
    fixture.create("tasks", task("x")).await.unwrap();
    let warnings = accept(&fixture, both, "").await.unwrap();
    assert!(warnings[0].starts_with("tasks[0]: metadata and spec are ignored"));
    let bound = fixture.get("tasks", "x").await.unwrap();
    assert_eq!(bound["spec"]["agent"], "a1");
}

async fn create_member(fixture: &EngineFixture, name: &str) {
    let mut member = task(name);
    member["spec"]["group"] = "g".into();
    fixture.create("tasks", member).await.unwrap();
}

async fn with_group(placement: &str) -> EngineFixture {
    let fixture = EngineFixture::start().await;
    let tasks = ["a", "b"].map(|name| json!({"name": name, "spec": {"command": ["true"]}}));
    let group = json!({"framework": "f", "placement": placement, "tasks": tasks});
    fixture
        .create("taskgroups", named("g", group))
        .await
        .unwrap();
    create_member(&fixture, "g-a").await;
    fixture
}

#[tokio::test]
async fn a_group_starts_as_a_whole_and_a_failed_member_alone() {
    let fixture = with_group("Spread").await;
    for is_created in [false, true] {
        if is_created {
            create_member(&fixture, "g-b").await;
        }
        let refused = accept(&fixture, names(&["g-a"]), "").await.unwrap_err();
        assert!(refused.message().contains("but g-b would not"), "{refused}");
    }
    accept(&fixture, names(&["g-a", "g-b"]), "").await.unwrap();
    let again = json!({"status": {"state": "Pending", "attempt": 1}});
    write_task(&fixture, "g-b", ("patch", "status"), again).await;
    accept(&fixture, names(&["g-b"]), "").await.unwrap();
}

#[tokio::test]
async fn a_transaction_starts_a_group_on_several_agents() {
    for (placement, is_allowed) in [("Spread", true), ("SameAgent", false)] {
        let fixture = with_group(placement).await;
        create_member(&fixture, "g-b").await;
        let mut operations = Vec::new();
        for (agent, member) in [("a1", "g-a"), ("a2", "g-b")] {
            let mut made = offer(agent);
            made["spec"]["agent"] = agent.into();
            fixture.create("offers", made).await.unwrap();
            operations.push(json!({
                "apiVersion": "stoa.dev/v1", "resource": "offers", "namespace": "default",
                "name": agent, "verb": "create", "subresource": "accept", "body": names(&[member]),
            }));
        }
        let outcome = fixture.transaction(json!({"operations": operations})).await;
        assert_eq!(outcome.is_ok(), is_allowed, "{outcome:?}");
    }
}
