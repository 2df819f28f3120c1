//! Reports the address of each applied Service once its workload has rolled out.

use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use tokio::time::Instant;
use why::Diagnosis;
use why::explain::service;
use why::workload::WorkloadView;

use crate::cluster::ClusterConnection;

/// The endpoints follow a rollout within milliseconds, unless the Service has a fault.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the Pods of `workloads` are endpoints of the Services that select them, and returns
/// a line for each such Service. A Service that gets too few is explained.
pub(super) async fn report(
    cluster: &ClusterConnection,
    services: &[Service],
    workloads: &[&WorkloadView],
) -> Vec<String> {
    let (deadline, mut lines) = (Instant::now() + ENDPOINTS_TIMEOUT, Vec::new());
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
                lines.push(service::headline(own, ready));
            } else if Instant::now() >= deadline {
                lines.push(diagnosis.service(own).await.join("\n  "));
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            break;
        }
    }
    lines
}
