//! Gives an external Framework the pending Pods that named it in `schedulerName` before it existed,
//! and takes them back when it is gone. Likewise updates the pending Pods of a PodGroup.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use stoa_manifests::kinds::{Framework, GROUP};
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::read;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::paired::pod_group::{self, PodGroup};
use stoa_registry::verbs::paired::{pod, pod_framework};
use stoa_registry::write::WriteContext;
use stoa_store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;

/// Delay between two rounds. Most changes of a Framework are of its status, and need nothing.
const INTERVAL: Duration = Duration::from_millis(250);

/// The number of Pods in one transaction.
const BATCH_MAX: usize = 64;

/// The resources that pending Pods name.
const RESOURCES: [(&str, &str); 2] = [(GROUP, "frameworks"), pod_group::RESOURCE];

/// What the Pods were last updated for, by `plural/namespace/name`: a framework's uid, or the size of
/// a PodGroup.
#[derive(Debug, Default)]
pub(super) struct PodFrameworkReconciler(Mutex<BTreeMap<String, String>>);

impl StoreReconciler for PodFrameworkReconciler {
    fn name(&self) -> &'static str {
        "pod-frameworks"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = change.parts;
        let namespace = parts.namespace?;
        let is_named = RESOURCES.contains(&(parts.group, parts.plural));
        is_named.then(|| format!("{}/{namespace}/{}", parts.plural, parts.name).into())
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let prefixes = RESOURCES.map(|(group, plural)| keys::resource_prefix(group, plural));
        let stored = prefixes.iter().flat_map(|prefix| view.keys(prefix));
        let stored = stored.filter_map(|(key, _)| {
            let parts = keys::parse(&key)?;
            Some(format!(
                "{}/{}/{}",
                parts.plural, parts.namespace?, parts.name
            ))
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
        let (plural, rest) = item.split_once('/').unwrap_or_default();
        let (namespace, name) = rest.split_once('/').unwrap_or_default();
        let view = engine.local_view();
        let stored = |group| view.get(&keys::object(group, plural, Some(namespace), name));
        let (state, labels, fields) = if plural == pod_group::RESOURCE.1 {
            // No label can name a PodGroup whose name is too long.
            let is_valid_label = stoa_manifests::names::label_value(name).is_none();
            let size = if is_valid_label {
                stored(pod_group::RESOURCE.0)
                    .and_then(|item| object::decode_as::<PodGroup>(&item.value))
                    .map(|group| group.size().to_string())
            } else {
                None
            };
            (size, format!("{}={name}", pod_group::LABEL), String::new())
        } else {
            let framework =
                stored(GROUP).and_then(|item| object::decode_as::<Framework>(&item.value));
            let framework = framework.filter(pod_framework::launches_pods);
            let uid = framework.and_then(|framework| framework.metadata.uid);
            (uid, String::new(), format!("spec.schedulerName={name},"))
        };
        if self.known().get(item) == state.as_ref() {
            return Ok(());
        }
        let pods = waiting_pods(engine, &view, namespace, (&labels, &fields))?;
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
        match state {
            Some(state) => self.known().insert(item.to_owned(), state),
            None => self.known().remove(item),
        };
        Ok(())
    }
}

/// Returns the names of the Pods that match the selectors and have no node.
fn waiting_pods(
    engine: &dyn LeaderApi,
    view: &StoreView,
    namespace: &str,
    (labels, fields): (&str, &str),
) -> Result<Vec<String>, StatusError> {
    let pods = engine.registry().by_plural("", "pods");
    let pods = pods.ok_or_else(StatusError::no_such_resource)?;
    let selector = Selector::parse(labels, &format!("{fields}spec.nodeName="), &pods)?;
    let prefix = keys::list_prefix(&pods, Some(namespace));
    let found = view
        .prefix(&prefix)
        .filter(|item| read::matches(item, &selector));
    let names = found.filter_map(|item| Some(keys::parse(&item.key)?.name.to_owned()));
    Ok(names.collect())
}
