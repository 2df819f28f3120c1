//! ResourceQuota: limits on what a namespace may contain, and its current usage.
//!
//! A transaction that creates a counted object also adds it to the quota's `status.used`, so two
//! clients cannot both take the last unit. A recount picks up what was released, so nothing can be
//! released twice (docs/decisions/017-admission.md). Only `displacement.rs` decrements the usage, in the
//! transaction that removes the object.

pub(crate) mod displacement;

pub mod displacement_plan;

pub(crate) mod measure;

pub(crate) mod reservations;

pub(crate) mod scopes;

pub mod stored_bytes;

pub(crate) mod task_rows;

pub(crate) mod uploaded_bytes;

mod usage;

mod usage_by_key;

mod user_share;

mod work_index;

pub(crate) mod work_record;

use std::collections::BTreeMap;

use bytes::Bytes;
use displacement::{NewWork, NewWorkClass};
use displacement_plan::DisplacementPlan;
use k8s_openapi::api::core::v1::ScopeSelector;
use measure::{ClaimQuotaUsage, ServiceQuotaUsage};
use scopes::QuotaScopes;
use serde_json::{Value, json};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::resources::Milli;
use stoa_manifests::storage::VOLUME_NAMESPACE;
use stoa_objects::registry::builtin::admission::QUOTAS;
use stoa_objects::{keys, metadata, object, partial, partial_structs};
use stoa_store::{KvItem, StoreView};

use super::limits::Amounts;
use crate::staged_txn::StagedTxn;

pub(crate) use measure::{QuotaMeasure, TaskQuotaUsage};
pub use usage::{QuotaUsageCache, recount};
pub(crate) use usage::{pilot_priority_class, status};

const SERVICES: &str = "services";

/// The plural of PersistentVolumeClaim.
pub const CLAIMS: &str = "persistentvolumeclaims";

/// The plural of Volume.
pub const VOLUMES: &str = "volumes";

partial_structs! {
    /// A ResourceQuota, whose amounts may be numbers.
    pub struct QuotaFields {
        spec: QuotaSpecFields,
        status: QuotaStatusFields,
    }

    pub struct QuotaSpecFields {
        hard: Amounts,
        scopes: Vec<String>,
        scope_selector: ScopeSelector,
    }

    pub struct QuotaStatusFields {
        hard: Amounts,
        used: Amounts,
    }
}

/// A write: the resource, and the object before and after.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuotaChange<'a> {
    /// API group.
    pub group: &'a str,
    /// Plural.
    pub plural: &'a str,
    /// The object's namespace.
    pub namespace: &'a str,
    /// The stored object; none for a creation.
    pub old: Option<&'a Value>,
    /// The object as it will be stored.
    pub new: &'a Value,
    /// For the task of a Pod, or a pilot: the priority class of the Pod, or of the array's template.
    pub priority_class: Option<&'a str>,
}

impl QuotaChange<'_> {
    fn is_task(&self) -> bool {
        self.group == GROUP && self.plural == "tasks"
    }

    fn is_service(&self) -> bool {
        self.group.is_empty() && self.plural == SERVICES
    }

    /// Returns the function that measures the object's storage, if it has any.
    fn storage_usage(&self) -> Option<fn(&Value) -> ClaimQuotaUsage> {
        match (self.group, self.plural) {
            ("", CLAIMS) => Some(ClaimQuotaUsage::from_claim),
            (GROUP, VOLUMES) if counts_volumes(self.namespace) => {
                Some(ClaimQuotaUsage::from_volume)
            }
            _ => None,
        }
    }

    fn task_usage(&self, task: &Value) -> Option<TaskQuotaUsage> {
        let mut usage = self.is_task().then(|| TaskQuotaUsage::from_task(task))?;
        usage.priority_class = self.priority_class.map(str::to_owned);
        Some(usage)
    }
}

/// Returns false for the namespace whose Volumes hold the data of claims, which are counted already.
fn counts_volumes(namespace: &str) -> bool {
    namespace != VOLUME_NAMESPACE
}

/// Charges a write to the quotas of its namespace.
///
/// # Errors
/// Returns the text that follows `is forbidden: ` in the response.
pub(crate) fn charge(
    staged: &mut StagedTxn,
    change: &QuotaChange<'_>,
    work: &NewWork<'_>,
) -> Result<(), String> {
    // Objects are counted when they are created. Later changes matter only for a task's resources,
    // a Service's ports, and the size and class of storage.
    let can_grow = change.is_task() || change.is_service() || change.storage_usage().is_some();
    if change.old.is_some() && !can_grow {
        return Ok(());
    }
    let prefix = keys::object("", QUOTAS, Some(change.namespace), "");
    // Any other object counts only towards an entry that names its resource.
    let may_count = |item: &KvItem| {
        can_grow || String::from_utf8_lossy(object::stored_json(item)).contains(change.plural)
    };
    let quotas: Vec<(Bytes, Value)> = staged
        .list(&prefix)
        .into_iter()
        .filter(may_count)
        .map(|item| (item.key.clone(), object::decode(&item)))
        .collect();
    if quotas.is_empty() {
        return Ok(());
    }
    let usage = change.task_usage(change.new);
    let before = change.old.and_then(|old| change.task_usage(old));
    if usage
        .as_ref()
        .is_some_and(|usage| usage.live && usage.is_plain())
        && before.as_ref().is_none_or(|before| !before.live)
    {
        user_share::charge(staged, quotas.iter().map(|(_, quota)| quota), work)?;
    }
    for (key, seen) in quotas {
        // The transaction is guarded only by quotas that count this change.
        let wanted = charges_for(&seen, change, usage.as_ref(), before.as_ref())?;
        if wanted.is_empty() {
            continue;
        }
        if let Some(quota) = staged.read(&key) {
            let charged = apply_charges(&quota, &wanted, &[])
                .or_else(|_exceeded| charge_full_quota(staged, &key, &wanted, work))?;
            staged.put(&key, charged);
        }
    }
    Ok(())
}

/// Checks that a task names the resources that the quotas count, without charging it.
///
/// # Errors
/// As for [`charge`].
pub(crate) fn check_specified(staged: &StagedTxn, change: &QuotaChange<'_>) -> Result<(), String> {
    let usage = change.task_usage(change.new);
    for quota in staged.list(&keys::object("", QUOTAS, Some(change.namespace), "")) {
        charges_for(&object::decode(&quota), change, usage.as_ref(), None)?;
    }
    Ok(())
}

/// Charges the task of a Mesos framework that starts now, as a new object.
///
/// # Errors
/// As for [`charge`]. Some quotas may have been charged, which their next recount corrects.
pub(crate) fn charge_launch(
    staged: &mut StagedTxn,
    plan: &DisplacementPlan,
    namespace: &str,
    task: &Value,
) -> Result<(), String> {
    let change = QuotaChange {
        group: GROUP,
        plural: "tasks",
        namespace,
        old: None,
        new: task,
        priority_class: None,
    };
    let work = NewWork {
        plan,
        namespace,
        class: NewWorkClass::Run,
        user: "",
    };
    charge(staged, &change, &work)
}

/// Like [`apply_charges`], after ended work has given way.
fn charge_full_quota(
    staged: &mut StagedTxn,
    key: &Bytes,
    wanted: &QuotaCharges,
    work: &NewWork<'_>,
) -> Result<Value, String> {
    let current = |staged: &mut StagedTxn| staged.read(key).unwrap_or_default();
    if exceeded_limits(&current(staged), wanted)
        .iter()
        .any(|entry| entry.measure.is_of_tasks())
    {
        work.recount(staged, key);
    }
    let before = current(staged);

    let mut excused = Vec::new();
    loop {
        let quota = current(staged);
        let next = exceeded_limits(&quota, wanted)
            .into_iter()
            .find(|entry| !excused.contains(&entry.name));
        let Some(entry) = next else {
            return apply_charges(&quota, wanted, &excused);
        };
        if let Err(advice) = work.make_space(staged, key, &entry) {
            return apply_charges(&before, wanted, &excused).map_err(|text| text + &advice);
        }
        excused.push(entry.name);
    }
}

type QuotaCharges = BTreeMap<String, (QuotaMeasure, Milli)>;

/// How much the change adds to each entry of a quota; entries without a change are left out.
fn charges_for(
    quota: &Value,
    change: &QuotaChange<'_>,
    usage: Option<&TaskQuotaUsage>,
    before: Option<&TaskQuotaUsage>,
) -> Result<QuotaCharges, String> {
    let mut wanted = QuotaCharges::new();
    let mut unspecified = Vec::new();
    let QuotaFields { spec, .. } = partial::read(quota);
    let is_outside = |usage: &TaskQuotaUsage| !QuotaScopes::of(&spec).cover(usage);
    if usage.is_some_and(is_outside) {
        return Ok(wanted);
    }
    let old = if before.is_some_and(is_outside) {
        None
    } else {
        change.old
    };
    for name in spec.hard.keys() {
        let Some(measure) = QuotaMeasure::in_quota(name, &spec.hard) else {
            continue;
        };
        if usage.is_some_and(|usage| usage.live && measure.is_unspecified(usage)) {
            unspecified.push(name.as_str());
        }
        let amount = |object: &Value, usage| {
            let own = measure.usage_of(change.group, change.plural, usage);
            if change.is_service()
                && measure.is_of_services()
                && let Some(service) = ServiceQuotaUsage::from_service(object)
            {
                measure.usage_of_service(&service)
            } else if measure.is_of_claims()
                && let Some(storage) = change.storage_usage()
            {
                measure.usage_of_claim(&storage(object))
            } else {
                own
            }
        };
        let now = amount(change.new, usage);
        let then = old.map_or(Milli::ZERO, |old| amount(old, before));
        let added = now.saturating_sub(then);
        if !added.is_zero() {
            wanted.insert(name.clone(), (measure, added));
        }
    }
    // An existing task that omits the resource may still be updated, as long as its usage does not
    // grow.
    if !unspecified.is_empty() && (change.old.is_none() || !wanted.is_empty()) {
        let name = metadata::text(quota, "name");
        return Err(format!(
            "failed quota: {name}: must specify {}",
            unspecified.join(",")
        ));
    }
    Ok(wanted)
}

/// An entry whose limit the change exceeds.
struct ExceededLimit<'a> {
    name: &'a str,
    measure: &'a QuotaMeasure,
    added: Milli,
    used: Milli,
    limit: Milli,
}

/// Returns an entry of `spec.hard` or `status.used`.
fn amount_in(list: &Amounts, name: &str, measure: &QuotaMeasure) -> Milli {
    let amount = list
        .get(name)
        .and_then(|value| measure.parse_amount(value).ok());
    amount.unwrap_or_default()
}

fn exceeded_limits<'a>(quota: &Value, wanted: &'a QuotaCharges) -> Vec<ExceededLimit<'a>> {
    let QuotaFields { spec, status } = partial::read(quota);
    wanted
        .iter()
        .map(|(name, (measure, added))| ExceededLimit {
            name,
            measure,
            added: *added,
            used: amount_in(&status.used, name, measure),
            limit: amount_in(&spec.hard, name, measure),
        })
        .filter(|entry| entry.added > entry.limit.saturating_sub(entry.used))
        .collect()
}

/// Returns the quota with the charges added to `status.used`. The `excused` entries may exceed their limits.
fn apply_charges(quota: &Value, wanted: &QuotaCharges, excused: &[&str]) -> Result<Value, String> {
    let mut over = exceeded_limits(quota, wanted);
    over.retain(|entry| !excused.contains(&entry.name));
    if over.is_empty() {
        let QuotaFields { status, .. } = partial::read(quota);
        let mut charged = quota.clone();
        for (name, (measure, added)) in wanted {
            let total = sum([amount_in(&status.used, name, measure), *added].into_iter());
            set_status_amount(&mut charged, "used", name, measure.format(name, total));
        }
        return Ok(charged);
    }
    let list = |which: fn(&ExceededLimit<'_>) -> Milli| {
        let entries = over
            .iter()
            .map(|one| format!("{}={}", one.name, one.measure.format(one.name, which(one))));
        entries.collect::<Vec<_>>().join(",")
    };
    Err(format!(
        "exceeded quota: {}, requested: {}, used: {}, limited: {}",
        metadata::text(quota, "name"),
        list(|one| one.added),
        list(|one| one.used),
        list(|one| one.limit),
    ))
}

fn set_status_amount(quota: &mut Value, field: &str, name: &str, text: String) {
    let place = &mut quota["status"][field];
    if !place.is_object() {
        *place = json!({});
    }
    place[name] = text.into();
}

fn sum(amounts: impl Iterator<Item = Milli>) -> Milli {
    amounts.fold(Milli::ZERO, |sum, one| {
        sum.checked_add(one).unwrap_or(Milli::MAX)
    })
}

/// True if the namespace has a quota, including staged changes.
pub(crate) fn applies_to(staged: &StagedTxn, namespace: &str) -> bool {
    let prefix = keys::object("", QUOTAS, Some(namespace), "");
    !staged.keys(&prefix).is_empty()
}

/// True if the namespace has a quota.
#[must_use]
pub fn has_quota(view: &StoreView, namespace: &str) -> bool {
    let prefix = keys::object("", QUOTAS, Some(namespace), "");
    view.keys(&prefix).next().is_some()
}

#[cfg(test)]
mod tests;
