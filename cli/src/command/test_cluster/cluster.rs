//! `VirtualCluster`: the real verbs, admission and controllers on one thread, connected by function calls.

use std::collections::VecDeque;

use serde::Serialize;
use serde_json::{Value, json};
use stoa_apiserver::{KeyChange, MemoryApiServer, MemoryReconcilers};
use stoa_client::FailureStatus;
use stoa_controllers::core::{ControllerCore, CoreSettings, ScoreScope};
use stoa_controllers::effect::{BatchResponse, Effect, WriteRejection};
use stoa_controllers::event::Event;
use stoa_controllers::model::{NamespaceContents, ObjectKey};
use stoa_controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};
use stoa_controllers::txn::timestamp;
use stoa_manifests::bundle::{Transaction, TransactionOperation, TransactionResult};
use stoa_objects::params::FieldValidation;
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, MASTERS, User};
use stoa_objects::{keys, object};

use super::agents::{AgentReport, VirtualAgents};

/// 2026-01-01 00:00 UTC, as in `stoa simulate`.
const START_MS: u64 = 1_767_225_600_000;

/// The leader never changes.
const EPOCH: u64 = 1;

/// More steps at one instant mean that the controllers do not converge.
const STEPS_MAX: usize = 100_000;

const VALID: &str = "the server's own JSON is valid";

/// A version of an object that a write has stored or removed.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObjectChange {
    pub resource: String,
    pub is_removal: bool,
    pub object: Value,
}

#[derive(Debug)]
pub(super) struct VirtualCluster {
    api: MemoryApiServer,
    reconcilers: MemoryReconcilers,
    controllers: ControllerCore,
    agents: VirtualAgents,
    /// The changes that the controllers and the agents have not seen.
    undelivered: VecDeque<ObjectChange>,
    /// The changes that the test has not seen.
    unreported: Vec<ObjectChange>,
    request_count: u64,
    now_ms: u64,
    wake_ms: Option<u64>,
}

impl VirtualCluster {
    /// Starts with the system objects, and without agents.
    pub(super) fn start() -> Result<Self, StatusError> {
        let mut api = MemoryApiServer::default();
        api.epoch = EPOCH;
        let created = MemoryReconcilers::ensure_system_objects(&mut api, timestamp(START_MS))?;
        let mut cluster = Self {
            reconcilers: MemoryReconcilers::new(&api),
            controllers: empty_controllers(),
            api,
            agents: VirtualAgents::default(),
            undelivered: VecDeque::new(),
            unreported: Vec::new(),
            request_count: 0,
            now_ms: START_MS,
            wake_ms: None,
        };
        cluster.record(created);
        cluster.run_until_idle()?;
        Ok(cluster)
    }

    pub(super) const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(super) fn take_changes(&mut self) -> Vec<ObjectChange> {
        std::mem::take(&mut self.unreported)
    }

    pub(super) fn write(
        &mut self,
        operations: Vec<TransactionOperation>,
        validation: FieldValidation,
    ) -> Result<Value, StatusError> {
        self.api.field_validation = validation;
        let result = self.transact(&User::new("admin", MASTERS), operations);
        self.api.field_validation = FieldValidation::default();
        Ok(json!({ "warnings": result?.warnings }))
    }

    pub(super) fn scores(&mut self, namespace: &str, name: &str) -> Result<Value, StatusError> {
        let framework = ObjectKey::new(namespace, name);
        let scores = self
            .controllers
            .scores(&framework, ScoreScope::AllAgents, self.now_ms.into());
        let scores =
            scores.ok_or_else(|| StatusError::unavailable("the allocator is not ready"))?;
        Ok(json!(scores))
    }

    pub(super) fn exit(
        &mut self,
        namespace: &str,
        name: &str,
        code: i32,
    ) -> Result<(), StatusError> {
        let key = ObjectKey::new(namespace, name);
        let report = self.agents.exit(&key, code, self.now_ms);
        let report =
            report.ok_or_else(|| StatusError::bad_request(format!("task {key} is not running")))?;
        self.report(report)
    }

    /// Returns early once an object has changed, so that a scheduler can react at that time.
    pub(super) fn advance(&mut self, until_ms: u64) -> Result<(), StatusError> {
        self.run_until_idle()?;
        while self.unreported.is_empty() && self.now_ms < until_ms {
            let timers = self.wake_ms.into_iter().chain(self.agents.next_end_ms());
            self.now_ms = timers.fold(until_ms, u64::min).max(self.now_ms + 1);
            self.controllers.handle(Event::Tick, self.now_ms);
            self.run_until_idle()?;
        }
        Ok(())
    }

    fn run_until_idle(&mut self) -> Result<(), StatusError> {
        for _ in 0..STEPS_MAX {
            self.deliver_changes()?;
            let now = timestamp(self.now_ms);
            let reconciled = self.reconcilers.run_round(&mut self.api, now)?;
            self.record(reconciled);

            let step = self.controllers.step(self.now_ms);
            self.wake_ms = step.wake_ms;
            if step.effects.is_empty() && self.undelivered.is_empty() {
                return Ok(());
            }
            for effect in step.effects {
                self.perform(effect);
            }
        }
        Err(StatusError::internal("the controllers do not converge"))
    }

    /// Passes all changes to the controllers, and sends the agents' reports on them.
    fn deliver_changes(&mut self) -> Result<(), StatusError> {
        while let Some(change) = self.undelivered.pop_front() {
            let object = Box::new(&change.object);
            let seen = if change.is_removal {
                ListWatchEvent::Deleted(object)
            } else {
                ListWatchEvent::Item(object)
            };
            if let Some(event) = WatchedEvent::read(&change.resource, seen) {
                let event = Event::Watched(event.expect(VALID));
                self.controllers.handle(event, self.now_ms);
            }
            self.agents.observe(change);
        }

        let reports = self.agents.step(&self.controllers.cache, self.now_ms);
        reports
            .into_iter()
            .try_for_each(|report| self.report(report))
    }

    fn perform(&mut self, effect: Effect) {
        let event = match effect {
            Effect::Submit(batch, operations) => {
                let operations = operations.iter().map(|write| write.to_json()).collect();
                let response = match self.transact(&User::controllers(), operations) {
                    Ok(result) => BatchResponse::applied(&result.results),
                    Err(error) => BatchResponse::Rejected(rejection(&error)),
                };
                Event::BatchCompleted(batch, response)
            }
            Effect::VerifyOwners(owners) => {
                // The cache is never behind here. An owner of a kind that it lacks counts as present.
                let verified = owners.into_iter().map(|owner| {
                    let is_cached = RESOURCE_TYPES.contains(&owner.object.resource_type);
                    let found = self.controllers.cache.meta(&owner.object);
                    let exists = !is_cached || found.is_some_and(|meta| *meta.uid == *owner.uid);
                    (owner, Some(exists))
                });
                Event::OwnersVerified(verified.collect())
            }
            Effect::PurgeNamespace(namespace) => {
                Event::NamespacePurged(namespace, NamespaceContents::default())
            }
            // There are no heartbeats: agents are always reachable.
            Effect::SetHeartbeatInterval(_) => return,
        };
        self.controllers.handle(event, self.now_ms);
    }

    fn report(&mut self, report: AgentReport) -> Result<(), StatusError> {
        let user = User::new(&format!("stoa:agent:{}", report.agent), AGENTS);
        self.transact(&user, vec![report.write]).map(drop)
    }

    fn transact(
        &mut self,
        user: &User,
        operations: Vec<TransactionOperation>,
    ) -> Result<TransactionResult, StatusError> {
        self.request_count += 1;
        let mut transaction = Transaction::new(Vec::new(), operations);
        // It seeds the uids, so a test has the same ones in every run.
        transaction.request_id = Some(self.request_count.to_string());
        let body = serde_json::to_vec(&transaction).expect("a transaction is plain data");

        let now = timestamp(self.now_ms);
        let reviewer = &mut |review| self.controllers.review_launch(review, self.now_ms.into());
        let (response, changes) = self.api.serve_reviewed(user, body.into(), now, reviewer)?;
        self.record(changes);
        Ok(serde_json::from_slice(&response).expect(VALID))
    }

    fn record(&mut self, changes: Vec<KeyChange>) {
        for change in changes {
            self.reconcilers.observe(&change);
            if let Some(change) = ObjectChange::new(change) {
                self.unreported.push(change.clone());
                self.undelivered.push_back(change);
            }
        }
    }
}

impl ObjectChange {
    /// Returns `None` for the server's own records, which are no objects.
    fn new(change: KeyChange) -> Option<Self> {
        let resource = keys::parse(&change.key)?.plural.to_owned();
        let is_removal = change.new.is_none();
        let mut item = change.new.or(change.old)?;
        item.mod_revision = change.revision;
        Some(Self {
            resource,
            is_removal,
            object: serde_json::from_slice(&object::to_json(&item)).ok()?,
        })
    }
}

/// Returns controllers that have listed an empty store.
fn empty_controllers() -> ControllerCore {
    let mut controllers = ControllerCore::new(CoreSettings {
        epoch: EPOCH,
        run: 1,
        agent_timeout_ms: 75_000,
        offer_timeout_ms: 30_000,
    });
    controllers.disable_forecast();
    for resource in RESOURCE_TYPES.iter() {
        for seen in [ListWatchEvent::Reset, ListWatchEvent::Synced(0)] {
            if let Some(Ok(event)) = WatchedEvent::read(&resource.plural, seen) {
                controllers.handle(Event::Watched(event), START_MS);
            }
        }
    }
    controllers
}

fn rejection(error: &StatusError) -> WriteRejection {
    let body = error.to_status().to_string();
    FailureStatus::from_response(error.code(), body.as_bytes()).into()
}
