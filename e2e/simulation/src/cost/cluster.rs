//! `MeasuredCluster`: the API server and the controllers, connected by function calls.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use stoa_apiserver::{MemoryApiServer, MemoryReconcilers};
use stoa_client::transaction::{TransactionResponseBody, WrittenObject, WrittenObjects};
use stoa_client::{FailureStatus, ListWatchUpdate};
use stoa_controllers::core::{ControllerCore, CoreSettings};
use stoa_controllers::effect::{BatchResponse, Effect, WriteRejection};
use stoa_controllers::event::Event;
use stoa_controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};
use stoa_manifests::bundle::{Transaction, TransactionGuard, TransactionOperation};
use stoa_manifests::codec;
use stoa_manifests::wire::{HeartbeatAge, HeartbeatAges};
use stoa_objects::user::{AGENTS, User};
use stoa_objects::{keys, object};
use stoa_store::{KeyChange, KvItem};
use stoa_workloads::{SharedPodParts, WATCHED_KINDS, WorkloadCore};

use super::agents::{AGENT_COUNT, ModelledAgents, SeenTask, agent_name};
use super::framework::ModelledFramework;
use crate::leader::COLLECTED;
use crate::server::{SimulatedServer, failure_status};
use crate::transport::{ApiClient, START_MS, timestamp};

const EPOCH: u64 = 1;

/// The virtual time that a round of all requests and watch events takes.
const ROUND_MS: u64 = 20;

/// The cluster is at rest after this many rounds without a change. They cover the controllers' delays.
const QUIET_ROUNDS: u64 = 100;

const ROUNDS_MAX: u64 = 10_000;

const HEARTBEAT_MS: u64 = 1_000;

const VALID: &str = "the server's own JSON is valid";

#[derive(Debug)]
pub(super) struct MeasuredCluster {
    pub agents: ModelledAgents,
    pub framework: ModelledFramework,
    api: MemoryApiServer,
    reconcilers: MemoryReconcilers,
    controllers: ControllerCore,
    workloads: WorkloadCore,
    pod_parts: SharedPodParts,
    /// The changes that the watches have yet to deliver.
    changes: VecDeque<KeyChange>,
    request_count: u64,
    now_ms: u64,
}

impl MeasuredCluster {
    /// Stores the objects, and then starts the controllers.
    pub(super) fn start(objects: Vec<TransactionOperation>) -> Result<Self, String> {
        let mut server = SimulatedServer::new(false);
        server.api.epoch = EPOCH;
        let transaction = Transaction::new(Vec::new(), objects);
        let created =
            (server.api).commit(&User::controllers(), transaction, timestamp(START_MS), 1);
        server.record(created.map_err(|error| error.to_string())?.1);
        let mut cluster = Self {
            agents: ModelledAgents::default(),
            framework: ModelledFramework::default(),
            api: server.api.clone(),
            reconcilers: MemoryReconcilers::new(&server.api),
            controllers: ControllerCore::new(CoreSettings {
                epoch: EPOCH,
                run: 1,
                agent_timeout_ms: 75_000,
                offer_timeout_ms: 3_600_000,
            }),
            workloads: WorkloadCore::new(EPOCH, 1),
            pod_parts: SharedPodParts::default(),
            changes: VecDeque::new(),
            request_count: 0,
            now_ms: START_MS,
        };
        cluster.list_all(&server);
        cluster.run_until("the start", |_| true).map(|()| cluster)
    }

    fn list_all(&mut self, server: &SimulatedServer) {
        let list = |plural| {
            let updates = server
                .list(ApiClient::Controllers(EPOCH), plural)
                .into_iter();
            updates
                .flat_map(|update| update.try_map(|it| Ok::<_, ()>(Bytes::from(it.json.clone()))))
        };
        let types = Event::ResourceTypes(COLLECTED.clone());
        self.controllers.handle(types, self.now_ms);
        for resource in RESOURCE_TYPES.iter().chain(COLLECTED.iter()) {
            list(&resource.plural).for_each(|it| self.update_controllers(&resource.plural, &it));
        }
        // Whether they need Tasks depends on the other kinds.
        let mut plurals = Vec::from_iter(WATCHED_KINDS.iter().map(|kind| kind.plural));
        plurals.sort_by_key(|plural| *plural == "tasks");
        for plural in plurals {
            if self.workloads.needs(plural) {
                list(plural).for_each(|update| self.update_workloads(plural, update));
            }
        }
    }

    /// Runs rounds until the cluster is at rest, and the condition holds.
    pub(super) fn run_until(
        &mut self,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let mut quiet = 0;
        for _ in 0..ROUNDS_MAX {
            self.run_round()?;
            quiet = if self.changes.is_empty() {
                quiet + 1
            } else {
                0
            };
            if quiet >= QUIET_ROUNDS && holds(self) {
                return Ok(());
            }
        }
        Err(format!("timed out waiting until {what}"))
    }

    fn run_round(&mut self) -> Result<(), String> {
        self.now_ms += ROUND_MS;
        if self.now_ms.is_multiple_of(HEARTBEAT_MS) {
            self.send_heartbeats();
        }
        while let Some(change) = self.changes.pop_front() {
            self.deliver(change);
        }
        let now = timestamp(self.now_ms);
        let reconciled = self.reconcilers.run_round(&mut self.api, now);
        self.changes
            .extend(reconciled.map_err(|error| error.to_string())?);
        for (id, transaction) in self.workloads.step(now).transactions {
            let outcome = self.submit(&User::controllers(), transaction);
            self.workloads.on_response(id, outcome, now);
        }
        self.controllers.handle(Event::Tick, self.now_ms);
        for effect in self.controllers.step(self.now_ms).effects {
            self.perform(effect);
        }
        for (agent, reports) in std::mem::take(&mut self.agents.reports) {
            self.write(&User::new(&format!("stoa:agent:{agent}"), AGENTS), reports)?;
        }
        let mut writes = self.framework.take_writes().into_iter();
        writes.try_for_each(|writes| self.write(&User::controllers(), writes))
    }

    fn send_heartbeats(&mut self) {
        let age = |index| HeartbeatAge {
            agent: agent_name(index),
            age_ms: 0,
            boot_id: "boot".to_owned(),
        };
        let ages = HeartbeatAges {
            epoch: EPOCH,
            leading_ms: self.now_ms - START_MS,
            items: (0..AGENT_COUNT).map(age).collect(),
            ..HeartbeatAges::default()
        };
        self.controllers
            .handle(Event::Heartbeats(ages), self.now_ms);
    }

    fn perform(&mut self, effect: Effect) {
        let event = match effect {
            Effect::Submit(id, operations) => {
                let guards = vec![TransactionGuard::Epoch(EPOCH)];
                let transaction = Transaction::new(guards, Vec::new()).borrowing(&operations);
                let response = match self.submit(&User::controllers(), transaction) {
                    Ok(results) => BatchResponse::Applied(results),
                    Err(status) => BatchResponse::Rejected(WriteRejection::from(status)),
                };
                Event::BatchCompleted(id, response)
            }
            // No owner is deleted.
            Effect::VerifyOwners(owners) => {
                Event::OwnersVerified(owners.into_iter().map(|it| (it, Some(true))).collect())
            }
            Effect::PurgeNamespace(_) | Effect::SetHeartbeatInterval(_) => return,
        };
        self.controllers.handle(event, self.now_ms);
    }

    /// Applies a transaction that must succeed.
    pub(super) fn write(
        &mut self,
        user: &User,
        writes: Vec<TransactionOperation>,
    ) -> Result<(), String> {
        let outcome = self.submit(user, Transaction::new(Vec::new(), writes));
        outcome.map(drop).map_err(|status| status.to_string())
    }

    fn submit(
        &mut self,
        user: &User,
        mut transaction: Transaction<impl Serialize>,
    ) -> Result<Vec<WrittenObject>, FailureStatus> {
        self.request_count += 1;
        transaction.request_id = Some(self.request_count.to_string());
        let body = serde_json::to_vec(&transaction).expect("a transaction is plain data");
        let reviewer = &mut |review| self.controllers.review_launch(review, self.now_ms.into());
        let now = timestamp(self.now_ms);
        let served = self.api.serve_reviewed(user, body.into(), now, reviewer);
        let (response, changes) = served.map_err(|error| failure_status(&error))?;
        self.changes.extend(changes);
        let written = WrittenObjects::decode(str::from_utf8(&response).expect(VALID)).expect(VALID);
        Ok(written.into_vec())
    }

    /// Passes a change to every client that watches its resource.
    fn deliver(&mut self, change: KeyChange) {
        self.reconcilers.observe(&change);
        let is_removed = change.new.is_none();
        let (Some(parts), Some(mut item)) = (keys::parse(&change.key), change.new.or(change.old))
        else {
            return;
        };
        item.mod_revision = change.revision;
        let plural = parts.plural;
        let receive = |append: fn(&mut Vec<u8>, &KvItem)| {
            let event_type = if is_removed { "DELETED" } else { "MODIFIED" };
            let mut line = format!(r#"{{"type":"{event_type}","object":"#).into_bytes();
            append(&mut line, &item);
            line.extend_from_slice(b"}\n");
            let event = stoa_client::split_event(&line.into()).expect(VALID);
            event.change.expect(VALID)
        };
        if COLLECTED.iter().any(|it| it.plural == plural) {
            self.update_controllers(plural, &receive(object::append_partial));
        } else if RESOURCE_TYPES.iter().any(|it| it.plural == plural) {
            let update = receive(object::append_to);
            self.update_controllers(plural, &update);
            self.update_models(plural, &update);
        }
        if WATCHED_KINDS.iter().any(|it| it.plural == plural) && self.workloads.needs(plural) {
            self.update_workloads(plural, receive(object::append_to));
        }
    }

    fn update_controllers(&mut self, plural: &str, update: &ListWatchUpdate<Bytes>) {
        let event = match COLLECTED.iter().find(|it| it.plural == plural) {
            Some(resource) => {
                let decoded = ListWatchEvent::decode(update).expect(VALID);
                Event::Metadata(Arc::clone(resource), decoded)
            }
            None => Event::Watched(
                WatchedEvent::decode(plural, update)
                    .expect(VALID)
                    .expect(VALID),
            ),
        };
        self.controllers.handle(event, self.now_ms);
    }

    fn update_workloads(&mut self, plural: &str, update: ListWatchUpdate<Bytes>) {
        let kind = WATCHED_KINDS.iter().find(|kind| kind.plural == plural);
        let kind = kind.expect("the callers name a watched kind");
        let update = update.try_map(|json| {
            (kind.decode)(str::from_utf8(&json).expect(VALID), &mut self.pod_parts)
        });
        self.workloads.on_watch(kind.plural, update.expect(VALID));
    }

    fn update_models(&mut self, plural: &str, update: &ListWatchUpdate<Bytes>) {
        let (ListWatchUpdate::Item(json) | ListWatchUpdate::Deleted(json)) = update else {
            return;
        };
        let is_removed = matches!(update, ListWatchUpdate::Deleted(_));
        if plural == "offers" {
            let offer = codec::from_slice(json).expect(VALID);
            self.framework.on_offer(offer, is_removed);
        } else if plural == "tasks" {
            let task: SeenTask<'_> = codec::from_slice(json).expect(VALID);
            if is_removed {
                self.agents.on_removed(&task);
            } else {
                self.agents.on_task(&task, self.now_ms);
                self.framework.on_task(&task);
            }
        }
    }
}
