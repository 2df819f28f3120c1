//! The reconcilers, one per module. They do all the work of the controllers other than allocation.
//!
//! A reconciler marks the objects that a change affects. Later it reconciles them against the
//! current state, returns the writes to make, and receives the results of those writes. Changes,
//! timers and restarts are all handled this way.

mod pending_evictions;

mod budgets;

mod claims;

mod counts;

mod csi;

mod defrag;

mod dependencies;

mod drain;

mod events;

mod frameworks;

mod garbage;

mod groups;

mod liveness;

mod lost;

mod namespaces;

mod overdue_executors;

mod reservations;

mod resize;

pub(crate) mod restored;

mod run_extension;

mod stranded;

mod stranded_volumes;

mod suspect_agents;

mod taints;

mod task_expiry;

mod tasks;

mod volumes;

mod waiting_launches;

use std::fmt::{Debug, Display};

use serde::Serialize;
use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::duration::Span;
use tracing::span::EnteredSpan;

use crate::allocator::{DeclineFilters, ExternalFrameworks, PendingBindings};
use crate::demand::Demands;
use crate::effect::{Effect, EventRecord, WriteOutcome};
use crate::event::Event;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{Cacheable, ObjectKey, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, object_ref};
use crate::queue::SchedulingQueue;
use crate::spending::BidSpending;
use crate::time::UnixMillis;
use crate::tracked_offers::OfferIndex;
use crate::txn;

pub(crate) type WorkQueue<K> = stoa_client::WorkQueue<K, UnixMillis>;

/// Returns all reconcilers, in the order in which they run.
#[must_use]
pub(crate) fn all(agent_timeout: Span) -> Vec<Box<dyn Reconciler>> {
    vec![
        Box::new(tasks::TaskReconciler::default()),
        Box::new(liveness::AgentLivenessReconciler::new(agent_timeout)),
        Box::new(stranded::StrandedTaskReconciler::default()),
        Box::new(lost::LostTaskReconciler::new(agent_timeout)),
        Box::new(suspect_agents::SuspectAgentReconciler::default()),
        Box::new(frameworks::FrameworkReconciler::default()),
        Box::new(groups::GroupReconciler::default()),
        Box::new(dependencies::DependencyReconciler::default()),
        Box::new(task_expiry::TaskExpiryReconciler::default()),
        Box::new(drain::DrainReconciler::default()),
        Box::new(reservations::ReservationReconciler::default()),
        Box::new(resize::ResizeReconciler::default()),
        Box::new(run_extension::RunExtensionReconciler::default()),
        Box::new(overdue_executors::OverdueExecutorReconciler::default()),
        Box::new(waiting_launches::WaitingLaunchReconciler::default()),
        Box::new(volumes::VolumeReconciler::default()),
        Box::new(stranded_volumes::StrandedVolumeReconciler::default()),
        Box::new(claims::ClaimReconciler::default()),
        Box::new(csi::CsiReconciler::default()),
        Box::new(defrag::DefragReconciler::default()),
        Box::new(garbage::GarbageCollector::default()),
        Box::new(namespaces::NamespaceReconciler::default()),
        Box::new(budgets::BudgetReconciler::default()),
        Box::new(counts::CountsReconciler::default()),
        Box::new(events::TaskEventReconciler::default()),
    ]
}

/// Enters the span of one object's reconciliation.
fn enter_span(controller: &'static str, object: &dyn Display) -> EnteredSpan {
    let span = tracing::debug_span!("reconcile", controller, %object).entered();
    tracing::trace!("reconciling");
    span
}

/// A control loop with one responsibility.
pub(crate) trait Reconciler: Debug + Send {
    /// Called after a change has been applied to the cache. It should only mark objects for a later
    /// reconcile, because the cache is incomplete until every kind has been listed.
    fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis);

    /// Called when what a framework or reservation waits for, or why, has changed. `owner` is its key
    /// in the scheduling queue.
    fn observe_demand(&mut self, _owner: &ObjectKey, _cache: &ObjectCache) {}

    /// Called when a hold has started or ended, or an outage has moved the deadlines. It should mark
    /// the objects whose last reconcile read `cache.recovery`.
    fn observe_recovery(&mut self, _cache: &ObjectCache) {}

    /// Called for events other than cache changes, such as heartbeat reports.
    fn handle_event(&mut self, _event: &Event, _cache: &ObjectCache, _now: UnixMillis) {}

    /// Reconciles the marked objects. Called after every batch of events, so it must be cheap when
    /// nothing is marked.
    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult;

    /// Called with the result of a write. `about` is the write's [`ReconcileWrite::object`].
    fn on_write_result(&mut self, _about: &ObjectRef, _outcome: &WriteOutcome, _now: UnixMillis) {}
}

/// The state that a reconciler may use.
#[derive(Debug)]
pub(crate) struct ReconcileContext<'a> {
    /// The latest observed version of every object.
    pub cache: &'a ObjectCache,
    /// Each agent's charges, reservations and free resources.
    pub ledger: &'a mut Ledger,
    /// The allocation of each framework and pool.
    pub shares: &'a Shares,
    /// The outstanding offers.
    pub offers: &'a OfferIndex,
    /// Active decline filters.
    pub filters: &'a DeclineFilters,
    /// What is withheld from external frameworks.
    pub externals: &'a ExternalFrameworks,
    /// What external frameworks and reservations wait for.
    pub demands: &'a Demands,
    /// Bindings that the cache does not show yet.
    pub pending_bindings: &'a PendingBindings,
    /// Pending tasks.
    pub queue: &'a SchedulingQueue,
    /// What has been spent on bids.
    pub spending: &'a BidSpending,
}

/// The actions that a reconciler requests.
#[derive(Debug, Default)]
pub(crate) struct ReconcileResult {
    /// Writes to submit.
    pub writes: Vec<ReconcileWrite>,
    /// Offers to rescind.
    pub rescinded: Vec<ObjectKey>,
    /// Events to record.
    pub records: Vec<EventRecord>,
    /// Other effects for the I/O layer.
    pub effects: Vec<Effect>,
    /// The time of the next reconcile, unless an event arrives earlier.
    pub wake_at: Option<UnixMillis>,
}

/// An atomic write issued by a reconciler.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReconcileWrite {
    /// The object that the write concerns. It is passed back to the reconciler with the write's
    /// result.
    pub object: ObjectRef,
    /// What to write.
    pub operations: Vec<TransactionOperation>,
}

impl ReconcileWrite {
    /// Builds a status patch with a precondition on the uid.
    #[must_use]
    pub(crate) fn status<T: Cacheable>(cached: &T, status: &impl Serialize) -> Self {
        let object = object_ref(cached);
        let body = json!({ "metadata": { "uid": cached.meta().uid }, "status": status });
        let operations = vec![txn::patch_object_status(&object, body)];
        Self { object, operations }
    }

    /// Builds a status patch with a precondition on the resourceVersion.
    #[must_use]
    pub(crate) fn status_if_unchanged<T: Cacheable>(cached: &T, status: &impl Serialize) -> Self {
        let object = object_ref(cached);
        let body = json!({ "metadata": txn::preconditions(cached.meta()), "status": status });
        let operations = vec![txn::patch_object_status(&object, body)];
        Self { object, operations }
    }
}

#[cfg(test)]
mod tests;
