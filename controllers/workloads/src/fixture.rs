//! A cache and a clock for the tests of one controller.

use std::cell::Cell;
use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_client::ListWatchUpdate;

use crate::cache::{CachedObject, WATCHED_KINDS, WorkloadCache};
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController, WriteFailure};
use crate::object::ObjectKey;
use crate::plan::WritePlan;
use crate::recovery::RecoveryView;
use crate::replicas::pending_limit::PENDING_MAX;

/// One controller with its cache.
pub(crate) struct ControllerFixture<C> {
    pub controller: C,
    pub cache: WorkloadCache,
    pub now: Timestamp,
    pub creates_max: usize,
    pub pending_max: usize,
    pub failure: Option<WriteFailure>,
    /// The names that the controller has queued.
    pub queued: BTreeSet<String>,
    random: Cell<u64>,
}

/// Decodes an object. Its uid defaults to `uid-NAME`, and its namespace to `default`.
pub(crate) fn decode(plural: &str, mut object: Value) -> CachedObject {
    let metadata = object["metadata"].as_object_mut().unwrap();
    let uid = format!("uid-{}", metadata["name"].as_str().unwrap());
    metadata.entry("uid").or_insert(json!(uid));
    metadata.entry("resourceVersion").or_insert(json!("1"));
    if !matches!(
        plural,
        "nodes" | "agents" | "namespaces" | "ingressclasses" | "recoverystates"
    ) {
        metadata.entry("namespace").or_insert(json!("default"));
    }
    let kind = WATCHED_KINDS.iter().find(|kind| kind.plural == plural);
    (kind.unwrap().decode)(&object.to_string(), &mut Default::default()).unwrap()
}

impl<C: WorkloadController> ControllerFixture<C> {
    /// Starts with an empty cache, at 2030-01-01T00:00:00Z.
    pub(crate) fn new(controller: C) -> Self {
        Self {
            controller,
            cache: WorkloadCache::default(),
            now: "2030-01-01T00:00:00Z".parse().unwrap(),
            failure: None,
            creates_max: BATCH_MAX,
            pending_max: PENDING_MAX,
            queued: BTreeSet::new(),
            random: Cell::new(0),
        }
    }

    /// Adds or replaces an object, with the defaults of [`decode`].
    pub(crate) fn put(&mut self, plural: &str, object: Value) {
        self.apply(plural, ListWatchUpdate::Item(decode(plural, object)));
    }

    /// Makes the cluster one that was restored from a snapshot.
    pub(crate) fn set_restored(&mut self) {
        let status = json!({"epoch": 1, "restore": {"at": "2030-01-01T00:00:00.000000Z"}});
        let metadata = json!({"name": "cluster"});
        self.put(
            "recoverystates",
            json!({"metadata": metadata, "spec": {}, "status": status}),
        );
    }

    /// Starts a mass partition now, or ends one that has lasted for `ended_after_s`.
    pub(crate) fn set_partition(&mut self, ended_after_s: Option<i64>) {
        let cause = "MassPartition";
        let now = self.now;
        let status = match ended_after_s {
            None => {
                json!({ "epoch": 1, "hold": { "cause": cause, "since": now, "changedAt": now, "missingAgents": 2 } })
            }
            Some(seconds) => {
                let from = now - jiff::SignedDuration::from_secs(seconds);
                json!({ "epoch": 1, "outages": [{ "cause": cause, "from": from, "until": now }] })
            }
        };
        let version = (ended_after_s.unwrap_or(0) + 1).to_string();
        let metadata = json!({ "name": "cluster", "resourceVersion": version });
        self.put(
            "recoverystates",
            json!({ "metadata": metadata, "spec": {}, "status": status }),
        );
    }

    pub(crate) fn remove(&mut self, plural: &str, name: &str) {
        let object = decode(plural, json!({ "metadata": { "name": name }, "spec": {} }));
        self.apply(plural, ListWatchUpdate::Deleted(object));
    }

    /// Starts again as a new leader does, with an empty cache.
    pub(crate) fn restart(&mut self, controller: C) {
        self.controller = controller;
        self.cache = WorkloadCache::default();
    }

    fn apply(&mut self, plural: &str, update: ListWatchUpdate<CachedObject>) {
        let mut queue = Vec::new();
        for change in self.cache.apply(plural, update) {
            self.controller.observe(&change, &self.cache, &mut queue);
        }
        self.queued
            .extend(queue.into_iter().map(|key| key.name.to_string()));
    }

    /// Reconciles a name in the namespace `default`. The plan is not applied to the cache.
    pub(crate) fn reconcile(&mut self, name: &str) -> WritePlan {
        self.reconcile_key(&ObjectKey::new("default", name))
    }

    pub(crate) fn reconcile_key(&mut self, key: &ObjectKey) -> WritePlan {
        let context = SyncContext {
            cache: &self.cache,
            now: self.now,
            recovery: RecoveryView::new(&self.cache, Some(1)),
            creates_max: self.creates_max,
            pending_max: self.pending_max,
            failure: self.failure.as_ref(),
            random: &self.random,
        };
        self.controller.reconcile(key, &context)
    }
}
