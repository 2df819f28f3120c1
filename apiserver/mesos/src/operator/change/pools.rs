//! Weights and quotas of roles.

use serde_json::{Map, Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{API_VERSION, Quota};
use stoa_manifests::resources::ResourceList;
use stoa_mesos_types::message::WeightInfo;
use stoa_mesos_types::names;

use super::operation;
use crate::operator::error::OperatorError;
use crate::operator::quota::RoleQuotaRequest;
use crate::operator::snapshot::OperatorSnapshot;

/// The valid range of pool weights.
const WEIGHT_RANGE: std::ops::RangeInclusive<f64> = 0.001..=1_000_000.0;

/// `UPDATE_WEIGHTS`.
pub(crate) fn update_weights(
    snapshot: &OperatorSnapshot,
    infos: &Value,
) -> Result<Vec<TransactionOperation>, OperatorError> {
    let infos = infos.as_array().into_iter().flatten();
    let read = infos.map(|info| {
        let WeightInfo { role, weight, .. } = info.clone().into();
        let pool = names::pool(&role);
        let pool = pool.map_err(|reason| {
            OperatorError::bad_request(format!("Invalid role in weight: {reason}"))
        })?;
        if !WEIGHT_RANGE.contains(&weight) {
            return Err(OperatorError::bad_request(format!(
                "Invalid weight '{weight}' for role '{role}': it must be between 0.001 and 1000000"
            )));
        }
        Ok(upsert_pool(snapshot, &pool, &json!({"weight": weight})))
    });
    read.collect()
}

/// `UPDATE_QUOTA`, `SET_QUOTA`, `REMOVE_QUOTA`.
pub(crate) fn update_quotas(
    snapshot: &OperatorSnapshot,
    wanted: &[RoleQuotaRequest],
) -> Vec<TransactionOperation> {
    let writes = wanted.iter().filter_map(|one| {
        let live = snapshot.pools.get(&(String::new(), one.pool.clone()));
        let before = live.and_then(|pool| pool.spec.quota.clone());
        let patch = quota_patch(&before.unwrap_or_default(), &one.quota);
        // A role without a pool has no quota to remove.
        let is_moot = live.is_none() && patch.is_null();
        (!is_moot).then(|| upsert_pool(snapshot, &one.pool, &json!({"quota": patch})))
    });
    writes.collect()
}

/// Returns the merge patch from one quota to another.
fn quota_patch(before: &Quota, after: &Quota) -> Value {
    if after.guarantees.is_empty() && after.limits.is_empty() {
        return Value::Null;
    }
    json!({
        "guarantees": replacement_patch(&before.guarantees, &after.guarantees),
        "limits": replacement_patch(&before.limits, &after.limits),
    })
}

/// Returns a merge patch that replaces the whole list, with nulls for removed entries.
pub(crate) fn replacement_patch(before: &ResourceList, after: &ResourceList) -> Value {
    let gone = before
        .iter()
        .map(|(name, _)| (name.to_owned(), Value::Null));
    let mut patch: Map<String, Value> = gone.collect();
    patch.extend(
        after
            .iter()
            .map(|(name, amount)| (name.to_owned(), json!(amount))),
    );
    patch.into()
}

/// Patches a pool, or creates it.
fn upsert_pool(snapshot: &OperatorSnapshot, pool: &str, spec: &Value) -> TransactionOperation {
    let target = ("", pool);
    if snapshot
        .pools
        .contains_key(&(String::new(), pool.to_owned()))
    {
        return operation(
            TransactionVerb::Patch,
            "resourcepools",
            target,
            json!({"spec": spec}),
        );
    }
    let body = json!({
        "apiVersion": API_VERSION, "kind": "ResourcePool", "metadata": {"name": pool}, "spec": spec,
    });
    operation(TransactionVerb::Create, "resourcepools", target, body)
}
