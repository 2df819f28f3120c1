//! Counts what the stored objects use of a quota.

use k8s_openapi::api::batch::v1::Job;
use serde_json::{Map, Value, json};
use stoa_manifests::kinds::upload::{Upload, UploadSpec};
use stoa_manifests::kinds::{GROUP, Task};
use stoa_manifests::resources::Milli;
use stoa_objects::registry::builtin::admission::QUOTAS;
use stoa_objects::{keys, metadata, object, partial};
use stoa_store::{KvItem, StoreView};

use super::measure::{
    self, ClaimQuotaUsage, QuotaMeasure, ServiceQuotaUsage, TaskQuotaUsage, units,
};
use super::scopes::QuotaScopes;
use super::usage_by_key::UsageByKey;
use super::{CLAIMS, QuotaFields, SERVICES, VOLUMES, counts_volumes, sum, uploaded_bytes};
use crate::field::field;
use crate::staged_txn::StagedTxn;

/// Usage cached from the last recount, so that the next one parses only changed objects.
#[derive(Debug, Default)]
pub struct QuotaUsageCache {
    tasks: UsageByKey<TaskQuotaUsage>,
    services: UsageByKey<ServiceQuotaUsage>,
    claims: UsageByKey<ClaimQuotaUsage>,
    volumes: UsageByKey<ClaimQuotaUsage>,
    uploads: UsageByKey<UploadSpec>,
}

/// The status of a quota for the objects in a view.
#[must_use]
pub(crate) fn status(
    view: &StoreView,
    quota: &Value,
    namespace: &str,
    cache: &mut QuotaUsageCache,
) -> Value {
    let QuotaFields { spec, .. } = partial::read(quota);
    let measures: Vec<(&String, QuotaMeasure)> = spec
        .hard
        .keys()
        .filter_map(|name| Some((name, QuotaMeasure::in_quota(name, &spec.hard)?)))
        .collect();
    let all_tasks = QuotaMeasure::Count(GROUP.to_owned(), "tasks".to_owned());
    let reads_tasks = measures
        .iter()
        .any(|(_, measure)| measure.is_of_tasks() || *measure == all_tasks);
    if reads_tasks {
        let prefix = keys::object(GROUP, "tasks", Some(namespace), "");
        cache.tasks.refresh(view, &prefix, |item| {
            Some(stored_usage(view, item)).filter(|usage| usage.live || usage.is_waiting_launch)
        });
    }
    if measures.iter().any(|(_, measure)| measure.is_of_services()) {
        let prefix = keys::object("", SERVICES, Some(namespace), "");
        let read = |item: &KvItem| ServiceQuotaUsage::from_service(&object::decode(item));
        cache.services.refresh(view, &prefix, read);
    }
    if measures.iter().any(|(_, measure)| measure.is_of_claims()) {
        let prefix = keys::object("", CLAIMS, Some(namespace), "");
        let read = |item: &KvItem| Some(ClaimQuotaUsage::from_claim(&object::decode(item)));
        cache.claims.refresh(view, &prefix, read);
        if counts_volumes(namespace) {
            let prefix = keys::object(GROUP, VOLUMES, Some(namespace), "");
            let read = |item: &KvItem| Some(ClaimQuotaUsage::from_volume(&object::decode(item)));
            cache.volumes.refresh(view, &prefix, read);
        }
    }
    let scopes = QuotaScopes::of(&spec);
    let mut used = Map::new();
    for (name, measure) in measures {
        let amount = match &measure {
            QuotaMeasure::Count(..) if measure == all_tasks => {
                let waiting = cache.tasks.values().filter(|usage| usage.is_waiting_launch);
                measure::units(cache.tasks.object_count() - waiting.count())
            }
            QuotaMeasure::Count(group, plural) => count(view, group, plural, namespace),
            QuotaMeasure::StoredBytes => rounded(used_bytes(view, namespace)),
            QuotaMeasure::UploadedBytes => {
                let prefix = keys::object(GROUP, "uploads", Some(namespace), "");
                let read = |item: &KvItem| Some(object::decode_as::<Upload>(&item.value)?.spec);
                cache.uploads.refresh(view, &prefix, read);
                uploaded_bytes::used(cache.uploads.values())
            }
            QuotaMeasure::LoadBalancers | QuotaMeasure::NodePorts => {
                let services = cache.services.values();
                sum(services.map(|service| measure.usage_of_service(service)))
            }
            QuotaMeasure::ClaimsOfClass(_) | QuotaMeasure::Storage(_) => {
                let claims = cache.claims.values().chain(cache.volumes.values());
                sum(claims.map(|usage| measure.usage_of_claim(usage)))
            }
            QuotaMeasure::Tasks
            | QuotaMeasure::Pods
            | QuotaMeasure::PodsAndLaunches
            | QuotaMeasure::Requests(_)
            | QuotaMeasure::Limits(_)
            | QuotaMeasure::Unsupported => {
                let tasks = cache.tasks.values().filter(|usage| scopes.cover(usage));
                sum(tasks.map(|usage| measure.usage_of(GROUP, "tasks", Some(usage))))
            }
        };
        used.insert(name.clone(), measure.format(name, amount).into());
    }
    json!({"hard": spec.hard, "used": used})
}

fn count(view: &StoreView, group: &str, plural: &str, namespace: &str) -> Milli {
    let prefix = keys::object(group, plural, Some(namespace), "");
    measure::units(view.sizes(&prefix).count())
}

fn stored_usage(view: &StoreView, item: &KvItem) -> TaskQuotaUsage {
    let task = object::decode(item);
    let mut usage = TaskQuotaUsage::from_task(&task);
    let [namespace, name] = ["namespace", "name"].map(|field| metadata::text(&task, field));
    if field!(Task, spec.pilot).is_set(&task) {
        usage.priority_class = pilot_priority_class(view, namespace, &task);
    } else if usage.is_pod
        && let Some(pod) = view.get(&keys::object("", "pods", Some(namespace), name))
    {
        let class = &object::decode(&pod)["spec"]["priorityClassName"];
        usage.priority_class = class.as_str().map(str::to_owned);
    }
    usage
}

/// Returns the `priorityClassName` in the template of a pilot's array, or `None` for another task.
pub(crate) fn pilot_priority_class(
    view: &StoreView,
    namespace: &str,
    task: &Value,
) -> Option<String> {
    let name = field!(Task, spec.pilot?.job).text(task)?;
    let stored = view.get(&keys::object("batch", "jobs", Some(namespace), name))?;
    let job: Job = object::decode_as(&stored.value)?;
    job.spec?.template.spec?.priority_class_name
}

/// Recounts the quotas of a namespace, or `only` one of them. Every charged creation modifies its quota, so if the quota
/// is unchanged since the view was taken, the count has missed no creation.
pub fn recount(
    staged: &mut StagedTxn,
    namespace: &str,
    only: Option<&str>,
    cache: &mut QuotaUsageCache,
) {
    let key_of = |name| keys::object("", QUOTAS, Some(namespace), name);
    let found = match only {
        Some(name) => vec![key_of(name)],
        None => staged
            .view()
            .keys(&key_of(""))
            .map(|(key, _)| key)
            .collect(),
    };
    for key in found {
        let Some(quota) = staged.read(&key) else {
            continue;
        };
        let status = status(staged.view(), &quota, namespace, cache);
        if quota.get("status") != Some(&status) {
            let mut counted = (*quota).clone();
            counted["status"] = status;
            staged.put(&key, counted);
        }
    }
}

/// `status.used` is rounded up to this, so that few writes change it.
pub(super) const STEP_BYTES: usize = 16 << 10;

/// Returns what counts towards the limit. The quotas do not, or each recount would change the result.
pub(crate) fn used_bytes(view: &StoreView, namespace: &str) -> usize {
    let prefix = keys::object("", QUOTAS, Some(namespace), "");
    let of_quotas: usize = view.sizes(&prefix).map(|(_, size)| size).sum();
    view.scope_bytes(namespace).saturating_sub(of_quotas)
}

pub(super) fn rounded(bytes: usize) -> Milli {
    units(bytes.next_multiple_of(STEP_BYTES))
}
