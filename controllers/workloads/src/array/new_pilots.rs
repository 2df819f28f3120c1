//! How many pilots an array may add, and the Task that the server completes from its template.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use stoa_manifests::kinds::{API_VERSION, PilotSpec};
use stoa_manifests::resources::Milli;
use stoa_manifests::stored_bytes::FULL_ANNOTATION;
use stoa_manifests::workload::{
    INDEX_FAILURES_KEY, JOB_FINALIZER, JOB_NAME_LABEL, JOB_UID_LABEL, PilotStartFailures,
};

use super::start_failures::blames_agents;
use crate::cache::WorkloadCache;
use crate::controller::SyncContext;
use crate::object::ApiObject;

/// An array has so many pending pilots, or as many as run. It then doubles in each round while there
/// is capacity, and costs little while there is none.
pub(super) const ARRAY_PENDING_MIN: usize = 16;

/// The same for all arrays of a namespace. An array's only pending pilot may exceed it.
const NAMESPACE_PENDING_MIN: usize = 64;

/// Arrays leave one part in so many of a quota on the number of Tasks to the tenant's other work.
const RESERVE_PARTS: usize = 10;

/// Pending pilots take one part in so many of such a quota, and as much again with the first of each array.
const PENDING_PARTS: usize = 4;

/// What an array has, and what the other arrays of its namespace have.
#[derive(Clone, Copy, Debug)]
pub(super) struct PilotCounts {
    pub pending: usize,
    pub bound: usize,
    pub namespace_pending: usize,
    pub namespace_live: usize,
    /// Whether another array has a pending pilot that needs the same agents.
    pub has_waiting_peer: bool,
}

impl PilotCounts {
    /// Returns how many pilots the array may add under this quota on the number of Tasks.
    ///
    /// Hundreds of arrays may wait for one GPU. If each had a pending pilot, an array that needs no GPU
    /// would wait behind them for the quota. So arrays that need the same share their pending pilots.
    pub(super) fn allowance(self, quota: Option<usize>) -> usize {
        let Some(quota) = quota else {
            return self.pending_allowance(NAMESPACE_PENDING_MIN, true);
        };
        let pending_max = NAMESPACE_PENDING_MIN.min(quota / PENDING_PARTS);
        let may_exceed = !self.has_waiting_peer || self.namespace_pending < 2 * pending_max;

        let reserve = quota / RESERVE_PARTS;
        let mut left = (quota - reserve).saturating_sub(self.namespace_live);
        if self.pending + self.bound == 0 && !self.has_waiting_peer {
            left = left.max(usize::from(
                self.namespace_live < quota - reserve.div_ceil(2),
            ));
        }
        left.min(self.pending_allowance(pending_max, may_exceed))
    }

    fn pending_allowance(self, pending_max: usize, may_exceed: bool) -> usize {
        let left = pending_max
            .max(self.bound)
            .saturating_sub(self.namespace_pending);
        left.max(usize::from(self.pending == 0 && may_exceed))
    }
}

/// Returns the quota that allows the fewest Tasks, with their number.
pub(super) fn task_quota<'a>(
    namespace: &str,
    cache: &'a WorkloadCache,
) -> Option<(&'a ResourceQuota, usize)> {
    let quotas = cache.quotas.in_namespace(namespace);
    let limits = quotas.filter_map(|quota| Some((quota, task_count_max(quota)?)));
    // Without a reserve, the server's rejection says more than this controller could.
    limits
        .min_by_key(|(_, limit)| *limit)
        .filter(|(_, limit)| *limit >= RESERVE_PARTS)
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

/// Returns the affinity that keeps a new pilot from the agents on which others have failed to start.
pub(super) fn node_affinity(failures: &PilotStartFailures, cache: &WorkloadCache) -> Option<Value> {
    if failures.agents.is_empty() {
        return None;
    }
    let others =
        json!({ "key": "kubernetes.io/hostname", "operator": "NotIn", "values": failures.agents });
    let term = json!({ "matchExpressions": [others] });
    Some(if blames_agents(failures, cache) {
        json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } })
    } else {
        json!({ "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "preference": term }] })
    })
}

/// Returns the creation of a pilot. A whole `Task` would have defaults that are the template's to decide.
pub(super) fn create_pilot(
    job: &Job,
    spec: &JobSpec,
    template_hash: &str,
    node_affinity: Option<&Value>,
    is_for_retry: bool,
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
        annotations: is_for_retry.then(|| [(INDEX_FAILURES_KEY.to_owned(), "1".to_owned())].into()),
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
    if let Some(affinity) = node_affinity {
        body["spec"]["affinity"]["nodeAffinity"] = affinity.clone();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_that_wait_for_the_same_leave_the_quota_to_others() {
        for quota in [20, 250] {
            let first_pilot = |waiting: usize, has_waiting_peer: bool| {
                let counts = PilotCounts {
                    pending: 0,
                    bound: 0,
                    namespace_pending: waiting,
                    namespace_live: waiting,
                    has_waiting_peer,
                };
                counts.allowance(Some(quota)).min(ARRAY_PENDING_MIN)
            };
            let waiting = (0..300).fold(0, |waiting, _| waiting + first_pilot(waiting, true));
            assert!(waiting <= quota / 2, "{waiting} of {quota}");
            assert_eq!(first_pilot(waiting, false), 1);
        }
    }
}
