//! Descriptors of APIService, and of the kinds that add-ons list although Stoa has no such objects.

use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde_json::json;

use super::{age_column, base_descriptor, computed, typed};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{ResourceDescriptor, Subresources};

pub(super) fn descriptors() -> impl Iterator<Item = ResourceDescriptor> {
    let service = ResourceDescriptor {
        namespaced: false,
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: vec![computed("Service"), computed("Available"), age_column()],
        ..typed::<APIService>()
    };
    // kube-scheduler binds no Pod until it has listed the first group, and an extension server is
    // not ready until it has listed the second.
    let devices = "resource.k8s.io";
    let flows = "flowcontrol.apiserver.k8s.io";
    let always_empty = [
        (devices, "DeviceClass", "deviceclasses", false),
        (devices, "ResourceClaim", "resourceclaims", true),
        (
            devices,
            "ResourceClaimTemplate",
            "resourceclaimtemplates",
            true,
        ),
        (devices, "ResourceSlice", "resourceslices", false),
        (flows, "FlowSchema", "flowschemas", false),
        (
            flows,
            "PriorityLevelConfiguration",
            "prioritylevelconfigurations",
            false,
        ),
    ];
    let always_empty = always_empty.map(|(group, kind, plural, namespaced)| {
        let schema = LazySchema::new(|| json!({"type": "object", "description": "Not supported: there are no such objects."}));
        ResourceDescriptor {
            namespaced,
            verbs: ["get", "list", "watch"].map(String::from).into(),
            columns: vec![age_column()],
            ..base_descriptor(group, kind, plural, schema)
        }
    });
    [service].into_iter().chain(always_empty)
}
