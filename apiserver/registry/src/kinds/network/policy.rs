//! NetworkPolicy.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;
use stoa_manifests::selector::format_selector;
use stoa_manifests::validate::container::port_name;
use stoa_manifests::validate::placement::selector;

use super::{PORTS, PROTOCOLS, cidr, parse_cidr};
use crate::kinds::causes::indexed;
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

const POLICY_TYPES: [&str; 2] = ["Ingress", "Egress"];

impl KindStrategy for NetworkPolicy {
    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        spec.pod_selector.get_or_insert_default();
        let count = if spec.egress.is_some() { 2 } else { 1 };
        let types = POLICY_TYPES.into_iter().take(count).map(String::from);
        spec.policy_types.get_or_insert_with(|| types.collect());
        let ingress = spec
            .ingress
            .iter_mut()
            .flatten()
            .map(|rule| &mut rule.ports);
        let egress = spec.egress.iter_mut().flatten().map(|rule| &mut rule.ports);
        for port in ingress.chain(egress).flatten().flatten() {
            default_to(&mut port.protocol, "TCP");
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else { return };
        selector(causes, "spec.podSelector", spec.pod_selector.as_ref());
        for (path, rule) in indexed("spec.ingress", spec.ingress.as_ref()) {
            ports(causes, &path, rule.ports.as_ref());
            peers(causes, &format!("{path}.from"), rule.from.as_ref());
        }
        for (path, rule) in indexed("spec.egress", spec.egress.as_ref()) {
            ports(causes, &path, rule.ports.as_ref());
            peers(causes, &format!("{path}.to"), rule.to.as_ref());
        }
        let types = spec.policy_types.as_ref();
        if types.is_some_and(|types| types.len() > POLICY_TYPES.len()) {
            causes.invalid(
                "spec.policyTypes",
                types,
                "may not specify more than two policyTypes",
            );
        }
        for (path, type_) in indexed("spec.policyTypes", types) {
            causes.one_of(path, Some(type_), &POLICY_TYPES);
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let own = self
            .spec
            .as_ref()
            .and_then(|spec| spec.pod_selector.clone());
        let text = own
            .as_ref()
            .map(format_selector)
            .filter(|text| !text.is_empty());
        vec![text.as_deref().unwrap_or("<none>").into()]
    }
}

fn ports(causes: &mut FieldCauses, rule: &str, ports: Option<&Vec<NetworkPolicyPort>>) {
    for (path, port) in indexed(&format!("{rule}.ports"), ports) {
        causes.one_of(
            format!("{path}.protocol"),
            port.protocol.as_deref(),
            &PROTOCOLS,
        );
        let first = format!("{path}.port");
        let last = format!("{path}.endPort");
        match &port.port {
            Some(IntOrString::Int(number)) => {
                causes.within(first, Some(*number), PORTS);
                causes.within(last, port.end_port, i64::from(*number)..=*PORTS.end());
                continue;
            }
            Some(IntOrString::String(name)) => causes.required_name(first, name, port_name),
            None => {}
        }
        if port.end_port.is_some() {
            causes.invalid(
                last,
                port.end_port,
                "may only be specified when `port` is a number",
            );
        }
    }
}

fn peers(causes: &mut FieldCauses, list: &str, peers: Option<&Vec<NetworkPolicyPeer>>) {
    for (path, peer) in indexed(list, peers) {
        let pods = peer.pod_selector.as_ref();
        let namespaces = peer.namespace_selector.as_ref();
        selector(causes, &format!("{path}.podSelector"), pods);
        selector(causes, &format!("{path}.namespaceSelector"), namespaces);
        match (&peer.ip_block, pods.or(namespaces)) {
            (Some(block), None) => ip_block(causes, &format!("{path}.ipBlock"), block),
            (Some(_), Some(_)) => {
                causes.forbidden(path, "may not specify both ipBlock and another peer");
            }
            (None, None) => causes.required(path, "must specify a peer"),
            (None, Some(_)) => {}
        }
    }
}

fn ip_block(causes: &mut FieldCauses, path: &str, block: &IPBlock) {
    causes.required_name(format!("{path}.cidr"), &block.cidr, cidr);
    for (path, text) in indexed(&format!("{path}.except"), block.except.as_ref()) {
        causes.name(&path, Some(text), cidr);
        let both = parse_cidr(&block.cidr).zip(parse_cidr(text));
        if both.is_some_and(|(outer, inner)| !is_strict_subset(inner, outer)) {
            causes.invalid(path, text, "must be a strict subset of `cidr`");
        }
    }
}

fn is_strict_subset(inner: (IpAddr, u32), outer: (IpAddr, u32)) -> bool {
    let common_bits = match (inner.0, outer.0) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => return false,
    };
    inner.1 > outer.1 && common_bits >= outer.1
}
