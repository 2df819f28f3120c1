//! Tests garbage collection of kinds that are not in the object cache.

use kube::core::PartialObjectMeta;
use serde_json::{Value, json};

use super::*;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::ORPHAN_FINALIZER;
use crate::object_cache::ListWatchEvent;
use crate::offers::DeclineFilters;

fn resource_type(kind: &str, plural: &str) -> Arc<ResourceType> {
    Arc::new(ResourceType {
        api_version: "v1".to_owned(),
        kind: kind.to_owned(),
        plural: plural.to_owned(),
        namespaced: true,
    })
}

struct GarbageFixture {
    garbage: GarbageCollector,
    maps: Arc<ResourceType>,
    secrets: Arc<ResourceType>,
    /// Owners that were looked up.
    looked_up: Vec<OwnerRef>,
    now_ms: u64,
}

impl GarbageFixture {
    /// Creates a fixture in which both kinds are listed and empty.
    fn new() -> Self {
        let (maps, secrets) = (
            resource_type("ConfigMap", "configmaps"),
            resource_type("Secret", "secrets"),
        );
        let mut rig = Self {
            garbage: GarbageCollector::default(),
            maps: Arc::clone(&maps),
            secrets: Arc::clone(&secrets),
            looked_up: Vec::new(),
            now_ms: 0,
        };
        rig.garbage
            .set_resource_types(vec![maps.clone(), secrets.clone()]);
        rig.garbage
            .apply_metadata_event(&maps, &ListWatchEvent::Synced(1));
        rig.garbage
            .apply_metadata_event(&secrets, &ListWatchEvent::Synced(1));
        rig
    }

    fn map(
        &mut self,
        wrap: fn(Box<PartialObjectMeta>) -> ListWatchEvent<PartialObjectMeta>,
        more: &Value,
    ) {
        let head = head("root", "uid-root", more);
        self.garbage.apply_metadata_event(&self.maps, &wrap(head));
    }

    /// Adds a Secret that the ConfigMap owns.
    fn secret(&mut self) {
        self.secret_of(&["root"], &json!({}));
    }

    /// Adds a Secret owned by these ConfigMaps, with `blockOwnerDeletion`.
    fn secret_of(&mut self, owners: &[&str], more: &Value) {
        let mut more = more.clone();
        more["ownerReferences"] = owners.iter().map(|owner| reference(owner)).collect();
        let head = head("leaf", "uid-leaf", &more);
        self.garbage
            .apply_metadata_event(&self.secrets, &ListWatchEvent::Item(head));
    }

    /// Returns the name and verb of each write. All writes succeed.
    fn writes(&mut self) -> Vec<String> {
        let cluster = ReconcileContext {
            cache: &ObjectCache::default(),
            ledger: &mut Ledger::default(),
            usage: &Shares::default(),
            filters: &DeclineFilters::default(),
        };
        let result = self.garbage.reconcile(cluster, self.now_ms);
        for effect in result.effects {
            let Effect::Verify(owners) = effect else {
                panic!("not the garbage collector's: {effect:?}")
            };
            self.looked_up.extend(owners);
        }
        for write in &result.writes {
            self.garbage
                .on_write_result(&write.about, &Ok(Vec::new()), 0);
        }
        let operations = result.writes.iter().flat_map(|write| &write.operations);
        operations
            .map(|o| format!("{:?} {}", o.verb, o.target.name))
            .collect()
    }

    /// Delivers the result of the one pending owner lookup.
    fn verify(&mut self, there: Option<bool>) {
        let looked_up = std::mem::take(&mut self.looked_up);
        assert_eq!(looked_up.len(), 1);
        let responses: Vec<_> = looked_up.into_iter().map(|owner| (owner, there)).collect();
        self.garbage.verified(&responses, self.now_ms);
    }
}

fn reference(owner: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": format!("uid-{owner}"),
        "blockOwnerDeletion": true,
    })
}

/// Returns the metadata of a terminating object with these finalizers.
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
    let mut rig = GarbageFixture::new();
    rig.map(ListWatchEvent::Item, &json!({}));
    rig.secret();
    assert_eq!(rig.writes(), [""; 0]);
    rig.verify(Some(true));
    assert_eq!(rig.writes(), [""; 0]);
    rig.map(ListWatchEvent::Gone, &json!({}));
    assert_eq!(rig.writes(), ["Delete leaf"]);
}

#[test]
fn an_unseen_owner_is_looked_up_before_anything_is_deleted() {
    let mut rig = GarbageFixture::new();
    rig.secret();
    assert_eq!(rig.writes(), [""; 0]);
    // A failed lookup proves nothing, and is retried after a delay.
    rig.verify(None);
    assert_eq!(rig.writes(), [""; 0]);
    assert_eq!(rig.looked_up, []);
    rig.now_ms += 1_000;
    assert_eq!(rig.writes(), [""; 0]);
    rig.verify(Some(false));
    assert_eq!(rig.writes(), ["Delete leaf"]);
}

#[test]
fn owners_are_looked_up_again_after_a_gap_in_the_watch() {
    let mut rig = GarbageFixture::new();
    rig.secret();
    rig.writes();
    rig.verify(Some(true));
    let maps = Arc::clone(&rig.maps);
    rig.garbage
        .apply_metadata_event(&maps, &ListWatchEvent::Reset);
    rig.garbage
        .apply_metadata_event(&maps, &ListWatchEvent::Synced(9));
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
        let mut rig = GarbageFixture::new();
        rig.secret();
        rig.writes();
        rig.verify(Some(true));
        rig.map(ListWatchEvent::Item, &going(&[finalizer]));
        assert_eq!(rig.writes(), [first], "{finalizer}");
        let secrets = Arc::clone(&rig.secrets);
        let leaf = head("leaf", "uid-leaf", &json!({}));
        rig.garbage
            .apply_metadata_event(&secrets, &ListWatchEvent::Gone(leaf));
        assert_eq!(rig.writes(), ["Patch root"], "{finalizer}");
    }
}

#[test]
fn a_held_owner_stays_until_every_kind_was_listed() {
    let mut rig = GarbageFixture::new();
    let late = resource_type("Lease", "leases");
    let (maps, secrets) = (rig.maps.clone(), rig.secrets.clone());
    rig.garbage
        .set_resource_types(vec![maps, secrets, late.clone()]);
    rig.map(ListWatchEvent::Item, &going(&[ORPHAN_FINALIZER]));
    assert_eq!(rig.writes(), [""; 0]);
    rig.garbage
        .apply_metadata_event(&late, &ListWatchEvent::Synced(1));
    assert_eq!(rig.writes(), ["Patch root"]);
}

#[test]
fn a_kind_that_cannot_be_listed_is_named() {
    let mut rig = GarbageFixture::new();
    let broken = resource_type("Kite", "kites");
    let (maps, secrets) = (rig.maps.clone(), rig.secrets.clone());
    rig.garbage.set_resource_types(vec![maps, secrets, broken]);
    rig.map(ListWatchEvent::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), [""; 0]);
    rig.now_ms += 30_000;
    assert_eq!(rig.writes(), ["Apply configmaps.uid-root"]);
    assert_eq!(rig.writes(), [""; 0], "it is reported once");
}

#[test]
fn what_somebody_else_owns_too_outlives_a_foreground_deletion() {
    let mut rig = GarbageFixture::new();
    rig.secret_of(&["root", "other"], &json!({}));
    let other = head("other", "uid-other", &going(&["example.com/kept"]));
    let maps = rig.maps.clone();
    rig.garbage
        .apply_metadata_event(&maps, &ListWatchEvent::Item(other));
    rig.map(ListWatchEvent::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Patch leaf"]);
    rig.secret_of(&["other"], &json!({}));
    assert_eq!(rig.writes(), ["Patch root"]);
}

#[test]
fn a_dependent_that_blocks_nobody_goes_afterwards() {
    let mut rig = GarbageFixture::new();
    let mut owner = reference("root");
    owner["blockOwnerDeletion"] = false.into();
    let leaf = head("leaf", "uid-leaf", &json!({ "ownerReferences": [owner] }));
    let secrets = rig.secrets.clone();
    rig.garbage
        .apply_metadata_event(&secrets, &ListWatchEvent::Item(leaf));
    rig.map(ListWatchEvent::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Patch root"]);
    rig.map(ListWatchEvent::Gone, &json!({}));
    assert_eq!(rig.writes(), ["Delete leaf"]);
}

#[test]
fn a_circle_of_owners_holds_nobody() {
    // Each owns the other, and both are in foreground deletion.
    let mut rig = GarbageFixture::new();
    let mut more = going(&[FOREGROUND_FINALIZER]);
    more["ownerReferences"] = json!([{
        "apiVersion": "v1", "kind": "Secret", "name": "leaf", "uid": "uid-leaf",
        "blockOwnerDeletion": true,
    }]);
    rig.map(ListWatchEvent::Item, &more);
    rig.secret_of(&["root"], &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Patch root", "Patch leaf"]);
    // An object that owns itself.
    let mut rig = GarbageFixture::new();
    more["ownerReferences"] = json!([reference("root")]);
    rig.map(ListWatchEvent::Item, &more);
    assert_eq!(rig.writes(), ["Patch root"]);
}

#[test]
fn a_blocked_deletion_is_reported() {
    let mut rig = GarbageFixture::new();
    rig.map(ListWatchEvent::Item, &going(&[FOREGROUND_FINALIZER]));
    rig.secret_of(&["root"], &going(&["example.com/hold"]));
    assert_eq!(rig.writes(), ["Apply configmaps.uid-root"]);
    let reported = rig.garbage.last_report("uid-root").unwrap();
    assert!(
        reported.contains("Secret leaf") && reported.contains("example.com/hold"),
        "{reported}"
    );
    // The server rejects the deletion of the dependent.
    let mut rig = GarbageFixture::new();
    rig.secret();
    rig.writes();
    rig.verify(Some(true));
    rig.map(ListWatchEvent::Item, &going(&[FOREGROUND_FINALIZER]));
    assert_eq!(rig.writes(), ["Delete leaf"]);
    let refusal = WriteRejection {
        code: 403,
        message: "not today".to_owned(),
        at: None,
    };
    let root = ObjectRef {
        resource_type: rig.maps.clone(),
        key: ObjectKey::new("n", "root"),
    };
    rig.garbage
        .on_write_result(&root, &Err(refusal), rig.now_ms);
    assert!(
        rig.writes()
            .contains(&"Apply configmaps.uid-root".to_owned())
    );
    let reported = rig.garbage.last_report("uid-root").unwrap();
    assert!(reported.contains("not today"), "{reported}");
}

#[test]
fn naming_the_uid_of_another_namespace_deletes_nothing_there() {
    let mut rig = GarbageFixture::new();
    rig.secret();
    rig.writes();
    rig.verify(Some(true));
    assert_eq!(rig.writes(), [""; 0]);
    let more = json!({ "ownerReferences": [reference("root")] });
    let mut stray = head("stray", "uid-stray", &more);
    stray.metadata.namespace = Some("elsewhere".to_owned());
    // As with a new leader, which has not looked up any owner yet.
    rig.garbage.alive.clear();
    rig.garbage
        .apply_metadata_event(&rig.secrets, &ListWatchEvent::Item(stray));
    rig.writes();
    rig.verify(Some(false));
    assert_eq!(rig.writes(), ["Delete stray"]);
}
