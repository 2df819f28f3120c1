//! `EndpointsController`: keeps the `v1` Endpoints of each Service with a selector, for the clients
//! that do not read EndpointSlices.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service,
};
use k8s_openapi::api::discovery::v1::Endpoint;

use super::selected::{self, ResolvedPort};
use super::selector_index::ServiceSelectorIndex;
use super::slice_controller::HEADLESS_LABEL;
use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, SyncLane, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

const MANAGER_LABEL: &str = "endpoints.kubernetes.io/managed-by";

const MANAGER: &str = "endpoint-controller";

const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// Most addresses in one object, as in Kubernetes.
const ADDRESSES_MAX: usize = 1_000;

/// Reconciles the Endpoints with the key's name.
#[derive(Debug, Default)]
pub(crate) struct EndpointsController {
    index: ServiceSelectorIndex,
    /// The Services that were deleted. Their Endpoints go too, even if a user made them.
    deleted: BTreeSet<ObjectKey>,
}

impl WorkloadController for EndpointsController {
    fn name(&self) -> &'static str {
        MANAGER
    }

    fn lane(&self) -> SyncLane {
        SyncLane::Exempt
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        self.index.observe(change, queue);
        if let ObjectChange::Endpoints(endpoints) = change {
            queue.push(endpoints.latest().key());
        } else if let ObjectChange::Service(service) = change
            && service.new.is_none()
        {
            self.deleted.insert(service.latest().key());
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        let stored = context.cache.endpoints.object(key);
        let was_deleted = self.deleted.remove(key);
        let Some(service) = context.cache.services.object(key) else {
            let is_own = |it: &&Endpoints| was_deleted || it.label(MANAGER_LABEL) == Some(MANAGER);
            stored
                .filter(is_own)
                .into_iter()
                .for_each(|it| plan.delete(it));
            return plan;
        };
        if let Some(failure) = context.failure {
            let text = format!("Failed to update endpoint: {}", failure.message);
            plan.warn(service, "FailedToUpdateEndpoint", text);
        } else if selected::selector(service).is_some() && !service.is_terminating() {
            let wanted = desired(service, stored, context.cache);
            match stored {
                None if context.cache.is_namespace_terminating(&key.namespace) => {}
                None => plan.create(&wanted),
                Some(stored) if *stored != wanted => plan.update(&wanted),
                Some(_) => {}
            }
        }
        plan
    }
}

fn desired(service: &Service, stored: Option<&Endpoints>, cache: &WorkloadCache) -> Endpoints {
    let mut metadata = stored.map(|it| it.metadata.clone()).unwrap_or_default();
    metadata.name.clone_from(&service.metadata.name);
    metadata.namespace.clone_from(&service.metadata.namespace);
    let labels = metadata.labels.insert(service.labels().clone());
    labels.insert(MANAGER_LABEL.to_owned(), MANAGER.to_owned());
    if selected::is_headless(service) {
        labels.insert(HEADLESS_LABEL.to_owned(), String::new());
    }
    let mut subsets = Vec::new();
    let mut count = 0;
    for (ports, endpoints) in selected::endpoints(service, cache) {
        if ports.is_empty() && !selected::is_headless(service) {
            continue;
        }
        let mut ready = Vec::new();
        let mut unready = Vec::new();
        for mut endpoint in endpoints {
            let conditions = endpoint.conditions.take().unwrap_or_default();
            let list = match (conditions.ready, conditions.terminating) {
                (Some(true), _) => &mut ready,
                (_, Some(true)) => continue,
                _ => &mut unready,
            };
            count += 1;
            list.extend((count <= ADDRESSES_MAX).then(|| address(endpoint)));
        }
        if !ready.is_empty() || !unready.is_empty() {
            subsets.push(EndpointSubset {
                addresses: non_empty(ready),
                not_ready_addresses: non_empty(unready),
                ports: non_empty(ports.into_iter().map(port).collect()),
            });
        }
    }
    let mut annotations = metadata.annotations.take().unwrap_or_default();
    annotations.remove(OVER_CAPACITY);
    if count > ADDRESSES_MAX {
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    }
    metadata.annotations = (!annotations.is_empty()).then_some(annotations);
    Endpoints {
        metadata,
        subsets: non_empty(subsets),
    }
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

fn address(mut endpoint: Endpoint) -> EndpointAddress {
    EndpointAddress {
        ip: endpoint.addresses.pop().unwrap_or_default(),
        hostname: endpoint.hostname,
        node_name: endpoint.node_name,
        target_ref: endpoint.target_ref,
    }
}

fn port(port: ResolvedPort) -> EndpointPort {
    EndpointPort {
        name: (!port.name.is_empty()).then_some(port.name),
        port: port.number,
        protocol: Some(port.protocol),
        app_protocol: port.app_protocol,
    }
}
