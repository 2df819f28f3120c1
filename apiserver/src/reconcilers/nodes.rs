//! Creates the Nodes of Agents that were stored by a release without Nodes. Every later write of an
//! Agent writes its Node too.

use std::borrow::Cow;

use futures::FutureExt;
use manifests::kinds::GROUP;
use objects::keys;
use registry::staged_txn::StagedTxn;
use registry::verbs::paired;
use registry::write::WriteContext;
use store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request, names_of};
use crate::leader_api::LeaderApi;

#[derive(Debug)]
pub(super) struct MissingNodeReconciler;

impl StoreReconciler for MissingNodeReconciler {
    fn name(&self) -> &'static str {
        "nodes"
    }

    fn key_for<'a>(&self, _change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        None
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let mut names = names_of(view, GROUP, "agents");
        names.retain(|name| {
            view.revision_of(&keys::object("", "nodes", None, name))
                .is_none()
        });
        names
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, name: &'a str) -> ReconcileFuture<'a> {
        let plan = move |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            paired::node::sync(staged, context, name, &mut Default::default()).map(|()| Vec::new())
        };
        async move {
            engine
                .write(&internal_request(engine), &plan)
                .await
                .map(|_committed| ())
        }
        .boxed()
    }
}
