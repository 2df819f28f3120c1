//! Descriptors of APIService, and of the kinds of dynamic resource allocation.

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
    // Stoa has no such objects, but kube-scheduler binds no Pod until it has listed them.
    let always_empty = [
        ("DeviceClass", "deviceclasses", false),
        ("ResourceClaim", "resourceclaims", true),
        ("ResourceClaimTemplate", "resourceclaimtemplates", true),
        ("ResourceSlice", "resourceslices", false),
    ];
    let always_empty = always_empty.map(|(kind, plural, namespaced)| {
        let schema = LazySchema::new(|| json!({"type": "object", "description": "Not supported: there are no such objects."}));
        ResourceDescriptor {
            namespaced,
            verbs: ["get", "list", "watch"].map(String::from).into(),
            columns: vec![age_column()],
            ..base_descriptor("resource.k8s.io", kind, plural, schema)
        }
    });
    [service].into_iter().chain(always_empty)
}
