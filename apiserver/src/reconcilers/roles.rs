//! Writes the aggregated rules into each aggregated ClusterRole, for readers. Authorization does
//! not use them: `rbac/aggregate.rs` computes what a role grants.

use std::borrow::Cow;
use std::sync::Arc;

use futures::FutureExt;
use serde_json::{Value, json};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::rbac::{GROUP, PolicyRule, RbacIndex};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::fields;
use stoa_registry::write::WriteContext;
use stoa_store::{KvItem, StoreView};

use super::{ObservedChange, ReconcileFuture, StoreReconciler, internal_request};
use crate::leader_api::LeaderApi;

const ROLES: &str = "clusterroles";

/// The field manager of the rules, as in Kubernetes.
const MANAGER: &str = "clusterrole-aggregation-controller";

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
    let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
        let resource = context
            .registry
            .by_plural(GROUP, ROLES)
            .ok_or_else(StatusError::no_such_resource)?;
        let view = staged.view().clone();
        for (item, rules) in stale_roles(&view, &engine.rules(&view)) {
            let _guarded = staged.read(&item.key);
            let mut object = object::decode(&item);
            fields::take_over(
                &resource,
                &mut object,
                &json!({"rules": rules}),
                MANAGER,
                context.now,
            );
            object["rules"] = rules;
            staged.put(&item.key, object);
        }
        Ok(Vec::new())
    };
    engine
        .write(&internal_request(engine), &plan)
        .await
        .map(|_committed| ())
}

/// Returns the aggregated roles whose stored rules are out of date, each with its new rules.
fn stale_roles(view: &StoreView, rules: &Arc<RbacIndex>) -> Vec<(KvItem, Value)> {
    let changed = rules.aggregated_roles().filter_map(|name| {
        let item = view.get(&keys::object(GROUP, ROLES, None, name))?;
        let wanted = rules.cluster_role(name)?;
        let is_stale = PolicyRule::from_role(&object::decode(&item))[..] != wanted[..];
        is_stale.then(|| (item, json!(wanted[..])))
    });
    changed.collect()
}
