//! The leader's loops that read on demand, without a watch: the API server's reconcilers, the horizontal
//! autoscaler and the expiry of Events. Their decisions are the real ones, and their writes apply at once.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use serde_json::json;
use stoa_apiserver::MemoryReconcilers;
use stoa_controllers::expiry::{EventAge, delete_expired};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::codec;
use stoa_workloads::{PodMetrics, ScaleDecision, ScaleHistory, ScaleTarget};

use crate::checks::CommitChecker;
use crate::fields::{has_condition, number};
use crate::host::CONTAINER;
use crate::server::{SimulatedServer, operation};
use crate::stored_object::StoredObject;
use crate::transport::{ApiClient, timestamp};
use crate::world::SimulatedWorld;

const RECONCILE_INTERVAL_MS: u64 = 300;

const AUTOSCALE_INTERVAL_MS: u64 = 15_000;

const EXPIRY_INTERVAL_MS: u64 = 60_000;

/// The CPU that the ready Pods of an autoscaled Deployment use together. It never changes.
pub(crate) const LOAD_MILLICORES: usize = 120;

/// The state of these loops in one run of the controllers.
#[derive(Debug)]
pub(crate) struct PeriodicLoops {
    pub reconcilers: MemoryReconcilers,
    /// Of the only autoscaler.
    history: ScaleHistory,
    next_reconcile_ms: u64,
    next_autoscale_ms: u64,
    next_expiry_ms: u64,
}

impl PeriodicLoops {
    pub(crate) fn start(server: &SimulatedServer) -> Self {
        Self {
            reconcilers: MemoryReconcilers::new(&server.api),
            history: ScaleHistory::default(),
            next_reconcile_ms: 0,
            next_autoscale_ms: 0,
            next_expiry_ms: 0,
        }
    }
}

impl<C: CommitChecker> SimulatedWorld<C> {
    /// Runs the loops that are due. They need no timer, because the leader steps every second.
    pub(crate) fn step_periodic(&mut self) -> Result<(), String> {
        let now_ms = self.network.now_ms;
        if self.replicas.controllers.is_none() || self.replicas.is_down(now_ms) {
            return Ok(());
        }
        let is_due = |next_ms: &mut u64, interval_ms| {
            let is_due = *next_ms <= now_ms;
            if is_due {
                *next_ms = now_ms + interval_ms;
            }
            is_due
        };
        let local_ms = self.replicas.leader_clock().local_ms(now_ms);
        if is_due(&mut self.loops.next_reconcile_ms, RECONCILE_INTERVAL_MS) {
            let round = self
                .loops
                .reconcilers
                .run_round(&mut self.server.api, timestamp(local_ms));
            self.publish_own(round.map_err(|error| format!("a reconciler fails: {error}"))?)?;
        }
        if is_due(&mut self.loops.next_autoscale_ms, AUTOSCALE_INTERVAL_MS) {
            self.autoscale(timestamp(local_ms))?;
        }
        if is_due(&mut self.loops.next_expiry_ms, EXPIRY_INTERVAL_MS) {
            let events = self.server.all("events");
            let ages = events.map(|it| EventAge::from_event(&it.decode()));
            let deletions = delete_expired(ages.collect(), local_ms);
            if !deletions.is_empty() {
                self.transact(ApiClient::Controllers(self.server.api.epoch), deletions)?;
            }
        }
        Ok(())
    }

    fn autoscale(&mut self, now: Timestamp) -> Result<(), String> {
        let Some(stored) = self.server.all("horizontalpodautoscalers").next() else {
            return Ok(());
        };
        let autoscaler: HorizontalPodAutoscaler = stored.decode();
        let name = &*autoscaler.spec.scale_target_ref.name;
        let pods = self.server.all("pods").map(|pod| &**pod);
        let pods: Vec<_> = pods
            .filter(|pod| pod.value()["metadata"]["labels"]["app"] == name)
            .collect();
        let target = self.server.get("deployments", name).map(|deployment| {
            let replicas = number(&deployment["spec"]["replicas"]) as i32;
            ScaleTarget::new(replicas, pods.iter().map(|pod| pod.decode()).collect())
        });
        let target = target.ok_or_else(|| format!("{name} does not exist"));
        let metrics = Ok(self.measure(&pods));
        let mut decision =
            ScaleDecision::new(&autoscaler, &target, &metrics, &mut self.loops.history, now);
        let client = ApiClient::Workloads(self.server.api.epoch);
        if let Some(replicas) = decision.new_replicas() {
            let patch = json!({ "spec": { "replicas": replicas } });
            let scale = TransactionOperation {
                subresource: Some("scale".to_owned()),
                ..operation(
                    TransactionVerb::Patch,
                    ("apps/v1", "deployments", name),
                    patch,
                )
            };
            let outcome = self.transact(client, vec![scale])?.then_some(());
            decision.on_scaled(
                outcome.ok_or_else(|| "rejected".to_owned()),
                &mut self.loops.history,
            );
        }
        let mut writes = decision.into_operations().into_iter();
        writes.try_for_each(|write| self.write(client, write))
    }

    /// Returns the metrics of the Pods on the hosts that the servers reach.
    fn measure(&self, pods: &[&StoredObject]) -> Vec<PodMetrics> {
        let has_load = |pod: &StoredObject| {
            has_condition(pod.value(), "Ready")
                && pod.value()["metadata"]["deletionTimestamp"].is_null()
        };
        let share = LOAD_MILLICORES / pods.iter().filter(|pod| has_load(pod)).count().max(1);
        let hosts = self.hosts.iter();
        let reachable = hosts.filter(|host| host.connected_from_ms() <= self.network.now_ms);
        let running: Vec<_> = reachable.flat_map(|host| host.running_pods()).collect();
        let measured = pods.iter().filter(|pod| running.contains(&&*pod.name));
        let metrics = measured.map(|pod| {
            let cpu = format!("{}m", if has_load(pod) { share } else { 0 });
            let containers = json!([{ "name": CONTAINER, "usage": { "cpu": cpu } }]);
            let item = json!({ "metadata": { "name": pod.name }, "containers": containers });
            codec::from_value(&item).expect("the fields are valid")
        });
        metrics.collect()
    }
}
