//! `WorkloadCore`: watch updates and responses in, transactions out.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use stoa_client::recorder::EventReport;
use stoa_client::transaction::{SLOW_WEBHOOK_CODE, WrittenObject};
use stoa_client::{FailureStatus, ListWatchUpdate};
use stoa_manifests::bundle::{Transaction, TransactionGuard};
use stoa_manifests::kinds::recovery::{RECOVERY_STATE_NAME, RecoveryStatus};
use stoa_manifests::workload::is_array;
use tracing::debug_span;

use crate::cache::{CachedObject, ObjectChange, WATCHED_KINDS, WorkloadCache};
use crate::controller::{SyncContext, SyncLane, WorkloadController};
use crate::object::{ObjectKey, parse_revision};
use crate::plan::WritePlan;
use crate::recorder::WorkloadRecorder;
use crate::recovery::{RecoveryFreshness, RecoveryView};
use crate::replicas::pending_limit::PENDING_MAX;
use crate::sync_queue::{SentWrite, SyncKey, SyncQueue};

/// Most plans of a lane that are being written at once. The API server's other clients then keep
/// their share, and a few plans that wait for a slow webhook do not stop the rest.
const PLANS_IN_FLIGHT_MAX: usize = 16;

/// One namespace's slow webhook can hold all of those slots. A namespace without a plan in flight
/// may then still send one, up to this total.
const OVERFLOW_IN_FLIGHT_MAX: usize = 48;

/// Most reconciliations of a lane in one step, so that the edge reads its watches in between.
const SYNCS_PER_STEP_MAX: usize = 256;

/// Returns the controllers of workloads. After a restore, they wait until it is known which Pods exist.
fn pod_owners() -> Vec<Box<dyn WorkloadController>> {
    vec![
        // Workloads that keep Pods running.
        Box::<crate::replica_set::ReplicaSetController>::default(),
        Box::<crate::replica_set::ReplicationManager>::default(),
        Box::<crate::deployment::DeploymentController>::default(),
        Box::<crate::stateful_set::StatefulSetController>::default(),
        Box::<crate::daemon_set::DaemonSetController>::default(),
        // Workloads that run to completion, and autoscaling.
        Box::<crate::job::JobController>::default(),
        Box::new(crate::job::UntrackedPodController),
        Box::<crate::array::ArrayController>::default(),
        Box::new(crate::array::OrphanedPilotController),
        Box::new(crate::array::PilotTimeLimitController),
        Box::new(crate::cron_job::CronJobController),
    ]
}

/// Returns all other controllers.
fn other_controllers() -> Vec<Box<dyn WorkloadController>> {
    vec![
        Box::new(crate::peer_sets::PeerSetController::default()),
        // Pods and their nodes.
        Box::new(crate::node_pods::NodePodsController::default()),
        Box::new(crate::finished_pods::FinishedPodCollector::default()),
        Box::new(crate::ephemeral_claims::EphemeralClaimController),
        Box::<crate::budget_scale::BudgetScaleController>::default(),
        // Services.
        Box::new(crate::endpoints::SliceController::default()),
        Box::new(crate::endpoints::EndpointsController::default()),
        Box::new(crate::endpoints::MirrorController),
        Box::new(crate::endpoints::MesosNameController::default()),
        Box::new(crate::endpoints::LoadBalancerController::default()),
        Box::new(crate::endpoints::IngressStatusController::default()),
    ]
}

/// All workload controllers with their cache, for one term of leadership.
#[derive(Debug)]
pub struct WorkloadCore {
    epoch: u64,
    cache: WorkloadCache,
    controllers: Vec<Box<dyn WorkloadController>>,
    /// The number of [`pod_owners`], which come first.
    owner_count: usize,
    /// Whether the cache has shown a restore that waits for inventories.
    has_seen_restore: bool,
    /// For each resource that has been listed, the revision that its cache has reached.
    revisions: BTreeMap<&'static str, u64>,
    /// The resources whose list is incomplete. Nothing is reconciled meanwhile.
    listing: BTreeSet<&'static str>,
    /// Those of [`Self::WATCHED_ON_DEMAND`] that nothing has needed yet.
    unneeded: BTreeSet<&'static str>,
    queue: SyncQueue,
    /// The keys that wait for the end of a hold.
    held: BTreeSet<SyncKey>,
    freshness: RecoveryFreshness,
    recorder: WorkloadRecorder,
    in_flight: BTreeMap<u64, SentPlan>,
    last_id: u64,
    random: Cell<u64>,
}

#[derive(Debug)]
struct SentPlan {
    key: SyncKey,
    lane: SyncLane,
    writes: Vec<SentWrite>,
    events: Vec<EventReport>,
}

/// What the edge must do after a step.
#[derive(Debug, Default)]
pub struct WorkloadStep {
    /// Transactions to send until their outcome is known, each with the id for
    /// [`WorkloadCore::on_response`]. Their first guard is the epoch.
    pub transactions: Vec<(u64, Transaction)>,
    /// When to step again, if nothing happens before.
    pub wake_at: Option<Timestamp>,
}

impl WorkloadCore {
    /// The resources that are watched only once [`Self::needs`] says so.
    pub const WATCHED_ON_DEMAND: [&str; 3] = ["tasks", "runhistories", "resourcequotas"];

    /// Starts with an empty cache. `seed` decides the generated names.
    #[must_use]
    pub fn new(epoch: u64, seed: u64) -> Self {
        let mut controllers = pod_owners();
        let owner_count = controllers.len();
        controllers.extend(other_controllers());
        let lanes = controllers.iter().map(|it| it.lane()).collect();
        let mut core = Self {
            epoch,
            cache: WorkloadCache::default(),
            controllers,
            owner_count,
            has_seen_restore: false,
            revisions: BTreeMap::new(),
            listing: WATCHED_KINDS.iter().map(|kind| kind.plural).collect(),
            unneeded: Self::WATCHED_ON_DEMAND.into(),
            queue: SyncQueue::new(lanes),
            held: BTreeSet::new(),
            freshness: RecoveryFreshness::default(),
            recorder: WorkloadRecorder::default(),
            in_flight: BTreeMap::new(),
            last_id: 0,
            random: Cell::new(seed),
        };
        core.listing = &core.listing - &core.unneeded;
        core
    }

    /// Notes that this leader has lost its majority, and regained it in the same epoch.
    pub const fn resume(&mut self) {
        self.freshness.resume();
    }

    /// Whether the edge must watch this resource. Tasks change often, and matter only once something
    /// selects them by their labels, a Mesos framework gives them names in DNS, or a Job needs its Pods' pool.
    /// An array needs them too, and it alone needs histories and quotas.
    #[must_use]
    pub fn needs(&self, plural: &str) -> bool {
        !self.unneeded.contains(plural)
    }

    fn require(&mut self, plural: &'static str) {
        if self.unneeded.remove(plural) && !self.revisions.contains_key(plural) {
            self.listing.insert(plural);
        }
    }

    /// Takes an update from the list-watch of one of [`WATCHED_KINDS`].
    pub fn on_watch(&mut self, plural: &'static str, update: ListWatchUpdate<CachedObject>) {
        let version = match &update {
            ListWatchUpdate::Reset => {
                self.listing.insert(plural);
                None
            }
            ListWatchUpdate::Item(object) | ListWatchUpdate::Deleted(object) => {
                object.metadata().resource_version.as_deref()
            }
            ListWatchUpdate::Synced(version) => {
                self.listing.remove(plural);
                Some(version.as_str())
            }
        };
        if !self.listing.contains(plural) {
            let reached = self.revisions.entry(plural).or_default();
            *reached = parse_revision(version).max(*reached);
        }
        let mut keys = Vec::new();
        for change in self.cache.apply(plural, update) {
            let is_of_mesos = matches!(&change, ObjectChange::Framework(own) if own.latest().spec.mesos.is_some());
            let ignores_disruptions = matches!(&change, ObjectChange::ResourcePool(own) if own.latest().spec.ignore_disruptions);
            if is_of_mesos || ignores_disruptions || selects_tasks(&change) {
                self.require("tasks");
            } else if matches!(&change, ObjectChange::Job(job) if is_array(job.latest())) {
                for needed in Self::WATCHED_ON_DEMAND {
                    self.require(needed);
                }
            }
            if let ObjectChange::RecoveryState(state) = &change
                && state.differs(|state| state.status.as_ref().map(|it| (it.epoch, &it.outages)))
            {
                if !self.listing.contains(plural)
                    && state.differs(|it| it.status.as_ref().map(|it| it.epoch))
                {
                    self.freshness.confirm();
                }
                self.release_held();
            }
            if let ObjectChange::RecoveryState(_) = &change {
                self.has_seen_restore |= self.awaits_inventories();
            }
            for (index, controller) in self.controllers.iter_mut().enumerate() {
                controller.observe(&change, &self.cache, &mut keys);
                keys.drain(..).for_each(|key| self.queue.mark((index, key)));
            }
        }
    }

    fn recovery(&self) -> Option<&RecoveryStatus> {
        let key = ObjectKey::new("", RECOVERY_STATE_NAME);
        self.cache.recovery_states.object(&key)?.status.as_ref()
    }

    fn awaits_inventories(&self) -> bool {
        self.recovery()
            .is_some_and(RecoveryStatus::awaits_inventories)
    }

    /// Whether the edge must replace this core, because the wait after a restore has ended. Only new
    /// lists are sure to show all that the agents have reported.
    #[must_use]
    pub fn needs_restart(&self) -> bool {
        self.has_seen_restore && !self.awaits_inventories()
    }

    fn release_held(&mut self) {
        for key in std::mem::take(&mut self.held) {
            self.queue.mark(key);
        }
    }

    /// Takes the outcome of a transaction: the result of each operation, or the rejection.
    pub fn on_response(
        &mut self,
        id: u64,
        outcome: Result<Vec<WrittenObject>, FailureStatus>,
        now: Timestamp,
    ) {
        // Events are written on a best-effort basis, and are not tracked.
        let Some(plan) = self.in_flight.remove(&id) else {
            return;
        };
        match outcome {
            Ok(results) => {
                let source = self.controllers[plan.key.0].name();
                self.recorder.record(source, plan.events, now);
                self.queue.on_applied(&plan.key, plan.writes, &results, now);
            }
            Err(status) if status.code == SLOW_WEBHOOK_CODE && plan.lane == SyncLane::Admitted => {
                self.queue.on_slow_webhook(plan.key);
            }
            Err(status) => self.queue.on_rejected(&plan.key, &plan.writes, status, now),
        }
    }

    /// Whether the server should reject this transaction instead of waiting for a slow webhook.
    pub(crate) fn avoids_slow_webhooks(&self, id: u64) -> bool {
        let plan = self.in_flight.get(&id);
        plan.is_some_and(|plan| plan.lane == SyncLane::Admitted)
    }

    /// Whether the cache is complete. Nothing is reconciled otherwise.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.listing.is_empty()
    }

    /// Reconciles the keys that are due.
    pub fn step(&mut self, now: Timestamp) -> WorkloadStep {
        let mut step = WorkloadStep::default();
        if !self.is_synced() {
            return step;
        }
        let outages = self.recovery().into_iter().flat_map(|it| &it.outages);
        let outage_end = outages.map(|it| it.until.0).max();
        if self.freshness.advance(now, outage_end) {
            self.release_held();
        }
        self.queue.release(&self.cache, &self.revisions, now);
        let mut can_go_on = false;
        for lane in [SyncLane::Exempt, SyncLane::Admitted, SyncLane::SlowWebhook] {
            for _ in 0..SYNCS_PER_STEP_MAX {
                let Some(key) = self.pop_key(lane) else {
                    break;
                };
                step.transactions.extend(self.reconcile(key, lane, now));
            }
            can_go_on |= self.next_namespace(lane).is_some();
        }
        for operations in self.recorder.take() {
            self.last_id += 1;
            let guards = vec![TransactionGuard::Epoch(self.epoch)];
            let transaction = Transaction::new(guards, operations);
            step.transactions.push((self.last_id, transaction));
        }
        let timers = [
            can_go_on.then_some(now),
            self.queue.next_timer(),
            self.freshness.next_step(),
        ];
        step.wake_at = timers.into_iter().flatten().min();
        step
    }

    fn pop_key(&mut self, lane: SyncLane) -> Option<SyncKey> {
        let namespace = self.next_namespace(lane)?.to_owned();
        self.queue.pop(lane, &namespace)
    }

    /// Returns the namespace of the oldest ready key whose plan could be sent now.
    fn next_namespace(&self, lane: SyncLane) -> Option<&str> {
        let sent = || {
            let plans = self.in_flight.values();
            plans.filter(move |plan| plan.lane == lane)
        };
        let count = sent().count();
        let mut ready = self.queue.ready_namespaces(lane);
        if count < PLANS_IN_FLIGHT_MAX {
            return ready.next();
        }
        if lane == SyncLane::Exempt || count >= OVERFLOW_IN_FLIGHT_MAX {
            return None;
        }
        ready.find(|namespace| sent().all(|plan| plan.key.1.namespace != *namespace))
    }

    fn reconcile(
        &mut self,
        key: SyncKey,
        lane: SyncLane,
        now: Timestamp,
    ) -> Option<(u64, Transaction)> {
        let (creates_max, failure) = self.queue.limits(&key, now);
        let context = SyncContext {
            cache: &self.cache,
            now,
            recovery: RecoveryView::new(
                &self.cache,
                self.freshness.is_fresh().then_some(self.epoch),
            ),
            creates_max,
            pending_max: PENDING_MAX,
            failure,
            random: &self.random,
        };
        let controller = &mut self.controllers[key.0];
        let _span =
            debug_span!("reconcile", controller = controller.name(), object = %key.1).entered();
        let mut plan = if self.has_seen_restore && key.0 < self.owner_count {
            WritePlan::default()
        } else {
            controller.reconcile(&key.1, &context)
        };
        if let Some(state) = context.recovery.relied_on() {
            plan.require(state);
        }
        if self.cache.is_namespace_terminating(&key.1.namespace) {
            plan.events.clear();
        }
        if context.recovery.has_held() {
            self.held.insert(key.clone());
        }
        self.queue
            .on_planned(&key, plan.requeue_at, !plan.is_empty(), now);
        if plan.is_empty() {
            self.recorder.record(controller.name(), plan.events, now);
            return None;
        }
        tracing::debug!(operations = plan.operations.len(), "transaction planned");
        self.last_id += 1;
        let sent = SentPlan {
            key,
            lane,
            writes: plan.operations.iter().map(SentWrite::of).collect(),
            events: plan.events,
        };
        self.in_flight.insert(self.last_id, sent);
        plan.guards.insert(0, TransactionGuard::Epoch(self.epoch));
        let transaction = Transaction::new(plan.guards, plan.operations);
        Some((self.last_id, transaction))
    }
}

fn selects_tasks(change: &ObjectChange) -> bool {
    if let ObjectChange::Service(service) = change {
        let spec = service.latest().spec.as_ref();
        return spec.is_some_and(|spec| spec.selector.is_some());
    }
    matches!(change, ObjectChange::NetworkPolicy(_))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixture::decode;
    use crate::replicas::testing::owner;

    fn add_replica_set(core: &mut WorkloadCore, namespace: &str, name: &str) {
        let mut set = owner(&json!({"replicas": 1}));
        set["metadata"]["namespace"] = namespace.into();
        set["metadata"]["name"] = name.into();
        let update = ListWatchUpdate::Item(decode("replicasets", set));
        core.on_watch("replicasets", update);
    }

    /// Returns the namespace of each transaction of the next step.
    fn written_namespaces(core: &mut WorkloadCore) -> Vec<String> {
        let step = core.step(Timestamp::from_second(9).unwrap());
        let transactions = step.transactions.iter();
        transactions
            .filter_map(|(_, transaction)| transaction.operations[0].target.namespace.clone())
            .collect()
    }

    #[test]
    fn a_slow_webhook_delays_no_other_namespace() {
        let mut core = WorkloadCore::new(1, 0);
        for kind in WATCHED_KINDS {
            core.on_watch(kind.plural, ListWatchUpdate::Synced("1".to_owned()));
        }
        for index in 0..2 * PLANS_IN_FLIGHT_MAX {
            add_replica_set(&mut core, "slow", &format!("web{index}"));
        }
        // None of these gets a response.
        assert_eq!(written_namespaces(&mut core), ["slow"; PLANS_IN_FLIGHT_MAX]);

        add_replica_set(&mut core, "other", "web");
        assert_eq!(written_namespaces(&mut core), ["other"]);
    }

    #[test]
    fn a_slow_webhook_in_many_namespaces_delays_only_the_plans_that_it_matches() {
        let now = Timestamp::from_second(9).unwrap();
        let mut core = WorkloadCore::new(1, 0);
        for kind in WATCHED_KINDS {
            core.on_watch(kind.plural, ListWatchUpdate::Synced("1".to_owned()));
        }
        for index in 0..2 * OVERFLOW_IN_FLIGHT_MAX {
            add_replica_set(&mut core, &format!("slow{index}"), "web");
        }

        let mut hanging = 0;
        let mut sent = core.step(now).transactions;
        while let Some((id, _)) = sent.pop() {
            if core.avoids_slow_webhooks(id) {
                let rejection = FailureStatus::from_response(SLOW_WEBHOOK_CODE, b"");
                core.on_response(id, Err(rejection), now);
            } else {
                hanging += 1;
            }
            sent.extend(core.step(now).transactions);
        }
        assert_eq!(hanging, OVERFLOW_IN_FLIGHT_MAX);

        add_replica_set(&mut core, "slow0", "unmatched");
        assert_eq!(written_namespaces(&mut core), ["slow0"]);
    }
}
