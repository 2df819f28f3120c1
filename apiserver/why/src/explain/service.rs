//! Decides why traffic does not get through a Service or an Ingress: a selector that matches
//! nothing, a port that no Pod or backend has, or a host that another Ingress closes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ContainerPort, Pod, Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressServiceBackend};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use stoa_manifests::ingress::{AnnotationProblem, BackendProtocol, IngressSettings, ProblemEffect};
use stoa_manifests::wire::{DEFAULT_HOST, ingress_hosts};

use super::first_names;
use crate::finding::{Finding, ObjectName, Phrase, Reason, finding, phrase};

/// The label of an EndpointSlice that names its Service.
pub(crate) const NAME_LABEL: &str = "kubernetes.io/service-name";

/// Returns the number of ready endpoints. One endpoint can be in several slices.
pub(crate) fn ready_endpoints(slices: &[EndpointSlice]) -> usize {
    let all = slices.iter().flat_map(|slice| {
        let endpoints = slice.endpoints.iter().flatten();
        endpoints
            .filter(|endpoint| endpoint.conditions.as_ref().and_then(|c| c.ready) != Some(false))
    });
    // Pods on the host's network share an address.
    let distinct = all.map(|endpoint| {
        let name = endpoint.target_ref.as_ref().and_then(|to| to.name.as_ref());
        (&endpoint.addresses, name)
    });
    distinct.collect::<BTreeSet<_>>().len()
}

/// Returns the reason if the selector is missing or finds nothing, or a port has no target in any endpoint.
pub(crate) fn endpoint_problem(
    service: &Service,
    slices: &[EndpointSlice],
) -> Option<&'static str> {
    let spec = service
        .spec
        .as_ref()
        .filter(|spec| spec.external_name.is_none())?;
    if spec.selector.as_ref().is_none_or(BTreeMap::is_empty) {
        // The agents and the servers serve these two themselves.
        let is_built_in = matches!(
            (
                service.metadata.namespace.as_deref(),
                service.metadata.name.as_deref()
            ),
            (Some("default"), Some("kubernetes")) | (Some("kube-system"), Some("kube-dns"))
        );
        let has_ports = spec.ports.iter().flatten().next().is_some();
        return (slices.is_empty() && has_ports && !is_built_in).then_some("NoSelector");
    }

    let used = slices
        .iter()
        .filter(|slice| slice.endpoints.iter().flatten().next().is_some());
    if used.clone().next().is_none() {
        return Some("NoEndpoints");
    }

    let targets = used.flat_map(|slice| slice.ports.iter().flatten());
    let names: BTreeSet<_> = targets
        .map(|port| port.name.as_deref().unwrap_or_default())
        .collect();
    let mut ports = spec.ports.iter().flatten();
    ports
        .any(|port| !names.contains(port.name.as_deref().unwrap_or_default()))
        .then_some("TargetPortMissing")
}

/// Returns a finding for each port that has an error in the status of the Service's load balancer.
pub(crate) fn port_errors(service: &Service) -> Vec<Finding> {
    let status = service.status.as_ref();
    let entries = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let mut addresses = BTreeMap::<_, Vec<String>>::new();
    for entry in entries.into_iter().flatten() {
        let address = entry.ip.as_ref().or(entry.hostname.as_ref());
        for port in entry.ports.iter().flatten() {
            if let Some(error) = &port.error {
                let key = (format!("{}/{}", port.port, port.protocol), error.clone());
                addresses.entry(key).or_default().extend(address.cloned());
            }
        }
    }

    let findings = addresses.into_iter().map(|((port, error), addresses)| {
        finding!(
            Outage,
            "its load balancer does not serve port {port} at {addresses}: {error}; free the port \
             there, or choose another",
            port,
            addresses = first_names(&addresses),
            error
        )
    });
    findings.collect()
}

/// Returns a finding such as `service/web at 10.96.0.5:80 has 3 ready endpoints`.
pub fn headline(service: &Service, ready: usize) -> Finding {
    let name = service.metadata.name.as_deref().unwrap_or_default();
    let spec = service.spec.clone().unwrap_or_default();
    if let Some(alias) = &spec.external_name {
        return finding!(
            State,
            "{subject} is an alias in DNS for {alias}",
            subject = ObjectName::new("service", name),
            alias
        );
    }

    let ports: Vec<_> = spec
        .ports
        .iter()
        .flatten()
        .map(|port| port.port.to_string())
        .collect();
    let address = match spec.cluster_ip.as_deref() {
        Some("None") => phrase!("is headless, and"),
        Some(ip) => phrase!("at {ip}:{ports}", ip, ports = ports.join(",")),
        None => phrase!("has no cluster IP yet, and"),
    };
    let has_address = spec.cluster_ip.is_some_and(|ip| ip != "None");
    let reason = if has_address {
        Reason::Address
    } else {
        Reason::State
    };
    let endpoints = Phrase::count(ready, "ready endpoint");
    Finding::new(
        reason,
        phrase!(
            "{subject} {address} has {endpoints}",
            subject = ObjectName::new("service", name),
            address,
            endpoints
        ),
    )
}

/// Returns true if the labels have every pair of the selector.
pub fn selects(
    selector: &BTreeMap<String, String>,
    labels: Option<&BTreeMap<String, String>>,
) -> bool {
    let label = |key: &String| labels?.get(key);
    let mut pairs = selector.iter();
    pairs.all(|(key, value)| label(key) == Some(value))
}

/// Formats labels as `a=b,c=d`.
pub fn format_labels<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let pairs: Vec<_> = pairs
        .into_iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    pairs.join(",")
}

/// Names the Pod whose labels are nearest to a selector that matches none, and the difference.
pub(crate) fn nearest_labels(selector: &BTreeMap<String, String>, pods: &[ObjectMeta]) -> Finding {
    let labelled = pods
        .iter()
        .filter_map(|pod| Some((pod.name.as_ref()?, pod.labels.as_ref()?)));
    let nearest = labelled.min_by_key(|(_, labels)| Reverse(similarity(selector, labels)));
    let Some((name, labels)) = nearest else {
        return finding!(NearestLabels, "no Pod in the namespace has labels");
    };
    let missing = selector
        .iter()
        .filter(|(key, value)| labels.get(*key) != Some(*value));
    finding!(
        NearestLabels,
        "the nearest is {pod}, which has {labels} and lacks {missing}",
        pod = ObjectName::new("pod", name),
        labels = format_labels(labels),
        missing = format_labels(missing)
    )
}

/// Returns the number of equal pairs, then the length of the beginnings and ends that the values
/// share, which finds a typo.
fn similarity(
    selector: &BTreeMap<String, String>,
    labels: &BTreeMap<String, String>,
) -> (usize, usize) {
    let shared = |a: &str, b: &str| {
        let start = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b);
        let end = a.bytes().rev().zip(b.bytes().rev());
        start.count() + end.take_while(|(a, b)| a == b).count()
    };
    let pairs = selector.iter();
    let equal = pairs.filter(|(key, value)| labels.get(*key) == Some(*value));
    let near = selector.iter().filter_map(|(key, value)| {
        let labels = labels.iter();
        labels
            .map(|(own_key, label_value)| shared(value, label_value) + usize::from(own_key == key))
            .max()
    });
    (equal.count(), near.sum())
}

/// Returns the ports that the Pod's containers declare.
pub(crate) fn container_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let containers = pod.spec.iter().flat_map(|spec| {
        let init = spec.init_containers.iter().flatten();
        spec.containers.iter().chain(init)
    });
    containers.flat_map(|container| container.ports.iter().flatten())
}

/// Reports each target port that the selected Pods do not have. A program may listen on a port that
/// its Pod does not declare, so numbers are compared only if its sockets are not known.
pub(crate) fn port_problems(spec: &ServiceSpec, pods: &[Pod], knows_sockets: bool) -> Vec<Finding> {
    let declared = pods.iter().flat_map(container_ports).map(|port| {
        let name = port.name.as_ref().map(|name| format!(" ({name})"));
        format!("{}{}", port.container_port, name.unwrap_or_default())
    });
    let declared: Vec<_> = declared.collect::<BTreeSet<_>>().into_iter().collect();
    let have = if declared.is_empty() {
        phrase!("they declare no ports")
    } else {
        phrase!("they declare {declared}", declared = declared.join(", "))
    };
    let problems = spec.ports.iter().flatten().filter_map(|port| {
        let service_port = port.port;
        let lacking = |is_it: &dyn Fn(&ContainerPort) -> bool| {
            let pods = pods.iter();
            pods.filter(|pod| !container_ports(pod).any(is_it)).count()
        };
        match port
            .target_port
            .clone()
            .unwrap_or(IntOrString::Int(service_port))
        {
            IntOrString::String(name) => {
                let protocol = port.protocol.as_deref().unwrap_or("TCP");
                let unnamed = lacking(&|port| port.name.as_ref() == Some(&name));
                let lacking = lacking(&|port| {
                    port.name.as_ref() == Some(&name)
                        && port.protocol.as_deref().unwrap_or("TCP") == protocol
                });
                if unnamed < lacking {
                    return Some(finding!(
                        TargetPortMissing,
                        "port {service_port} is {protocol}, but the Pods declare its targetPort \
                         {name} with another protocol",
                        service_port,
                        protocol,
                        name
                    ));
                }
                (lacking > 0).then(|| {
                    let pods = Phrase::count(lacking, "selected Pod");
                    finding!(
                        TargetPortMissing,
                        "port {service_port} has the targetPort {name}, which is missing in \
                         {pods}; {have}",
                        service_port,
                        name,
                        pods,
                        have
                    )
                })
            }
            IntOrString::Int(_) if knows_sockets => None,
            IntOrString::Int(number) => {
                let lacking = lacking(&|port| port.container_port == number);
                (lacking == pods.len() && !declared.is_empty()).then(|| {
                    finding!(
                        TargetPortMissing,
                        "port {service_port} has the targetPort {number}, which no selected Pod \
                         declares; {have}",
                        service_port,
                        number,
                        have
                    )
                })
            }
        }
    });
    problems.collect()
}

/// Formats `service/web has no port 8080, only 80`.
pub(crate) fn missing_port(service: &Service, port: &str) -> Finding {
    let name = service.metadata.name.as_deref().unwrap_or_default();
    let all = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten())
        .map(|port| match &port.name {
            Some(name) => format!("{} ({name})", port.port),
            None => port.port.to_string(),
        });
    finding!(
        ServicePortMissing,
        "{subject} has no port {port}, only {ports}",
        subject = ObjectName::new("service", name),
        port,
        ports = first_names(&Vec::from_iter(all))
    )
}

/// Returns the backends of an Ingress that are Services.
pub(crate) fn backends(ingress: &Ingress) -> Vec<&IngressServiceBackend> {
    let rules = ingress
        .spec
        .iter()
        .flat_map(|spec| spec.rules.iter().flatten());
    let paths = rules.flat_map(|rule| rule.http.iter().flat_map(|http| &http.paths));
    let default = ingress.spec.iter().flat_map(|spec| &spec.default_backend);
    let all = paths.map(|path| &path.backend).chain(default);
    all.filter_map(|backend| backend.service.as_ref()).collect()
}

/// Returns the port of the Service that a backend names.
pub(crate) fn backend_port<'a>(
    backend: &IngressServiceBackend,
    service: &'a Service,
) -> Option<&'a ServicePort> {
    let wanted = backend.port.as_ref()?;
    let mut ports = service.spec.as_ref()?.ports.as_ref()?.iter();
    ports.find(|port| {
        Some(port.port) == wanted.number || (port.name.is_some() && port.name == wanted.name)
    })
}

/// Returns the reason and the text if a backend's port is missing, or cannot be used by the built-in
/// Ingress, which speaks plain HTTP.
pub(crate) fn backend_problem(
    ingress: &Ingress,
    backend: &IngressServiceBackend,
    service: &Service,
) -> Option<(&'static str, Finding)> {
    let wanted = backend.port.as_ref()?;
    let spec = service.spec.as_ref()?;
    // The Ingress connects to any number of an external name.
    if spec.ports.is_none() || spec.external_name.is_some() && wanted.number.is_some() {
        return None;
    }
    let found = backend_port(backend, service);
    let name = &backend.name;
    let port = wanted
        .number
        .map(|number| number.to_string())
        .or(wanted.name.clone())?;
    let Some(found) = found else {
        return Some(("BackendMissing", missing_port(service, &port)));
    };

    let described = found.app_protocol.as_ref().or(found.name.as_ref());
    let mut words = described.iter().flat_map(|text| text.split('-'));
    let is_tls = words.any(|word| matches!(word, "https" | "tls" | "ssl"))
        || (described.is_none() && found.port == 443);
    let by_port = found
        .app_protocol
        .as_deref()
        .map(BackendProtocol::of_app_protocol);
    let settings = IngressSettings::new(ingress);
    let protocol = settings.protocol.or(by_port).unwrap_or_default();
    let sends_tls = protocol.is_tls || settings.is_passthrough;
    (is_tls && !sends_tls && stoa_manifests::wire::is_builtin_ingress(ingress)).then(|| {
        let text = finding!(
            BackendUsesTls,
            "port {port} of {service} appears to use TLS, but the Ingress sends plain HTTP; set \
             its appProtocol to https, or to http if it uses none",
            port,
            service = ObjectName::new("service", name)
        );
        ("BackendUsesTls", text)
    })
}

/// Returns the annotations that the built-in Ingress does not honour, the gravest first.
pub(crate) fn annotation_problems(ingress: &Ingress) -> Vec<AnnotationProblem> {
    let settings =
        stoa_manifests::wire::is_builtin_ingress(ingress).then(|| IngressSettings::new(ingress));
    let mut problems = settings.unwrap_or_default().problems;
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.effect));
    problems
}

/// Returns a finding if the agents refuse an Ingress's passthrough because of another Ingress.
pub(crate) fn refused_passthrough(ingress: &Ingress, all: &[Ingress]) -> Option<Finding> {
    let settings =
        Some(IngressSettings::new(ingress)).filter(|settings| settings.is_passthrough)?;
    let hosts = ingress_hosts(ingress);
    let mut others = all.iter().filter(|other| {
        other.metadata.namespace == ingress.metadata.namespace
            && other.metadata.name != ingress.metadata.name
    });
    others.find_map(|other| {
        let host = ingress_hosts(other)
            .into_iter()
            .find(|host| *host != DEFAULT_HOST && hosts.contains(host))?;
        let name = other.metadata.name.as_deref()?;
        IngressSettings::new(other)
            .is_bypassed_by(&settings)
            .then(|| {
                finding!(
                    IngressClosed,
                    "the host {host} is not passed through, because that would bypass the access \
                     rules of {ingress}; use another host",
                    host,
                    ingress = ObjectName::new("ingress", name)
                )
            })
    })
}

/// The name of an Ingress that closes a host, by namespace and host.
pub(crate) type HostClosers<'a> = BTreeMap<(Option<&'a str>, &'a str), &'a str>;

pub(crate) fn host_closers(all: &[Ingress]) -> HostClosers<'_> {
    let closes = |ingress: &&Ingress| {
        annotation_problems(ingress)
            .iter()
            .any(|problem| problem.effect == ProblemEffect::HostsClosed)
    };
    let hosts = all.iter().filter(closes).flat_map(|ingress| {
        let namespace = ingress.metadata.namespace.as_deref();
        let name = ingress.metadata.name.as_deref();
        ingress_hosts(ingress)
            .into_iter()
            .map(move |host| ((namespace, host), name.unwrap_or_default()))
    });
    hosts.collect()
}

/// Returns a finding for each host of an Ingress that another one closes.
pub(crate) fn closed_hosts(ingress: &Ingress, closers: &HostClosers<'_>) -> Vec<Finding> {
    let line = |host| {
        let name = *closers.get(&(ingress.metadata.namespace.as_deref(), host))?;
        (ingress.metadata.name.as_deref() != Some(name)).then(|| {
            finding!(
                IngressClosed,
                "the host {host} returns 503, because {ingress} has an access rule for all of it \
                 that is not enforced",
                host,
                ingress = ObjectName::new("ingress", name)
            )
        })
    };
    ingress_hosts(ingress)
        .into_iter()
        .filter_map(line)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::text_of;
    use crate::workload::fixtures::{read, rows};

    #[test]
    fn the_nearest_labels_show_the_typo() {
        let pods: Vec<ObjectMeta> = read(
            "[{name: a, labels: {app: db}}, {name: b, labels: {app: web, tier: front}}, {name: c}]",
        );
        let table = "
            {app: wbb} | pod/b, which has app=web,tier=front and lacks app=wbb
            {name: web} | pod/b, which has app=web,tier=front and lacks name=web
            {app: db, tier: back} | pod/a, which has app=db and lacks tier=back";
        for [selector, expected] in rows(table) {
            let line = nearest_labels(&read(selector), &pods);
            assert_eq!(line.text(), format!("the nearest is {expected}"));
        }
    }

    #[test]
    fn target_ports_are_compared_with_the_declared_ones() {
        let table = "
            http | {name: http, containerPort: 8080} |
            8080 | {name: http, containerPort: 8080} |
            8080 | |
            web | {name: http, containerPort: 8080} | port 80 has the targetPort web, which is missing in 1 selected Pod; they declare 8080 (http)
            web | {name: web, containerPort: 53, protocol: UDP} | port 80 is TCP, but the Pods declare its targetPort web with another protocol
            80 | {containerPort: 8080} | port 80 has the targetPort 80, which no selected Pod declares; they declare 8080";
        for [target, port, expected] in rows(table) {
            let spec = read(&format!("ports: [{{port: 80, targetPort: {target}}}]"));
            let pod = read(&format!("spec: {{containers: [{{ports: [{port}]}}]}}"));
            assert_eq!(text_of(port_problems(&spec, &[pod], false)), expected);
        }
    }

    #[test]
    fn a_backend_needs_a_port_for_plain_http() {
        let table = "
            stoa | {port: 80} | BackendMissing
            stoa | {port: 443} | BackendUsesTls
            stoa | {port: 443, name: proxy-tls} | BackendUsesTls
            stoa | {port: 443, name: https, appProtocol: http} |
            stoa | {port: 443, appProtocol: https} |
            nginx | {port: 443} |";
        for [class, port, wanted] in rows(table) {
            let backend = "{service: {name: web, port: {number: 443}}}";
            let ingress = read(&format!(
                "spec: {{ingressClassName: {class}, defaultBackend: {backend}}}"
            ));
            let found = backend_problem(
                &ingress,
                backends(&ingress)[0],
                &read(&format!("spec: {{ports: [{port}]}}")),
            );
            assert_eq!(found.map_or("", |(reason, _)| reason), wanted, "{port}");
        }
    }

    #[test]
    fn the_ingress_that_closes_anothers_host_is_named() {
        let all: Vec<Ingress> = read(
            "
            - {metadata: {name: a, annotations: {nginx.ingress.kubernetes.io/server-snippet: deny}}, spec: {rules: [{host: x}]}}
            - {metadata: {name: b, annotations: {nginx.ingress.kubernetes.io/ssl-passthrough: 'true'}}, spec: {rules: [{host: x}, {host: z}]}}
            - {metadata: {name: c, namespace: other}, spec: {rules: [{host: x}]}}",
        );
        let lines: Vec<_> = all
            .iter()
            .map(|ingress| closed_hosts(ingress, &host_closers(&all)))
            .collect();
        assert_eq!(Vec::from_iter(lines.iter().map(Vec::len)), [0, 1, 0]);
        assert!(
            lines[1][0]
                .text()
                .starts_with("the host x returns 503, because ingress/a ")
        );
        assert!(
            refused_passthrough(&all[1], &all)
                .unwrap()
                .text()
                .contains("ingress/a;")
        );
        assert_eq!(refused_passthrough(&all[1], &all[1..]), None);
    }

    #[test]
    fn a_service_without_a_selector_needs_endpoints_from_elsewhere() {
        let service = read("spec: {ports: [{port: 80}]}");
        assert_eq!(endpoint_problem(&service, &[]), Some("NoSelector"));
        assert_eq!(
            endpoint_problem(&service, &[read("addressType: IPv4")]),
            None
        );
    }

    #[test]
    fn endpoints_are_counted_once() {
        let slices: Vec<EndpointSlice> = read(
            "
            - endpoints: [{addresses: [x], targetRef: {name: a}}, {addresses: [x], targetRef: {name: b}}]
            - endpoints: [{addresses: [x], targetRef: {name: a}}, {addresses: [z], conditions: {ready: false}}]",
        );
        assert_eq!(ready_endpoints(&slices), 2);
    }
}
