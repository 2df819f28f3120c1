//! Assigns a name that has become free to a definition that is waiting for it. That changes a
//! definition, so the reconciler runs again until no name is left to assign.

use std::borrow::Cow;

use futures::FutureExt;
use objects::registry::builtin::{DEFINITIONS, DEFINITIONS_GROUP};
use objects::status::StatusError;
use store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, own};
use crate::engine::ApiEngine;
use crate::special::naming;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// All names are reconciled together, because any definition may wait for any name.
#[derive(Clone, Copy, Debug)]
pub(super) struct DefinitionNamingReconciler;

impl StoreReconciler for DefinitionNamingReconciler {
    fn name(&self) -> &'static str {
        "names of definitions"
    }

    fn key_for<'a>(&self, seen: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let resource = (seen.parts.group, seen.parts.plural);
        (resource == (DEFINITIONS_GROUP, DEFINITIONS)).then_some("".into())
    }

    fn all(&self, _: &StoreView) -> Vec<String> {
        vec![String::new()]
    }

    fn reconcile<'a>(&'a self, engine: &'a ApiEngine, _: &'a str) -> ReconcileFuture<'a> {
        hand_out(engine).boxed()
    }
}

/// Gives one free name to one definition.
async fn hand_out(engine: &ApiEngine) -> Result<(), StatusError> {
    let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
        let found = naming::released(staged.view(), context.registry, context.now);
        if let Some((item, definition)) = found {
            let _guarded = staged.read(&item.key);
            naming::claim(staged, &definition);
            staged.put(&item.key, definition);
        }
        Ok(Vec::new())
    };
    engine.write(&own(), &plan).await.map(|_settled| ())
}
