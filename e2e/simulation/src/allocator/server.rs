//! `ScenarioServer`: the API server of a scenario, and what the audit needs to know of its writes.

mod verbs;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_controllers::effect::{BatchResponse, WriteRejection};
use stoa_controllers::event::Event;
use stoa_controllers::model::ObjectKey;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::codec;
use stoa_manifests::kinds::{AgentChoice, TaskSpec};
pub(super) use stoa_simulator::server::key_of;
pub(super) use stoa_simulator::server::offers::{parse_resources, state};
use stoa_simulator::server::{ServerModel, WatchedObjects, offers};

use super::audit::{ResourceClaim, attempt_violation};
use crate::server::LaunchReviewFn;
use verbs::VerbServer;

/// What executes the writes of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScenarioBackend {
    /// The model of `stoa simulate`. It is fast, and also stores what admission would reject.
    Model,
    /// The API server's own verbs and admission.
    Verbs,
}

#[derive(Debug)]
enum BackendState {
    Model(ServerModel),
    Verbs(Box<VerbServer>),
}

/// An API server in memory.
#[derive(Debug)]
pub struct ScenarioServer {
    /// The current time, used for timestamps on objects.
    pub now_ms: u64,
    backend: BackendState,
    claims: BTreeMap<(String, ObjectKey), ResourceClaim>,
    /// Violations that the audit found when the controllers wrote tasks.
    violations: Vec<String>,
}

impl ScenarioServer {
    pub(super) fn new(backend: ScenarioBackend) -> Self {
        Self {
            now_ms: 0,
            backend: match backend {
                ScenarioBackend::Model => BackendState::Model(ServerModel::default()),
                ScenarioBackend::Verbs => BackendState::Verbs(Box::new(VerbServer::new())),
            },
            claims: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    /// Returns an object by resource name and key.
    #[must_use]
    pub fn get(&self, resource: &str, key: &ObjectKey) -> Option<&Value> {
        self.objects().get(resource, key)
    }

    /// Returns all objects of a resource, ordered by key.
    pub fn all(&self, resource: &str) -> impl Iterator<Item = &Value> {
        self.objects().all(resource)
    }

    /// Returns the resource claims of all active tasks, volumes and open offers.
    pub fn claims(&self) -> impl Iterator<Item = &ResourceClaim> {
        self.claims.values()
    }

    pub(super) fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Pops the next watch event for a resource.
    pub fn deliver(&mut self, resource: &str) -> Option<Event> {
        self.objects_mut().deliver(resource)
    }

    /// Simulates a lost watch: replaces the undelivered events with a fresh list.
    pub fn relist(&mut self, resource: &str) {
        self.objects_mut().relist(resource);
    }

    /// Creates or replaces an object, as [`ServerModel::put`] describes.
    ///
    /// # Errors
    /// Fails if the object is invalid, or is a task that already exists.
    pub fn put(&mut self, resource: &str, object: Value) -> Result<(), WriteRejection> {
        let key = key_of(&object);
        match self.backend_now() {
            BackendState::Model(model) => model.put(resource, object)?,
            BackendState::Verbs(verbs) => verbs.put(resource, &key, object)?,
        }
        self.update_claim(resource, &key);
        Ok(())
    }

    /// Applies a merge patch, which may include the status.
    ///
    /// # Errors
    /// Fails if the object does not exist or the result is invalid.
    pub fn patch(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        patch: &Value,
    ) -> Result<(), WriteRejection> {
        match self.backend_now() {
            BackendState::Model(model) => model.patch(resource, key, patch)?,
            BackendState::Verbs(verbs) => verbs.patch(resource, key, patch.clone())?,
        }
        self.update_claim(resource, key);
        Ok(())
    }

    /// Deletes an object, or marks it as terminating if it has finalizers.
    ///
    /// # Errors
    /// Fails if the object does not exist.
    pub fn delete(&mut self, resource: &str, key: &ObjectKey) -> Result<(), WriteRejection> {
        match self.backend_now() {
            BackendState::Model(model) => model.delete(resource, key)?,
            BackendState::Verbs(verbs) => verbs.delete(resource, key)?,
        }
        self.update_claim(resource, key);
        Ok(())
    }

    /// Removes the finalizer of a namespace, if the namespace exists.
    pub(super) fn finalize(&mut self, namespace: &str) {
        let key = ObjectKey::new("", namespace);
        let patch = json!({ "metadata": { "finalizers": [] } });
        let _is_gone = match self.backend_now() {
            BackendState::Model(model) => model.patch("namespaces", &key, &patch),
            BackendState::Verbs(verbs) => verbs.finalize(&key),
        };
    }

    /// Starts a new leader's epoch, by which the commit of an accept is guarded.
    pub(super) fn set_epoch(&mut self, epoch: u64) {
        if let BackendState::Verbs(verbs) = &mut self.backend {
            verbs.api.epoch = epoch;
        }
    }

    pub(super) fn decline(&mut self, offer: &ObjectKey, body: Value) -> Result<(), WriteRejection> {
        match self.backend_now() {
            BackendState::Model(model) => {
                model.write(|model| offers::decline(model, offer, &body))?
            }
            BackendState::Verbs(verbs) => verbs.decline(offer, body)?,
        }
        self.update_claim("offers", offer);
        Ok(())
    }

    /// Stores or withdraws the choice of a task.
    pub(super) fn choose(
        &mut self,
        task: &ObjectKey,
        choice: Option<&AgentChoice>,
    ) -> Result<(), WriteRejection> {
        let body = json!({ "choice": choice });
        let operation = verbs::request(TransactionVerb::Create, "tasks/choice", task, body);
        match self.transact(&[operation]) {
            BatchResponse::Rejected(rejection) => Err(rejection),
            BatchResponse::Applied(_) => Ok(()),
        }
    }

    /// Accepts offers in one transaction, each with its request body.
    pub(super) fn accept(
        &mut self,
        accepts: &[(ObjectKey, Value)],
        reviewer: LaunchReviewFn<'_>,
    ) -> Result<(), FailureStatus> {
        match self.backend_now() {
            BackendState::Model(model) => offers::accept_all(model, &[], accepts, reviewer)?,
            BackendState::Verbs(verbs) => verbs.accept(accepts, reviewer)?,
        }
        for resource in ["offers", "tasks", "volumes"] {
            for key in self.all(resource).map(key_of).collect::<Vec<_>>() {
                self.update_claim(resource, &key);
            }
        }
        Ok(())
    }

    /// Applies a transaction of an external scheduler.
    pub(super) fn submit(
        &mut self,
        operations: &[TransactionOperation],
        reviewer: LaunchReviewFn<'_>,
    ) -> Result<(), FailureStatus> {
        match self.backend_now() {
            BackendState::Model(model) => offers::transact(model, operations.to_vec(), reviewer)?,
            BackendState::Verbs(verbs) => verbs.send_reviewed(operations.to_vec(), reviewer)?,
        }

        for operation in operations {
            let key = target_key(operation);
            self.update_claim(&operation.target.resource, &key);
            for resource in ["offers", "tasks"] {
                for entry in operation.body[resource].as_array().into_iter().flatten() {
                    let names = [entry, &entry["name"], &entry["metadata"]["name"]];
                    let name = names.into_iter().find_map(Value::as_str);
                    self.update_claim(resource, &key.sibling(name.unwrap_or_default()));
                }
            }
        }
        Ok(())
    }

    /// Applies a transaction of the controllers, and audits the tasks that it writes.
    pub(super) fn transact(&mut self, operations: &[TransactionOperation]) -> BatchResponse {
        let tasks = operations.iter().filter(|it| it.target.resource == "tasks");
        let before: Vec<_> = tasks
            .map(target_key)
            .filter_map(|key| Some((self.get("tasks", &key)?.clone(), key)))
            .collect();
        let response = match self.backend_now() {
            BackendState::Model(model) => model.transact(operations),
            BackendState::Verbs(verbs) => verbs.transact(operations),
        };
        for operation in operations {
            self.update_claim(&operation.target.resource, &target_key(operation));
        }
        for (before, key) in &before {
            let agent = before["spec"]["agent"].as_str();
            let agent = agent.and_then(|name| self.get("agents", &ObjectKey::new("", name)));
            let after = self.get("tasks", key);
            let violation = after.and_then(|it| attempt_violation(before, it, agent, self.now_ms));
            self.violations.extend(violation);
        }
        response
    }

    fn update_claim(&mut self, resource: &str, key: &ObjectKey) {
        let claim_of = match resource {
            "tasks" => ResourceClaim::from_task,
            "volumes" => ResourceClaim::from_volume,
            "offers" => ResourceClaim::from_offer,
            _without_resources => return,
        };
        let claim_key = (resource.to_owned(), key.clone());
        match self.get(resource, key).and_then(claim_of) {
            Some(claim) => self.claims.insert(claim_key, claim),
            None => self.claims.remove(&claim_key),
        };
    }

    /// Returns the backend, with its clock set.
    fn backend_now(&mut self) -> &mut BackendState {
        match &mut self.backend {
            BackendState::Model(model) => model.now_ms = self.now_ms,
            BackendState::Verbs(verbs) => verbs.advance_to(self.now_ms),
        }
        &mut self.backend
    }

    pub(super) fn objects(&self) -> &WatchedObjects {
        match &self.backend {
            BackendState::Model(model) => &model.objects,
            BackendState::Verbs(verbs) => &verbs.objects,
        }
    }

    pub(super) fn objects_mut(&mut self) -> &mut WatchedObjects {
        match &mut self.backend {
            BackendState::Model(model) => &mut model.objects,
            BackendState::Verbs(verbs) => &mut verbs.objects,
        }
    }
}

/// Returns the object that an operation writes.
pub(super) fn target_key(operation: &TransactionOperation) -> ObjectKey {
    let target = &operation.target;
    ObjectKey::new(
        target.namespace.as_deref().unwrap_or_default(),
        &target.name,
    )
}

pub(super) fn spec(task: &Value) -> Option<TaskSpec> {
    codec::from_value(&task["spec"]).ok()
}
