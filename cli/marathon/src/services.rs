//! How clients reach an app: a Service for its ports and for each VIP, and an Ingress for the labels
//! of marathon-lb.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, HTTPIngressRuleValue, Ingress, IngressBackend, IngressRule,
    IngressServiceBackend, IngressSpec, ServiceBackendPort,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};
use stoa_manifests::names;

use crate::field::SourceField;
use crate::ports::{ConvertedPort, PodPorts};
use crate::template::TemplateBuilder;

/// Returns the Services and the Ingress. `labels` are the app's.
pub(crate) fn manifests(
    pod: &TemplateBuilder,
    ports: &PodPorts<'_>,
    labels: &SourceField<'_>,
) -> Vec<Value> {
    let mut services: BTreeMap<String, Vec<ServicePort>> = BTreeMap::new();
    // A VIP goes first: clients depend on its number, so it wins against a service port.
    let vips = ports
        .0
        .iter()
        .flat_map(|port| vips(port).into_iter().map(move |vip| (vip, port)));
    let own = ports
        .0
        .iter()
        .map(|port| ((pod.name.clone(), port.service_port), port));
    for ((service, number), port) in vips.chain(own) {
        add_port(services.entry(service).or_default(), port, number);
    }
    let metadata = |name: &str| ObjectMeta {
        name: Some(name.to_owned()),
        labels: Some(pod.labels.clone()),
        ..ObjectMeta::default()
    };
    let rules = ingress_rules(&pod.name, ports, labels);
    let ingress = (!rules.is_empty()).then(|| {
        let spec = Some(IngressSpec {
            rules: Some(rules),
            ..IngressSpec::default()
        });
        json!(Ingress {
            metadata: metadata(&pod.name),
            spec,
            status: None
        })
    });
    let services = services.into_iter().map(|(name, ports)| {
        let spec = Some(ServiceSpec {
            selector: Some(pod.labels.clone()),
            ports: Some(ports),
            ..ServiceSpec::default()
        });
        json!(Service {
            metadata: metadata(&name),
            spec,
            status: None
        })
    });
    services.chain(ingress).collect()
}

fn add_port(all: &mut Vec<ServicePort>, port: &ConvertedPort<'_>, number: i32) {
    for (index, protocol) in port.request.protocols.iter().enumerate() {
        let name = if all.iter().any(|one| one.name.as_ref() == Some(&port.name)) {
            format!("{}-{}-{number}", port.name, protocol.to_ascii_lowercase())
        } else {
            port.name.clone()
        };
        let protocol = Some((*protocol).to_owned());
        if all
            .iter()
            .any(|one| one.port == number && one.protocol == protocol)
        {
            continue;
        }
        all.push(ServicePort {
            name: Some(name),
            port: number,
            protocol,
            // Only the container's port for the first protocol has the name.
            target_port: Some(match index {
                0 => IntOrString::String(port.name.clone()),
                _ => IntOrString::Int(port.container_port),
            }),
            ..ServicePort::default()
        });
    }
}

/// Returns the Service and the port for each label such as `VIP_0: /shop/web:80`. The Service has the
/// name with which the VIP's host name starts, `shopweb`.
fn vips(port: &ConvertedPort<'_>) -> Vec<(String, i32)> {
    let source = &port.request.source;
    let labels = source.is_object().then(|| source.get("labels").entries());
    let vips = labels.into_iter().flatten().filter_map(|(key, label)| {
        if !key.to_ascii_uppercase().starts_with("VIP") {
            label.warn("has no effect: only the VIP labels of a port are converted");
            return None;
        }
        let text = label.required_text()?;
        let parts = text.trim_start_matches("tcp://").rsplit_once(':');
        let parts =
            parts.and_then(|(name, port)| Some((name.replace('/', ""), port.parse::<u16>().ok()?)));
        match parts {
            Some((name, port @ 1..)) if names::dns1035_label(&name).is_none() => {
                Some((name, port.into()))
            }
            _ => label.invalid(format!(
                "{text:?} cannot become a Service; write /NAME:PORT, where NAME has lower-case \
                 letters, digits and '-', and is not an IP address"
            )),
        }
    });
    vips.collect()
}

/// The settings of marathon-lb that do not decide who can reach or read a service.
const LB_TUNING: [&str; 12] = [
    "BACKEND_HTTP_HEALTHCHECK_OPTIONS",
    "BACKEND_TCP_HEALTHCHECK_OPTIONS",
    "BACKEND_STICKY_OPTIONS",
    "BACKEND_WEIGHT",
    "BALANCE",
    "DEPLOYMENT_ALT_PORT",
    "DEPLOYMENT_COLOUR",
    "DEPLOYMENT_GROUP",
    "MODE",
    "PATH",
    "PORT",
    "STICKY",
];

/// Reports a label of marathon-lb other than a VHOST. Any that is not known to be harmless may hold a
/// password, an allowlist or TLS, without which the Ingress would open the service to everybody.
fn report_lb_setting(label: &SourceField<'_>, setting: &str, is_published: bool) {
    let may_protect = match setting {
        "GROUP" => label.text().is_some_and(|group| group == "internal"),
        _ => !LB_TUNING.contains(&setting),
    };
    if is_published && may_protect {
        label.error(
            "may restrict access, but cannot be converted; remove it, run `stoa convert`, and \
             give the Ingress the same protection before you apply it",
        );
    } else if setting != "GROUP" && !(setting == "PATH" && is_published) {
        label.warn("has no effect: of marathon-lb's labels, only VHOST and PATH are converted");
    }
}

/// Converts `HAPROXY_n_VHOST` and `HAPROXY_n_PATH`.
fn ingress_rules(
    service: &str,
    ports: &PodPorts<'_>,
    labels: &SourceField<'_>,
) -> Vec<IngressRule> {
    let labels = BTreeMap::from_iter(labels.entries());
    let mut rules = Vec::new();
    for (key, label) in &labels {
        let Some(rest) = key.strip_prefix("HAPROXY_") else {
            continue;
        };
        let (index, setting) = rest.split_once('_').unwrap_or(("", rest));
        let has_host = labels.contains_key(format!("HAPROXY_{index}_VHOST").as_str());
        if setting != "VHOST" {
            // A label without an index is for all ports.
            let is_published =
                has_host || (index.is_empty() && labels.keys().any(|key| key.ends_with("_VHOST")));
            report_lb_setting(label, setting, is_published);
            continue;
        }
        let Some(port) = index
            .parse()
            .ok()
            .and_then(|index: usize| ports.0.get(index))
        else {
            label.error(format!("there is no port with the index {index}"));
            continue;
        };
        let paths = labels.get(format!("HAPROXY_{index}_PATH").as_str());
        let paths = paths.and_then(SourceField::text).unwrap_or("/".to_owned());
        // `-i` is an option of HAProxy's.
        let paths = paths
            .split_whitespace()
            .filter(|word| word.starts_with('/'));
        let paths: Vec<_> = paths
            .map(|path| ingress_path(service, port, path))
            .collect();
        let hosts = label.text().unwrap_or_default().to_ascii_lowercase();
        for host in hosts.split([',', ' ']).filter(|host| !host.is_empty()) {
            if names::dns_subdomain(host).is_some() || host.parse::<std::net::IpAddr>().is_ok() {
                label.error(format!("{host:?} is not a host name"));
            }
            rules.push(IngressRule {
                host: Some(host.to_owned()),
                http: Some(HTTPIngressRuleValue {
                    paths: paths.clone(),
                }),
            });
        }
    }
    rules
}

fn ingress_path(service: &str, port: &ConvertedPort<'_>, path: &str) -> HTTPIngressPath {
    let service = Some(IngressServiceBackend {
        name: service.to_owned(),
        port: Some(ServiceBackendPort {
            name: Some(port.name.clone()),
            number: None,
        }),
    });
    HTTPIngressPath {
        backend: IngressBackend {
            service,
            resource: None,
        },
        path: Some(path.to_owned()),
        path_type: "Prefix".to_owned(),
    }
}
