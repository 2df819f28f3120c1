//! Marks the derived objects that an earlier release stored. Every later write of one marks it too.

use std::borrow::Cow;

use registry::staged_txn::StagedTxn;
use registry::verbs::paired::derived;
use registry::write::WriteContext;
use store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;

/// Objects in one transaction. Few, because an agent's report for any of them makes it conflict.
const BATCH_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct UnmarkedObjectReconciler;

impl StoreReconciler for UnmarkedObjectReconciler {
    fn name(&self) -> &'static str {
        "derived objects"
    }

    fn key_for<'a>(&self, _change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        None
    }

    fn all_keys(&self, _view: &StoreView) -> Vec<String> {
        vec![String::new()]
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
