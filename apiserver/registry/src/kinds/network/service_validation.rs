//! Validation of a Service, before its addresses are assigned.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use stoa_manifests::names;
use stoa_manifests::validate::container::port_name;

use super::service::{HEADLESS, ServiceSpecExt};
use super::{
    IPV4_ONLY, PORTS, cidr, host_local_problem, host_name, ip_address, ipv4_address, port_label,
    protocols,
};
use crate::kinds::FieldCauses;
use crate::kinds::causes::indexed;

const TYPES: [&str; 4] = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];

const TRAFFIC_POLICIES: [&str; 2] = ["Cluster", "Local"];

const DISTRIBUTIONS: [&str; 3] = ["PreferClose", "PreferSameNode", "PreferSameZone"];

const FAMILY_POLICIES: [&str; 3] = ["PreferDualStack", "RequireDualStack", "SingleStack"];

/// The longest session affinity: one day.
const AFFINITY_S_MAX: i64 = 86_400;

pub(super) fn validate(causes: &mut FieldCauses, service: &Service) {
    let Some(spec) = &service.spec else { return };
    causes.one_of("spec.type", spec.type_.as_deref(), &TYPES);
    causes.labels("spec.selector", spec.selector.as_ref());
    if spec.has_cluster_ip() {
        cluster_ip(causes, spec)
    } else {
        external_name(causes, spec)
    }
    ports(causes, spec);
    traffic(causes, spec);
    load_balancer(causes, spec);
    for (path, text) in indexed("spec.externalIPs", spec.external_ips.as_ref()) {
        causes.name(&path, Some(text), ipv4_address);
        if let Some(problem) = text.parse().ok().and_then(host_local_problem) {
            causes.invalid(path, text, problem);
        }
    }
    let status = service.status.as_ref();
    let ingress = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    if ingress.is_some() && !spec.is_load_balancer() {
        const TEXT: &str = "may only be used when `spec.type` is 'LoadBalancer'";
        causes.forbidden("status.loadBalancer.ingress", TEXT);
    }
    for (path, one) in indexed("status.loadBalancer.ingress", ingress) {
        causes.name(format!("{path}.ip"), one.ip.as_deref(), ip_address);
        causes.name(
            format!("{path}.hostname"),
            one.hostname.as_deref(),
            host_name,
        );
        causes.one_of(
            format!("{path}.ipMode"),
            one.ip_mode.as_deref(),
            &["Proxy", "VIP"],
        );
    }
}

fn cluster_ip(causes: &mut FieldCauses, spec: &ServiceSpec) {
    const FIRST: &str = "spec.clusterIPs[0]";
    match spec.cluster_ip.as_deref() {
        Some(HEADLESS) if spec.has_node_ports() => {
            let type_ = spec.type_.as_deref().unwrap_or_default();
            let text = format!("may not be set to 'None' for {type_} services");
            causes.invalid(FIRST, HEADLESS, &text);
        }
        Some(HEADLESS) => {}
        address => causes.name(FIRST, address, ipv4_address),
    }
    let all = spec.cluster_ips.as_deref().unwrap_or_default();
    if all.first() != spec.cluster_ip.as_ref() {
        causes.invalid("spec.clusterIPs", all, "first value must match `clusterIP`");
    }
    causes.unsupported("spec.clusterIPs[1]", all.len() > 1, IPV4_ONLY);
    let is_ipv4 = spec
        .ip_families
        .iter()
        .all(|families| *families == ["IPv4"]);
    causes.unsupported("spec.ipFamilies", !is_ipv4, IPV4_ONLY);
    let policy = spec.ip_family_policy.as_deref();
    causes.one_of("spec.ipFamilyPolicy", policy, &FAMILY_POLICIES);
    let needs_both = policy == Some("RequireDualStack");
    causes.unsupported("spec.ipFamilyPolicy", needs_both, IPV4_ONLY);
}

fn external_name(causes: &mut FieldCauses, spec: &ServiceSpec) {
    for (field, is_set) in [
        ("spec.clusterIPs", spec.cluster_ips.is_some()),
        ("spec.ipFamilies", spec.ip_families.is_some()),
        ("spec.ipFamilyPolicy", spec.ip_family_policy.is_some()),
    ] {
        if is_set {
            causes.forbidden(field, "may not be set for ExternalName services");
        }
    }
    let name = spec.external_name.as_deref().unwrap_or_default();
    let name = name.strip_suffix('.').unwrap_or(name);
    causes.required_name("spec.externalName", name, names::dns_subdomain);
}

fn ports(causes: &mut FieldCauses, spec: &ServiceSpec) {
    let count = spec.ports.as_ref().map_or(0, Vec::len);
    if count == 0 && spec.has_cluster_ip() && spec.cluster_ip.as_deref() != Some(HEADLESS) {
        causes.required("spec.ports", "");
    }
    let mut labels = BTreeSet::new();
    let mut numbers = BTreeSet::new();
    let mut node_ports = BTreeSet::new();
    for (path, port) in indexed("spec.ports", spec.ports.as_ref()) {
        let protocol = port.protocol.as_deref().unwrap_or_default();
        port_label(causes, &path, port.name.as_deref(), count);
        if let Some(name) = port.name.as_deref().filter(|name| !labels.insert(*name)) {
            causes.duplicate(format!("{path}.name"), name);
        }
        causes.within(format!("{path}.port"), Some(port.port), PORTS);
        if !numbers.insert((port.port, protocol)) {
            causes.duplicate(&path, &format!("{}/{protocol}", port.port));
        }
        protocols(causes, &path, Some(protocol), port.app_protocol.as_deref());
        let target = format!("{path}.targetPort");
        match &port.target_port {
            Some(IntOrString::Int(number)) if *number != port.port => {
                causes.within(target, Some(*number), PORTS);
            }
            Some(IntOrString::String(name)) => causes.name(target, Some(name), port_name),
            Some(IntOrString::Int(_)) | None => {}
        }
        let Some(number) = port.node_port else {
            continue;
        };
        let path = format!("{path}.nodePort");
        if !spec.has_node_ports() {
            let type_ = spec.type_.as_deref().unwrap_or_default();
            causes.forbidden(path, &format!("may not be used when `type` is '{type_}'"));
        } else if !node_ports.insert((number, protocol))
            || spec.health_check_node_port == Some(number)
        {
            causes.duplicate(path, &number.to_string());
        }
    }
}

fn traffic(causes: &mut FieldCauses, spec: &ServiceSpec) {
    let affinity = spec.session_affinity.as_deref();
    causes.one_of("spec.sessionAffinity", affinity, &["ClientIP", "None"]);
    let config = spec.session_affinity_config.as_ref();
    causes.within(
        "spec.sessionAffinityConfig.clientIP.timeoutSeconds",
        config.and_then(|config| config.client_ip.as_ref()?.timeout_seconds),
        1..=AFFINITY_S_MAX,
    );
    let internal = spec.internal_traffic_policy.as_deref();
    causes.one_of("spec.internalTrafficPolicy", internal, &TRAFFIC_POLICIES);
    let external = spec.external_traffic_policy.as_deref();
    causes.one_of("spec.externalTrafficPolicy", external, &TRAFFIC_POLICIES);
    if external.is_some() && !spec.is_external() {
        const TEXT: &str = "may only be set for externally-accessible services";
        causes.invalid("spec.externalTrafficPolicy", external, TEXT);
    }
    if spec.health_check_node_port.is_some() && !spec.has_health_check() {
        const TEXT: &str =
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        causes.invalid(
            "spec.healthCheckNodePort",
            spec.health_check_node_port,
            TEXT,
        );
    }
    let distribution = spec.traffic_distribution.as_deref();
    causes.one_of("spec.trafficDistribution", distribution, &DISTRIBUTIONS);
}

fn load_balancer(causes: &mut FieldCauses, spec: &ServiceSpec) {
    const SOURCES: &str = "spec.loadBalancerSourceRanges";
    let class = &spec.load_balancer_class;
    let sources = &spec.load_balancer_source_ranges;
    let allocates = spec.allocate_load_balancer_node_ports;
    for (field, is_set) in [
        (SOURCES, sources.is_some()),
        ("spec.allocateLoadBalancerNodePorts", allocates.is_some()),
        ("spec.loadBalancerClass", class.is_some()),
    ] {
        if is_set && !spec.is_load_balancer() {
            causes.forbidden(field, "may only be used when `type` is 'LoadBalancer'");
        }
    }
    causes.name("spec.loadBalancerClass", class.as_deref(), names::label_key);
    for (path, range) in indexed(SOURCES, sources.as_ref()) {
        causes.name(path, Some(range.trim()), cidr);
    }
}
