//! Recounts quota usage. A creation adds to `status.used` itself; the recount releases what has
//! ended and corrects any drift.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use stoa_objects::keys;
use stoa_objects::registry::builtin::admission::QUOTAS;
use stoa_objects::status::StatusError;
use stoa_registry::admission::quota::{self, QuotaUsageCache};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;
use stoa_store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;

/// Delay between two recounts. Counting ten thousand tasks takes a few milliseconds. Users see
/// deleted objects released within this time.
const INTERVAL: Duration = Duration::from_millis(100);

/// The last count of each namespace with quotas. The next count parses only what has changed.
#[derive(Debug, Default)]
pub(super) struct QuotaReconciler(Mutex<BTreeMap<String, QuotaUsageCache>>);

impl StoreReconciler for QuotaReconciler {
    fn name(&self) -> &'static str {
        "quotas"
    }

    /// Returns a namespace, or `namespace/name` for a new quota, which has been charged to the others.
    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = change.parts;
        if change.is_new && (parts.group, parts.plural) == ("", QUOTAS) {
            return Some(format!("{}/{}", parts.namespace?, parts.name).into());
        }
        let counts = change.is_new
            || change.is_removed
            || change.resized_bytes > quota::stored_bytes::SMALL_UPDATE_BYTES
            || matches!(
                parts.plural,
                "tasks" | "services" | quota::CLAIMS | quota::VOLUMES | QUOTAS
            )
            // When these end or lose a finalizer, they may give way in a full namespace.
            || matches!(parts.plural, "pods" | "jobs" | "taskgroups" | "frameworks");
        if !counts {
            return None;
        }
        parts.namespace.map(Cow::from)
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let prefix = keys::resource_prefix("", QUOTAS);
        let namespace = |key: &[u8]| Some(keys::parse(key)?.namespace?.to_owned());
        view.keys(&prefix)
            .filter_map(|(key, _)| namespace(&key))
            .collect()
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, key: &'a str) -> ReconcileFuture<'a> {
        let (namespace, only) = match key.split_once('/') {
            Some((namespace, name)) => (namespace, Some(name)),
            None => (key, None),
        };
        self.recount(engine, namespace, only).boxed()
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }
}

impl QuotaReconciler {
    fn caches(&self) -> MutexGuard<'_, BTreeMap<String, QuotaUsageCache>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn recount(
        &self,
        engine: &dyn LeaderApi,
        namespace: &str,
        only: Option<&str>,
    ) -> Result<(), StatusError> {
        if !quota::has_quota(&engine.local_view(), namespace) {
            self.caches().remove(namespace);
            return Ok(());
        }
        // Without the lock, creations and recounts would conflict with each other.
        let _lock = engine.lock_quotas_in(namespace).await;
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            let mut caches = self.caches();
            let cache = caches.entry(namespace.to_owned()).or_default();
            quota::recount(staged, namespace, only, cache);
            quota::stored_bytes::mark_full(staged, namespace, &context.displacement);
            Ok(Vec::new())
        };
        engine
            .write(&internal_request(engine), &plan)
            .await
            .map(|_committed| ())
    }
}
