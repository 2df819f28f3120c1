//! Owners and dependents of kinds that the world does not keep.

use kube::core::PartialObjectMeta;
use serde_json::{Value, json};

use super::*;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::ORPHAN_FINALIZER;
use crate::offers::Filters;
use crate::world::Seen;

fn sort(kind: &str, plural: &str) -> Arc<Sort> {
    Arc::new(Sort {
        api_version: "v1".to_owned(),
        kind: kind.to_owned(),
        plural: plural.to_owned(),
        namespaced: true,
    })
}

struct Rig {
    garbage: Garbage,
    maps: Arc<Sort>,
    secrets: Arc<Sort>,
    /// Owners that the server was asked for.
    asked: Vec<Owner>,
    now_ms: u64,
}

impl Rig {
    /// Both kinds listed, and nothing there.
    fn new() -> Self {
        let (maps, secrets) = (sort("ConfigMap", "configmaps"), sort("Secret", "secrets"));
        let mut rig = Self {
            garbage: Garbage::default(),
            maps: Arc::clone(&maps),
            secrets: Arc::clone(&secrets),
            asked: Vec::new(),
            now_ms: 0,
        };
        rig.garbage.sorts(vec![maps.clone(), secrets.clone()]);
        rig.garbage.head(&maps, &Seen::Synced(1));
        rig.garbage.head(&secrets, &Seen::Synced(1));
        rig
    }

    fn map(&mut self, wrap: fn(Box<PartialObjectMeta>) -> Seen<PartialObjectMeta>, more: &Value) {
        let head = head("root", "uid-root", more);
        self.garbage.head(&self.maps, &wrap(head));
    }

    /// A Secret that the ConfigMap owns.
    fn secret(&mut self) {
        self.secret_of(&["root"], &json!({}));
    }

    /// A Secret with these owners, each a ConfigMap that waits for it.
    fn secret_of(&mut self, owners: &[&str], more: &Value) {
        let mut more = more.clone();
        more["ownerReferences"] = owners.iter().map(|owner| reference(owner)).collect();
        let head = head("leaf", "uid-leaf", &more);
        self.garbage.head(&self.secrets, &Seen::Item(head));
    }

    /// Names of what is written about, with the verb. The server takes every write.
    fn writes(&mut self) -> Vec<String> {
        let cluster = Cluster {
            world: &World::default(),
            ledger: &mut Ledger::default(),
            usage: &Shares::default(),
            filters: &Filters::default(),
        };
        let tended = self.garbage.tend(cluster, self.now_ms);
        for effect in tended.effects {
            let Effect::Verify(owners) = effect else {
                panic!("not the garbage collector's: {effect:?}")
            };
            self.asked.extend(owners);
        }
        for write in &tended.writes {
            self.garbage.settled(&write.about, &Ok(Vec::new()), 0);
        }
        let operations = tended.writes.iter().flat_map(|write| &write.operations);
        operations
            .map(|o| format!("{:?} {}", o.verb, o.target.name))
            .collect()
    }

    /// The server answers for the one owner that it was asked for.
    fn verify(&mut self, there: Option<bool>) {
        let asked = std::mem::take(&mut self.asked);
        assert_eq!(asked.len(), 1);
        let answers: Vec<_> = asked.into_iter().map(|owner| (owner, there)).collect();
        self.garbage.verified(&answers, self.now_ms);
    }
}

fn reference(owner: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": format!("uid-{owner}"),
        "blockOwnerDeletion": true,
    })
}

/// Metadata of an object that is being deleted, held by these finalizers.
fn going(finalizers: &[&str]) -> Value {
    json!({ "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": finalizers })
}

fn head(name: &str, uid: &str, more: &Value) -> Box<PartialObjectMeta> {
    let mut metadata = json!({"name": name, "namespace": "n", "uid": uid, "resourceVersion": "7"});
    for (field, value) in more.as_object().unwrap() {
        metadata[field] = value.clone();
    }
    Box::new(serde_json::from_value(json!({ "metadata": metadata })).unwrap())
}

#[test]
fn a_dependent_goes_when_its_owner_is_seen_to_go() {
    let mut rig = Rig::new();
    rig.map(Seen::Item, &json!({}));
    rig.secret();
    assert_eq!(rig.writes(), [""; 0]);
    rig.verify(Some(true));
    assert_eq!(rig.writes(), [""; 0]);
    rig.map(Seen::Gone, &json!({}));
    assert_eq!(rig.writes(), ["Delete leaf"]);
}

#[test]
fn an_owner_that_was_not_seen_is_asked_for_before_anything_is_concluded() {
    let mut rig = Rig::new();
    rig.secret();
    assert_eq!(rig.writes(), [""; 0]);
    // No answer says nothing: the server is asked again after a pause.
    rig.verify(None);
    assert_eq!(rig.writes(), [""; 0]);
    assert_eq!(rig.asked, []);
    rig.now_ms += 1_000;
    assert_eq!(rig.writes(), [""; 0]);
    rig.verify(Some(false));
    assert_eq!(rig.writes(), ["Delete leaf"]);
}

#[test]
fn what_was_there_before_a_gap_in_the_watch_is_asked_for_again() {
    let mut rig = Rig::new();
    rig.secret();
    rig.writes();
    rig.verify(Some(true));
    let maps = Arc::clone(&rig.maps);
    rig.garbage.head(&maps, &Seen::Reset);
    rig.garbage.head(&maps, &Seen::Synced(9));
    rig.writes();
    rig.verify(Some(false));
    assert_eq!(rig.writes(), ["Delete leaf"]);
}

#[test]
fn a_held_owner_waits_for_its_dependents_or_sets_them_free() {
    for (finalizer, first) in [
        (FOREGROUND_FINALIZER, "Delete leaf"),
        (ORPHAN_FINALIZER, "Patch leaf"),
    ] {
        let mut rig = Rig::new();
        rig.secret();
        rig.writes();
        rig.verify(Some(true));
        rig.map(Seen::Item, &going(&[finalizer]));
        assert_eq!(rig.writes(), [first], "{finalizer}");
        let secrets = Arc::clone(&rig.secrets);
        let leaf = head("leaf", "uid-leaf", &json!({}));
        rig.garbage.head(&secrets, &Seen::Gone(leaf));
        assert_eq!(rig.writes(), ["Patch root"], "{finalizer}");
    }
}

#[test]
fn a_held_owner_stays_until_every_kind_was_listed() {
    let mut rig = Rig::new();
    let late = sort("Lease", "leases");
    let (maps, secrets) = (rig.maps.clone(), rig.secrets.clone());
    rig.garbage.sorts(vec![maps, secrets, late.clone()]);
    rig.map(Seen::Item, &going(&[ORPHAN_FINALIZER]));
    assert_eq!(rig.writes(), [""; 0]);
    rig.garbage.head(&late, &Seen::Synced(1));
    assert_eq!(rig.writes(), ["Patch root"]);
}

#[test]
fn a_kind_that_cannot_be_listed_is_named() {
    let mut rig = Rig::new();
    let broken = sort("Kite", "kites");
    let (maps, secrets) = (rig.maps.clone(), rig.secrets.clone());
    rig.garbage.sorts(vec![maps, secrets, broken]);
    rig.map(Seen::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), [""; 0]);
    rig.now_ms += 30_000;
    assert_eq!(rig.writes(), ["Apply configmaps.uid-root"]);
    assert_eq!(rig.writes(), [""; 0], "it is told once");
}

#[test]
fn what_somebody_else_owns_too_outlives_a_foreground_deletion() {
    let mut rig = Rig::new();
    rig.secret_of(&["root", "other"], &json!({}));
    let other = head("other", "uid-other", &going(&["example.com/kept"]));
    let maps = rig.maps.clone();
    rig.garbage.head(&maps, &Seen::Item(other));
    rig.map(Seen::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Patch leaf"]);
    rig.secret_of(&["other"], &json!({}));
    assert_eq!(rig.writes(), ["Patch root"]);
}

#[test]
fn a_dependent_that_blocks_nobody_goes_afterwards() {
    let mut rig = Rig::new();
    let mut owner = reference("root");
    owner["blockOwnerDeletion"] = false.into();
    let leaf = head("leaf", "uid-leaf", &json!({ "ownerReferences": [owner] }));
    let secrets = rig.secrets.clone();
    rig.garbage.head(&secrets, &Seen::Item(leaf));
    rig.map(Seen::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Patch root"]);
    rig.map(Seen::Gone, &json!({}));
    assert_eq!(rig.writes(), ["Delete leaf"]);
}

#[test]
fn a_circle_of_owners_holds_nobody() {
    // Each owns the other, and each is to go after its dependents.
    let mut rig = Rig::new();
    let mut more = going(&[FOREGROUND_FINALIZER]);
    more["ownerReferences"] = json!([{
        "apiVersion": "v1", "kind": "Secret", "name": "leaf", "uid": "uid-leaf",
        "blockOwnerDeletion": true,
    }]);
    rig.map(Seen::Item, &more);
    rig.secret_of(&["root"], &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Patch root", "Patch leaf"]);
    // One that owns itself.
    let mut rig = Rig::new();
    more["ownerReferences"] = json!([reference("root")]);
    rig.map(Seen::Item, &more);
    assert_eq!(rig.writes(), ["Patch root"]);
}

#[test]
fn what_a_deletion_waits_for_is_told() {
    let mut rig = Rig::new();
    rig.map(Seen::Item, &going(&[FOREGROUND_FINALIZER]));
    rig.secret_of(&["root"], &going(&["example.com/hold"]));
    assert_eq!(rig.writes(), ["Apply configmaps.uid-root"]);
    let told = rig.garbage.told_of("uid-root").unwrap();
    assert!(
        told.contains("Secret leaf") && told.contains("example.com/hold"),
        "{told}"
    );
    // The server refuses to let the dependent go.
    let mut rig = Rig::new();
    rig.secret();
    rig.writes();
    rig.verify(Some(true));
    rig.map(Seen::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Delete leaf"]);
    let refusal = Refusal {
        code: 403,
        message: "not today".to_owned(),
        at: None,
    };
    let root = Thing {
        sort: rig.maps.clone(),
        key: Key::new("n", "root"),
    };
    rig.garbage.settled(&root, &Err(refusal), rig.now_ms);
    assert!(
        rig.writes()
            .contains(&"Apply configmaps.uid-root".to_owned())
    );
    let told = rig.garbage.told_of("uid-root").unwrap();
    assert!(told.contains("not today"), "{told}");
}

#[test]
fn naming_the_uid_of_another_namespace_deletes_nothing_there() {
    let mut rig = Rig::new();
    rig.secret();
    rig.writes();
    rig.verify(Some(true));
    assert_eq!(rig.writes(), [""; 0]);
    let more = json!({ "ownerReferences": [reference("root")] });
    let mut stray = head("stray", "uid-stray", &more);
    stray.metadata.namespace = Some("elsewhere".to_owned());
    // As under a new leader, which has verified nothing.
    rig.garbage.alive.clear();
    rig.garbage.head(&rig.secrets, &Seen::Item(stray));
    rig.writes();
    rig.verify(Some(false));
    assert_eq!(rig.writes(), ["Delete stray"]);
}
