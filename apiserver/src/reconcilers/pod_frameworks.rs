//! Gives an external Framework the pending Pods that named it in `schedulerName` before it existed,
//! and takes them back when it is gone.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use manifests::kinds::{Framework, GROUP};
use objects::selector::Selector;
use objects::status::StatusError;
use objects::{keys, object};
use registry::read;
use registry::staged_txn::StagedTxn;
use registry::verbs::paired::{pod, pod_framework};
use registry::write::WriteContext;
use store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;

/// Delay between two rounds. Most changes of a Framework are of its status, and need nothing.
const INTERVAL: Duration = Duration::from_millis(250);

/// The number of Pods in one transaction.
const BATCH_MAX: usize = 64;

/// The uid of each framework that has been given its Pods, by `namespace/name`.
#[derive(Debug, Default)]
pub(super) struct PodFrameworkReconciler(Mutex<BTreeMap<String, String>>);

impl StoreReconciler for PodFrameworkReconciler {
    fn name(&self) -> &'static str {
        "pod-frameworks"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = change.parts;
        let namespace = parts.namespace?;
        let is_framework = (parts.group, parts.plural) == (GROUP, "frameworks");
        is_framework.then(|| format!("{namespace}/{}", parts.name).into())
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let prefix = keys::resource_prefix(GROUP, "frameworks");
        let stored = view.keys(&prefix).filter_map(|(key, _)| {
            let parts = keys::parse(&key)?;
            Some(format!("{}/{}", parts.namespace?, parts.name))
        });
        stored.chain(self.known().keys().cloned()).collect()
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, item: &'a str) -> ReconcileFuture<'a> {
        self.reassign(engine, item).boxed()
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }
}

impl PodFrameworkReconciler {
    fn known(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn reassign(&self, engine: &dyn LeaderApi, item: &str) -> Result<(), StatusError> {
        let (namespace, name) = item.split_once('/').unwrap_or_default();
        let view = engine.local_view();
        let stored = view.get(&keys::object(GROUP, "frameworks", Some(namespace), name));
        let framework = stored.and_then(|item| object::decode_as::<Framework>(&item.value));
        let uid = framework.filter(pod_framework::launches_pods);
        let uid = uid.and_then(|framework| framework.metadata.uid);
        if self.known().get(item) == uid.as_ref() {
            return Ok(());
        }
        let pods = waiting_pods(engine, &view, (namespace, name))?;
        drop(view);
        for batch in pods.chunks(BATCH_MAX) {
            let plan = move |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
                for name in batch {
                    pod::sync(staged, context, (namespace, name), &mut Default::default())?;
                }
                Ok(Vec::new())
            };
            engine.write(&internal_request(engine), &plan).await?;
        }
        match uid {
            Some(uid) => self.known().insert(item.to_owned(), uid),
            None => self.known().remove(item),
        };
        Ok(())
    }
}

/// Returns the names of the Pods that name the scheduler and have no node.
fn waiting_pods(
    engine: &dyn LeaderApi,
    view: &StoreView,
    (namespace, scheduler): (&str, &str),
) -> Result<Vec<String>, StatusError> {
    let pods = engine.registry().by_plural("", "pods");
    let pods = pods.ok_or_else(StatusError::no_such_resource)?;
    let fields = format!("spec.schedulerName={scheduler},spec.nodeName=");
    let selector = Selector::parse("", &fields, &pods)?;
    let prefix = keys::list_prefix(&pods, Some(namespace));
    let found = view
        .prefix(&prefix)
        .filter(|item| read::matches(item, &selector));
    let names = found.filter_map(|item| Some(keys::parse(&item.key)?.name.to_owned()));
    Ok(names.collect())
}
