//! The checks that decide whether an object has a problem, as far as they need requests.
//!
//! The list of problems runs them on all objects, and [`problems_of`] on the one that is being
//! explained. Both fill a [`ProblemGroups`], so a rule that is added there reaches both.

pub(super) mod all_kinds;
pub(super) mod certificates;
pub(super) mod drains;
pub(super) mod network;
pub(super) mod overload;
pub(super) mod servers;
pub(super) mod tenants;

use jiff::Timestamp;
use kube::Client;
use serde_json::Value;
use stoa_health::Health;
use stoa_manifests::codec;
use stoa_manifests::kinds::API_VERSION;

use super::diagnose::Diagnosis;
use super::lister::ScopedLister;
use super::read::{ReadResult, error_text};
use crate::explain::recovery;
use crate::finding::{Finding, ObjectName};
use crate::outline::ObjectOutline;
use crate::problems::kinds::ScannedKind;
use crate::problems::{ProblemExample, ProblemGroups};
use crate::response::ObjectProblem;
use crate::workload::WorkloadView;

#[cfg(test)]
mod tests;

/// Returns the problems that the list's rules find in one object.
///
/// The list omits a symptom whose cause it shows, such as a Service whose workload is down. Here the
/// user has requested that very object, so its problem is kept.
pub(super) async fn problems_of(
    client: &Client,
    object: &Value,
    now: Timestamp,
) -> Vec<ObjectProblem> {
    let outline = ObjectOutline::read(object);
    let network_plural = match outline.type_() {
        ("v1", "Service") => Some("services"),
        ("networking.k8s.io/v1", "Ingress") => Some("ingresses"),
        _ => None,
    };
    let workloads = Vec::from_iter(WorkloadView::read(object));
    let mut groups = ProblemGroups::new(workloads, network_plural, now);

    match outline.type_() {
        ("batch/v1", "CronJob") => {
            groups.add_cron_jobs(Vec::from_iter(codec::from_value(object).ok()))
        }
        ("v1", "Pod") if let Ok(pod) = codec::from_value(object) => groups.add_pod(pod),
        (API_VERSION, "Task") if let Ok(task) = codec::from_value(object) => groups.add_task(task),
        // The status of other workloads has the problem of their Pods, but a Job's has only counts.
        ("batch/v1", "Job") if let Some(job) = WorkloadView::read(object) => {
            let diagnosis = Diagnosis::new(client, &outline.metadata.namespace);
            for pod in Box::pin(diagnosis.pods(&job)).await.unwrap_or_default() {
                groups.add_pod(pod);
            }
            groups.add_workloads();
        }
        _ => groups.add_workloads(),
    }

    if network_plural.is_some()
        && let Ok(mut lister) = ScopedLister::new(client, Some(&outline.metadata.namespace)).await
    {
        groups.only_name = Some(outline.metadata.name.clone());
        // As everywhere in an explanation, what cannot be read is left out.
        _ = Box::pin(network::add_network(&mut lister, &mut groups)).await;
    }

    // The kind only labels a group, and no label is returned.
    groups.add_object(&ScannedKind::default(), &object.to_string());
    all_kinds::add_deferred(client, &mut groups).await;
    if outline.type_() == (API_VERSION, "RecoveryState") {
        Box::pin(add_recovery(client, &mut groups)).await;
    }

    groups
        .into_sorted()
        .into_iter()
        .map(|group| ObjectProblem {
            level: group.health.level,
            reason: group.health.reason,
        })
        .collect()
}

/// Adds what is held after an outage or a restore.
pub(super) async fn add_recovery(client: &Client, groups: &mut ProblemGroups) {
    let status = super::restore::recovery_status(client).await;
    let mut held = Box::pin(super::restore::describe_held(client, &status)).await;
    if !held.is_empty() {
        let cause = recovery::likely_cause(&status, groups.refused_agents);
        held.splice(1..1, cause);
        add_explained(
            groups,
            ObjectName::new("recoverystate", "cluster"),
            "Recovering",
            held,
        );
    }
}

/// Adds a problem of something that is in no namespace.
fn add_explained(
    groups: &mut ProblemGroups,
    subject: ObjectName,
    reason: &str,
    findings: Vec<Finding>,
) {
    let key = (String::new(), format!("{reason} {subject}"));
    groups.add(
        key,
        subject,
        Health::problem(reason),
        ProblemExample::Findings(findings),
    );
}

/// Returns a report about the servers, or records that they were not checked.
fn server_report<K: Default>(groups: &mut ProblemGroups, report: ReadResult<K>) -> K {
    report.unwrap_or_else(|error| {
        let reason = match error.code() {
            Some(403) => "no permission".to_owned(),
            _ => error_text(&error),
        };
        groups.unchecked.insert(format!("the servers: {reason}"));
        K::default()
    })
}
