//! How many pilots an array may add, and the Task that the server completes from its template.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use manifests::kinds::{API_VERSION, PilotSpec};
use manifests::resources::Milli;
use manifests::stored_bytes::FULL_ANNOTATION;
use manifests::workload::{JOB_FINALIZER, JOB_NAME_LABEL, JOB_UID_LABEL};
use serde_json::json;

use super::census::TaskCensus;
use crate::cache::WorkloadCache;
use crate::controller::SyncContext;
use crate::object::ApiObject;

/// An array has so many pending pilots, or as many as run. It then doubles in each round while there
/// is capacity, and costs little while there is none.
pub(super) const ARRAY_PENDING_MIN: usize = 16;

/// The same for all arrays of a namespace. Each array may have one pending pilot beyond it.
const NAMESPACE_PENDING_MIN: usize = 64;

/// Arrays leave one part in so many of a quota on the number of Tasks to the tenant's other work.
const RESERVE_PARTS: usize = 10;

/// Returns how many pending pilots the namespace allows an array to add.
pub(super) fn namespace_allowance(
    census: &TaskCensus,
    namespace: &str,
    pending: usize,
    bound: usize,
) -> usize {
    let left = NAMESPACE_PENDING_MIN
        .max(bound)
        .saturating_sub(census.pending_pilots(namespace));
    left.max(usize::from(pending == 0))
}

/// Returns the quota that allows the fewest further pilots, with their number.
pub(super) fn quota_allowance<'a>(
    census: &TaskCensus,
    namespace: &str,
    cache: &'a WorkloadCache,
) -> Option<(&'a ResourceQuota, usize)> {
    let quotas = cache.quotas.in_namespace(namespace);
    let limits = quotas.filter_map(|quota| Some((quota, task_count_max(quota)?)));
    let (quota, limit) = limits.min_by_key(|(_, limit)| *limit)?;
    let reserve = limit / RESERVE_PARTS;
    // Without a reserve, the server's rejection says more than this controller could.
    (reserve > 0).then(|| {
        (
            quota,
            (limit - reserve).saturating_sub(census.live_pilots(namespace)),
        )
    })
}

fn task_count_max(quota: &ResourceQuota) -> Option<usize> {
    let spec = quota.spec.as_ref()?;
    // Only the server knows whether a scope selects a pilot.
    if spec.scopes.as_ref().is_some_and(|all| !all.is_empty()) || spec.scope_selector.is_some() {
        return None;
    }
    let hard = spec.hard.as_ref()?;
    let entries = [
        hard.get("tasks").or(hard.get("pods")),
        hard.get("count/tasks.stoa.dev"),
    ];
    let amounts = entries
        .into_iter()
        .flatten()
        .filter_map(|amount| amount.0.parse::<Milli>().ok());
    usize::try_from(amounts.map(Milli::get).min()? / 1_000).ok()
}

/// Returns the quota whose stored bytes are used up.
pub(super) fn full_quota<'a>(
    namespace: &str,
    cache: &'a WorkloadCache,
) -> Option<&'a ResourceQuota> {
    let mut quotas = cache.quotas.in_namespace(namespace);
    quotas.find(|quota| quota.annotation(FULL_ANNOTATION).is_some())
}

/// Returns the creation of a pilot. A whole `Task` would have defaults that are the template's to decide.
pub(super) fn create_pilot(
    job: &Job,
    spec: &JobSpec,
    template_hash: &str,
    avoided_agents: &[String],
    context: &SyncContext<'_>,
) -> TransactionOperation {
    let name = context.generate_name(&format!("{}-", job.name()));
    let template = spec.template.metadata.as_ref();
    let mut labels = template
        .and_then(|metadata| metadata.labels.clone())
        .unwrap_or_default();
    labels.insert(JOB_NAME_LABEL.to_owned(), job.name().to_owned());
    labels.insert(JOB_UID_LABEL.to_owned(), job.uid().to_owned());
    let metadata = ObjectMeta {
        name: Some(name.clone()),
        namespace: job.metadata.namespace.clone(),
        labels: Some(labels),
        owner_references: Some(vec![job.as_controller()]),
        finalizers: Some(vec![JOB_FINALIZER.to_owned()]),
        ..ObjectMeta::default()
    };
    let pilot = PilotSpec {
        job: job.name().to_owned(),
        job_uid: job.uid().to_owned(),
        template_hash: template_hash.to_owned(),
        ..PilotSpec::default()
    };

    let mut body = json!({ "apiVersion": API_VERSION, "kind": "Task", "metadata": metadata, "spec": { "pilot": pilot } });
    if !avoided_agents.is_empty() {
        let others = json!({ "key": "kubernetes.io/hostname", "operator": "NotIn", "values": avoided_agents });
        body["spec"]["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
            json!([{ "weight": 100, "preference": { "matchExpressions": [others] } }]);
    }
    TransactionOperation {
        target: TransactionTarget {
            api_version: API_VERSION.to_owned(),
            resource: "tasks".to_owned(),
            namespace: job.metadata.namespace.clone(),
            name,
        },
        subresource: None,
        verb: TransactionVerb::Create,
        body,
    }
}
