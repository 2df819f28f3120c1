//! The network kinds, and the checks of addresses and ports that they share.

pub mod service;

mod service_validation;

pub mod endpoints;

pub mod ingress;

mod policy;

mod allocations;

#[cfg(test)]
mod tests;

pub mod claims;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{IPAddress, Ingress};
use stoa_manifests::names;

use self::claims::shared_names;
use super::FieldCauses;
use crate::kinds::{ResourceStrategy, typed};

pub(super) const SERVICE: ResourceStrategy = ResourceStrategy {
    name_rule: names::dns_label,
    prepare_subresource: |change, object| {
        service::fill_condition_times(object.json_mut());
        typed::prepare::<Service>(change, object)
    },
    on_store: |staged, key, service, now| {
        claims::record(staged, key, service, now);
        shared_names::record(staged, key, service);
    },
    on_remove: |staged, key| {
        claims::release(staged, key, &BTreeSet::new());
        shared_names::release(staged, key);
    },
    ..ResourceStrategy::typed::<Service>()
};

// A webhook is reached through these, so they cannot depend on one.
pub(super) const ENDPOINTS: ResourceStrategy = ResourceStrategy {
    is_operational: true,
    ..ResourceStrategy::typed::<Endpoints>()
};

pub(super) const ENDPOINT_SLICE: ResourceStrategy = ResourceStrategy {
    is_operational: true,
    ..ResourceStrategy::typed::<EndpointSlice>()
};

pub(super) const INGRESS: ResourceStrategy = ResourceStrategy {
    on_store: |staged, key, ingress, _| shared_names::record(staged, key, ingress),
    on_remove: shared_names::release,
    ..ResourceStrategy::typed::<Ingress>()
};

pub(super) const IP_ADDRESS: ResourceStrategy = ResourceStrategy {
    name_rule: names::path_segment,
    // Without the object, a second Service could get the address.
    deletion_problem: |staged, write, _| {
        claims::is_in_use(staged, &write.key())?
            .then_some("a Service has this address; delete the Service instead")
    },
    ..ResourceStrategy::typed::<IPAddress>()
};

const PORTS: RangeInclusive<i64> = 1..=65_535;

const PROTOCOLS: [&str; 3] = ["SCTP", "TCP", "UDP"];

const IPV4_ONLY: &str = "the cluster network is IPv4 only";

/// A cell names this many items, and counts the others.
const LISTED_MAX: usize = 3;

/// Returns why an address cannot be the target of a Service: every host has it for itself.
pub(crate) fn host_local_problem(address: Ipv4Addr) -> Option<&'static str> {
    match address.octets() {
        [0, ..] => Some("may not be unspecified (0.0.0.0/8)"),
        [127, ..] => Some("may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        [169, 254, ..] => Some("may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        [224, 0, 0, _] => {
            Some("may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)")
        }
        _ => None,
    }
}

fn ip_address(text: &str) -> Option<String> {
    let is_invalid = text.parse::<IpAddr>().is_err();
    is_invalid.then(|| "must be a valid IP address, (e.g. 10.9.8.7)".to_owned())
}

fn ipv4_address(text: &str) -> Option<String> {
    let is_ipv6 = text.contains(':');
    ip_address(text).or_else(|| is_ipv6.then(|| format!("must be an IPv4 address: {IPV4_ONLY}")))
}

/// Returns the address and the prefix length of a range in CIDR notation.
fn parse_cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (address, digits) = text.split_once('/')?;
    let address: IpAddr = address.parse().ok()?;
    let length: u32 = digits.parse().ok()?;
    let length_max = if address.is_ipv4() { 32 } else { 128 };
    (length <= length_max && digits == length.to_string()).then_some((address, length))
}

fn cidr(text: &str) -> Option<String> {
    let is_invalid = parse_cidr(text).is_none();
    is_invalid.then(|| "must be a valid CIDR value, (e.g. 10.9.8.0/24)".to_owned())
}

fn host_name(text: &str) -> Option<String> {
    match text.parse::<IpAddr>() {
        Ok(_) => Some("must be a DNS name, not an IP address".to_owned()),
        Err(_) => names::dns_subdomain(text),
    }
}

/// Checks the fields that the ports of Services and of endpoints share.
fn protocols(
    causes: &mut FieldCauses,
    path: &str,
    protocol: Option<&str>,
    app_protocol: Option<&str>,
) {
    causes.one_of(format!("{path}.protocol"), protocol, &PROTOCOLS);
    causes.name(
        format!("{path}.appProtocol"),
        app_protocol,
        names::label_key,
    );
}

/// Checks the name of one of `count` ports. Only a single port may have none.
fn port_label(causes: &mut FieldCauses, path: &str, name: Option<&str>, count: usize) {
    if name.is_some() || count > 1 {
        let name = name.unwrap_or_default();
        causes.required_name(format!("{path}.name"), name, names::dns_label);
    }
}

/// Joins the items of a cell. Without any, it is `empty`.
fn joined(items: impl Iterator<Item = String>, empty: &str) -> String {
    let text = items.collect::<Vec<_>>().join(",");
    if text.is_empty() {
        empty.to_owned()
    } else {
        text
    }
}

/// Like [`joined`], in the form `a,b,c + 2 more...`.
fn abbreviated(mut items: impl Iterator<Item = String>, empty: &str) -> String {
    let first = joined(items.by_ref().take(LISTED_MAX), empty);
    match items.count() {
        0 => first,
        more => format!("{first} + {more} more..."),
    }
}
