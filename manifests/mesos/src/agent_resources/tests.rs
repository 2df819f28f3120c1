//! Tests of operations and claims on the resources of an agent.

use stoa_manifests::bundle::TransactionVerb;

use super::*;
use crate::resource::ResourceFormat;

const ANYONE: OperationAuthor<'static> = OperationAuthor {
    principal: Some("p"),
    pool: None,
    may_share: true,
    may_refine: true,
};

fn agent(more: &Value) -> AgentResources {
    let mut offer = json!({
        "framework": "f", "pool": "db", "agent": "a1", "resources": {"cpus": "4", "disk": "1000Mi"},
    });
    for (field, value) in more.as_object().unwrap() {
        offer[field] = value.clone();
    }
    let mut resources = AgentResources::new("ns", "a1");
    resources.add_offer(&serde_json::from_value(offer).unwrap());
    resources
}

fn free(name: &str, value: f64) -> Value {
    json!({"name": name, "type": "SCALAR", "scalar": {"value": value}, "role": "*"})
}

fn held(name: &str, value: f64, label: &str) -> Value {
    let mut resource = free(name, value);
    resource["role"] = "db".into();
    let labels = json!({"labels": [{"key": "z", "value": label}, {"key": "a"}]});
    resource["reservation"] = json!({"principal": "p", "labels": labels});
    resource
}

fn volume(value: f64) -> Value {
    let mut resource = held("disk", value, "1");
    resource["disk"] = json!({
        "persistence": {"id": "app#data#1", "principal": "p"},
        "volume": {"container_path": "data", "mode": "RW"},
    });
    resource
}

fn apply(agent: &mut AgentResources, kind: &str, list: &[Value]) -> Result<(), String> {
    let body = json!({"resources": list, "volumes": list});
    let done = agent.apply(kind, &body, ANYONE);
    done.map(drop).map_err(|error| error.to_string())
}

fn listed(agent: &AgentResources) -> Vec<Value> {
    let list = agent.list().into_iter();
    list.flat_map(|one| one.to_mesos(ResourceFormat::Role))
        .collect()
}

fn with_volume() -> AgentResources {
    let mut agent = agent(&json!({}));
    apply(&mut agent, "RESERVE", &[held("disk", 300.0, "1")]).unwrap();
    apply(&mut agent, "CREATE", &[volume(100.0)]).unwrap();
    agent
}

#[test]
fn labels_come_back_unchanged_and_distinguish_reservations() {
    let mut agent = agent(&json!({}));
    let reserved = [held("cpus", 1.0, "1"), held("cpus", 0.5, "2")];
    apply(&mut agent, "RESERVE", &reserved).unwrap();
    assert_eq!(listed(&agent)[..2], reserved);
    assert_eq!(listed(&agent)[2], free("cpus", 2.5));
    assert_eq!(agent.changes.writes("a1", |_| None).len(), 2);
    let error = agent.claim(&json!([held("cpus", 1.0, "2")])).unwrap_err();
    assert!(error.contains("0.5 are available"), "{error}");
    let mut reordered = held("cpus", 1.0, "1");
    reordered["reservation"]["labels"]["labels"]
        .as_array_mut()
        .unwrap()
        .reverse();
    let claim = agent.claim(&json!([reordered, free("cpus", 2.5)])).unwrap();
    assert_eq!(claim.reserved.len(), 1);
    assert_eq!(listed(&agent)[0], reserved[1]);
}

#[test]
fn a_failed_operation_or_claim_changes_nothing() {
    let mut agent = with_volume();
    let before = agent.clone();
    let too_much = [held("cpus", 1.0, "1"), held("cpus", 3.5, "2")];
    assert!(apply(&mut agent, "RESERVE", &too_much).is_err());
    assert!(
        agent
            .claim(&json!([volume(100.0), free("cpus", 5.0)]))
            .is_err()
    );
    assert_eq!(agent, before);
}

#[test]
fn operations_that_undo_each_other_write_nothing() {
    let mut agent = with_volume();
    let error = apply(&mut agent, "UNRESERVE", &[held("disk", 300.0, "1")]).unwrap_err();
    assert!(error.contains("200Mi are available"), "{error}");
    apply(&mut agent, "DESTROY", &[volume(100.0)]).unwrap();
    apply(&mut agent, "UNRESERVE", &[held("disk", 300.0, "1")]).unwrap();
    assert_eq!(agent.changes.writes("a1", |_| None), []);
    assert_eq!(listed(&agent), [free("cpus", 4.0), free("disk", 1000.0)]);
}

#[test]
fn a_volume_is_mounted_once_and_is_not_charged_to_the_task() {
    let mut agent = with_volume();
    let resources = json!([volume(100.0), held("disk", 50.0, "1")]);
    let claim = agent.claim(&resources).unwrap();
    let mut spec = TaskSpec {
        resources: crate::amounts::from_mesos(&resources).unwrap(),
        ..TaskSpec::default()
    };
    claim.exclude_volumes(&mut spec);
    claim.mount_volumes(&mut spec);
    assert_eq!(json!(spec.resources), json!({"disk": "50Mi"}));
    assert_eq!(spec.volume_mounts[0].mount_path, "data");
    assert!(
        agent
            .claim(&json!([volume(100.0)]))
            .unwrap_err()
            .contains("in use")
    );
    assert!(
        apply(&mut agent, "DESTROY", &[volume(100.0)])
            .unwrap_err()
            .contains("in use")
    );
}

#[test]
fn a_volume_grows_and_shrinks_within_its_reservation() {
    let mut agent = with_volume();
    let grow = |by| json!({"volume": volume(100.0), "addition": held("disk", by, "1")});
    assert!(agent.apply("GROW_VOLUME", &grow(201.0), ANYONE).is_err());
    agent.apply("GROW_VOLUME", &grow(200.0), ANYONE).unwrap();
    let shrink = |by| json!({"volume": volume(300.0), "subtract": {"value": by}});
    assert!(
        agent
            .apply("SHRINK_VOLUME", &shrink(300.0), ANYONE)
            .is_err()
    );
    agent.apply("SHRINK_VOLUME", &shrink(60.0), ANYONE).unwrap();
    assert_eq!(
        listed(&agent)[..2],
        [held("disk", 60.0, "1"), volume(240.0)]
    );
    assert_eq!(
        agent.changes.writes("a1", |_| None)[1].body["spec"]["size"],
        "240Mi"
    );
}

#[test]
fn invalid_volumes_are_rejected_with_the_reason() {
    for (path, value, words) in [
        ("/disk/persistence/id", "app#data#1", "already exists"),
        ("/disk/persistence/id", "a/b", "slashes"),
        ("/disk/persistence/principal", "q", "cannot act for"),
        ("/disk/volume/container_path", "a/b", "one name"),
        ("/disk/volume/mode", "RO", "mode RW"),
        ("/role", "*", "cannot be reserved"),
        ("/name", "cpus", "only 'disk'"),
        ("/reservation/principal", "other", "0 are available"),
    ] {
        let mut invalid = volume(10.0);
        invalid["disk"]["persistence"]["id"] = "new".into();
        *invalid.pointer_mut(path).unwrap() = value.into();
        let error = apply(&mut with_volume(), "CREATE", &[invalid]).unwrap_err();
        assert!(error.contains(words), "{path}: {error}");
    }
}

#[test]
fn a_static_reservation_can_be_refined_but_not_removed() {
    let part = json!({"reservation": "/a1/db", "pool": "db", "resources": {"cpus": "2"}});
    let mut agent = agent(&json!({"reserved": [part]}));
    let mut own = free("cpus", 2.0);
    own["role"] = "db".into();
    assert_eq!(listed(&agent)[0], own);
    assert!(apply(&mut agent, "UNRESERVE", std::slice::from_ref(&own)).is_err());
    let mut refined = free("cpus", 2.0);
    refined["reservations"] =
        json!([{"type": "STATIC", "role": "db"}, {"type": "DYNAMIC", "role": "db/x"}]);
    apply(&mut agent, "RESERVE", std::slice::from_ref(&refined)).unwrap();
    assert_eq!(
        agent.changes.writes("a1", |_| None)[0].body["spec"]["pool"],
        "db.x"
    );
    apply(&mut agent, "UNRESERVE", &[refined]).unwrap();
    assert_eq!(listed(&agent)[0], own);
}

#[test]
fn a_reservation_that_was_stored_without_its_labels_matches_any() {
    let source = "ns/mesos-a1-db-2";
    let part = json!({"reservation": source, "pool": "db", "resources": {"cpus": "2"}});
    let mut agent = agent(&json!({"reserved": [part]}));
    let claim = agent
        .clone()
        .claim(&json!([held("cpus", 1.0, "1")]))
        .unwrap();
    assert!(claim.reserved.contains_key(source));
    apply(&mut agent, "UNRESERVE", &[held("cpus", 2.0, "1")]).unwrap();
    let stored = json!({"metadata": {}, "spec": {"pool": "db", "resources": {"cpus": "2"}}});
    let stored = serde_json::from_value(stored).unwrap();
    let writes = agent.changes.writes("a1", |_| Some(&stored));
    assert_eq!(
        (&*writes[0].name, writes[0].verb),
        ("mesos-a1-db-2", TransactionVerb::Delete)
    );
}
