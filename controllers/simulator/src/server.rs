//! `ServerModel`: a model of the API server. It has JSON objects, resourceVersions, transactions,
//! the offer subresources, and one watch stream for each kind that the core watches.
//!
//! It does no defaulting or admission: objects are stored as written.

mod offers;

use std::collections::{BTreeMap, VecDeque};

use controllers::effect::{BatchResponse, WriteRejection};
use controllers::event::Event;
use controllers::model::ObjectKey;
use controllers::object_cache::ListWatchEvent;
use controllers::ops;
use manifests::bundle::{TransactionOperation, TransactionVerb};
use manifests::kinds::group::{MEMBER_SUBRESOURCE, clear_member_spec};
use manifests::lifecycle::TaskState;
use manifests::resources::{ResourceList, Resources};
use serde_json::{Value, json};

use super::audit::{ResourceClaim, attempt_violation};
use super::stream::{event, resources};

pub(super) use self::offers::{binding_allocation, spec};

/// An in-memory model of the API server.
#[derive(Debug)]
pub struct ServerModel {
    /// The current time, used for timestamps on objects.
    pub now_ms: u64,
    objects: BTreeMap<String, BTreeMap<ObjectKey, Value>>,
    claims: BTreeMap<(String, ObjectKey), ResourceClaim>,
    revision: u64,
    /// The latest `status.queuedAt`, in Unix microseconds.
    last_queued_us: u64,
    streams: BTreeMap<String, VecDeque<Event>>,
    /// Watch events of the current transaction.
    pending_events: Vec<(String, Event)>,
    /// Undo log of the current transaction.
    undo_log: Vec<(String, ObjectKey, Option<Value>)>,
    /// Violations that the audit found when the controllers wrote tasks.
    violations: Vec<String>,
}

/// Creates an empty server, with an empty initial list queued for each kind.
impl Default for ServerModel {
    fn default() -> Self {
        let mut server = Self {
            now_ms: 0,
            objects: BTreeMap::new(),
            claims: BTreeMap::new(),
            revision: 0,
            last_queued_us: 0,
            streams: BTreeMap::new(),
            pending_events: Vec::new(),
            undo_log: Vec::new(),
            violations: Vec::new(),
        };
        for resource in resources() {
            server.relist(resource);
        }
        server
    }
}

impl ServerModel {
    /// Returns an object by resource name and key.
    #[must_use]
    pub fn get(&self, resource: &str, key: &ObjectKey) -> Option<&Value> {
        self.objects.get(resource)?.get(key)
    }

    /// Returns all objects of a resource, ordered by key.
    pub fn all(&self, resource: &str) -> impl Iterator<Item = &Value> {
        self.objects
            .get(resource)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// Returns the resource claims of all active tasks and open offers.
    pub fn claims(&self) -> impl Iterator<Item = &ResourceClaim> {
        self.claims.values()
    }

    /// Returns the violations that the audit has found so far when the controllers wrote tasks.
    pub(super) fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Pops the next watch event for a resource.
    pub fn deliver(&mut self, resource: &str) -> Option<Event> {
        self.streams.get_mut(resource)?.pop_front()
    }

    /// Simulates a lost watch: replaces the undelivered events with a fresh list.
    pub fn relist(&mut self, resource: &str) {
        let objects = self.objects.get(resource).into_iter().flatten();
        let items = objects.map(|(_, object)| ListWatchEvent::Item(Box::new(object)));
        let list = std::iter::once(ListWatchEvent::Reset).chain(items);
        let list = list.chain([ListWatchEvent::Synced(self.revision)]);
        // Stored objects were validated on write, so none is dropped here.
        let events = list.filter_map(|seen| event(resource, seen)?.ok());
        let stream = events.collect();
        self.streams.insert(resource.to_owned(), stream);
    }

    /// Creates or replaces an object on behalf of a client other than the controllers. A replaced
    /// object keeps its uid. It also keeps its status, unless a new one is given. Tasks cannot be
    /// replaced, because that would drop their binding to an agent.
    ///
    /// # Errors
    /// Fails if the object is invalid, or is a task that already exists.
    pub fn put(&mut self, resource: &str, mut object: Value) -> Result<(), WriteRejection> {
        let key = key_of(&object);
        if let Some(known) = self.get(resource, &key) {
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
            merge_patch(&mut object, patch);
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

    /// Removes the `kubernetes` finalizer from a namespace, if the namespace exists.
    pub(super) fn finalize(&mut self, namespace: &str) {
        let key = ObjectKey::new("", namespace);
        let Some(mut object) = self.get("namespaces", &key).cloned() else {
            return;
        };
        if let Some(finalizers) = object["metadata"]["finalizers"].as_array_mut() {
            finalizers.retain(|finalizer| finalizer != "kubernetes");
        }
        // Cannot fail: the object was valid when it was stored.
        self.write(|server| server.store("namespaces", &key, object))
            .ok();
    }

    /// Applies the operations atomically.
    pub(crate) fn transact(&mut self, operations: &[TransactionOperation]) -> BatchResponse {
        let (mut at, before) = (0, self.target_tasks(operations));
        let result = self.write(|server| {
            let mut results = Vec::new();
            for (index, operation) in operations.iter().enumerate() {
                at = index;
                results.push(server.apply_operation(operation)?);
            }
            Ok(results)
        });
        match result {
            Ok(results) => {
                self.audit_tasks(&before);
                BatchResponse::applied(&results)
            }
            Err(rejection) => BatchResponse::Rejected(WriteRejection {
                operation_index: Some(at),
                ..rejection
            }),
        }
    }

    /// Runs a write, and rolls it back on error.
    fn write<T>(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<T, WriteRejection>,
    ) -> Result<T, WriteRejection> {
        let revision = self.revision;
        let result = write(self);
        let replaced = std::mem::take(&mut self.undo_log);
        let pending_events = std::mem::take(&mut self.pending_events);
        if result.is_ok() {
            for (resource, event) in pending_events {
                self.streams.entry(resource).or_default().push_back(event);
            }
        } else {
            for (resource, key, object) in replaced.into_iter().rev() {
                self.set(&resource, &key, object);
            }
            self.revision = revision;
        }
        result
    }

    /// Returns the current versions of the tasks that these operations write.
    fn target_tasks(&self, operations: &[TransactionOperation]) -> BTreeMap<ObjectKey, Value> {
        let targets = operations.iter().map(|operation| &operation.target);
        let tasks = targets.filter(|target| target.resource == "tasks");
        let known = tasks.filter_map(|target| {
            let namespace = target.namespace.as_deref().unwrap_or_default();
            let key = ObjectKey::new(namespace, &target.name);
            let task = self.get("tasks", &key)?.clone();
            Some((key, task))
        });
        known.collect()
    }

    /// Audits each task that the controllers wrote, by comparing it with its version in `before`.
    fn audit_tasks(&mut self, before: &BTreeMap<ObjectKey, Value>) {
        for (key, before) in before {
            let Some(after) = self.get("tasks", key) else {
                continue;
            };
            let agent = before["spec"]["agent"].as_str();
            let agent = agent.and_then(|name| self.get("agents", &ObjectKey::new("", name)));
            let violation = attempt_violation(before, after, agent, self.now_ms);
            self.violations.extend(violation);
        }
    }

    fn apply_operation(
        &mut self,
        operation: &TransactionOperation,
    ) -> Result<Value, WriteRejection> {
        let target = &operation.target;
        let namespace = target.namespace.as_deref().unwrap_or_default();
        let (resource, key) = (&target.resource, ObjectKey::new(namespace, &target.name));
        let body = &operation.body;
        match (operation.verb, operation.subresource.as_deref()) {
            (TransactionVerb::Create, None) => self.create(resource, &key, body)?,
            (TransactionVerb::Create, Some("accept")) => self.accept(&key, body)?,
            (TransactionVerb::Create, Some("binding")) => self.bind(&key, body)?,
            (TransactionVerb::Create, Some("decline")) => self.decline(&key, body)?,
            (TransactionVerb::Patch, subresource) => {
                let mut object = self.require(resource, &key)?;
                check_preconditions(&object, &body["metadata"])?;
                if subresource == Some(MEMBER_SUBRESOURCE) {
                    clear_member_spec(&mut object);
                }
                merge_patch(&mut object, body);
                self.store(resource, &key, object)?;
            }
            (TransactionVerb::Delete, _) => {
                check_preconditions(&self.require(resource, &key)?, &body["preconditions"])?;
                self.mark_deleted(resource, &key)?;
            }
            (TransactionVerb::Create | TransactionVerb::Update | TransactionVerb::Apply, _) => {
                return Err(rejection(
                    405,
                    "the server model does not support this verb",
                ));
            }
        }
        Ok(self.get(resource, &key).cloned().unwrap_or_default())
    }

    fn create(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        body: &Value,
    ) -> Result<(), WriteRejection> {
        if self.get(resource, key).is_some() {
            return Err(rejection(409, &format!("{resource} {key} exists")));
        }
        let mut object = body.clone();
        if let Some(fields) = object.as_object_mut() {
            fields.remove("status");
        }
        self.store(resource, key, object)
    }

    fn require(&self, resource: &str, key: &ObjectKey) -> Result<Value, WriteRejection> {
        let missing = || rejection(404, &format!("{resource} {key} is not there"));
        self.get(resource, key).cloned().ok_or_else(missing)
    }

    fn mark_deleted(&mut self, resource: &str, key: &ObjectKey) -> Result<(), WriteRejection> {
        let mut object = self.require(resource, key)?;
        object["metadata"]["deletionTimestamp"] = ops::format_time(self.now_ms).into();
        self.store(resource, key, object)
    }

    /// Stores an object with the next resourceVersion and queues a watch event. A terminating
    /// object without finalizers is removed.
    fn store(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        mut object: Value,
    ) -> Result<(), WriteRejection> {
        self.revision += 1;
        if matches!(resource, "tasks" | "taskgroups") {
            object["status"]["queuedAt"] = self.queued_at(resource, key, &object);
        }
        let known = self.get(resource, key).map(|known| &known["metadata"]);
        let metadata = &mut object["metadata"];
        if metadata["uid"].is_null() {
            let new = format!("uid-{}", self.revision);
            metadata["uid"] = known.map_or(new.into(), |known| known["uid"].clone());
            let now = ops::format_time(self.now_ms);
            let created = known.map_or(now.into(), |known| known["creationTimestamp"].clone());
            metadata["creationTimestamp"] = created;
        }
        metadata["resourceVersion"] = self.revision.to_string().into();
        let held = metadata["finalizers"]
            .as_array()
            .is_some_and(|finalizers| !finalizers.is_empty());
        let gone = !metadata["deletionTimestamp"].is_null() && !held;
        let seen = if gone {
            ListWatchEvent::Deleted
        } else {
            ListWatchEvent::Item
        };
        if let Some(event) = event(resource, seen(Box::new(&object))) {
            let invalid = |error: serde_json::Error| rejection(422, &error.to_string());
            self.pending_events
                .push((resource.to_owned(), event.map_err(invalid)?));
        }
        let before = self.set(resource, key, (!gone).then_some(object));
        self.undo_log
            .push((resource.to_owned(), key.clone(), before));
        Ok(())
    }

    /// Returns the `status.queuedAt` of a task or group. It never changes, and a member has its
    /// group's. Virtual time does not advance between writes, so each new object adds a microsecond.
    fn queued_at(&mut self, resource: &str, key: &ObjectKey, object: &Value) -> Value {
        let group = || {
            self.get(
                "taskgroups",
                &key.sibling(object["spec"]["group"].as_str()?),
            )
        };
        if let Some(known) = self.get(resource, key).or_else(group) {
            return known["status"]["queuedAt"].clone();
        }
        // An object from a real cluster keeps its place in the queue.
        if object["status"]["queuedAt"].is_string() {
            return object["status"]["queuedAt"].clone();
        }
        self.last_queued_us = (self.last_queued_us + 1).max(self.now_ms.saturating_mul(1_000));
        let second = ops::format_time(self.last_queued_us / 1_000);
        let fraction = format!(".{:06}Z", self.last_queued_us % 1_000_000);
        second.replace('Z', &fraction).into()
    }

    /// Replaces or removes an object, and updates its resource claim for the audit. Returns the
    /// previous object.
    fn set(&mut self, resource: &str, key: &ObjectKey, object: Option<Value>) -> Option<Value> {
        let claim_key = (resource.to_owned(), key.clone());
        let claim = object.as_ref().and_then(|object| match resource {
            "tasks" => ResourceClaim::from_task(object),
            "volumes" => ResourceClaim::from_volume(object),
            "offers" => ResourceClaim::from_offer(object),
            _without_resources => None,
        });
        match claim {
            Some(claim) => self.claims.insert(claim_key, claim),
            None => self.claims.remove(&claim_key),
        };
        let objects = self.objects.entry(resource.to_owned()).or_default();
        match object {
            Some(object) => objects.insert(key.clone(), object),
            None => objects.remove(key),
        }
    }
}

pub(super) fn rejection(code: u16, message: &str) -> WriteRejection {
    WriteRejection {
        code,
        message: message.to_owned(),
        operation_index: None,
    }
}

/// Returns an object's namespace and name.
pub(super) fn key_of(object: &Value) -> ObjectKey {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    ObjectKey::new(text("namespace"), text("name"))
}

/// Returns a task's state, or Pending if it has no status.
pub(super) fn state(task: &Value) -> TaskState {
    let state = &task["status"]["state"];
    serde_json::from_value(state.clone()).unwrap_or_default()
}

/// Parses an object's resource list.
pub(super) fn parse_resources(list: &Value) -> Result<Resources, WriteRejection> {
    let list: ResourceList = serde_json::from_value(list.clone()).unwrap_or_default();
    list.exact()
        .map_err(|problems| rejection(422, &problems[0].to_string()))
}

/// Checks the uid and resourceVersion preconditions.
pub(super) fn check_preconditions(object: &Value, wanted: &Value) -> Result<(), WriteRejection> {
    for field in ["uid", "resourceVersion"] {
        if !wanted[field].is_null() && wanted[field] != object["metadata"][field] {
            return Err(rejection(409, &format!("{field} does not match")));
        }
    }
    Ok(())
}

/// Applies a JSON merge patch (RFC 7396).
fn merge_patch(into: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        *into = patch.clone();
        return;
    };
    if !into.is_object() {
        *into = json!({});
    }
    let Some(fields) = into.as_object_mut() else {
        return;
    };
    for (name, value) in changes {
        if value.is_null() {
            fields.remove(name);
        } else {
            merge_patch(fields.entry(name).or_insert(Value::Null), value);
        }
    }
}
