//! `ServerModel`: a model of the API server. It has JSON objects of any kind, resourceVersions,
//! transactions, bindings and watches.
//!
//! It does no defaulting or admission: objects are stored as written.

mod binding;
mod metadata;
pub mod offers;
mod waiting;
mod watched;

use std::fmt::Display;

use serde_json::{Value, json};
use stoa_controllers::effect::{BatchResponse, WriteRejection};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::codec;
use stoa_manifests::kinds::group::{MEMBER_SUBRESOURCE, clear_member_spec};

pub use binding::ModelBinding;
pub(crate) use metadata::ModelMetadata;
pub use metadata::{check_preconditions, key_of};
pub use watched::{ObjectUndo, WatchedObjects, resources};

/// An in-memory model of the API server.
#[derive(Debug, Default)]
pub struct ServerModel {
    /// The current time, used for timestamps on objects.
    pub now_ms: u64,
    /// The stored objects and their watches.
    pub objects: WatchedObjects,
    /// The latest `status.queuedAt`, in Unix microseconds.
    last_queued_us: u64,
    /// The changes of the current transaction.
    undo_log: Vec<ObjectUndo>,
}

impl ServerModel {
    /// Creates or replaces an object on behalf of a client other than the controllers. A replaced
    /// object keeps its uid. It also keeps its status, unless a new one is given. Tasks cannot be
    /// replaced, because that would drop their binding to an agent.
    ///
    /// # Errors
    /// Fails if the object is invalid, or is a task that already exists.
    pub fn put(&mut self, resource: &str, mut object: Value) -> Result<(), WriteRejection> {
        let key = key_of(&object);
        if let Some(known) = self.objects.get(resource, &key) {
            if resource == "tasks" {
                return Err(rejection(409, &format!("task {key} exists")));
            }
            if object["status"].is_null() {
                object["status"] = known["status"].clone();
            }
        }
        self.write(|server| server.store(resource, &key, object))
    }

    /// Applies a merge patch on behalf of a client other than the controllers.
    ///
    /// # Errors
    /// Fails if the object does not exist or the result is invalid.
    pub fn patch(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        patch: &Value,
    ) -> Result<(), WriteRejection> {
        self.write(|server| {
            let mut object = server.require(resource, key)?;
            json_patch::merge(&mut object, patch);
            server.store(resource, key, object)
        })
    }

    /// Deletes an object, or marks it as terminating if it has finalizers.
    ///
    /// # Errors
    /// Fails if the object does not exist.
    pub fn delete(&mut self, resource: &str, key: &ObjectKey) -> Result<(), WriteRejection> {
        self.write(|server| server.mark_deleted(resource, key))
    }

    /// Applies the operations atomically.
    pub fn transact(&mut self, operations: &[TransactionOperation]) -> BatchResponse {
        let mut at = 0;
        let result = self.write(|server| {
            let mut results = Vec::new();
            for (index, operation) in operations.iter().enumerate() {
                at = index;
                results.push(server.apply_operation(operation)?);
            }
            Ok(results)
        });
        match result {
            Ok(results) => BatchResponse::applied(&results),
            Err(rejection) => BatchResponse::Rejected(WriteRejection {
                operation_index: Some(at),
                ..rejection
            }),
        }
    }

    /// Runs a write, and rolls it back on error.
    ///
    /// # Errors
    /// The error of `write`.
    pub fn write<T>(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<T, WriteRejection>,
    ) -> Result<T, WriteRejection> {
        let revision = self.objects.revision;
        let result = write(self);
        let changes = std::mem::take(&mut self.undo_log);
        if result.is_err() {
            for change in changes.into_iter().rev() {
                self.objects.undo(change);
            }
            self.objects.revision = revision;
        }
        result
    }

    fn apply_operation(
        &mut self,
        operation: &TransactionOperation,
    ) -> Result<Value, WriteRejection> {
        let target = &operation.target;
        let namespace = target.namespace.as_deref().unwrap_or_default();
        let resource = &target.resource;
        let key = ObjectKey::new(namespace, &target.name);
        let body = &operation.body;
        match (operation.verb, operation.subresource.as_deref()) {
            (TransactionVerb::Create, None) => self.create(resource, &key, body)?,
            (TransactionVerb::Create, Some("binding")) => {
                let task = self.require(resource, &key)?;
                check_preconditions(&task, body)?;
                let binding: ModelBinding<'_> = codec::from_value(body).map_err(invalid)?;
                self.bind(&key, task, &binding, &|spec| binding.allocation(spec))?;
            }
            (TransactionVerb::Create, Some("choice")) => self.choose(&key, body)?,
            (TransactionVerb::Create, Some("decline")) => offers::decline(self, &key, body)?,
            (TransactionVerb::Update, None) => {
                check_preconditions(&self.require(resource, &key)?, &body["metadata"])?;
                self.store(resource, &key, body.clone())?;
            }
            (TransactionVerb::Patch, subresource) => {
                let mut object = self.require(resource, &key)?;
                check_preconditions(&object, &body["metadata"])?;
                if subresource == Some(MEMBER_SUBRESOURCE) {
                    clear_member_spec(&mut object);
                }
                json_patch::merge(&mut object, body);
                self.store(resource, &key, object)?;
            }
            (TransactionVerb::Delete, _) => {
                check_preconditions(&self.require(resource, &key)?, &body["preconditions"])?;
                self.mark_deleted(resource, &key)?;
            }
            (
                TransactionVerb::Create
                | TransactionVerb::Update
                | TransactionVerb::Apply
                | TransactionVerb::ThreeWayMerge
                | TransactionVerb::ServerSideApply,
                _,
            ) => {
                return Err(rejection(
                    405,
                    "the server model does not support this verb",
                ));
            }
        }
        Ok(self
            .objects
            .get(resource, &key)
            .cloned()
            .unwrap_or_default())
    }

    fn create(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        body: &Value,
    ) -> Result<(), WriteRejection> {
        if self.objects.get(resource, key).is_some() {
            return Err(rejection(409, &format!("{resource} {key} exists")));
        }
        let mut object = body.clone();
        if let Some(fields) = object.as_object_mut() {
            fields.remove("status");
        }
        self.store(resource, key, object)
    }

    /// Returns a copy of an object.
    ///
    /// # Errors
    /// 404 if it does not exist.
    pub fn require(&self, resource: &str, key: &ObjectKey) -> Result<Value, WriteRejection> {
        let missing = || rejection(404, &format!("{resource} {key} is not there"));
        self.objects.get(resource, key).cloned().ok_or_else(missing)
    }

    fn mark_deleted(&mut self, resource: &str, key: &ObjectKey) -> Result<(), WriteRejection> {
        let mut object = self.require(resource, key)?;
        object["metadata"]["deletionTimestamp"] = txn::format_time(self.now_ms).into();
        self.store(resource, key, object)
    }

    /// Stores an object with the next resourceVersion and queues a watch event. A terminating
    /// object without finalizers is removed. Call it within [`Self::write`].
    ///
    /// # Errors
    /// 422 if the object is not valid for its kind.
    pub fn store(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        mut object: Value,
    ) -> Result<(), WriteRejection> {
        self.objects.revision += 1;
        if matches!(resource, "tasks" | "taskgroups") {
            object["status"]["queuedAt"] = self.queued_at(resource, key, &object);
        }
        let given = ModelMetadata::of(&object);
        let revision = self.objects.revision;
        let is_removal = given.is_finalized();
        let has_uid = given.uid.is_some();
        let metadata = &mut object["metadata"];
        if !has_uid {
            let identity = match self.objects.get(resource, key).map(ModelMetadata::of) {
                Some(known) => {
                    json!({ "uid": known.uid, "creationTimestamp": known.creation_timestamp })
                }
                None => json!({
                    "uid": format!("uid-{revision}"),
                    "creationTimestamp": txn::format_time(self.now_ms),
                }),
            };
            json_patch::merge(metadata, &identity);
        }
        metadata["resourceVersion"] = revision.to_string().into();
        let undo = self.objects.record(resource, key, object, is_removal)?;
        self.undo_log.push(undo);
        Ok(())
    }

    /// Returns the `status.queuedAt` of a task or group. It never changes, and a member has its
    /// group's. Virtual time does not advance between writes, so each new object adds a microsecond.
    fn queued_at(&mut self, resource: &str, key: &ObjectKey, object: &Value) -> Value {
        let group = || {
            self.objects.get(
                "taskgroups",
                &key.sibling(object["spec"]["group"].as_str()?),
            )
        };
        if let Some(known) = self.objects.get(resource, key).or_else(group) {
            return known["status"]["queuedAt"].clone();
        }
        // An object from a real cluster keeps its place in the queue.
        if object["status"]["queuedAt"].is_string() {
            return object["status"]["queuedAt"].clone();
        }
        self.last_queued_us = (self.last_queued_us + 1).max(self.now_ms.saturating_mul(1_000));
        let second = txn::format_time(self.last_queued_us / 1_000);
        let fraction = format!(".{:06}Z", self.last_queued_us % 1_000_000);
        second.replace('Z', &fraction).into()
    }
}

/// Returns a rejection with this HTTP status.
#[must_use]
pub fn rejection(code: u16, message: &str) -> WriteRejection {
    WriteRejection {
        code,
        message: message.to_owned(),
        operation_index: None,
    }
}

/// Returns the rejection of an invalid object.
pub fn invalid(error: impl Display) -> WriteRejection {
    rejection(422, &error.to_string())
}
