//! The controllers of one epoch, connected to the simulated network as their edges would be.

use std::sync::{Arc, LazyLock};

use client::ListWatchUpdate;
use controllers::core::{ControllerCore, CoreSettings};
use controllers::effect::{BatchId, BatchResponse, Effect, WriteRejection};
use controllers::event::Event;
use controllers::model::ResourceType;
use controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};
use manifests::bundle::{Transaction, TransactionGuard};
use manifests::wire::{HeartbeatAge, HeartbeatAges};
use serde_json::Value;
use workloads::{WATCHED_KINDS, WorkloadCore};

use crate::server::{AGENT_NAMES, SimulatedServer, StoredObject};
use crate::transport::{ApiClient, SimulatedNetwork, TransactionResponse, WatchId};

/// Short, so that a partition of half a minute makes an agent unreachable.
const AGENT_TIMEOUT_MS: u64 = 10_000;

const HEARTBEAT_INTERVAL_MS: u64 = 2_000;

/// The kinds whose metadata the garbage collector watches.
static COLLECTED: LazyLock<Vec<Arc<ResourceType>>> = LazyLock::new(|| {
    let kinds = [
        ("v1", "Pod"),
        ("apps/v1", "ReplicaSet"),
        ("apps/v1", "Deployment"),
        ("apps/v1", "StatefulSet"),
        ("apps/v1", "ControllerRevision"),
        ("batch/v1", "Job"),
        ("batch/v1", "CronJob"),
    ];
    let types = kinds.map(|(api_version, kind)| ResourceType {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
        plural: format!("{}s", kind.to_lowercase()),
        namespaced: true,
    });
    types.into_iter().map(Arc::new).collect()
});

#[derive(Debug)]
pub(crate) struct LeaderControllers {
    epoch: u64,
    since_ms: u64,
    controllers: ControllerCore,
    workloads: WorkloadCore,
    /// When the allocator's core, and that of the workloads, must take a step.
    wake_ms: [Option<u64>; 2],
    next_heartbeat_ms: u64,
    /// When each agent was last heard from.
    heard_ms: [Option<u64>; AGENT_NAMES.len()],
}

impl LeaderControllers {
    /// Starts the controllers with empty caches.
    pub(crate) fn start(epoch: u64, network: &mut SimulatedNetwork) -> Self {
        let mut controllers = ControllerCore::new(CoreSettings {
            epoch,
            run: epoch,
            agent_timeout_ms: AGENT_TIMEOUT_MS,
            offer_timeout_ms: 60_000,
        });
        controllers.handle(Event::ResourceTypes(COLLECTED.clone()), network.now_ms);
        for resource in RESOURCE_TYPES.iter().chain(COLLECTED.iter()) {
            network.relist((ApiClient::Controllers(epoch), &resource.plural));
        }
        let workloads = WorkloadCore::new(epoch, network.draw(0..u64::MAX));
        for kind in WATCHED_KINDS.iter().filter(|it| workloads.needs(it.plural)) {
            network.relist((ApiClient::Workloads(epoch), kind.plural));
        }
        Self {
            epoch,
            since_ms: network.now_ms,
            controllers,
            workloads,
            wake_ms: [None; 2],
            next_heartbeat_ms: network.now_ms,
            heard_ms: [None; AGENT_NAMES.len()],
        }
    }

    pub(crate) fn clients(&self) -> [ApiClient; 2] {
        [ApiClient::Controllers, ApiClient::Workloads].map(|client| client(self.epoch))
    }

    pub(crate) fn next_ms(&self) -> u64 {
        let wakes = self.wake_ms.into_iter().flatten();
        wakes.fold(self.next_heartbeat_ms, u64::min)
    }

    fn handle(&mut self, event: Event, now_ms: u64) {
        self.controllers.handle(event, now_ms);
        self.wake_ms[0] = Some(now_ms);
    }

    pub(crate) fn on_update(
        &mut self,
        (client, plural): WatchId,
        update: &ListWatchUpdate<Arc<StoredObject>>,
        now_ms: u64,
    ) {
        const VALID: &str = "the controllers decode every stored object";
        if let ApiClient::Workloads(_) = client {
            let kind = WATCHED_KINDS.iter().find(|kind| kind.plural == plural);
            let decode = |it: &StoredObject| (kind.expect(VALID).decode)(&it.json).expect(VALID);
            let update = match update {
                ListWatchUpdate::Reset => ListWatchUpdate::Reset,
                ListWatchUpdate::Item(object) => ListWatchUpdate::Item(decode(object)),
                ListWatchUpdate::Deleted(object) => ListWatchUpdate::Deleted(decode(object)),
                ListWatchUpdate::Synced(version) => ListWatchUpdate::Synced(version.clone()),
            };
            self.workloads.on_watch(plural, update);
            self.wake_ms[1] = Some(now_ms);
            return;
        }
        let seen: ListWatchEvent<&Value> = match update {
            ListWatchUpdate::Reset => ListWatchEvent::Reset,
            ListWatchUpdate::Item(object) => ListWatchEvent::Item(Box::new(object.value())),
            ListWatchUpdate::Deleted(object) => ListWatchEvent::Deleted(Box::new(object.value())),
            ListWatchUpdate::Synced(version) => {
                ListWatchEvent::Synced(version.parse().expect("a version is a revision"))
            }
        };
        let event = match COLLECTED.iter().find(|it| it.plural == plural) {
            Some(resource) => Event::Metadata(Arc::clone(resource), seen.read().expect(VALID)),
            None => Event::Watched(WatchedEvent::read(plural, seen).expect(VALID).expect(VALID)),
        };
        self.handle(event, now_ms);
    }

    pub(crate) fn on_response(
        &mut self,
        (client, id): (ApiClient, u64),
        response: TransactionResponse,
        network: &SimulatedNetwork,
    ) {
        if client == ApiClient::Workloads(self.epoch) {
            let written = |result: &_| manifests::codec::from_value(result).unwrap_or_default();
            let response = response.map(|results| results.iter().map(written).collect());
            self.workloads.on_response(id, response, network.now());
            self.wake_ms[1] = Some(network.now_ms);
        } else if client == ApiClient::Controllers(self.epoch) {
            let response = match response {
                Ok(results) => BatchResponse::applied(&results),
                Err(status) => BatchResponse::Rejected(WriteRejection {
                    operation_index: status.operation_index(),
                    code: status.code,
                    message: status.message,
                }),
            };
            self.handle(Event::BatchCompleted(BatchId(id), response), network.now_ms);
        }
    }

    /// Takes the steps that are due. `is_reachable` says whether an agent's heartbeats arrive.
    pub(crate) fn step(
        &mut self,
        server: &SimulatedServer,
        network: &mut SimulatedNetwork,
        is_reachable: impl Fn(usize) -> bool,
    ) {
        let now_ms = network.now_ms;
        if self.next_heartbeat_ms <= now_ms {
            self.next_heartbeat_ms = now_ms + HEARTBEAT_INTERVAL_MS;
            let heartbeats = self.heartbeats(now_ms, is_reachable);
            self.handle(Event::Heartbeats(heartbeats), now_ms);
        }
        if self.wake_ms[0].is_some_and(|at_ms| at_ms <= now_ms) {
            let step = self.controllers.step(now_ms);
            self.wake_ms[0] = step.wake_ms.map(|at_ms| at_ms.max(now_ms + 1));
            for effect in step.effects {
                self.perform(effect, server, network);
            }
        }
        if self.wake_ms[1].is_some_and(|at_ms| at_ms <= now_ms) {
            let step = self.workloads.step(network.now());
            let wake_ms = step.wake_at.map(|at| at.as_millisecond().unsigned_abs());
            self.wake_ms[1] = wake_ms.map(|at_ms| at_ms.max(now_ms + 1));
            for (id, transaction) in step.transactions {
                network.submit(ApiClient::Workloads(self.epoch), id, transaction);
            }
        }
    }

    fn heartbeats(&mut self, now_ms: u64, is_reachable: impl Fn(usize) -> bool) -> HeartbeatAges {
        let agents = self.heard_ms.iter_mut().enumerate();
        let items = agents.filter_map(|(index, heard_ms)| {
            *heard_ms = is_reachable(index).then_some(now_ms).or(*heard_ms);
            Some(HeartbeatAge {
                agent: AGENT_NAMES[index].to_owned(),
                age_ms: now_ms - (*heard_ms)?,
                boot_id: "boot".to_owned(),
            })
        });
        HeartbeatAges {
            epoch: self.epoch,
            leading_ms: now_ms - self.since_ms,
            cluster: String::new(),
            outage: None,
            items: items.collect(),
        }
    }

    fn perform(
        &mut self,
        effect: Effect,
        server: &SimulatedServer,
        network: &mut SimulatedNetwork,
    ) {
        match effect {
            Effect::Submit(BatchId(id), operations) => {
                let guards = vec![TransactionGuard::Epoch(self.epoch)];
                let operations = operations.iter().map(|one| one.to_json()).collect();
                let transaction = Transaction::new(guards, operations);
                network.submit(ApiClient::Controllers(self.epoch), id, transaction);
            }
            Effect::VerifyOwners(owners) => {
                let verified = owners.into_iter().map(|owner| {
                    let (resource, key) = (&owner.object.resource_type, &owner.object.key);
                    let found = server.get(&resource.plural, &key.name);
                    let exists = found.is_some_and(|it| it["metadata"]["uid"] == *owner.uid);
                    (owner, Some(exists))
                });
                self.handle(Event::OwnersVerified(verified.collect()), network.now_ms);
            }
            Effect::PurgeNamespace(_) | Effect::SetHeartbeatInterval(_) => {}
        }
    }
}
