//! Finalizes a CustomResourceDefinition that is being deleted: deletes its objects, then removes
//! the definition. Each step is a separate round.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use stoa_objects::registry::builtin::{CRD_GROUP, CRD_PLURAL};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::sweep;
use stoa_registry::write::WriteContext;
use stoa_store::{KvItem, StoreView};

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request, names_of};
use crate::leader_api::LeaderApi;

/// Delay between two steps. Clients that delete a definition start watching it only after the
/// response. In Kubernetes it still exists then, because each step takes a round trip or two.
const INTERVAL: Duration = Duration::from_millis(300);

/// Group and plural of each definition that is being deleted, by its name. Only changes of their objects
/// matter.
#[derive(Debug, Default)]
pub(super) struct DefinitionFinalizer(Mutex<BTreeMap<String, (String, String)>>);

impl StoreReconciler for DefinitionFinalizer {
    fn name(&self) -> &'static str {
        "deleted definitions"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = &change.parts;
        if (parts.group, parts.plural) == (CRD_GROUP, CRD_PLURAL) {
            return Some(parts.name.into());
        }
        let terminating = self.terminating();
        let mut found = terminating.iter().filter(|(_, (group, plural))| {
            group.as_str() == parts.group && plural.as_str() == parts.plural
        });
        found.next().map(|(name, _)| name.clone().into())
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        names_of(view, CRD_GROUP, CRD_PLURAL)
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, name: &'a str) -> ReconcileFuture<'a> {
        self.sweep(engine, name).boxed()
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }
}

impl DefinitionFinalizer {
    fn terminating(&self) -> MutexGuard<'_, BTreeMap<String, (String, String)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn sweep(&self, engine: &dyn LeaderApi, name: &str) -> Result<(), StatusError> {
        let key: Bytes = keys::object(CRD_GROUP, CRD_PLURAL, None, name);
        let found = engine.local_view().get(&key);
        // Every new leader reads all definitions, and their schemas are large.
        let found = found.filter(is_deleting).map(|item| object::decode(&item));
        let Some(definition) = found else {
            self.terminating().remove(name);
            return Ok(());
        };
        // From here on, changes to its objects are queued. They are read only after this, so none
        // is missed.
        let text = |path: &str| definition.pointer(path).and_then(|word| word.as_str());
        if let Some(group) = text("/spec/group")
            && let Some(plural) = text("/spec/names/plural")
        {
            let kind = (group.to_owned(), plural.to_owned());
            self.terminating().insert(name.to_owned(), kind);
        }
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            sweep::run(staged, &key, context)
        };
        loop {
            let committed = engine.write(&internal_request(engine), &plan).await?;
            if committed.results.is_empty() {
                return Ok(());
            }
        }
    }
}

fn is_deleting(item: &KvItem) -> bool {
    let mut partial = Vec::new();
    object::append_partial(&mut partial, item);
    stoa_manifests::codec::from_slice(&partial).is_ok_and(|object| metadata::is_deleting(&object))
}
