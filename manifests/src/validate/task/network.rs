//! A task's network mode, and the rules that its ports have beyond those of a Pod's.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::kinds::{Network, TaskDnsPolicy, TaskSpec};
use crate::names;
use crate::validate::causes::{FieldCauses, indexed};
use crate::validate::container::ListedContainer;
use crate::validate::probes::probes;

/// The built-in network modes. Any other value names a CNI configuration.
const NETWORK_MODES: [&str; 3] = ["Host", "None", "Bridge"];

pub(super) fn is_on_host(task: &TaskSpec) -> bool {
    let network = task.network.as_ref();
    network.is_none_or(|network| matches!(&*network.mode, "" | "Host"))
}

/// A port's name becomes a variable of every container, and the allocator assigns a host port on
/// all addresses. So both are unique in the whole task.
pub(super) fn validate(
    causes: &mut FieldCauses,
    path: &str,
    task: &TaskSpec,
    containers: &[ListedContainer<'_>],
) {
    if let Some(network) = &task.network {
        causes.below(path, |causes| settings(causes, network));
    }
    let mut names = BTreeSet::new();
    let mut taken = BTreeSet::new();
    for (_, path, container) in containers {
        probed_ports(causes, path, container, task);
        for (path, port) in indexed(&format!("{path}.ports"), container.ports.as_ref()) {
            if let Some(name) = port.name.as_deref().filter(|name| !names.insert(*name)) {
                causes.duplicate(format!("{path}.name"), name);
            }
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            causes.one_of(format!("{path}.protocol"), Some(protocol), &["TCP", "UDP"]);
            if let Some(ip) = port
                .host_ip
                .as_ref()
                .filter(|ip| ip.parse::<IpAddr>().is_err())
            {
                causes.invalid(format!("{path}.hostIP"), ip, "is not an IP address");
            }
            let (field, number) = match port.host_port {
                Some(number) => ("hostPort", number),
                None if is_on_host(task) => ("containerPort", port.container_port),
                None => continue,
            };
            if number != 0 && !taken.insert((number, protocol)) {
                let reason = "another port of this task uses the same host port";
                causes.invalid(format!("{path}.{field}"), number, reason);
            }
        }
    }
}

fn settings(causes: &mut FieldCauses, network: &Network) {
    let mode = network.mode.as_str();
    if network.dns_policy == Some(TaskDnsPolicy::ClusterFirst) && mode != "Bridge" {
        let reason = "ClusterFirst needs network: {mode: Bridge}";
        causes.invalid("network.dnsPolicy", network.dns_policy, reason);
    }
    let is_misspelled = |known: &&str| known.eq_ignore_ascii_case(mode) && *known != mode;
    if let Some(known) = NETWORK_MODES.into_iter().find(is_misspelled) {
        causes.invalid("network.mode", mode, &format!("must be spelled {known}"));
    }
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if !mode.bytes().all(plain) || mode.starts_with('.') {
        let reason = "must be Host, None, Bridge, or the name of a CNI configuration on the agent";
        causes.invalid("network.mode", mode, reason);
    }
    causes.name(
        "network.hostname",
        network.hostname.as_deref(),
        |name| match name.len() {
            ..=63 => names::dns_subdomain(name),
            _ => names::dns_label(name),
        },
    );
}

fn probed_ports(causes: &mut FieldCauses, path: &str, container: &Container, task: &TaskSpec) {
    let ports = container.ports.iter().flatten().chain(&task.ports);
    for (field, probe) in probes(container) {
        let Some(probe) = probe else { continue };
        let http = probe.http_get.as_ref().map(|it| ("httpGet", &it.port));
        let tcp = probe.tcp_socket.as_ref().map(|it| ("tcpSocket", &it.port));
        if let Some((handler, IntOrString::String(name))) = http.or(tcp)
            && ports.clone().all(|port| port.name.as_ref() != Some(name))
        {
            let path = format!("{path}.{field}.{handler}.port");
            causes.invalid(path, name, "does not match the name of any port");
        }
    }
}
