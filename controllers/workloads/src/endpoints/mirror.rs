//! `MirrorController`: copies Endpoints that users write into EndpointSlices, which agents read.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::selected::{self, EndpointGroups, ResolvedPort};
use super::slices;
use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, SyncLane, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";

const SKIP_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";

/// Reconciles the mirrored slices of the Service with the key's name.
#[derive(Debug, Default)]
pub(crate) struct MirrorController;

impl WorkloadController for MirrorController {
    fn name(&self) -> &'static str {
        "endpoint-slice-mirroring-controller"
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
        slices::observe(change, MANAGER, queue);
        if let ObjectChange::Endpoints(endpoints) = change {
            queue.push(endpoints.latest().key());
        } else if let ObjectChange::Service(service) = change {
            queue.push(service.latest().key());
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let service = context.cache.services.object(key);
        let is_manual = service.is_some_and(|service| selected::selector(service).is_none());
        let source = context.cache.endpoints.object(key).filter(|endpoints| {
            is_manual && !endpoints.is_terminating() && endpoints.label(SKIP_LABEL) != Some("true")
        });
        let mut plan = WritePlan::default();
        match (source, context.failure) {
            (Some(source), Some(failure)) => {
                let text = format!("Error updating Endpoint Slices: {}", failure.message);
                plan.warn(source, "FailedToUpdateEndpointSlices", text);
                plan
            }
            (Some(source), None) => {
                let metadata = slices::metadata(source, MANAGER);
                slices::sync((key, MANAGER), &metadata, groups(source), context)
            }
            (None, _) => slices::sync(
                (key, MANAGER),
                &ObjectMeta::default(),
                EndpointGroups::new(),
                context,
            ),
        }
    }
}

fn groups(source: &Endpoints) -> EndpointGroups {
    let mut groups = EndpointGroups::new();
    for subset in source.subsets.iter().flatten() {
        let ports = subset.ports.iter().flatten().map(|port| ResolvedPort {
            name: port.name.clone().unwrap_or_default(),
            number: port.port,
            protocol: port.protocol.clone().unwrap_or("TCP".to_owned()),
            app_protocol: port.app_protocol.clone(),
        });
        let mut ports: Vec<_> = ports.collect();
        ports.sort();
        let ready = subset.addresses.iter().flatten().map(|it| (it, true));
        let unready = subset
            .not_ready_addresses
            .iter()
            .flatten()
            .map(|it| (it, false));
        for (address, is_ready) in ready.chain(unready) {
            if address.ip.parse::<Ipv4Addr>().is_ok() {
                groups
                    .entry(ports.clone())
                    .or_default()
                    .push(endpoint(address, is_ready));
            }
        }
    }
    groups
}

fn endpoint(address: &EndpointAddress, is_ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions {
            ready: Some(is_ready),
            ..EndpointConditions::default()
        }),
        hostname: address.hostname.clone(),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}
