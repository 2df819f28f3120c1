//! Runs the collection of unused Uploads, for each namespace that has any.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::uploads::PLURAL;
use stoa_registry::verbs::upload_collection::{self, CollectionCause};
use stoa_registry::write::WriteContext;
use stoa_store::StoreView;

use super::queue::ReconcilerQueue;
use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::engine::ApiEngine;
use crate::leader_api::LeaderApi;

/// A round reads all work of the namespace, so it follows a timer instead of each deletion.
const ROUND_INTERVAL: Duration = Duration::from_secs(600);

/// So many of the largest Uploads fit in one transaction.
const BATCH_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct UploadCollector;

impl StoreReconciler for UploadCollector {
    fn name(&self) -> &'static str {
        "uploads"
    }

    fn key_for<'a>(&self, _change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        None
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let prefix = keys::resource_prefix(GROUP, PLURAL);
        let namespace = |key: &[u8]| Some(keys::parse(key)?.namespace?.to_owned());
        let namespaces = view.keys(&prefix).filter_map(|(key, _)| namespace(&key));
        Vec::from_iter(BTreeSet::from_iter(namespaces))
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, key: &'a str) -> ReconcileFuture<'a> {
        collect(engine, key, CollectionCause::Timer).boxed()
    }

    fn watch_other_inputs<'a>(
        &self,
        engine: &'a ApiEngine,
        queue: &'a ReconcilerQueue,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(ROUND_INTERVAL).await;
                for namespace in Self.all_keys(&engine.store().view()) {
                    queue.add(namespace);
                }
            }
        })
    }
}

/// Runs one round. Any server may.
pub(crate) async fn collect(
    engine: &dyn LeaderApi,
    namespace: &str,
    cause: CollectionCause,
) -> Result<(), StatusError> {
    let view = engine.latest_view().await?;
    let now = engine.now();
    let own = namespace.to_owned();
    let find = move || upload_collection::plan(&view, &own, now, cause);
    let steps = tokio::task::spawn_blocking(find).await;
    for batch in steps.map_err(StatusError::internal)?.chunks(BATCH_MAX) {
        let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
            for step in batch {
                step.stage(staged, namespace);
            }
            Ok(Vec::new())
        };
        engine.write(&internal_request(engine), &plan).await?;
    }
    Ok(())
}
