//! Ingress and IngressClass.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressClass, IngressClassParametersReference,
    IngressLoadBalancerIngress,
};
use serde_json::Value;
use stoa_manifests::names;
use stoa_manifests::validate::container::port_name;

use super::{PORTS, abbreviated, host_name, ip_address, joined};
use crate::kinds::causes::indexed;
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

/// The name of the IngressClass that the agents serve.
pub const BUILT_IN_CLASS: &str = "stoa";

/// The annotation that named the class of an Ingress before `ingressClassName` existed.
pub(crate) const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The annotation that makes an IngressClass the default, with the value `true`.
pub const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

const PATH_TYPES: [&str; 3] = ["Exact", "ImplementationSpecific", "Prefix"];

const CONTROLLER_BYTES_MAX: usize = 250;

impl KindStrategy for Ingress {
    fn set_defaults(&mut self) {
        self.spec.get_or_insert_default();
        let status = self.status.get_or_insert_default();
        status.load_balancer.get_or_insert_default();
    }

    fn prepare_create(&mut self, causes: &mut FieldCauses) {
        let class = self
            .spec
            .as_ref()
            .and_then(|spec| spec.ingress_class_name.as_ref());
        let annotations = self.metadata.annotations.as_ref();
        let annotated = annotations.and_then(|all| all.get(CLASS_ANNOTATION));
        if class
            .zip(annotated)
            .is_some_and(|(one, other)| one != other)
        {
            const TEXT: &str = "must match `ingressClassName` when both are specified";
            causes.invalid(format!("annotations.{CLASS_ANNOTATION}"), annotated, TEXT);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else { return };
        let class = spec.ingress_class_name.as_deref();
        causes.name("spec.ingressClassName", class, names::dns_subdomain);
        match &spec.default_backend {
            Some(default) => backend(causes, "spec.defaultBackend", default),
            None if spec.rules.is_some() => {}
            None => {
                const TEXT: &str = "either `defaultBackend` or `rules` must be specified";
                causes.invalid("spec", &spec.rules, TEXT);
            }
        }
        for (path, rule) in indexed("spec.rules", spec.rules.as_ref()) {
            causes.name(format!("{path}.host"), rule.host.as_deref(), host_pattern);
            let Some(http) = &rule.http else { continue };
            let list = format!("{path}.http.paths");
            if http.paths.is_empty() {
                causes.required(&list, "");
            }
            for (path, one) in indexed(&list, Some(&http.paths)) {
                http_path(causes, &path, one);
            }
        }
        for (path, tls) in indexed("spec.tls", spec.tls.as_ref()) {
            for (path, host) in indexed(&format!("{path}.hosts"), tls.hosts.as_ref()) {
                causes.name(path, Some(host), host_pattern);
            }
            let secret = tls.secret_name.as_deref();
            causes.name(format!("{path}.secretName"), secret, names::dns_subdomain);
        }
        for (path, one) in indexed("status.loadBalancer.ingress", published(self)) {
            causes.name(format!("{path}.ip"), one.ip.as_deref(), ip_address);
            causes.name(
                format!("{path}.hostname"),
                one.hostname.as_deref(),
                host_name,
            );
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let spec = self.spec.clone().unwrap_or_default();
        let hosts = spec
            .rules
            .into_iter()
            .flatten()
            .filter_map(|rule| rule.host);
        let addresses = published(self).into_iter().flatten();
        let addresses = addresses.filter_map(|one| one.ip.clone().or(one.hostname.clone()));
        let cells = [
            joined(spec.ingress_class_name.into_iter(), "<none>"),
            abbreviated(hosts, "*"),
            joined(addresses.collect::<BTreeSet<_>>().into_iter(), ""),
            if spec.tls.is_some() { "80, 443" } else { "80" }.to_owned(),
        ];
        cells.map(Value::from).into()
    }
}

fn published(ingress: &Ingress) -> Option<&Vec<IngressLoadBalancerIngress>> {
    ingress
        .status
        .as_ref()?
        .load_balancer
        .as_ref()?
        .ingress
        .as_ref()
}

/// Checks a host name whose first label may be `*`.
fn host_pattern(text: &str) -> Option<String> {
    host_name(text.strip_prefix("*.").unwrap_or(text))
}

fn http_path(causes: &mut FieldCauses, path: &str, rule: &HTTPIngressPath) {
    let field = format!("{path}.path");
    let text = rule.path.as_deref().unwrap_or_default();
    match rule.path_type.as_str() {
        "" => causes.required(format!("{path}.pathType"), "pathType must be specified"),
        other => causes.one_of(format!("{path}.pathType"), Some(other), &PATH_TYPES),
    }
    let is_standard = matches!(rule.path_type.as_str(), "Exact" | "Prefix");
    if !text.starts_with('/') && (is_standard || !text.is_empty()) {
        causes.invalid(&field, text, "must be an absolute path");
    }
    for part in ["//", "/./", "/../", "%2f", "%2F"] {
        if is_standard && text.contains(part) {
            causes.invalid(&field, text, &format!("must not contain '{part}'"));
        }
    }
    for end in ["/..", "/."] {
        if is_standard && text.ends_with(end) {
            causes.invalid(&field, text, &format!("cannot end with '{end}'"));
        }
    }
    backend(causes, &format!("{path}.backend"), &rule.backend);
}

fn backend(causes: &mut FieldCauses, path: &str, backend: &IngressBackend) {
    let service = match (&backend.service, &backend.resource) {
        (Some(service), None) => service,
        (None, Some(other)) => {
            let path = format!("{path}.resource");
            return reference(
                causes,
                &path,
                other.api_group.as_deref(),
                &other.kind,
                &other.name,
            );
        }
        (Some(_), Some(_)) => {
            return causes.invalid(path, "", "cannot set both resource and service backends");
        }
        (None, None) => return causes.invalid(path, "", "resource or service backend is required"),
    };
    causes.required_name(
        format!("{path}.service.name"),
        &service.name,
        names::dns_label,
    );
    let port = service.port.clone().unwrap_or_default();
    match (
        port.name.as_deref(),
        port.number.filter(|number| *number != 0),
    ) {
        (Some(_), Some(_)) => causes.invalid(path, "", "cannot set both port name & port number"),
        (None, None) => causes.required(path, "port name or number is required"),
        (name, number) => {
            causes.name(format!("{path}.service.port.name"), name, port_name);
            causes.within(format!("{path}.service.port.number"), number, PORTS);
        }
    }
}

fn reference(causes: &mut FieldCauses, path: &str, group: Option<&str>, kind: &str, name: &str) {
    causes.name(format!("{path}.apiGroup"), group, names::dns_subdomain);
    causes.required_name(format!("{path}.kind"), kind, names::path_segment);
    causes.required_name(format!("{path}.name"), name, names::path_segment);
}

impl KindStrategy for IngressClass {
    fn set_defaults(&mut self) {
        if let Some(parameters) = &mut self.spec.get_or_insert_default().parameters {
            default_to(&mut parameters.scope, "Cluster");
        }
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.immutable("spec.controller", &controller(self), &controller(old));
    }

    fn validate(&self, causes: &mut FieldCauses) {
        const PATH: &str = "spec.parameters";
        causes.required_name("spec.controller", controller(self), controller_name);
        let Some(own) = parameters(self) else { return };
        let is_built_in = controller(self) == stoa_manifests::wire::BUILTIN_INGRESS_CONTROLLER;
        let is_own_kind = own.api_group.as_deref() == Some(stoa_manifests::kinds::GROUP)
            && own.kind == "IngressParameters"
            && own.namespace.is_none();
        causes.unsupported(
            PATH,
            is_built_in && !is_own_kind,
            "its Ingress controller takes only the kind IngressParameters of the apiGroup stoa.dev, \
             without a namespace",
        );
        reference(causes, PATH, own.api_group.as_deref(), &own.kind, &own.name);
        let scope = own.scope.as_deref();
        let field = format!("{PATH}.namespace");
        causes.one_of(format!("{PATH}.scope"), scope, &["Cluster", "Namespace"]);
        if scope == Some("Namespace") {
            let namespace = own.namespace.as_deref().unwrap_or_default();
            causes.required_name(field, namespace, names::dns_label);
        } else if own.namespace.is_some() {
            causes.forbidden(field, "`parameters.scope` is set to 'Cluster'");
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let shown = parameters(self).map(|own| match &own.api_group {
            Some(group) => format!("{}.{group}/{}", own.kind, own.name),
            None => format!("{}/{}", own.kind, own.name),
        });
        vec![
            controller(self).into(),
            joined(shown.into_iter(), "<none>").into(),
        ]
    }
}

fn controller(class: &IngressClass) -> &str {
    let own = class
        .spec
        .as_ref()
        .and_then(|spec| spec.controller.as_deref());
    own.unwrap_or_default()
}

fn parameters(class: &IngressClass) -> Option<&IngressClassParametersReference> {
    class.spec.as_ref()?.parameters.as_ref()
}

fn controller_name(text: &str) -> Option<String> {
    let is_path = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    match text.split_once('/') {
        _ if text.len() > CONTROLLER_BYTES_MAX => {
            Some(format!("may not be more than {CONTROLLER_BYTES_MAX} bytes"))
        }
        Some((domain, path)) if !path.is_empty() && path.bytes().all(is_path) => {
            names::dns_subdomain(domain)
        }
        _ => Some("must be a domain-prefixed path (such as \"acme.io/foo\")".to_owned()),
    }
}
