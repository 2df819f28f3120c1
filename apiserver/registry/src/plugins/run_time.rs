//! Rejects a task whose own time limit is longer than its pool allows. Its binding would shorten the
//! limit, and the run would be stopped hours later with its work lost. Warns of other limits that would
//! surprise.

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::pool::DEFAULT_POOL;
use stoa_manifests::kinds::{
    Framework, GROUP, GroupMember, ResourcePool, RunTime, Task, TaskGroup, TaskGroupSpec, TaskSpec,
};
use stoa_objects::keys;
use stoa_objects::status::{StatusCause, StatusError};

use crate::field::field;
use crate::kinds::pod::task::{PodAnnotations, other_scheduler};
use crate::plugins::{AdmissionAttributes, pool_access, workload};
use crate::staged_txn::StagedTxn;
use crate::task_fields::decode_status;

/// Checks the `maxRunTime` of a Task, or of the members of a TaskGroup, if it is new.
pub(crate) fn check_task(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let known = request.old.map(limits).unwrap_or_default();
    let mut new = limits(&request.object);
    new.retain(|limit| !known.contains(limit));
    if new.is_empty() {
        return Ok(());
    }

    let object = &request.object;
    let name = if request.write.is_task() {
        object.spec().map(|task: &TaskSpec| task.framework.as_str())
    } else {
        object
            .spec()
            .map(|group: &TaskGroupSpec| group.framework.as_str())
    };
    let key = keys::object(
        GROUP,
        "frameworks",
        Some(request.namespace()),
        name.unwrap_or_default(),
    );
    let Some(Framework { spec, .. }) = request.staged.peek(&key) else {
        return Ok(());
    };

    let mut causes = Vec::new();
    for (field, limit) in new {
        let fits_other_pool = spec
            .pools
            .iter()
            .any(|pool| exceeded(request.staged, pool, limit).is_none());
        if !fits_other_pool {
            causes.extend(cause(request.staged, &spec.pool, (field, limit)));
        }
    }
    let resource = &request.write.resource;
    resource.reject_invalid(&request.object, causes)
}

/// Checks the `activeDeadlineSeconds` of a new Pod.
pub(crate) fn check_pod(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let pod = request.object.typed::<Pod>()?;
    let namespace = request.namespace();
    let cause = pod_cause(request.staged, namespace, pod, "spec");
    let resource = &request.write.resource;
    resource.reject_invalid(&request.object, Vec::from_iter(cause))
}

/// Checks a raised time limit in a Job's template. All further Pods of the Job would be rejected.
pub(crate) fn check_raised_template(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let limit = |job: &Value| job["spec"]["template"]["spec"]["activeDeadlineSeconds"].as_u64();
    if request
        .old
        .is_none_or(|old| limit(&request.object) <= limit(old))
    {
        return Ok(());
    }
    let pod = codec::from_value::<Pod>(&request.object["spec"]["template"]).unwrap_or_default();
    let namespace = request.namespace();
    let cause = pod_cause(request.staged, namespace, &pod, "spec.template.spec");
    let resource = &request.write.resource;
    resource.reject_invalid(&request.object, Vec::from_iter(cause))
}

/// Returns the error of a Pod whose deadline exceeds its pool's maximum. `path` is that of its spec.
pub(crate) fn pod_cause(
    staged: &mut StagedTxn,
    namespace: &str,
    pod: &Pod,
    path: &str,
) -> Option<StatusCause> {
    let spec = pod
        .spec
        .as_ref()
        .filter(|spec| other_scheduler(spec).is_none())?;
    let limit = Span::from_secs(spec.active_deadline_seconds?.unsigned_abs());
    let pool = pool_of_pod(staged, namespace, pod);
    let field = format!("{path}.activeDeadlineSeconds");
    cause(staged, &pool, (field, limit))
}

/// Returns the pool of a Pod that Stoa schedules.
pub(crate) fn pool_of_pod(staged: &mut StagedTxn, namespace: &str, pod: &Pod) -> String {
    let pool = PodAnnotations::of(pod).pool;
    let pool = pool.or_else(|| pool_access::default_pool(staged, namespace));
    pool.unwrap_or_else(|| DEFAULT_POOL.to_owned())
}

/// Returns the time limit of an index whose Job's deadline replaces a shorter default of its pool.
pub(super) fn limit_under_job_deadline(
    staged: &mut StagedTxn,
    namespace: &str,
    pod: &Pod,
    deadline: Span,
) -> Option<Span> {
    // The pool is not known until the scheduler has chosen it.
    if pod.spec.as_ref().and_then(other_scheduler).is_some() {
        return None;
    }
    let pool = pool_of_pod(staged, namespace, pod);
    let levels = pool_access::lineage(&pool).filter_map(|name| {
        let key = keys::object(GROUP, "resourcepools", None, name);
        staged.peek::<ResourcePool>(&key)?.spec.run_time
    });
    let limits = levels.reduce(RunTime::within)?;
    if deadline <= limits.default? {
        return None;
    }
    limits.for_job(Some(deadline)).imposed(None, false)
}

/// Warns if the pool's maximum stops the Pods of a workload earlier than its spec suggests.
pub(crate) fn warn_of_maximum(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if request.context.user.is_system() {
        return Ok(());
    }

    let (group, plural) = request.write.resource.id();
    let path =
        workload::template_path(group, plural).and_then(|path| path.strip_suffix(".template"));
    let Some(path) = path else {
        return Ok(());
    };
    let namespace = request.namespace();
    let spec = path
        .split('.')
        .fold(&*request.object, |outer, field| &outer[field]);
    let pool = spec["template"]["metadata"]["annotations"][PodAnnotations::POOL].as_str();
    let pool = pool
        .map(str::to_owned)
        .or_else(|| pool_access::default_pool(request.staged, namespace));
    let pool = pool.as_deref().unwrap_or(DEFAULT_POOL);
    let Some(max) = maximum(request.staged, pool) else {
        return Ok(());
    };
    let consequence = match spec["activeDeadlineSeconds"].as_u64() {
        _ if group != "batch" => {
            "so Pods that start together also stop together; run services in a pool without runTime.max"
        }
        Some(seconds) if max.ms() < seconds.saturating_mul(1_000) => {
            "although the Job's activeDeadlineSeconds is longer"
        }
        Some(_) | None => return Ok(()),
    };
    request.warnings.push(format!(
        "pool {pool} stops each Pod after {max}, {consequence}"
    ));
    Ok(())
}

/// Warns if a Job gets a later deadline, but its Pods have an earlier one of their own.
pub(crate) fn warn_of_pod_deadline(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let deadline = |object: &Value| object["spec"]["activeDeadlineSeconds"].as_u64();
    let wanted = deadline(&request.object);
    if request.old.is_some_and(|old| deadline(old) < wanted)
        && let Some(own) =
            deadline(&request.object["spec"]["template"]).filter(|limit| Some(*limit) < wanted)
    {
        request.warnings.push(format!(
            "each Pod still stops after its own {own} s; raise spec.template.spec.activeDeadlineSeconds \
             of an array, or repeat the failed Pods with `stoa rerun --time`"
        ));
    }
    Ok(())
}

/// Says what a changed `maxRunTime` means for the current run of a Task.
pub(crate) fn warn_of_change(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let own = |task: &Value| limits(task).pop().map(|(_, limit)| limit);
    let wanted = own(&request.object);
    let old = request.old.filter(|old| own(old) != wanted);
    let status = old
        .and_then(decode_status)
        .filter(|status| status.state.is_active());
    let Some(run) = status
        .and_then(|status| status.process)
        .filter(|process| process.max_run_time != wanted)
    else {
        return Ok(());
    };
    request.warnings.push(match run.max_run_time {
        Some(limit) if Some(limit) < wanted => format!(
            "the current run is extended beyond {limit} unless other work needs its capacity; \
             the task's events show the result"
        ),
        Some(limit) => format!("the current run keeps its time limit of {limit}"),
        None => "the current run has no time limit; maxRunTime applies from the next".to_owned(),
    });
    Ok(())
}

/// Returns each `maxRunTime` of a Task or TaskGroup, with its path.
fn limits(object: &Value) -> Vec<(String, Span)> {
    let own = field!(Task, spec.max_run_time?).get(object);
    let own = own.map(|limit| ("spec.maxRunTime".to_owned(), limit));
    let members = field!(TaskGroup, spec.tasks).items(object);
    let members = members.iter().enumerate().filter_map(|(n, member)| {
        let limit = field!(GroupMember, spec.max_run_time?).get(member)?;
        Some((format!("spec.tasks[{n}].spec.maxRunTime"), limit))
    });
    own.into_iter().chain(members).collect()
}

fn cause(staged: &StagedTxn, pool: &str, (field, limit): (String, Span)) -> Option<StatusCause> {
    let max = exceeded(staged, pool, limit)?;
    let text =
        format!("{limit}: pool {pool} allows at most {max}; shorten it, or use another pool");
    Some(StatusCause::invalid_because(field, text))
}

/// Returns the maximum of the pool and its ancestors, if it is shorter than `limit`.
fn exceeded(staged: &StagedTxn, pool: &str, limit: Span) -> Option<Span> {
    maximum(staged, pool).filter(|max| *max < limit)
}

fn maximum(staged: &StagedTxn, pool: &str) -> Option<Span> {
    let maximums = pool_access::lineage(pool).filter_map(|name| {
        let key = keys::object(GROUP, "resourcepools", None, name);
        staged.peek::<ResourcePool>(&key)?.spec.run_time?.max
    });
    maximums.min()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::verbs::admit::fixture::{AdmissionFixture, object};

    #[test]
    fn a_later_deadline_that_extends_no_pod_gets_a_warning() {
        let mut fixture = AdmissionFixture::new();
        let containers = json!([{"name": "c", "image": "app"}]);
        let pod = json!({"activeDeadlineSeconds": 15, "restartPolicy": "Never", "containers": containers});
        fixture
            .create(&object("Job", json!({"template": {"spec": pod}})))
            .unwrap();
        for (seconds, expected) in [(10, false), (900, true)] {
            let patch = object("Job", json!({"activeDeadlineSeconds": seconds}));
            let warnings = fixture.patch("", &patch).unwrap();
            assert_eq!(warnings.concat().contains("its own 15 s"), expected);
        }
    }

    #[test]
    fn replicas_get_a_warning_only_under_a_maximum() {
        for (limit, count) in [("default", 0), ("max", 1)] {
            let mut fixture = AdmissionFixture::new();
            let pool = object("ResourcePool", json!({"runTime": {limit: "1h"}}));
            fixture.create(&pool).unwrap();
            let template = json!({
                "metadata": {"labels": {"a": "b"}, "annotations": {"stoa.dev/pool": "x"}},
                "spec": {"containers": [{"name": "c", "image": "app"}]},
            });
            let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
            let warnings = fixture.create(&object("Deployment", spec)).unwrap();
            let own = warnings
                .iter()
                .filter(|warning| warning.contains("stop together"));
            assert_eq!(own.count(), count, "{warnings:?}");
        }
    }
}
