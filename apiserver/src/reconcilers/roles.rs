//! Writes the aggregated rules into each aggregated ClusterRole, for readers. Authorization does
//! not use them: `rbac/aggregate.rs` computes what a role grants.

use std::borrow::Cow;
use std::sync::Arc;

use futures::FutureExt;
use objects::status::StatusError;
use objects::{keys, metadata, object};
use registry::rbac::parse::aggregation_selectors;
use registry::rbac::{GROUP, PolicyRule, RbacIndex};
use registry::staged_txn::StagedTxn;
use registry::write::WriteContext;
use serde_json::Value;
use store::{KvItem, StoreView};

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;

const ROLES: &str = "clusterroles";

/// All roles are reconciled together, because any role may aggregate any other.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoleAggregationReconciler;

impl StoreReconciler for RoleAggregationReconciler {
    fn name(&self) -> &'static str {
        "aggregated roles"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let resource = (change.parts.group, change.parts.plural);
        (resource == (GROUP, ROLES)).then_some("".into())
    }

    fn all_keys(&self, _: &StoreView) -> Vec<String> {
        vec![String::new()]
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, _: &'a str) -> ReconcileFuture<'a> {
        aggregate(engine).boxed()
    }
}

async fn aggregate(engine: &dyn LeaderApi) -> Result<(), StatusError> {
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        let view = staged.view().clone();
        for (item, object) in stale_roles(&view, &engine.rules(&view)) {
            let _guarded = staged.read(&item.key);
            staged.put(&item.key, object);
        }
        Ok(Vec::new())
    };
    engine
        .write(&internal_request(engine), &plan)
        .await
        .map(|_committed| ())
}

/// Returns the aggregated roles whose stored rules are out of date, each with the object to store.
fn stale_roles(view: &StoreView, rules: &Arc<RbacIndex>) -> Vec<(KvItem, Value)> {
    let prefix = keys::resource_prefix(GROUP, ROLES);
    let changed = view.prefix(&prefix).filter_map(|item| {
        let mut object = object::decode(&item);
        let wanted = rules.cluster_role(metadata::text(&object, "name"))?;
        if aggregation_selectors(&object).is_empty()
            || PolicyRule::from_role(&object)[..] == wanted[..]
        {
            return None;
        }
        object["rules"] = serde_json::to_value(&wanted[..]).ok()?;
        Some((item, object))
    });
    changed.collect()
}
