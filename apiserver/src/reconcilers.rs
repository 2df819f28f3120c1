//! The control loops that run inside the leader's API server. Each reconciler has one job, such as
//! quota usage, finalizing deleted definitions, or the default service account of each namespace.
//!
//! No write calls them: they tail the store. They are level-triggered: a change only says which
//! object to reconcile, and what they do depends on the current state alone. So they recover from a
//! leader change, a failure or a gap in the history in the same way, with a full resync.

mod api_services;

mod budgets;

mod certificates;

mod definitions;

mod log_tails;

mod names;

mod namespaces;

mod network;

mod pod_frameworks;

mod quotas;

mod queue;

mod roles;

mod tokens;

pub(crate) mod uploads;

mod failure_log;

mod engine_api;

mod memory;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use serde_json::Value;
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::keys::{self, ObjectKeyParts};
use stoa_objects::metadata;
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs;
use stoa_registry::write::WriteContext;
use stoa_store::{HistoryRecord, StoreView};
use tracing::{Instrument, debug_span};

use crate::authn::issuer::Issuer;
use crate::call::{Annotations, RequestVerb, ResourceCall};
use crate::engine::ApiEngine;
use crate::engine::write::WriteRequest;
use crate::leader_api::LeaderApi;
use crate::pki::CaSet;
use failure_log::ReconcileFailureLog;
pub use memory::MemoryReconcilers;
use queue::ReconcilerQueue;

/// Delay between two reads of the change history. Most changes affect no reconciler, so they are
/// read in batches.
const INTERVAL: Duration = Duration::from_millis(20);

/// Drives one kind of stored object towards its desired state.
pub(crate) trait StoreReconciler: Send + Sync {
    /// Its name, for the log.
    fn name(&self) -> &'static str;

    /// Maps a change to the key to reconcile, if any.
    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>>;

    /// Returns all keys, for a full resync.
    fn all_keys(&self, view: &StoreView) -> Vec<String>;

    /// Reconciles one key. Idempotent.
    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, item: &'a str) -> ReconcileFuture<'a>;

    /// Queues keys when something outside the store changes.
    fn watch_other_inputs<'a>(
        &self,
        _engine: &'a ApiEngine,
        _queue: &'a ReconcilerQueue,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }

    /// Delay between two rounds, so that a burst of changes is handled in few rounds.
    fn interval(&self) -> Duration {
        INTERVAL
    }
}

/// The outcome of `reconcile`. After a failure it is called again.
pub(crate) type ReconcileFuture<'a> = BoxFuture<'a, Result<(), StatusError>>;

/// A change of an object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedChange<'a> {
    /// The object.
    parts: ObjectKeyParts<'a>,
    /// It was created.
    is_new: bool,
    /// It was removed.
    is_removed: bool,
    /// By how much it has grown or shrunk.
    resized_bytes: usize,
}

/// All reconcilers. Each has its own queue, so none waits for another.
pub(crate) struct StoreReconcilers {
    engine: ApiEngine,
    reconcilers: Vec<(Box<dyn StoreReconciler>, ReconcilerQueue)>,
}

/// To add a reconciler, write its file and list it here.
fn all_reconcilers(ca: CaSet, issuer: Arc<Issuer>) -> Vec<Box<dyn StoreReconciler>> {
    vec![
        Box::new(definitions::DefinitionFinalizer::default()),
        Box::new(names::DefinitionNamingReconciler),
        Box::new(roles::RoleAggregationReconciler),
        Box::new(budgets::CustomScaleReconciler),
        Box::new(pod_frameworks::PodFrameworkReconciler::default()),
        Box::new(network::NetworkObjectsReconciler),
        Box::new(quotas::QuotaReconciler::default()),
        Box::new(namespaces::NamespaceDefaultsReconciler(ca.clone())),
        Box::new(tokens::TokenReconciler {
            cas: ca.clone(),
            issuer,
        }),
        Box::new(api_services::ApiServiceReconciler::new(ca.clone())),
        Box::new(certificates::CsrSigner(ca)),
        Box::new(log_tails::LogTailCollector),
        Box::new(uploads::UploadCollector),
    ]
}

impl StoreReconcilers {
    /// Creates the reconcilers of a server.
    pub(crate) fn new(engine: ApiEngine, ca: CaSet, issuer: Arc<Issuer>) -> Self {
        Self::with_reconcilers(engine, all_reconcilers(ca, issuer))
    }

    fn with_reconcilers(engine: ApiEngine, all: Vec<Box<dyn StoreReconciler>>) -> Self {
        let queued = all.into_iter().map(|one| (one, ReconcilerQueue::default()));
        Self {
            engine,
            reconcilers: queued.collect(),
        }
    }

    /// Runs forever. Only the leader needs to run it, but two instances at once do no harm.
    pub(crate) async fn run(&self) {
        let work = self
            .reconcilers
            .iter()
            .map(|(one, queue)| self.run_worker(&**one, queue));
        futures::join!(self.follow(), join_all(work));
    }

    /// Queues everything, then follows the changes. Starts again if the history no longer reaches back.
    async fn follow(&self) {
        let store = self.engine.store();
        loop {
            let view = store.view();
            for (one, queue) in &self.reconcilers {
                for key in one.all_keys(&view) {
                    queue.add(key);
                }
            }
            let revision = view.revision();
            // A view keeps every object that is replaced later in memory.
            drop(view);
            if let Ok(mut cursor) = store.changes(revision) {
                while let Ok(changes) = cursor.next_records().await {
                    changes.iter().for_each(|change| self.enqueue(change));
                    tokio::time::sleep(INTERVAL).await;
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn enqueue(&self, change: &HistoryRecord) {
        let Some(parts) = keys::parse(change.key()) else {
            return;
        };
        let observed = ObservedChange {
            parts,
            is_new: change.is_creation(),
            is_removed: change.is_deletion(),
            resized_bytes: change.resized_bytes(),
        };
        for (one, queue) in &self.reconcilers {
            if let Some(item) = one.key_for(&observed) {
                queue.add(item);
            }
        }
    }

    async fn run_worker(&self, one: &dyn StoreReconciler, queue: &ReconcilerQueue) {
        futures::join!(
            self.reconcile(one, queue),
            one.watch_other_inputs(&self.engine, queue)
        );
    }

    async fn reconcile(&self, one: &dyn StoreReconciler, queue: &ReconcilerQueue) {
        let mut failure_log = ReconcileFailureLog::default();
        loop {
            for item in queue.take().await {
                let span = debug_span!("reconcile", controller = one.name(), object = %item);
                let outcome = one.reconcile(&self.engine, &item).instrument(span).await;
                failure_log.record(one.name(), &item, outcome.as_ref().err());
                if outcome.is_err() {
                    queue.retry(item);
                }
            }
            tokio::time::sleep(one.interval()).await;
        }
    }
}

/// The write options for a reconciler's own writes.
fn internal_request(engine: &dyn LeaderApi) -> WriteRequest<'static> {
    WriteRequest::internal(engine.now(), engine.seed())
}

/// The names of all objects of a cluster-scoped resource.
fn names_of(view: &StoreView, group: &str, plural: &str) -> Vec<String> {
    let prefix = keys::resource_prefix(group, plural);
    let name = |key: &[u8]| Some(keys::parse(key)?.name.to_owned());
    view.keys(&prefix)
        .filter_map(|(key, _)| name(&key))
        .collect()
}

/// Creates or replaces an object through the API's verbs, without webhooks and policies.
pub(crate) async fn put(
    engine: &dyn LeaderApi,
    verb: RequestVerb,
    (group, plural, subresource): (&str, &str, Option<&str>),
    namespace: Option<&str>,
    object: &Value,
) -> Result<(), StatusError> {
    let registry = engine.registry();
    let resource = registry.by_plural(group, plural);
    let call = ResourceCall {
        verb,
        resource: resource.ok_or_else(StatusError::no_such_resource)?,
        namespace: namespace.map(str::to_owned),
        name: (verb == RequestVerb::Update).then(|| metadata::text(object, "name").to_owned()),
        subresource: subresource.map(str::to_owned),
        params: Params::default(),
        user: User::controllers(),
        body: RawBody {
            bytes: object.to_string().into(),
            media: BodyMediaType::Json,
        },
        now: engine.now(),
        seed: engine.seed(),
        runs_admission: false,
        annotations: Annotations::default(),
    };
    let write = crate::engine::parse(&call)?;
    let request = WriteRequest {
        writes: std::slice::from_ref(&write),
        ..WriteRequest::from_call(&call)
    };
    let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
        verbs::run(staged, &write, context).map(|result| vec![result])
    };
    engine.write(&request, &plan).await.map(|_committed| ())
}

#[cfg(test)]
pub(crate) mod tests;
