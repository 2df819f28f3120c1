//! Endpoints and EndpointSlice. `plugins/service/permissions.rs` checks who may write which address.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints, ObjectReference};
use k8s_openapi::api::discovery::v1::{EndpointPort, EndpointSlice};
use serde_json::Value;
use stoa_manifests::names;

use super::{IPV4_ONLY, PORTS, abbreviated, ipv4_address, port_label, protocols};
use crate::kinds::causes::indexed;
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

/// The label that names the Service of an EndpointSlice.
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The limits of a slice, as in Kubernetes.
const ENDPOINTS_MAX: usize = 1_000;
const ADDRESSES_MAX: usize = 100;
const PORTS_MAX: usize = 20_000;

/// An address in Endpoints or in an EndpointSlice.
#[derive(Debug)]
pub(crate) struct ListedAddress<'a> {
    /// The path of its field.
    pub(crate) path: String,
    pub(crate) address: &'a str,
    pub(crate) target: Option<&'a ObjectReference>,
}

/// Returns all addresses of an Endpoints object.
pub(crate) fn addresses_of_endpoints(endpoints: &Endpoints) -> Vec<ListedAddress<'_>> {
    let subsets = indexed("subsets", endpoints.subsets.as_ref());
    let all = subsets.flat_map(|(path, subset)| subset_addresses(&path, subset));
    let listed = all.map(|(path, one)| ListedAddress {
        path: format!("{path}.ip"),
        address: &one.ip,
        target: one.target_ref.as_ref(),
    });
    listed.collect()
}

/// Returns all addresses of a slice.
pub(crate) fn addresses_of_slice(slice: &EndpointSlice) -> Vec<ListedAddress<'_>> {
    let mut listed = Vec::new();
    for (path, endpoint) in indexed("endpoints", slice.endpoints.as_ref()) {
        let addresses = indexed(&format!("{path}.addresses"), Some(&endpoint.addresses));
        listed.extend(addresses.map(|(path, address)| ListedAddress {
            path,
            address,
            target: endpoint.target_ref.as_ref(),
        }));
    }
    listed
}

fn subset_addresses<'a>(
    path: &str,
    subset: &'a EndpointSubset,
) -> Vec<(String, &'a EndpointAddress)> {
    let ready = indexed(&format!("{path}.addresses"), subset.addresses.as_ref());
    let others = subset.not_ready_addresses.as_ref();
    let others = indexed(&format!("{path}.notReadyAddresses"), others);
    ready.chain(others).collect()
}

impl KindStrategy for Endpoints {
    fn set_defaults(&mut self) {
        for subset in self.subsets.iter_mut().flatten() {
            for port in subset.ports.iter_mut().flatten() {
                default_to(&mut port.protocol, "TCP");
            }
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        for (path, subset) in indexed("subsets", self.subsets.as_ref()) {
            let addresses = subset_addresses(&path, subset);
            if addresses.is_empty() {
                causes.required(&path, "must specify `addresses` or `notReadyAddresses`");
            }
            for (path, one) in addresses {
                causes.name(format!("{path}.ip"), Some(&one.ip), ipv4_address);
                host_names(
                    causes,
                    &path,
                    one.hostname.as_deref(),
                    one.node_name.as_deref(),
                );
            }
            let count = subset.ports.as_ref().map_or(0, Vec::len);
            for (path, port) in indexed(&format!("{path}.ports"), subset.ports.as_ref()) {
                port_label(causes, &path, port.name.as_deref(), count);
                causes.within(format!("{path}.port"), Some(port.port), PORTS);
                protocols(
                    causes,
                    &path,
                    port.protocol.as_deref(),
                    port.app_protocol.as_deref(),
                );
            }
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let targets = self.subsets.iter().flatten().flat_map(|subset| {
            let suffixes: Vec<String> = match &subset.ports {
                Some(ports) => ports.iter().map(|port| format!(":{}", port.port)).collect(),
                None => vec![String::new()],
            };
            suffixes.into_iter().flat_map(move |suffix| {
                let ready = subset.addresses.iter().flatten();
                ready.map(move |one| format!("{}{suffix}", one.ip))
            })
        });
        vec![abbreviated(targets, "<none>").into()]
    }
}

impl KindStrategy for EndpointSlice {
    fn set_defaults(&mut self) {
        for port in self.ports.iter_mut().flatten() {
            default_to(&mut port.name, "");
            default_to(&mut port.protocol, "TCP");
        }
        // The API has never let clients of v1 write it.
        for endpoint in self.endpoints.iter_mut().flatten() {
            endpoint.deprecated_topology = None;
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        // With one valid type, it cannot change either.
        match self.address_type.as_str() {
            "" => causes.required("addressType", ""),
            "FQDN" | "IPv6" => return causes.unsupported("addressType", true, IPV4_ONLY),
            other => causes.one_of("addressType", Some(other), &["IPv4"]),
        }
        causes.at_most(
            "endpoints",
            self.endpoints.iter().flatten().count(),
            ENDPOINTS_MAX,
        );
        for (path, one) in indexed("endpoints", self.endpoints.as_ref()) {
            let list = format!("{path}.addresses");
            if one.addresses.is_empty() {
                causes.required(&list, "must contain at least 1 address");
            }
            causes.at_most(&list, one.addresses.len(), ADDRESSES_MAX);
            for (path, address) in indexed(&list, Some(&one.addresses)) {
                causes.name(path, Some(address), ipv4_address);
            }
            host_names(
                causes,
                &path,
                one.hostname.as_deref(),
                one.node_name.as_deref(),
            );
        }
        causes.at_most("ports", self.ports.iter().flatten().count(), PORTS_MAX);
        let mut labels = BTreeSet::new();
        for (path, port) in indexed("ports", self.ports.as_ref()) {
            let name = port.name.as_deref().unwrap_or_default();
            port_label(causes, &path, Some(name).filter(|name| !name.is_empty()), 1);
            if !labels.insert(name) {
                causes.duplicate(format!("{path}.name"), name);
            }
            causes.within(format!("{path}.port"), port.port, PORTS);
            protocols(
                causes,
                &path,
                port.protocol.as_deref(),
                port.app_protocol.as_deref(),
            );
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let port = |port: &EndpointPort| port.port.map_or("*".to_owned(), |n| n.to_string());
        let endpoints = self.endpoints.iter().flatten();
        let addresses = endpoints.flat_map(|endpoint| endpoint.addresses.iter().cloned());
        vec![
            self.address_type.as_str().into(),
            abbreviated(self.ports.iter().flatten().map(port), "<unset>").into(),
            abbreviated(addresses, "<unset>").into(),
        ]
    }
}

fn host_names(causes: &mut FieldCauses, path: &str, hostname: Option<&str>, node: Option<&str>) {
    causes.name(format!("{path}.hostname"), hostname, names::dns_label);
    causes.name(format!("{path}.nodeName"), node, names::dns_subdomain);
}
