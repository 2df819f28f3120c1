//! Marks the derived objects that an earlier release stored. Every later write of one marks it too.

use std::borrow::Cow;
use std::time::Duration;

use futures::future::BoxFuture;
use manifests::kinds::GROUP;
use objects::keys;
use registry::staged_txn::StagedTxn;
use registry::verbs::paired::derived;
use registry::write::WriteContext;
use store::StoreView;

use super::{ObservedChange, ReconcileFuture, ReconcilerQueue, StoreReconciler, internal_request};
use crate::engine::ApiEngine;
use crate::leader_api::LeaderApi;

/// Objects in one transaction. Few, because an agent's report for any of them makes it conflict.
const BATCH_MAX: usize = 8;

/// Reading more tasks than this would delay a new leader's first placements.
const PROMPT_TASKS_MAX: usize = 1_000;

/// By then the leader of a large cluster has loaded its caches.
const LARGE_SCAN_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct UnmarkedObjectReconciler;

impl StoreReconciler for UnmarkedObjectReconciler {
    fn name(&self) -> &'static str {
        "derived objects"
    }

    fn key_for<'a>(&self, _change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        None
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let tasks = keys::resource_prefix(GROUP, "tasks");
        let is_small = view.keys(&tasks).nth(PROMPT_TASKS_MAX).is_none();
        Vec::from_iter(is_small.then(String::new))
    }

    fn watch_other_inputs<'a>(
        &self,
        _engine: &'a ApiEngine,
        queue: &'a ReconcilerQueue,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            tokio::time::sleep(LARGE_SCAN_DELAY).await;
            queue.add(Cow::Borrowed(""));
        })
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, _: &'a str) -> ReconcileFuture<'a> {
        Box::pin(async move {
            let keys = derived::unmarked(&engine.local_view());
            let mut outcome = Ok(());
            for batch in keys.chunks(BATCH_MAX) {
                let plan = move |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
                    for key in batch {
                        derived::mark_stored(staged, key);
                    }
                    Ok(Vec::new())
                };
                let written = engine.write(&internal_request(engine), &plan).await;
                outcome = outcome.and(written.map(drop));
            }
            outcome
        })
    }
}
