//! The controllers of one epoch, connected to the simulated network as their edges would be.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_controllers::core::{ControllerCore, CoreSettings};
use stoa_controllers::effect::{BatchId, BatchResponse, Effect, WriteRejection};
use stoa_controllers::event::Event;
use stoa_controllers::model::ResourceType;
use stoa_controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};
use stoa_manifests::accept::{LaunchReview, LaunchVerdict};
use stoa_manifests::bundle::{Transaction, TransactionGuard};
use stoa_manifests::wire::HeartbeatAges;
use stoa_workloads::{SharedPodParts, WATCHED_KINDS, WorkloadCore};

use crate::server::SimulatedServer;
use crate::stored_object::StoredObject;
use crate::transport::{
    ApiClient, ClockOffset, SimulatedNetwork, TransactionResponse, WatchId, timestamp,
};

/// The interval at which the controllers fetch the ages of the heartbeats.
const POLL_INTERVAL_MS: u64 = 1_000;

/// The requests of each run of the controllers have their own range of ids.
const REQUESTS_PER_RUN: u64 = 1 << 32;

/// The kinds whose metadata the garbage collector watches.
pub(crate) static COLLECTED: LazyLock<Vec<Arc<ResourceType>>> = LazyLock::new(|| {
    let kinds = [
        ("v1", "Pod"),
        ("apps/v1", "ReplicaSet"),
        ("apps/v1", "Deployment"),
        ("apps/v1", "StatefulSet"),
        ("apps/v1", "ControllerRevision"),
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
    /// The number of this run. An epoch has several if its leader loses its majority in between.
    run: u64,
    clock: ClockOffset,
    controllers: ControllerCore,
    workloads: WorkloadCore,
    pod_parts: SharedPodParts,
    /// The lower ids are those of the core that a restart has replaced.
    first_workload_id: u64,
    /// When the allocator's core, and that of the workloads, must take a step.
    wake_ms: [Option<u64>; 2],
    next_poll_ms: u64,
    /// The resources that the workloads have begun to watch since their start.
    watched_on_demand: BTreeSet<&'static str>,
}

fn start_workloads(epoch: u64, network: &mut SimulatedNetwork) -> WorkloadCore {
    let workloads = WorkloadCore::new(epoch, network.draw(0..u64::MAX));
    for kind in WATCHED_KINDS.iter().filter(|it| workloads.needs(it.plural)) {
        network.relist((ApiClient::Workloads(epoch), kind.plural));
    }
    workloads
}

impl LeaderControllers {
    /// Starts the controllers with empty caches.
    pub(crate) fn start(
        settings: CoreSettings,
        clock: ClockOffset,
        network: &mut SimulatedNetwork,
    ) -> Self {
        let CoreSettings { epoch, run, .. } = settings;
        let mut controllers = ControllerCore::new(settings);
        controllers.require_heartbeat_reports();
        let now_ms = clock.local_ms(network.now_ms);
        controllers.handle(Event::ResourceTypes(COLLECTED.clone()), now_ms);
        for resource in RESOURCE_TYPES.iter().chain(COLLECTED.iter()) {
            network.relist((ApiClient::Controllers(epoch), &resource.plural));
        }
        Self {
            epoch,
            run,
            clock,
            controllers,
            workloads: start_workloads(epoch, network),
            pod_parts: SharedPodParts::default(),
            first_workload_id: 0,
            wake_ms: [None; 2],
            next_poll_ms: network.now_ms,
            watched_on_demand: BTreeSet::new(),
        }
    }

    pub(crate) const fn resume(&mut self) {
        self.workloads.resume();
    }

    pub(crate) fn clients(&self) -> [ApiClient; 2] {
        [ApiClient::Controllers, ApiClient::Workloads].map(|client| client(self.epoch))
    }

    pub(crate) fn next_ms(&self) -> u64 {
        let wakes = self.wake_ms.into_iter().flatten();
        wakes.fold(self.next_poll_ms, u64::min)
    }

    fn handle(&mut self, event: Event, now_ms: u64) {
        self.controllers.handle(event, self.clock.local_ms(now_ms));
        self.wake_ms[0] = Some(now_ms);
    }

    pub(crate) fn review_launch(&mut self, review: LaunchReview, now_ms: u64) -> LaunchVerdict {
        self.wake_ms[0] = Some(now_ms);
        self.controllers
            .review_launch(review, self.clock.local_ms(now_ms).into())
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
            let mut decode = |it: &StoredObject| {
                (kind.expect(VALID).decode)(&it.json, &mut self.pod_parts).expect(VALID)
            };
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
        if id / REQUESTS_PER_RUN != self.run {
            return;
        }
        let id = id % REQUESTS_PER_RUN;
        if client == ApiClient::Workloads(self.epoch)
            && let Some(id) = id.checked_sub(self.first_workload_id)
        {
            let now = timestamp(self.clock.local_ms(network.now_ms));
            let written =
                |result: &_| stoa_manifests::codec::from_value(result).unwrap_or_default();
            let response = response.map(|results| results.iter().map(written).collect());
            self.workloads.on_response(id, response, now);
            self.wake_ms[1] = Some(network.now_ms);
        } else if client == ApiClient::Controllers(self.epoch) {
            let response = match response {
                Ok(results) => BatchResponse::applied(&*results),
                Err(status) => BatchResponse::Rejected(WriteRejection::from(status)),
            };
            self.handle(Event::BatchCompleted(BatchId(id), response), network.now_ms);
        }
    }

    /// Takes the steps that are due. `poll` returns the ages of the heartbeats.
    pub(crate) fn step(
        &mut self,
        server: &SimulatedServer,
        network: &mut SimulatedNetwork,
        poll: impl FnOnce() -> HeartbeatAges,
    ) {
        let (now_ms, clock) = (network.now_ms, self.clock);
        let later = |local_ms| clock.true_ms(local_ms).max(now_ms + 1);
        if self.next_poll_ms <= now_ms {
            self.next_poll_ms = now_ms + POLL_INTERVAL_MS;
            self.handle(Event::Heartbeats(poll()), now_ms);
        }
        if self.wake_ms[0].is_some_and(|at_ms| at_ms <= now_ms) {
            let step = self.controllers.step(clock.local_ms(now_ms));
            self.wake_ms[0] = step.wake_ms.map(later);
            for effect in step.effects {
                self.perform(effect, server, network);
            }
        }
        if self.wake_ms[1].is_some_and(|at_ms| at_ms <= now_ms) {
            let client = ApiClient::Workloads(self.epoch);
            if self.workloads.needs_restart() {
                network.disconnect(client);
                self.workloads = start_workloads(self.epoch, network);
                self.first_workload_id = REQUESTS_PER_RUN / 2;
                self.watched_on_demand.clear();
            }
            for plural in WorkloadCore::WATCHED_ON_DEMAND {
                if self.workloads.needs(plural) && self.watched_on_demand.insert(plural) {
                    network.relist((client, plural));
                }
            }
            let step = self.workloads.step(timestamp(clock.local_ms(now_ms)));
            let wake_ms = step.wake_at.map(|at| at.as_millisecond().unsigned_abs());
            self.wake_ms[1] = wake_ms.map(later);
            for (id, transaction) in step.transactions {
                let id = self.run * REQUESTS_PER_RUN + self.first_workload_id + id;
                network.submit(client, id, transaction);
            }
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
                let id = self.run * REQUESTS_PER_RUN + id;
                network.submit(ApiClient::Controllers(self.epoch), id, transaction);
            }
            Effect::VerifyOwners(owners) => {
                let verified = owners.into_iter().map(|owner| {
                    let mut all = server.all(&owner.object.resource_type.plural);
                    let exists = all.any(|it| it.value()["metadata"]["uid"] == *owner.uid);
                    (owner, Some(exists))
                });
                self.handle(Event::OwnersVerified(verified.collect()), network.now_ms);
            }
            Effect::PurgeNamespace(_) | Effect::SetHeartbeatInterval(_) => {}
        }
    }
}
