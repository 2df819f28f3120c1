//! Services, their endpoints and addresses, Ingresses and NetworkPolicies.

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{
    IPAddress, Ingress, IngressClass, NetworkPolicy, ServiceCIDR,
};

use super::schema_of;
use super::{age_column, computed, typed, wide};
use crate::registry::lazy_schema::LazySchema;
use crate::registry::{Column, ResourceDescriptor, Subresources};

pub(super) fn descriptors() -> [ResourceDescriptor; 8] {
    let status = Subresources {
        status: true,
        ..Subresources::default()
    };
    [
        service(),
        ResourceDescriptor {
            short_names: vec!["ep".into()],
            columns: columns(&["Endpoints"]),
            create_on_update: true,
            ..typed::<Endpoints>()
        },
        ResourceDescriptor {
            columns: columns(&["AddressType", "Ports", "Endpoints"]),
            generation: true,
            ..typed::<EndpointSlice>()
        },
        ResourceDescriptor {
            short_names: vec!["ing".into()],
            columns: columns(&["Class", "Hosts", "Address", "Ports"]),
            subresources: status.clone(),
            generation: true,
            ..typed::<Ingress>()
        },
        ResourceDescriptor {
            namespaced: false,
            columns: columns(&["Controller", "Parameters"]),
            generation: true,
            ..typed::<IngressClass>()
        },
        ResourceDescriptor {
            short_names: vec!["netpol".into()],
            columns: columns(&["Pod-Selector"]),
            generation: true,
            ..typed::<NetworkPolicy>()
        },
        ResourceDescriptor {
            short_names: vec!["ip".into()],
            namespaced: false,
            columns: columns(&["ParentRef"]),
            ..typed::<IPAddress>()
        },
        // It only shows the range that the servers' flag has set.
        ResourceDescriptor {
            namespaced: false,
            verbs: ["get", "list", "watch"].map(String::from).into(),
            columns: columns(&["CIDRs"]),
            subresources: status,
            ..typed::<ServiceCIDR>()
        },
    ]
}

fn columns(names: &[&str]) -> Vec<Column> {
    let own = names.iter().copied().map(computed);
    own.chain([age_column()]).collect()
}

fn service() -> ResourceDescriptor {
    const PROTOCOL: &str = "/properties/spec/properties/ports/items/properties/protocol";
    let mut service = ResourceDescriptor {
        short_names: vec!["svc".into()],
        categories: vec!["all".into()],
        subresources: Subresources {
            status: true,
            scale: None,
            extra: vec!["proxy"],
        },
        columns: columns(&["Type", "Cluster-IP", "External-IP", "Port(s)"]),
        selectable: vec!["spec.clusterIP".into(), "spec.type".into()],
        returns_deleted: true,
        create_on_update: true,
        ..typed::<Service>()
    };
    service.columns.push(wide(computed("Selector")));
    // Server-side apply identifies a port by its number and protocol, so it needs the default.
    service.schema = Some(LazySchema::new(|| {
        let mut schema = schema_of::<Service>();
        if let Some(protocol) = schema.pointer_mut(PROTOCOL) {
            protocol["default"] = "TCP".into();
        }
        schema
    }));
    service
}
