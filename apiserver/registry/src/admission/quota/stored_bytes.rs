//! The quota on the stored size of all objects in a namespace, whatever their kind.
//!
//! A write is compared with the store's own total, so most writes leave the quota's status alone
//! (docs/decisions/075-stored-bytes.md).

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::stored_bytes::{FULL_ANNOTATION, NamespaceBytes, QUOTA_ENTRY, StoredBytesList};
use stoa_objects::registry::builtin::admission::QUOTAS;
use stoa_objects::{keys, metadata, object};
use stoa_store::StoreView;

use super::displacement::{NewWork, NewWorkClass};
use super::displacement_plan::DisplacementPlan;
use super::measure::units;
use super::usage::{STEP_BYTES, rounded, used_bytes};
use super::{ExceededLimit, QuotaChange, QuotaMeasure, set_status_amount};
use crate::staged_txn::StagedTxn;

/// Enough to renew a Lease, or to suspend or stop a workload, with a new entry in `managedFields`.
pub const SMALL_UPDATE_BYTES: usize = 1 << 10;

/// The size that is assumed for a launch that has yet to be made: a few tasks with their executor.
const LAUNCH_BYTES: usize = 16 << 10;

/// The only field of a ResourceQuota that each write needs.
#[derive(Deserialize)]
struct StoredBytesQuota {
    spec: StoredBytesSpec,
}

#[derive(Deserialize)]
struct StoredBytesSpec {
    hard: StoredBytesEntry,
}

#[derive(Deserialize)]
struct StoredBytesEntry {
    #[serde(rename = "count/stored-bytes.stoa.dev")]
    amount: Option<Value>,
}

/// Checks a write against the namespace's limit.
///
/// # Errors
/// Returns the text that follows `is forbidden: ` in the response.
pub(crate) fn charge(
    staged: &mut StagedTxn,
    change: &QuotaChange<'_>,
    work: &NewWork<'_>,
) -> Result<(), String> {
    // The quota of a full namespace can be raised.
    if (change.group, change.plural) == ("", QUOTAS) {
        return Ok(());
    }
    let Some((limit, key)) = lowest_limit(staged, change.namespace) else {
        return Ok(());
    };
    let before = change.old.map_or(0, |old| object::encode(old).len());
    let added = object::encode(change.new).len().saturating_sub(before);
    if added == 0 {
        return Ok(());
    }
    let freed = work
        .plan
        .with(change.namespace, |planned| planned.freed_bytes);
    let used = staged
        .add_namespace_bytes(change.namespace, added, used_bytes)
        .saturating_sub(freed);
    // A full namespace must keep its leaders, and be able to stop its workloads.
    let is_small_update = change.old.is_some() && added <= SMALL_UPDATE_BYTES;
    let margin = if is_small_update { limit / 10 } else { 0 };
    let entry = ExceededLimit {
        name: QUOTA_ENTRY,
        measure: &QuotaMeasure::StoredBytes,
        added: units(added),
        used: units(used),
        limit: units(limit + margin),
    };
    if used + added > limit + margin
        && let Err(advice) = make_space(staged, change, work, &key, &entry)
    {
        let name = keys::parse(&key).map_or("", |parts| parts.name);
        let [added, used, limit] = [added, used, limit].map(|bytes| units(bytes).bytes_text());
        return Err(format!(
            "exceeded quota: {name}, requested: {QUOTA_ENTRY}={added}, used: {QUOTA_ENTRY}={used}, \
             limited: {QUOTA_ENTRY}={limit}; delete objects of any kind, or have the quota raised{advice}"
        ));
    }
    // Large writes conflict on the quota, so that simultaneous ones cannot all take the same space.
    if added >= STEP_BYTES
        && let Some(quota) = staged.read(&key)
    {
        let mut charged = (*quota).clone();
        set_status_amount(
            &mut charged,
            "used",
            QUOTA_ENTRY,
            rounded(used + added).bytes_text(),
        );
        staged.put(&key, charged);
    }
    Ok(())
}

fn make_space(
    staged: &mut StagedTxn,
    change: &QuotaChange<'_>,
    work: &NewWork<'_>,
    quota: &Bytes,
    entry: &ExceededLimit<'_>,
) -> Result<(), String> {
    // New work may need an object of any kind, such as a Secret, but it never needs an Event.
    if change.plural == "events" {
        return Err(String::new());
    }
    work.make_space(staged, quota, entry)
}

/// Sets [`FULL_ANNOTATION`] on the quota that would refuse a Mesos launch, and removes it from the others.
/// By it the allocator withholds offers, and arrays start no further index, because only admission knows
/// which work can give way.
pub fn mark_full(staged: &mut StagedTxn, namespace: &str, plan: &DisplacementPlan) {
    let full = quota_refusing_launch(staged, namespace, plan);
    for key in staged.keys(&keys::object("", QUOTAS, Some(namespace), "")) {
        let Some(quota) = staged.read(&key) else {
            continue;
        };
        let is_full = full.as_ref() == Some(&key);
        let annotations = &quota["metadata"]["annotations"];
        if annotations.get(FULL_ANNOTATION).is_some() == is_full {
            continue;
        }

        let mut annotations = annotations.as_object().cloned().unwrap_or_default();
        if is_full {
            annotations.insert(FULL_ANNOTATION.to_owned(), "true".into());
        } else {
            annotations.remove(FULL_ANNOTATION);
        }
        let mut marked = Value::clone(&quota);
        let fields = metadata::map_mut(&mut marked);
        if annotations.is_empty() {
            fields.remove("annotations");
        } else {
            fields.insert("annotations".to_owned(), Value::Object(annotations));
        }
        staged.put(&key, marked);
    }
}

/// Tries to make space for a launch, in a transaction that is discarded. Returns the quota's key if that fails.
fn quota_refusing_launch(
    staged: &StagedTxn,
    namespace: &str,
    plan: &DisplacementPlan,
) -> Option<Bytes> {
    let (limit, key) = lowest_limit(staged, namespace)?;
    // A very small quota would otherwise be full from the start.
    let added = LAUNCH_BYTES.min(limit / 4).max(1);
    let used = used_bytes(staged.view(), namespace);
    if used + added <= limit {
        return None;
    }

    let entry = ExceededLimit {
        name: QUOTA_ENTRY,
        measure: &QuotaMeasure::StoredBytes,
        added: units(added),
        used: units(used),
        limit: units(limit),
    };
    let trial_plan = DisplacementPlan::new(plan.cache.clone());
    let launch = NewWork {
        plan: &trial_plan,
        namespace,
        class: NewWorkClass::Run,
        user: "",
    };
    let mut trial = StagedTxn::new(staged.view().clone());
    let is_refused = launch.make_space(&mut trial, &key, &entry).is_err();
    is_refused.then_some(key)
}

/// Returns the namespace's limit in bytes, and the key of the quota that sets it.
fn lowest_limit(staged: &StagedTxn, namespace: &str) -> Option<(usize, Bytes)> {
    let quotas = staged.keys(&keys::object("", QUOTAS, Some(namespace), ""));
    let limits = quotas.into_iter().filter_map(|key| {
        let amount = staged.peek::<StoredBytesQuota>(&key)?.spec.hard.amount?;
        let limit = QuotaMeasure::StoredBytes.parse_amount(&amount).ok()?;
        Some((usize::try_from(limit.get() / 1_000).ok()?, key))
    });
    limits.min()
}

/// Measures all namespaces. Visits every key.
#[must_use]
pub fn list(view: &StoreView) -> StoredBytesList {
    let mut by_resource = BTreeMap::<_, (u64, u64)>::new();
    for (key, size) in view.sizes(b"/") {
        if let Some(parts) = keys::parse(key) {
            let id = (
                parts.namespace.unwrap_or_default(),
                parts.plural,
                parts.group,
            );
            let (objects, bytes) = by_resource.entry(id).or_default();
            *objects += 1;
            *bytes += size as u64;
        }
    }
    let staged = StagedTxn::new(view.clone());
    let mut by_namespace = BTreeMap::new();
    for ((namespace, plural, group), (objects, bytes)) in by_resource {
        let total = by_namespace
            .entry(namespace)
            .or_insert_with(|| NamespaceBytes {
                namespace: namespace.to_owned(),
                quota_bytes: lowest_limit(&staged, namespace).map(|(limit, _)| limit as u64),
                ..NamespaceBytes::default()
            });
        total.objects += objects;
        total.bytes += bytes;
        if bytes > total.largest_resource_bytes {
            let dot = if group.is_empty() { "" } else { "." };
            total.largest_resource = format!("{plural}{dot}{group}");
            total.largest_resource_bytes = bytes;
        }
    }
    let mut items: Vec<_> = by_namespace.into_values().collect();
    items.sort_by_key(|one| std::cmp::Reverse(one.bytes));
    StoredBytesList { items }
}
