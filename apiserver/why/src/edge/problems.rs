//! Reads everything that can have a problem, and explains one object for each cause.
//!
//! It lists each kind once. Other requests are limited by [`PROBLEMS_MAX`], and by `network.rs`.

mod network;
mod overload;
mod servers;

use std::collections::BTreeSet;

use client::{ApiRequestError, FailureStatus};
use futures::future::join_all;
use health::{Health, UnmetDependency};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use kube::{Client, ResourceExt};
use manifests::kinds::{API_VERSION, Agent, AgentGroup, Framework, Reservation, TaskGroup};

use self::network::add_network;
use self::overload::add_overload;
use self::servers::add_servers;
use super::diagnose::Diagnosis;
use super::lister::ScopedLister;
use super::read::{self, ReadResult};
use super::restore;
use crate::explain::workload::{PodsWithCause, condition_line};
use crate::explain::{first_names, framework, reservation};
use crate::problems::{Problem, ProblemExample, ProblemGroup, ProblemGroups, ProblemList};
use crate::response::Why;
use crate::workload::PodOwnerKind;

/// The problems that are explained. The others are counted.
const PROBLEMS_MAX: usize = 50;

/// The values of the parameter `resource`.
const RESOURCES: [&str; 17] = [
    "agentgroups",
    "agents",
    "cronjobs",
    "daemonsets",
    "deployments",
    "frameworks",
    "horizontalpodautoscalers",
    "ingresses",
    "jobs",
    "pods",
    "replicasets",
    "replicationcontrollers",
    "reservations",
    "services",
    "statefulsets",
    "taskgroups",
    "tasks",
];

/// Lists the problems of one namespace, or of all in which the client's user may list objects.
/// `resource` is the plural of the only kind that is wanted.
///
/// # Errors
/// The kind has no health, a list fails, or the user may list neither Pods nor Tasks in the namespace.
pub async fn list_problems(
    client: &Client,
    namespace: Option<&str>,
    resource: Option<&str>,
    now: Timestamp,
) -> ReadResult<ProblemList> {
    use PodOwnerKind::{
        DaemonSet, Deployment, Job, ReplicaSet, ReplicationController, StatefulSet,
    };
    check_resource(resource)?;
    let mut lister = ScopedLister::new(client, namespace).await?;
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
            .for_each(kind.api_version(), &plural, |one| workloads.push(one))
            .await?;
    }
    let mut groups = ProblemGroups::new(workloads, resource, now);
    lister
        .for_each("v1", "pods", |pod| groups.add_pod(pod))
        .await?;
    lister
        .for_each(API_VERSION, "tasks", |task| groups.add_task(task))
        .await?;
    if namespace.is_some()
        && lister.forbidden.contains_key("tasks")
        && let Some(error) = lister.forbidden.remove("pods")
    {
        return Err(error);
    }
    groups.add_workloads();
    let mut unchecked = BTreeSet::new();
    if groups.wants("services") || groups.wants("ingresses") {
        unchecked.extend(Box::pin(add_network(&mut lister, &mut groups)).await?);
    }
    if groups.wants("horizontalpodautoscalers") {
        let add = |one| add_autoscaler(&mut groups, one);
        lister
            .for_each("autoscaling/v2", "horizontalpodautoscalers", add)
            .await?;
    }
    Box::pin(add_planned_work(&mut lister, &mut groups)).await?;
    add_hosts(client, &mut groups, resource.is_some()).await?;
    if resource.is_none() {
        Box::pin(add_overload(client, &mut groups)).await;
        add_servers(client, &mut groups).await;
    }
    unchecked.extend(lister.forbidden_note());
    let progressing = groups.progressing;
    let mut shown = groups.into_sorted();
    let omitted = shown.split_off(shown.len().min(PROBLEMS_MAX)).len();
    let items = join_all(shown.into_iter().map(|group| explain(client, group, now))).await;
    Ok(ProblemList {
        api_version: API_VERSION.to_owned(),
        items,
        omitted,
        progressing,
        unchecked,
    })
}

fn check_resource(resource: Option<&str>) -> ReadResult<()> {
    let Some(unknown) = resource.filter(|plural| !RESOURCES.contains(plural)) else {
        return Ok(());
    };
    Err(ApiRequestError::from(FailureStatus {
        code: 400,
        reason: "BadRequest".to_owned(),
        message: format!(
            "the problems of {unknown:?} are not listed; name one object, or choose one of {}",
            RESOURCES.join(", ")
        ),
        ..FailureStatus::default()
    }))
}

/// Adds the frameworks, the reservations, and the groups that have no tasks to show their problem.
async fn add_planned_work(
    lister: &mut ScopedLister<'_>,
    groups: &mut ProblemGroups,
) -> ReadResult<()> {
    if groups.wants("taskgroups") {
        let add = |one: TaskGroup| {
            if let Some(unmet) = UnmetDependency::of_group(&one).first() {
                let subject = format!("taskgroup/{}", one.name_any());
                let lines = vec![format!("{subject} {unmet}")];
                add_explained(groups, (one.namespace(), subject), unmet.health(), lines);
            }
        };
        lister.for_each(API_VERSION, "taskgroups", add).await?;
    }
    if groups.wants("frameworks") {
        let add = |one: Framework| {
            if let Some(health) = one.status.as_ref().map(health::of_framework) {
                let subject = format!("framework/{}", one.name_any());
                let lines = framework::lost_scheduler(&one).unwrap_or_default();
                add_explained(groups, (one.namespace(), subject), health, lines);
            }
        };
        lister.for_each(API_VERSION, "frameworks", add).await?;
    }
    if groups.wants("reservations") {
        let add = |one: Reservation| {
            if let Some(health) = one.status.as_ref().map(health::of_reservation) {
                let subject = format!("reservation/{}", one.name_any());
                let lines = reservation::describe(&one);
                add_explained(groups, (one.namespace(), subject), health, lines);
            }
        };
        lister.for_each(API_VERSION, "reservations", add).await?;
    }
    Ok(())
}

fn add_explained(
    groups: &mut ProblemGroups,
    (namespace, subject): (Option<String>, String),
    health: Health,
    lines: Vec<String>,
) {
    if health.is_problem() {
        let key = (namespace.unwrap_or_default(), subject.clone());
        groups.add(key, subject, health, ProblemExample::Lines(lines));
    }
}

/// An autoscaler that cannot measure keeps the number of replicas, whatever the load.
fn add_autoscaler(groups: &mut ProblemGroups, own: HorizontalPodAutoscaler) {
    let mut conditions = own
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let is_stuck = conditions.any(|one| {
        let is_old = one
            .last_transition_time
            .as_ref()
            .is_some_and(|at| groups.has_lasted(at.0));
        let is_needed =
            one.type_ != "ScalingLimited" && one.reason.as_deref() != Some("ScalingDisabled");
        is_needed && one.status == "False" && is_old
    });
    if is_stuck {
        let subject = format!("horizontalpodautoscaler/{}", own.name_any());
        let key = (own.namespace().unwrap_or_default(), subject.clone());
        groups.add(
            key,
            subject,
            Health::problem("CannotScale"),
            ProblemExample::Autoscaler(Box::new(own)),
        );
    }
}

/// Adds agents and their groups. They belong to no namespace, so a tenant expects them only if
/// `is_requested`.
async fn add_hosts(
    client: &Client,
    groups: &mut ProblemGroups,
    is_requested: bool,
) -> ReadResult<()> {
    let optional = |listed: ReadResult<()>| match listed {
        Err(error) if matches!(error.code(), Some(403 | 404)) && !is_requested => Ok(()),
        listed => listed,
    };
    if groups.wants("agents") {
        let path = read::stoa_collection(None, "agents");
        optional(read::for_each(client, &path, |agent| add_agent(groups, &agent)).await)?;
        let status = restore::recovery_status(client).await;
        let held = Box::pin(restore::describe_held(client, &status)).await;
        if !held.is_empty() {
            let subject = "recoverystate/cluster".to_owned();
            let lines = ProblemExample::Lines(held);
            groups.add(
                (String::new(), subject.clone()),
                subject,
                Health::problem("Recovering"),
                lines,
            );
        }
    }
    if groups.wants("agentgroups") {
        let path = read::stoa_collection(None, "agentgroups");
        optional(read::for_each(client, &path, |group| add_agent_group(groups, &group)).await)?;
    }
    Ok(())
}

fn add_agent_group(groups: &mut ProblemGroups, group: &AgentGroup) {
    let mut conditions = group.status.iter().flat_map(|status| &status.conditions);
    let Some(ready) = conditions.find(|one| one.kind == "Ready" && one.status == "False") else {
        return;
    };
    let (health, subject) = (
        Health::problem(ready.reason.as_deref().unwrap_or_default()),
        format!("agentgroup/{}", group.name_any()),
    );
    let lines = ProblemExample::Lines(
        ready
            .message
            .iter()
            .map(|text| format!("{subject}: {text}"))
            .collect(),
    );
    groups.add((String::new(), subject.clone()), subject, health, lines);
}

fn add_agent(groups: &mut ProblemGroups, agent: &Agent) {
    let Some(status) = &agent.status else {
        return;
    };
    let (health, subject) = (
        health::of_agent(status),
        format!("agent/{}", agent.name_any()),
    );
    if health.is_problem() {
        let condition = status
            .conditions
            .iter()
            .find(|one| one.kind == health.reason);
        let since = status
            .since
            .as_ref()
            .map(|at| format!("is {:?} since {}", status.phase, at.0));
        let text = condition.map(condition_line).or(since);
        let lines = ProblemExample::Lines(
            text.iter()
                .map(|text| format!("{subject} {text}"))
                .collect(),
        );
        groups.add(
            (String::new(), health.reason.clone()),
            subject,
            health,
            lines,
        );
    }
}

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
            Box::pin(diagnosis.pod_cause(&PodsWithCause {
                count,
                example: &pod,
                cause,
            }))
            .await
        }
        ProblemExample::Task(task) => Box::pin(diagnosis.task(&task)).await,
        ProblemExample::Workload(workload) => Box::pin(diagnosis.workload(&workload)).await,
        ProblemExample::Service(own) => Box::pin(diagnosis.service(&own)).await,
        ProblemExample::Ingress(own) => Box::pin(diagnosis.ingress(&own)).await,
        ProblemExample::Autoscaler(own) => Box::pin(diagnosis.autoscaler(&own)).await,
        ProblemExample::Lines(lines) => lines,
    };
    let summary = format!(
        "{}: {}",
        health.reason,
        first_names(&Vec::from_iter(subjects))
    );
    let why = Why::new(
        [vec![summary], details].concat(),
        &namespace,
        Vec::new(),
        &BTreeSet::new(),
    );
    Problem {
        level: health.level,
        reason: health.reason,
        namespace,
        count,
        why,
    }
}
