//! Reads everything that can have a problem, and explains one object for each cause.
//!
//! Its requests are limited by [`PROBLEMS_MAX`], and by the constants in `checks/`.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use stoa_client::{ApiRequestError, FailureStatus};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use stoa_manifests::kinds::{API_VERSION, Task};
use stoa_manifests::lifecycle::TaskState;

use super::checks::add_recovery;
use super::checks::all_kinds::{add_all_kinds, discover};
use super::checks::certificates::add_certificates;
use super::checks::drains::add_blocked_drains;
use super::checks::network::add_network;
use super::checks::overload::add_overload;
use super::checks::servers::add_servers;
use super::checks::tenants::add_open_tenants;
use super::diagnose::Diagnosis;
use super::lister::ScopedLister;
use super::object::diagnose_object;
use super::read::{self, ReadResult, error_text};

use crate::explain::workload::PodsWithCause;
use crate::finding::{Finding, Phrase, Reason, finding};
use crate::problems::kinds::ScannedKind;
use crate::problems::{
    Problem, ProblemCount, ProblemExample, ProblemGroup, ProblemGroups, ProblemList,
};
use crate::response::{LinkTargets, Why};
use crate::workload::PodOwnerKind;

/// The problems that are explained. The others are counted.
const PROBLEMS_MAX: usize = 50;

/// The problems that are explained at once. Each may hold a list, or wait for an agent's log.
const EXPLANATIONS_MAX: usize = 16;

/// Lists the problems of one namespace, or of all in which the client's user may list objects.
/// `resource` is the plural of the only kind that is wanted.
///
/// # Errors
/// The kind is unknown, or a list of Pods, Tasks, workloads or Services fails. The user may list
/// neither Pods nor Tasks in the namespace, or not the wanted kind outside namespaces.
pub async fn list_problems(
    client: &Client,
    namespace: Option<&str>,
    resource: Option<&str>,
    now: Timestamp,
) -> ReadResult<ProblemList> {
    let mut groups = Box::pin(find_problems(client, namespace, resource, now)).await?;
    let mut unchecked = std::mem::take(&mut groups.unchecked);
    // Webhook URLs are never checked, so they do not make a list incomplete.
    let is_complete = unchecked.is_empty();
    unchecked.extend(groups.webhook_urls_note());

    let progressing = groups.progressing;
    let mut shown = groups.into_sorted();
    let omitted = shown.split_off(shown.len().min(PROBLEMS_MAX)).len();
    let items = Vec::from_iter(shown.into_iter().map(|group| explain(client, group, now)));
    Ok(ProblemList {
        api_version: API_VERSION.to_owned(),
        items: stream::iter(items)
            .buffered(EXPLANATIONS_MAX)
            .collect()
            .await,
        omitted,
        progressing,
        unchecked,
        is_complete,
    })
}

/// Counts what [`list_problems`] finds in all namespaces, and explains nothing.
///
/// # Errors
/// As for [`list_problems`].
pub async fn count_problems(client: &Client, now: Timestamp) -> ReadResult<Vec<ProblemCount>> {
    let groups = Box::pin(find_problems(client, None, None, now)).await?;
    Ok(ProblemCount::of(groups.into_sorted()))
}

async fn find_problems(
    client: &Client,
    namespace: Option<&str>,
    resource: Option<&str>,
    now: Timestamp,
) -> ReadResult<ProblemGroups> {
    let mut kinds = discover(client).await?;
    kinds.retain(|kind| resource.is_none_or(|only| only == kind.plural));
    if kinds.is_empty()
        && let Some(unknown) = resource
    {
        return Err(unknown_kind(unknown));
    }

    let mut lister = ScopedLister::new(client, namespace).await?;
    let mut groups = ProblemGroups::new(Vec::new(), resource, now);
    let wants_network = groups.wants("services") || groups.wants("ingresses");
    if wants_network || kinds.iter().any(ScannedKind::is_work) {
        groups = Box::pin(read_work(&mut lister, resource, now)).await?;
    }

    // The user may list neither Tasks nor Pods here. An empty list would look healthy, so fail.
    if namespace.is_some()
        && lister.forbidden.contains_key("tasks")
        && let Some(error) = lister.forbidden.remove("pods")
    {
        return Err(error);
    }
    if wants_network {
        let skipped = Box::pin(add_network(&mut lister, &mut groups)).await?;
        groups.unchecked.extend(skipped);
    }
    if resource.is_none() {
        Box::pin(add_open_tenants(&mut lister, &mut groups)).await?;
    }
    Box::pin(add_all_kinds(&mut lister, &kinds, &mut groups)).await;

    // Likewise if the one kind that is wanted has no namespaces, and is forbidden.
    if !kinds.iter().any(ScannedKind::is_namespaced)
        && let Some((_, error)) = lister.forbidden.pop_first()
    {
        return Err(error);
    }
    if groups.wants("agents") {
        Box::pin(add_recovery(client, &mut groups)).await;
    }
    if resource.is_none() {
        Box::pin(add_certificates(&mut lister, &mut groups)).await;
        Box::pin(add_blocked_drains(client, &mut groups)).await;
        Box::pin(add_overload(client, &mut groups)).await;
        add_servers(client, &mut groups).await;
    }

    groups.unchecked.extend(lister.forbidden_note());
    Ok(groups)
}

/// Groups the problems of workloads, Pods and Tasks.
async fn read_work(
    lister: &mut ScopedLister<'_>,
    resource: Option<&str>,
    now: Timestamp,
) -> ReadResult<ProblemGroups> {
    use PodOwnerKind::{
        DaemonSet, Deployment, Job, ReplicaSet, ReplicationController, StatefulSet,
    };
    let mut workloads = Vec::new();
    for kind in [
        Deployment,
        ReplicaSet,
        ReplicationController,
        StatefulSet,
        DaemonSet,
        Job,
    ] {
        let plural = format!("{}s", kind.singular());
        lister
            .for_each(kind.api_version(), &plural, |workload| {
                workloads.push(workload)
            })
            .await?;
    }

    let mut groups = ProblemGroups::new(workloads, resource, now);
    let mut cron_jobs = Vec::new();
    lister
        .for_each("batch/v1", "cronjobs", |cron_job| cron_jobs.push(cron_job))
        .await?;
    groups.add_cron_jobs(cron_jobs);

    // What has succeeded is listed only while it is being deleted, which `add_all_kinds` judges.
    let add_pod = |pod: Pod| {
        let phase = pod
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        if phase != Some("Succeeded") {
            groups.add_pod(pod);
        }
    };
    lister.for_each("v1", "pods", add_pod).await?;
    let add_task = |task: Task| {
        if task.status.as_ref().map(|status| status.state) != Some(TaskState::Finished) {
            groups.add_task(task);
        }
    };
    lister.for_each(API_VERSION, "tasks", add_task).await?;
    groups.add_workloads();
    Ok(groups)
}

fn unknown_kind(plural: &str) -> ApiRequestError {
    ApiRequestError::from(FailureStatus {
        code: 400,
        reason: "BadRequest".to_owned(),
        message: format!(
            "the problems of {plural:?} are not listed; name one object, or the plural of another kind"
        ),
        ..FailureStatus::default()
    })
}

/// Explains a group by its example, with the functions that explain a single object.
async fn explain(client: &Client, group: ProblemGroup, now: Timestamp) -> Problem {
    let ProblemGroup {
        health,
        namespace,
        count,
        subjects,
        example,
    } = group;
    let diagnosis = Diagnosis::new(client, &namespace).at(now);
    let details = match example {
        ProblemExample::Pod(pod, cause) => {
            let group = PodsWithCause {
                count,
                example: &pod,
                cause,
            };
            let mut findings = Box::pin(diagnosis.pod_cause(&group)).await;
            findings.extend(Box::pin(diagnosis.outdated_replica(&pod)).await);
            findings
        }
        ProblemExample::Task(task) => Box::pin(diagnosis.task(&task)).await,
        ProblemExample::Workload(workload) => Box::pin(diagnosis.workload(&workload)).await,
        ProblemExample::Service(object) => Box::pin(diagnosis.service(&object)).await,
        ProblemExample::Ingress(object) => Box::pin(diagnosis.ingress(&object)).await,
        ProblemExample::CronJob(object, line) => {
            [vec![line], Box::pin(diagnosis.cronjob(&object)).await].concat()
        }
        ProblemExample::Object(path) => Box::pin(findings_at(client, &path, now))
            .await
            .unwrap_or_else(|error| vec![Finding::quote(Reason::Unreadable, &error_text(&error))]),
        ProblemExample::Findings(findings) => findings,
    };
    let subjects = Phrase::first_objects(&Vec::from_iter(subjects));
    let summary = finding!(
        Problem,
        "{reason}: {subjects}",
        reason = health.reason,
        subjects
    )
    .with_children(details);
    let links = LinkTargets::new(&namespace, Vec::new(), BTreeSet::new());
    Problem {
        level: health.level,
        reason: health.reason,
        namespace,
        count,
        title: subjects.to_string(),
        cause: summary.short_cause(),
        why: Why::new(vec![summary], links),
    }
}

async fn findings_at(client: &Client, path: &str, now: Timestamp) -> ReadResult<Vec<Finding>> {
    let object = read::get(client, path).await?;
    Ok(diagnose_object(client, &object, None, now).await?.findings)
}
