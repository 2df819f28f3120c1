//! `WritePlan`: what one reconciliation wants written.

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use stoa_client::recorder::EventReport;
use stoa_manifests::bundle::{TransactionGuard, TransactionOperation, TransactionVerb};

use crate::object::ApiObject;

/// The writes of one reconciliation. They are one transaction: all are applied, or none.
///
/// A write that names a cached version fails if the object has changed since. The key is then
/// reconciled again, and the controller sees no failure.
#[derive(Debug, Default)]
pub(crate) struct WritePlan {
    pub guards: Vec<TransactionGuard>,
    pub operations: Vec<TransactionOperation>,
    /// Recorded once the writes are applied, or at once if there are none.
    pub events: Vec<EventReport>,
    /// When to reconcile the key again, if nothing changes before. It replaces an earlier plan's time.
    pub requeue_at: Option<Timestamp>,
}

impl WritePlan {
    /// Whether the plan writes nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Makes the plan depend on the cached version of an object that it does not write.
    pub(crate) fn require(&mut self, object: &impl ApiObject) {
        let version = object.meta().resource_version.clone();
        self.guards
            .push(TransactionGuard::Exists(object.target(), version));
    }

    /// Creates an object, which must have a name. A name that is taken counts as a conflict.
    pub(crate) fn create(&mut self, object: &(impl ApiObject + Serialize)) {
        self.push(object, None, TransactionVerb::Create, json!(object));
    }

    /// Replaces the cached version of an object, except for its status.
    pub(crate) fn update(&mut self, object: &(impl ApiObject + Serialize)) {
        self.push(object, None, TransactionVerb::Update, json!(object));
    }

    /// Replaces the status of the cached version of an object with that of `object`.
    pub(crate) fn update_status(&mut self, object: &(impl ApiObject + Serialize)) {
        self.push(
            object,
            Some("status"),
            TransactionVerb::Update,
            json!(object),
        );
    }

    /// Applies a merge patch to the cached version of an object.
    pub(crate) fn patch(&mut self, object: &impl ApiObject, mut patch: Value) {
        patch["metadata"]["resourceVersion"] = json!(object.meta().resource_version);
        self.push(object, None, TransactionVerb::Patch, patch);
    }

    /// Applies a merge patch to the status of the cached version of an object.
    pub(crate) fn patch_status(&mut self, object: &impl ApiObject, status: &impl Serialize) {
        let metadata = json!({ "resourceVersion": object.meta().resource_version });
        let patch = json!({ "metadata": metadata, "status": status });
        self.push(object, Some("status"), TransactionVerb::Patch, patch);
    }

    /// Applies a merge patch to any version of an object, or of its status. Two controllers that
    /// write different fields of a busy object then do not conflict.
    pub(crate) fn patch_latest(
        &mut self,
        object: &impl ApiObject,
        subresource: Option<&str>,
        mut patch: Value,
    ) {
        patch["metadata"]["uid"] = object.uid().into();
        self.push(object, subresource, TransactionVerb::Patch, patch);
    }

    /// Deletes any version of an object, and its dependents in the background.
    pub(crate) fn delete(&mut self, object: &impl ApiObject) {
        self.delete_with(object, json!({ "propagationPolicy": "Background" }));
    }

    /// Deletes the cached version of an object, with this `propagationPolicy`.
    pub(crate) fn delete_version(&mut self, object: &impl ApiObject, propagation: &str) {
        let version = json!({ "resourceVersion": object.meta().resource_version });
        let options = json!({ "propagationPolicy": propagation, "preconditions": version });
        self.delete_with(object, options);
    }

    /// Deletes any version of an object, with these DeleteOptions.
    pub(crate) fn delete_with(&mut self, object: &impl ApiObject, mut options: Value) {
        options["preconditions"]["uid"] = object.uid().into();
        self.push(object, None, TransactionVerb::Delete, options);
    }

    fn push(
        &mut self,
        object: &impl ApiObject,
        subresource: Option<&str>,
        verb: TransactionVerb,
        body: Value,
    ) {
        self.operations.push(TransactionOperation {
            target: object.target(),
            subresource: subresource.map(str::to_owned),
            verb,
            body,
        });
    }

    /// Records a Normal Event.
    pub(crate) fn event(&mut self, about: &impl ApiObject, reason: &'static str, message: String) {
        self.events.push(EventReport {
            about: about.reference(),
            is_warning: false,
            reason,
            message,
        });
    }

    /// Records a Warning Event.
    pub(crate) fn warn(&mut self, about: &impl ApiObject, reason: &'static str, message: String) {
        self.events.push(EventReport {
            about: about.reference(),
            is_warning: true,
            reason,
            message,
        });
    }

    /// Reconciles the key again no later than `at`.
    pub(crate) fn requeue(&mut self, at: Timestamp) {
        self.requeue_at = Some(self.requeue_at.map_or(at, |earlier| earlier.min(at)));
    }
}
