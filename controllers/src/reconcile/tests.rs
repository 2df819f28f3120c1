//! `ReconcilerFixture`: one reconciler with its own object cache, and a server that accepts every
//! write. Also holds the tests of reconcilers that are too small for their own test file.

use serde_json::{Value, json};

use super::*;
use crate::effect::WriteRejection;
use crate::model::NamespaceContents;
use crate::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};

/// One reconciler with its own object cache.
#[derive(Debug)]
pub(super) struct ReconcilerFixture<R> {
    reconciler: R,
    cache: ObjectCache,
    pub(super) now: UnixMillis,
}

impl<R: Reconciler> ReconcilerFixture<R> {
    pub(super) fn new(reconciler: R) -> Self {
        Self {
            reconciler,
            cache: ObjectCache::default(),
            now: UnixMillis::from_ms(1_000_000),
        }
    }

    /// Delivers a watch event for an object of this resource, in `default` if it is namespaced.
    pub(super) fn observe(&mut self, plural: &str, name: &str, mut object: Value) {
        object["metadata"]["name"] = name.into();
        let resource_type = RESOURCE_TYPES
            .iter()
            .find(|resource_type| resource_type.plural == plural);
        if resource_type.expect(plural).namespaced {
            object["metadata"]["namespace"] = "default".into();
        }
        let seen = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(&object)));
        let seen = seen.expect(plural).unwrap();
        for change in self.cache.apply(seen, self.now) {
            self.reconciler.observe(&change, &self.cache, self.now);
        }
    }

    /// Runs the reconciler once.
    pub(super) fn reconcile(&mut self) -> ReconcileResult {
        let cluster = ReconcileContext {
            spending: &Default::default(),
            pending_bindings: &Default::default(),
            demands: &Default::default(),
            externals: &Default::default(),
            offers: &Default::default(),
            cache: &self.cache,
            ledger: &mut Ledger::default(),
            shares: &Shares::default(),
            filters: &DeclineFilters::default(),
            queue: &crate::queue::SchedulingQueue::default(),
        };
        self.reconciler.reconcile(cluster, self.now)
    }

    /// Runs the reconciler and rejects its writes. Returns how many there were.
    pub(super) fn reject_writes(&mut self, code: u16, message: &str) -> usize {
        let writes = self.reconcile().writes;
        for write in &writes {
            let rejection = WriteRejection {
                code,
                message: message.to_owned(),
                operation_index: None,
            };
            self.reconciler
                .on_write_result(&write.object, &Err(rejection), self.now);
        }
        writes.len()
    }

    /// Runs the reconciler, accepts its writes and returns their bodies.
    pub(super) fn writes(&mut self) -> Vec<Value> {
        let writes = self.reconcile().writes;
        for write in &writes {
            let outcome = Ok(Vec::new());
            self.reconciler
                .on_write_result(&write.object, &outcome, self.now);
        }
        let operations = writes.into_iter().flat_map(|write| write.operations);
        operations.map(|operation| operation.body).collect()
    }
}

#[test]
fn a_change_during_a_write_is_reconciled_after_the_response() {
    let mut fixture = ReconcilerFixture::new(groups::GroupReconciler::default());
    let member = json!({ "name": "a", "spec": { "framework": "f", "command": ["true"] } });
    let meta = json!({ "uid": "uid-g" });
    let group = json!({ "metadata": meta, "spec": { "framework": "f", "tasks": [member] } });
    fixture.observe("taskgroups", "g", group);
    let made = fixture.reconcile().writes;
    assert_eq!(made.len(), 1);
    let task = |state: &str| {
        let spec = json!({ "framework": "f", "group": "g", "agent": "n1", "command": ["true"] });
        let owner = json!({
            "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "name": "g", "uid": "uid-g",
        });
        let meta = json!({ "ownerReferences": [owner] });
        json!({ "metadata": meta, "spec": spec, "status": { "state": state } })
    };
    fixture.observe("tasks", "g-a", task("Running"));
    assert_eq!(
        fixture.reconcile().writes,
        [],
        "the members are still being made"
    );
    fixture
        .reconciler
        .on_write_result(&made[0].object, &Ok(Vec::new()), UnixMillis::EPOCH);
    let status = &fixture.writes()[0]["status"];
    assert_eq!(
        (&status["phase"], &status["running"]),
        (&json!("Running"), &json!(1))
    );
}

#[test]
fn non_empty_namespace_is_purged_again() {
    let mut fixture = ReconcilerFixture::new(namespaces::NamespaceReconciler::default());
    let going = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    fixture.observe("namespaces", "n", going);
    assert_eq!(
        fixture.reconcile().effects,
        [Effect::PurgeNamespace("n".to_owned())]
    );
    assert_eq!(fixture.reconcile().effects, []);
    let left = NamespaceContents {
        failures: vec!["configmaps: not today".to_owned()],
        ..NamespaceContents::default()
    };
    let left = Event::NamespacePurged("n".to_owned(), left);
    fixture
        .reconciler
        .handle_event(&left, &fixture.cache, fixture.now);
    let reported = fixture.reconcile();
    assert_eq!(
        reported.writes.len(),
        1,
        "the conditions say what is in the way"
    );
    let wake_at = reported.wake_at.unwrap();
    assert_eq!(fixture.reconcile().effects, []);
    fixture.now = wake_at;
    assert_eq!(
        fixture.reconcile().effects,
        [Effect::PurgeNamespace("n".to_owned())]
    );
}
