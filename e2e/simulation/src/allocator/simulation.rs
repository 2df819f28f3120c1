//! `ControllerSimulation`: a controller core and a server in virtual time, connected by
//! streams that the caller may deliver in any order.

mod commands;

use std::collections::{BTreeSet, VecDeque};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use stoa_controllers::core::{ControllerCore, CoreSettings};
use stoa_controllers::effect::{BatchId, Effect};
use stoa_controllers::event::Event;
use stoa_controllers::model::{NamespaceContents, ObjectKey, OwnerRef, PartialObject};
use stoa_controllers::object_cache::RESOURCE_TYPES;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::wire::ServerOutage;

use super::audit::{ResourceClaim, audit, fairness_violations, pending_bindings};
use super::problem::ScenarioProblem;
use super::resources;
use super::server::{ScenarioBackend, ScenarioServer, key_of, target_key};

/// Start time of scenarios. Not zero, so that unset timestamps stand out.
const START_MS: u64 = 1_000_000;

/// Age of the first leader's term when a scenario starts. It is long enough for the leader to
/// detect unreachable agents.
const INITIAL_TERM_AGE_MS: u64 = 50_000;

/// Maximum number of delivery rounds at one instant. Beyond it, the scenario fails because the
/// controllers do not converge.
const ROUNDS_MAX: usize = 2_000;

/// A controller core and its server.
#[derive(Debug)]
pub struct ControllerSimulation {
    /// The current leader's controllers.
    pub core: ControllerCore,
    /// The server.
    pub server: ScenarioServer,
    /// Whether each step is audited. That takes about a quarter of the time.
    pub(super) is_audited: bool,
    settings: CoreSettings,
    now_ms: u64,
    /// When the current leader's term started.
    term_start_ms: u64,
    /// What the next report of heartbeats includes.
    outage: Option<ServerOutage>,
    wake_ms: Option<u64>,
    sent: VecDeque<(BatchId, Vec<TransactionOperation>)>,
    responses: VecDeque<Event>,
    served: usize,
}

impl Default for ControllerSimulation {
    fn default() -> Self {
        Self::new(ScenarioBackend::Model)
    }
}

impl ControllerSimulation {
    /// Creates a simulation of an empty cluster, with timeouts that suit a short scenario.
    #[must_use]
    pub fn new(backend: ScenarioBackend) -> Self {
        let settings = CoreSettings {
            epoch: 1,
            run: 1,
            agent_timeout_ms: 5_000,
            offer_timeout_ms: 30_000,
        };
        let mut server = ScenarioServer::new(backend);
        server.now_ms = START_MS;
        server.set_epoch(settings.epoch);
        Self {
            core: ControllerCore::new(settings),
            server,
            is_audited: true,
            settings,
            now_ms: START_MS,
            term_start_ms: START_MS - INITIAL_TERM_AGE_MS,
            outage: None,
            wake_ms: None,
            sent: VecDeque::new(),
            responses: VecDeque::new(),
            served: 0,
        }
    }

    /// Returns the virtual time.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns when the core's next timer fires.
    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.wake_ms
    }

    /// Returns the number of controller transactions that the server has processed.
    #[must_use]
    pub fn served(&self) -> usize {
        self.served
    }

    /// Simulates a leader change: all in-memory state and in-flight requests are lost.
    pub fn change_leader(&mut self, epoch: u64) {
        self.settings = CoreSettings {
            epoch,
            run: epoch,
            ..self.settings
        };
        self.core = ControllerCore::new(self.settings);
        self.server.set_epoch(epoch);
        self.term_start_ms = self.now_ms;
        self.sent.clear();
        self.responses.clear();
        for resource in resources() {
            self.server.relist(resource);
        }
    }

    /// Stops all servers for `ms`. The next leader learns of it with its first report of heartbeats.
    pub fn stop_servers(&mut self, ms: u64) {
        self.set_clock(self.now_ms + ms);
        self.change_leader(self.settings.epoch + 1);
        self.outage = Some(ServerOutage {
            ended_ago_ms: 0,
            lasted_ms: Some(ms),
        });
        self.deliver_heartbeats(&[], 0);
    }

    /// Delivers the next watch event of a resource. Returns false if there is none.
    pub fn deliver(&mut self, resource: &str) -> bool {
        let event = self.server.deliver(resource);
        event
            .map(|event| self.core.handle(event, self.now_ms))
            .is_some()
    }

    /// Applies the next transaction on the server. Returns false if there is none.
    pub fn serve(&mut self) -> bool {
        let Some((batch, operations)) = self.sent.pop_front() else {
            return false;
        };
        self.served += 1;
        let response = self.server.transact(&operations);
        self.responses
            .push_back(Event::BatchCompleted(batch, response));
        true
    }

    /// Delivers the next response to the core. Returns false if there is none.
    pub fn deliver_response(&mut self) -> bool {
        let event = self.responses.pop_front();
        event
            .map(|event| self.core.handle(event, self.now_ms))
            .is_some()
    }

    /// Runs one step of the core and audits it. Returns false if it had no effects.
    ///
    /// # Errors
    /// Returns the audit violations.
    pub fn step(&mut self) -> Result<bool, ScenarioProblem> {
        let before = pending_bindings(&self.core);
        let step = self.core.step(self.now_ms);
        let unfair = fairness_violations(&self.core, &before);
        if !unfair.is_empty() {
            return Err(ScenarioProblem::Audit(unfair));
        }
        self.wake_ms = step.wake_ms;
        let busy = !step.effects.is_empty();
        let mut fresh = BTreeSet::new();
        for effect in step.effects {
            match effect {
                Effect::Submit(batch, operations) => {
                    let operations: Vec<_> = operations.iter().map(|one| one.to_json()).collect();
                    fresh.extend(offers(&operations).map(|offer| key_of(&offer.body)));
                    // When a transaction is rejected, its remaining bindings are resent. Skip
                    // those: they were audited when they were first planned.
                    let tasks = bindings(&operations).map(target_key);
                    fresh.extend(tasks.filter(|task| !before.contains(task)));
                    self.sent.push_back((batch, operations));
                }
                Effect::VerifyOwners(owners) => {
                    let verified = owners.into_iter().map(|owner| self.verify(owner));
                    self.responses
                        .push_back(Event::OwnersVerified(verified.collect()));
                }
                // Heartbeats come only from the scenario.
                Effect::SetHeartbeatInterval(_) => {}
                Effect::PurgeNamespace(namespace) => {
                    let left = self.purge_namespace(&namespace);
                    self.responses
                        .push_back(Event::NamespacePurged(namespace, left));
                }
            }
        }
        self.audit(&fresh, false)?;
        Ok(busy)
    }

    /// Delivers all events, transactions and responses until nothing is left to do at this instant.
    ///
    /// # Errors
    /// Fails if the audit fails or the controllers do not converge.
    pub fn run_until_idle(&mut self) -> Result<(), ScenarioProblem> {
        let mut last = Vec::new();
        for round in 0..ROUNDS_MAX {
            let mut busy = false;
            for resource in resources() {
                while self.deliver(resource) {
                    busy = true;
                }
            }
            while self.deliver_response() {
                busy = true;
            }
            busy |= self.step()?;
            // A cycle has several writes.
            if let Some((_, operations)) = self.sent.back().filter(|_| round + 4 >= ROUNDS_MAX) {
                last.push(describe(operations));
            }
            while self.serve() {
                busy = true;
            }
            if !busy && !self.await_draft() {
                return self.audit(&BTreeSet::new(), true);
            }
        }
        Err(ScenarioProblem::NotConverging(last.join("; then ")))
    }

    /// If an offer waits to be published, advances to the next timer and returns true.
    fn await_draft(&mut self) -> bool {
        let has_draft = self.core.allocator.offers().iter().any(|it| it.is_draft);
        let Some(at) = self.wake_ms.filter(|_| has_draft) else {
            return false;
        };
        self.set_clock(at);
        self.core.handle(Event::Tick, self.now_ms);
        true
    }

    /// Advances time by `ms`, and fires the timers that expire in that period.
    ///
    /// # Errors
    /// Fails in the same cases as [`ControllerSimulation::run_until_idle`].
    pub fn advance(&mut self, ms: u64) -> Result<(), ScenarioProblem> {
        let end = self.now_ms.saturating_add(ms);
        self.run_until_idle()?;
        while let Some(at) = self.wake_ms.filter(|at| *at <= end) {
            self.set_clock(at.max(self.now_ms + 1));
            self.core.handle(Event::Tick, self.now_ms);
            self.run_until_idle()?;
        }
        self.set_clock(end);
        self.run_until_idle()
    }

    /// Sets the clock without firing timers. It never goes backwards.
    pub fn set_clock(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.server.now_ms = self.now_ms;
    }

    /// Checks whether the object that an owner reference names exists with the same uid.
    fn verify(&self, owner: OwnerRef) -> (OwnerRef, Option<bool>) {
        let object = self
            .server
            .get(&owner.object.resource_type.plural, &owner.object.key);
        let live = object.is_some_and(|object| object["metadata"]["uid"] == *owner.uid);
        (owner, Some(live))
    }

    /// Deletes everything in a namespace and returns what remains.
    fn purge_namespace(&mut self, namespace: &str) -> NamespaceContents {
        let mut left = NamespaceContents::default();
        for resource_type in RESOURCE_TYPES.iter() {
            let inside = self.server.all(&resource_type.plural).map(key_of);
            let inside: Vec<ObjectKey> =
                inside.filter(|key| *key.namespace == *namespace).collect();
            for key in inside {
                if let Err(refusal) = self.server.delete(&resource_type.plural, &key) {
                    left.failures.push(refusal.message);
                }
                let found = self.server.get(&resource_type.plural, &key);
                if let Some(metadata) = found.and_then(metadata) {
                    let resource = format!("{}.{}", resource_type.plural, resource_type.group());
                    let heap = left.by_resource.entry(resource).or_default();
                    heap.count += 1;
                    heap.items.push(PartialObject::from_metadata(&metadata));
                }
            }
        }
        if left.is_empty() {
            self.server.finalize(namespace);
        }
        left
    }

    fn audit(&self, planned: &BTreeSet<ObjectKey>, quiescent: bool) -> Result<(), ScenarioProblem> {
        let violations = self.server.violations();
        if !violations.is_empty() {
            return Err(ScenarioProblem::Audit(violations.to_vec()));
        }
        if !self.is_audited || !self.core.cache.is_complete() {
            return Ok(());
        }
        let sent = self
            .sent
            .iter()
            .flat_map(|(_, operations)| offers(operations));
        let promised = sent.filter_map(|operation| ResourceClaim::from_offer(&operation.body));
        let sent = self
            .sent
            .iter()
            .flat_map(|(_, operations)| bindings(operations));
        let departed = sent.filter_map(|operation| {
            let task = self.server.get("tasks", &target_key(operation))?;
            ResourceClaim::from_binding(task, &operation.body)
        });
        let promised: Vec<ResourceClaim> = promised.chain(departed).collect();
        let claims = self.server.claims().chain(&promised);
        audit(&self.core, claims, planned, quiescent).map_err(ScenarioProblem::Audit)
    }
}

fn metadata(object: &Value) -> Option<ObjectMeta> {
    stoa_manifests::codec::from_value(&object["metadata"]).ok()
}

/// Returns the operations that create offers.
fn offers(operations: &[TransactionOperation]) -> impl Iterator<Item = &TransactionOperation> {
    operations.iter().filter(|operation| {
        operation.target.resource == "offers"
            && operation.verb == TransactionVerb::Create
            && operation.subresource.is_none()
    })
}

/// Returns the operations that bind tasks.
fn bindings(operations: &[TransactionOperation]) -> impl Iterator<Item = &TransactionOperation> {
    let binding =
        |operation: &&TransactionOperation| operation.subresource.as_deref() == Some("binding");
    operations.iter().filter(binding)
}

/// Summarises a transaction for error messages.
fn describe(operations: &[TransactionOperation]) -> String {
    let one = |o: &TransactionOperation| {
        format!(
            "{:?} {} {} {}",
            o.verb, o.target.resource, o.target.name, o.body
        )
    };
    operations
        .iter()
        .take(4)
        .map(one)
        .collect::<Vec<_>>()
        .join(", ")
}
