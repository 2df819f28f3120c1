//! Runs a step on a store in memory.

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use stoa_objects::user::User;
use stoa_objects::{keys, metadata, object};
use stoa_store::{MemoryStore, StoreView};

use super::Step;
use crate::authorize::Authorizer;
use crate::staged_txn::StagedTxn;
use crate::testing::{REGISTRY, resource};
use crate::verbs::paired;
use crate::write::WriteContext;

/// The time at which steps run.
pub(super) const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// Holds objects exactly as a test gives them, without defaults or validation.
#[derive(Debug, Default)]
pub(super) struct TestStore(MemoryStore);

impl TestStore {
    /// Stores the objects in this order. Each needs its `kind`, its name and any namespace.
    pub(super) fn with(objects: &[Value]) -> Self {
        let mut store = Self::default();
        for object in objects {
            let resource = resource(object["kind"].as_str().unwrap());
            let namespace = metadata::text(object, "namespace");
            let key = keys::for_object(resource, Some(namespace), metadata::text(object, "name"));
            store.put(&key, object.clone());
        }
        store
    }

    pub(super) fn put(&mut self, key: &Bytes, value: Value) {
        self.commit(|staged, _| staged.put(key, value));
    }

    /// Removes one object of a pair.
    pub(super) fn remove_alone(&mut self, key: &Bytes) {
        let mut staged = StagedTxn::new(self.view().clone());
        staged.remove(key);
        let _outcome = self.0.apply(0, &staged.commit(0, 0).unwrap().txn);
    }

    pub(super) fn view(&self) -> &StoreView {
        self.0.view()
    }

    /// Returns the stored object, or null. The namespace of a cluster-scoped kind is ignored.
    pub(super) fn get(&self, kind: &str, namespace: &str, name: &str) -> Value {
        let key = keys::for_object(resource(kind), Some(namespace), name);
        let item = self.view().get(&key);
        item.as_ref().map(object::decode).unwrap_or_default()
    }

    /// Runs a step. Then runs it again, as after an interruption, and checks that nothing more is written.
    pub(super) fn migrate(&mut self, step: &Step) {
        self.run(step);

        let revision = self.view().revision();
        self.run(step);
        assert_eq!(self.view().revision(), revision, "{} repeats", step.name);
    }

    fn run(&mut self, step: &Step) {
        for key in (step.keys)(self.view()) {
            self.commit(|staged, context| (step.migrate)(staged, context, &key).unwrap());
        }
    }

    /// Commits a plan as the engine does.
    pub(super) fn commit(&mut self, plan: impl FnOnce(&mut StagedTxn, &mut WriteContext<'_>)) {
        let user = User::controllers();
        let seed = u128::from(self.view().revision()) + 1;
        let mut context = WriteContext::new(&user, Authorizer::open(), &REGISTRY, NOW, seed);
        let mut staged = StagedTxn::new(self.view().clone());
        plan(&mut staged, &mut context);
        paired::complete(&mut staged, &mut context, Vec::new()).unwrap();
        let prepared = staged.commit(0, 0).unwrap();
        if !prepared.is_empty() {
            let _outcome = self.0.apply(0, &prepared.txn);
        }
    }
}
