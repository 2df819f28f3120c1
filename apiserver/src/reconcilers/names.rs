//! Assigns a name that has become free to a definition that is waiting for it. That changes a
//! definition, so the reconciler runs again until no name is left to assign.

use std::borrow::Cow;

use futures::FutureExt;
use stoa_objects::registry::builtin::{CRD_GROUP, CRD_PLURAL};
use stoa_objects::status::StatusError;
use stoa_registry::plugins::naming;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;
use stoa_store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;

/// Its key is the name of a new definition, which frees no name. Any other change has the empty key, which
/// stands for all definitions.
#[derive(Clone, Copy, Debug)]
pub(super) struct DefinitionNamingReconciler;

impl StoreReconciler for DefinitionNamingReconciler {
    fn name(&self) -> &'static str {
        "names of definitions"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let resource = (change.parts.group, change.parts.plural);
        let name = if change.is_new { change.parts.name } else { "" };
        (resource == (CRD_GROUP, CRD_PLURAL)).then_some(name.into())
    }

    fn all_keys(&self, _: &StoreView) -> Vec<String> {
        vec![String::new()]
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, name: &'a str) -> ReconcileFuture<'a> {
        assign_free_name(engine, name).boxed()
    }
}

/// Gives one free name to one definition.
async fn assign_free_name(engine: &dyn LeaderApi, name: &str) -> Result<(), StatusError> {
    let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
        naming::assign_free_names(staged, context, name);
        Ok(Vec::new())
    };
    engine
        .write(&internal_request(engine), &plan)
        .await
        .map(|_committed| ())
}
