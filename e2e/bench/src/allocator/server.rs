//! A cheap fake API server: it applies the controllers' writes and emits watch events. It checks
//! resourceVersions and states as the real server does, and validates nothing else.

use std::collections::{BTreeMap, VecDeque};
use std::iter::once_with;

use kube::ResourceExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_controllers::effect::{BatchResponse, WriteRejection};
use stoa_controllers::event::Event;
use stoa_controllers::model::{AGENT_FINALIZER, ObjectKey};
use stoa_controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};
use stoa_harness::{TestError, TestResult, error};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{Agent, Offer, OfferPhase, Task};

use super::audit::{AllocationAudit, parse_resources};

/// An object as JSON text, which takes a tenth of the memory of a `Value` tree.
type JsonBytes = Box<[u8]>;

/// The creationTimestamp of every object.
pub(super) const CREATION_TIMESTAMP: &str = "2027-01-15T08:00:00Z";

/// Memory overhead per object: the map entry, the name and allocator padding.
const ENTRY_BYTES: usize = 144;

/// The stored objects and the undelivered watch events.
#[derive(Debug, Default)]
pub(super) struct FakeApiServer {
    objects: BTreeMap<&'static str, BTreeMap<ObjectKey, JsonBytes>>,
    revision: u64,
    pending_events: VecDeque<PendingWatchEvent>,
    /// Undo log of the current transaction.
    undo_log: Vec<(&'static str, ObjectKey, Option<JsonBytes>)>,
    /// Tasks that the controllers tried to bind a second time.
    bound_twice: Vec<ObjectKey>,
}

/// An undelivered change to an object.
#[derive(Debug)]
struct PendingWatchEvent {
    resource: &'static str,
    key: ObjectKey,
    /// The object's last content, if it was deleted.
    deleted: Option<JsonBytes>,
}

impl FakeApiServer {
    /// Writes a whole object on behalf of an external client.
    pub(super) fn write(&mut self, resource: &str, object: Value) -> TestResult<()> {
        let watched = watched_resource(resource);
        let watched = watched
            .ok_or_else(|| TestError::new(format!("the controllers do not watch {resource}")))?;
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
        let key = ObjectKey::new(text("namespace"), text("name"));
        let stored = self.store(watched, &key, object);
        self.undo_log.clear();
        stored
            .map(drop)
            .map_err(|refusal| TestError::new(refusal.message))
    }

    /// Applies a transaction on behalf of an external client.
    pub(super) fn commit(&mut self, operations: &[TransactionOperation]) -> TestResult<()> {
        match self.transact(operations) {
            BatchResponse::Applied(_) => Ok(()),
            BatchResponse::Rejected(refusal) => Err(TestError::new(refusal.message)),
        }
    }

    /// Returns the keys of all objects of a resource.
    pub(super) fn keys(&self, resource: &str) -> impl Iterator<Item = &ObjectKey> {
        self.objects
            .get(resource)
            .into_iter()
            .flat_map(BTreeMap::keys)
    }

    /// Returns the approximate memory use of all objects.
    pub(super) fn bytes(&self) -> usize {
        let texts = self.objects.values().flat_map(BTreeMap::values);
        texts.map(|text| text.len() + ENTRY_BYTES).sum()
    }

    /// Returns the initial list of a resource, as a new leader receives it.
    pub(super) fn list(&self, resource: &'static str) -> impl Iterator<Item = TestResult<Event>> {
        let texts = self.objects.get(resource).into_iter();
        let items = texts.flat_map(BTreeMap::values).map(move |text| {
            let object: Value = serde_json::from_slice(text)?;
            event(resource, ListWatchEvent::Item(Box::new(&object)))
        });
        let revision = self.revision;
        once_with(move || event(resource, ListWatchEvent::Reset))
            .chain(items)
            .chain(once_with(move || {
                event(resource, ListWatchEvent::Synced(revision))
            }))
    }

    /// Discards pending watch events, which the initial lists already reflect.
    pub(super) fn discard_events(&mut self) {
        self.pending_events = VecDeque::new();
    }

    /// Returns the next watch event.
    pub(super) fn next_event(&mut self) -> TestResult<Option<Event>> {
        while let Some(PendingWatchEvent {
            resource,
            key,
            deleted,
        }) = self.pending_events.pop_front()
        {
            let present = self
                .objects
                .get(resource)
                .and_then(|objects| objects.get(&key));
            let Some(text) = deleted.as_ref().or(present) else {
                // The object has since been deleted; a later event reports that.
                continue;
            };
            let object: Value = serde_json::from_slice(text)?;
            let seen = match deleted {
                Some(_) => ListWatchEvent::Deleted(Box::new(&object)),
                None => ListWatchEvent::Item(Box::new(&object)),
            };
            return event(resource, seen).map(Some);
        }
        Ok(None)
    }

    /// Applies all operations, or none of them.
    pub(super) fn transact(&mut self, operations: &[TransactionOperation]) -> BatchResponse {
        let (revision, events) = (self.revision, self.pending_events.len());
        let mut results = Vec::with_capacity(operations.len());
        for (operation_index, operation) in operations.iter().enumerate() {
            match self.apply_operation(operation) {
                Ok(result) => results.push(result),
                Err(refusal) => {
                    for (resource, key, text) in
                        std::mem::take(&mut self.undo_log).into_iter().rev()
                    {
                        self.set(resource, &key, text);
                    }
                    self.pending_events.truncate(events);
                    self.revision = revision;
                    let operation_index = Some(operation_index);
                    return BatchResponse::Rejected(WriteRejection {
                        operation_index,
                        ..refusal
                    });
                }
            }
        }
        self.undo_log.clear();
        BatchResponse::applied(&results)
    }

    fn apply_operation(
        &mut self,
        operation: &TransactionOperation,
    ) -> Result<Value, WriteRejection> {
        let (target, body) = (&operation.target, &operation.body);
        // The controllers do not watch some resources, such as Events.
        let Some(resource) = watched_resource(&target.resource) else {
            return Ok(body.clone());
        };
        let namespace = target.namespace.as_deref().unwrap_or_default();
        let key = ObjectKey::new(namespace, &target.name);
        match (operation.verb, operation.subresource.as_deref()) {
            (TransactionVerb::Create, None) => {
                if self.read(resource, &key).is_ok() {
                    return Err(rejection(409, format!("{resource} {key} exists")));
                }
                let mut object = body.clone();
                object["status"] = Value::Null;
                self.store(resource, &key, object)
            }
            (TransactionVerb::Create, Some("binding")) => self.bind(&key, body),
            (TransactionVerb::Create, Some("accept")) => self.accept(&key, body),
            (TransactionVerb::Create, Some("decline")) => {
                let mut offer = self.read(resource, &key)?;
                let refuse_s = body["refuseSeconds"].clone();
                offer["status"] = json!({ "phase": "Declined", "refuseSeconds": refuse_s });
                self.store(resource, &key, offer)
            }
            (TransactionVerb::Patch, _) => {
                let mut object = self.read(resource, &key)?;
                check_preconditions(&object, &body["metadata"])?;
                json_patch::merge(&mut object, body);
                self.store(resource, &key, object)
            }
            (TransactionVerb::Delete, _) => {
                let object = self.read(resource, &key)?;
                check_preconditions(&object, &body["preconditions"])?;
                self.remove(resource, &key);
                Ok(object)
            }
            (
                TransactionVerb::Create
                | TransactionVerb::Update
                | TransactionVerb::Apply
                | TransactionVerb::ThreeWayMerge
                | TransactionVerb::ServerSideApply,
                _,
            ) => {
                let text = format!("the fake server does not support this operation on {resource}");
                Err(rejection(405, text))
            }
        }
    }

    /// Applies a binding to a task.
    fn bind(&mut self, key: &ObjectKey, body: &Value) -> Result<Value, WriteRejection> {
        let mut task = self.read("tasks", key)?;
        if task["spec"]["agent"].is_string() {
            self.bound_twice.push(key.clone());
            return Err(rejection(409, format!("task {key} is bound")));
        }
        check_preconditions(&task, body)?;
        for field in ["agent", "pool", "reservation"] {
            if body[field].is_string() {
                task["spec"][field] = body[field].clone();
            }
        }
        let attempt = task["status"]["attempt"].as_u64().unwrap_or(0);
        task["metadata"]["finalizers"] = json!([AGENT_FINALIZER]);
        task["status"] = json!({ "state": "Staging", "attempt": attempt });
        self.store("tasks", key, task)
    }

    /// Binds the tasks that the body names to the offer's agent.
    fn accept(&mut self, key: &ObjectKey, body: &Value) -> Result<Value, WriteRejection> {
        let mut offer = self.read("offers", key)?;
        let mut launched = Vec::new();
        for wanted in body["tasks"].as_array().into_iter().flatten() {
            let name = wanted["name"].as_str().unwrap_or_default();
            let binding = json!({
                "agent": offer["spec"]["agent"],
                "reservation": offer["spec"]["reservation"],
                "resourceVersion": wanted["resourceVersion"],
            });
            let task = self.bind(&key.sibling(name), &binding)?;
            let uid = &task["metadata"]["uid"];
            let attempt = &task["status"]["attempt"];
            launched.push(json!({ "name": name, "uid": uid, "attempt": attempt }));
        }
        offer["status"] = json!({
            "phase": "Accepted", "launched": launched, "refuseSeconds": body["refuseSeconds"],
        });
        self.store("offers", key, offer)
    }

    fn read(&self, resource: &str, key: &ObjectKey) -> Result<Value, WriteRejection> {
        let text = self
            .objects
            .get(resource)
            .and_then(|objects| objects.get(key));
        let text = text.ok_or_else(|| rejection(404, format!("{resource} {key} not found")))?;
        serde_json::from_slice(text).map_err(|error| rejection(500, error.to_string()))
    }

    /// Stores the object with the next resourceVersion and returns the stored object.
    fn store(
        &mut self,
        resource: &'static str,
        key: &ObjectKey,
        mut object: Value,
    ) -> Result<Value, WriteRejection> {
        self.revision += 1;
        let metadata = &mut object["metadata"];
        // Names are never reused here, so the name can serve as the UID.
        metadata["uid"] = format!("{resource}-{}", key.name).into();
        metadata["creationTimestamp"] = CREATION_TIMESTAMP.into();
        metadata["resourceVersion"] = self.revision.to_string().into();
        let text =
            serde_json::to_vec(&object).map_err(|error| rejection(500, error.to_string()))?;
        let before = self.set(resource, key, Some(text.into_boxed_slice()));
        self.undo_log.push((resource, key.clone(), before));
        self.queue_event(resource, key, None);
        Ok(object)
    }

    fn remove(&mut self, resource: &'static str, key: &ObjectKey) {
        let before = self.set(resource, key, None);
        self.undo_log.push((resource, key.clone(), before.clone()));
        self.queue_event(resource, key, before);
    }

    fn queue_event(&mut self, resource: &'static str, key: &ObjectKey, deleted: Option<JsonBytes>) {
        let key = key.clone();
        self.pending_events.push_back(PendingWatchEvent {
            resource,
            key,
            deleted,
        });
    }

    fn set(
        &mut self,
        resource: &'static str,
        key: &ObjectKey,
        text: Option<JsonBytes>,
    ) -> Option<JsonBytes> {
        let objects = self.objects.entry(resource).or_default();
        match text {
            Some(text) => objects.insert(key.clone(), text),
            None => objects.remove(key),
        }
    }

    fn all<K: DeserializeOwned>(&self, resource: &str) -> impl Iterator<Item = TestResult<K>> {
        let objects = self.objects.get(resource).into_iter();
        let texts = objects.flat_map(BTreeMap::values);
        texts.map(|text| serde_json::from_slice(text).map_err(TestError::from))
    }

    /// Returns the number of unbound tasks.
    pub(super) fn unbound_count(&self) -> TestResult<usize> {
        let mut waiting = 0;
        for task in self.all::<Task>("tasks") {
            waiting += usize::from(task?.spec.agent.is_none());
        }
        Ok(waiting)
    }

    /// Audits the allocated resources of every agent.
    ///
    /// # Errors
    /// Fails if an agent is overcommitted or the controllers tried to bind a task twice.
    pub(super) fn audit(&self) -> TestResult<()> {
        let mut audit = AllocationAudit::default();
        for agent in self.all::<Agent>("agents") {
            let agent = agent?;
            let all = agent.status.as_ref().map(|status| &status.allocatable);
            let all = all.map(parse_resources).transpose()?.unwrap_or_default();
            audit.add_agent(&agent.name_any(), all);
        }
        for task in self.all::<Task>("tasks") {
            let task = task?;
            if let Some(agent) = &task.spec.agent {
                audit.allocate(
                    agent,
                    &parse_resources(&task.spec.resources)?,
                    &task.name_any(),
                );
            }
        }
        for offer in self.all::<Offer>("offers") {
            let offer = offer?;
            let phase = offer.status.as_ref().map(|status| status.phase);
            if phase.unwrap_or_default() == OfferPhase::Open {
                let amount = parse_resources(&offer.spec.resources)?;
                audit.allocate(&offer.spec.agent, &amount, &offer.name_any());
            }
        }
        error::ensure(self.bound_twice.is_empty(), || {
            let first = self.bound_twice.first().map(ToString::to_string);
            let (count, first) = (self.bound_twice.len(), first.unwrap_or_default());
            format!("the controllers tried to bind {count} tasks twice, starting with {first}")
        })?;
        audit.finish()
    }
}

/// Returns the resource's static plural name if the controllers watch it.
fn watched_resource(resource: &str) -> Option<&'static str> {
    let mut resource_types = RESOURCE_TYPES.iter();
    let resource_type = resource_types.find(|resource_type| resource_type.plural == resource)?;
    Some(resource_type.plural.as_str())
}

fn event(resource: &str, seen: ListWatchEvent<&Value>) -> TestResult<Event> {
    let watched = WatchedEvent::read(resource, seen);
    let watched = watched
        .ok_or_else(|| TestError::new(format!("the controllers do not watch {resource}")))?;
    Ok(Event::Watched(watched?))
}

fn rejection(code: u16, message: String) -> WriteRejection {
    WriteRejection {
        code,
        message,
        operation_index: None,
    }
}

/// Checks the UID and resourceVersion preconditions.
fn check_preconditions(object: &Value, preconditions: &Value) -> Result<(), WriteRejection> {
    for field in ["uid", "resourceVersion"] {
        if !preconditions[field].is_null() && preconditions[field] != object["metadata"][field] {
            return Err(rejection(
                409,
                format!("precondition failed: {field} does not match"),
            ));
        }
    }
    Ok(())
}
