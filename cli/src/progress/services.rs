//! Reports the address of each applied Service once its workload has rolled out.

use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use stoa_why::Diagnosis;
use stoa_why::explain::service;
use stoa_why::workload::WorkloadView;
use tokio::time::Instant;

use super::tracker::FailedWorkload;
use crate::ambient;
use crate::cluster::ClusterConnection;

/// The endpoints follow a rollout within milliseconds, unless the Service has a fault.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An agent tries to listen a few times, and then writes an event.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the load balancers that have an address on which an agent cannot listen.
pub(super) async fn unserved(
    cluster: &ClusterConnection,
    services: &[Service],
) -> Vec<FailedWorkload> {
    let is_balancer = |own: &&Service| {
        own.spec
            .iter()
            .any(|it| it.type_.as_deref() == Some("LoadBalancer"))
    };
    let deadline = Instant::now() + LISTEN_TIMEOUT;
    let mut failures = Vec::new();
    for own in services.iter().filter(is_balancer) {
        tokio::time::sleep_until(deadline).await;
        let namespace = own.metadata.namespace.as_deref().unwrap_or_default();
        let diagnosis = Diagnosis::new(cluster.client(), namespace).at(ambient::now());
        let reasons = stoa_why::lines(&diagnosis.unserved_addresses(own).await).into_iter();
        failures.extend(reasons.map(|reason| FailedWorkload {
            subject: format!("service/{}", own.name_any()),
            reason,
            log: None,
        }));
    }
    failures
}

/// Waits until the Pods of `workloads` are endpoints of the Services that select them, and returns
/// a line for each such Service. A Service that gets too few is explained.
pub(super) async fn report(
    cluster: &ClusterConnection,
    services: &[Service],
    workloads: &[&WorkloadView],
) -> Vec<String> {
    let deadline = Instant::now() + ENDPOINTS_TIMEOUT;
    let mut lines = Vec::new();
    for own in services {
        let namespace = own.metadata.namespace.as_deref().unwrap_or_default();
        let selector = own.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let selected = workloads.iter().filter(|one| {
            one.namespace() == namespace
                && selector.is_some_and(|selector| service::selects(selector, one.pod_labels()))
        });
        let available = selected.map(|one| one.status.available_replicas).max();
        let Some(expected) = available.and_then(|count| usize::try_from(count).ok()) else {
            continue;
        };
        let diagnosis = Diagnosis::new(cluster.client(), namespace);
        // A user who may not list EndpointSlices gets no line.
        while let Ok(ready) = diagnosis.ready_endpoints(own).await {
            if ready >= expected {
                lines.push(service::headline(own, ready).text());
            } else if Instant::now() >= deadline {
                lines.push(stoa_why::lines(&diagnosis.service(own).await).join("\n  "));
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            break;
        }
    }
    lines
}
