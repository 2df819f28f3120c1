//! The rules of one Ingress, and the Service port that a backend names.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use kube::ResourceExt;
use manifests::wire::is_builtin_ingress;

use super::path;
use crate::record::ServiceTarget;
use crate::route::{ServiceId, ServicePortId, ServiceProtocol};
use crate::table::RoutingTable;

/// The host of the rules that name none.
pub(crate) const ANY_HOST: &str = "";

/// The host that default backends claim. No rule can name it.
pub(crate) const DEFAULT_HOST: &str = "*";

/// One Ingress of the built-in class.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IngressRecord {
    pub(crate) uid: String,
    pub(crate) created_s: i64,
    /// The hosts of its rules, also of those without paths.
    pub(crate) rule_hosts: BTreeSet<String>,
    pub(crate) paths: Vec<IngressPathRule>,
    pub(crate) default_backend: Option<IngressTarget>,
    /// Each host with the name of its Secret.
    pub(crate) certificates: Vec<(String, String)>,
}

/// One path of one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IngressPathRule {
    pub(crate) host: String,
    /// In normal form. A prefix has no final slash.
    pub(crate) path: String,
    pub(crate) is_exact: bool,
    pub(crate) backend: IngressTarget,
}

/// A backend, in the namespace of its Ingress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IngressTarget {
    NamedPort { service: String, name: String },
    NumberedPort { service: String, number: i32 },
    Resource,
}

/// Why a backend has no Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackendProblem {
    NoService,
    NoPort,
    /// It would let a tenant reach any address from the agent's network.
    ExternalName,
    Resource,
}

impl IngressRecord {
    /// Returns `None` for an Ingress of another class.
    pub(crate) fn new(ingress: &Ingress) -> Option<Self> {
        let spec = ingress.spec.as_ref();
        let spec = spec.filter(|_| is_builtin_ingress(ingress))?;
        let (mut rule_hosts, mut paths) = (BTreeSet::new(), Vec::new());
        for rule in spec.rules.iter().flatten() {
            let host = rule.host.as_deref().unwrap_or(ANY_HOST);
            rule_hosts.insert(host.to_owned());
            for one in rule.http.iter().flat_map(|http| &http.paths) {
                let text = one.path.as_deref().unwrap_or_default();
                let text = path::normalize(text).unwrap_or_else(|| text.to_owned());
                let is_exact = one.path_type == "Exact";
                let prefix = || path::elements(&text).flat_map(|one| ["/", one]).collect();
                paths.push(IngressPathRule {
                    host: host.to_owned(),
                    path: if is_exact { text.clone() } else { prefix() },
                    is_exact,
                    backend: IngressTarget::new(&one.backend),
                });
            }
        }
        let mut certificates = Vec::new();
        for tls in spec.tls.iter().flatten() {
            let hosts = match tls.hosts.as_deref().unwrap_or_default() {
                [] if rule_hosts.is_empty() => vec![DEFAULT_HOST.to_owned()],
                [] => rule_hosts.iter().cloned().collect(),
                hosts => hosts.to_vec(),
            };
            let secret = tls.secret_name.as_ref().filter(|name| !name.is_empty());
            let with_secret = |host| Some((host, secret?.clone()));
            certificates.extend(hosts.into_iter().filter_map(with_secret));
        }
        Some(Self {
            uid: ingress.uid().unwrap_or_default(),
            created_s: ingress
                .creation_timestamp()
                .map_or(0, |at| at.0.as_second()),
            rule_hosts,
            paths,
            default_backend: spec.default_backend.as_ref().map(IngressTarget::new),
            certificates,
        })
    }

    /// Returns every host that it needs.
    pub(crate) fn hosts(&self) -> BTreeSet<&str> {
        let secured = self.certificates.iter().map(|(host, _)| host);
        let named = self.rule_hosts.iter().chain(secured).map(String::as_str);
        let default = self.default_backend.as_ref().map(|_| DEFAULT_HOST);
        named.chain(default).collect()
    }
}

impl IngressPathRule {
    /// `path` is in normal form.
    pub(crate) fn matches(&self, path: &str) -> bool {
        if self.is_exact {
            return self.path == path;
        }
        let mut requested = path::elements(path);
        path::elements(&self.path).all(|element| requested.next() == Some(element))
    }
}

impl IngressTarget {
    fn new(backend: &IngressBackend) -> Self {
        let Some(backend) = &backend.service else {
            return Self::Resource;
        };
        let (service, port) = (backend.name.clone(), backend.port.clone());
        let port = port.unwrap_or_default();
        match port.name.filter(|name| !name.is_empty()) {
            Some(name) => Self::NamedPort { service, name },
            None => Self::NumberedPort {
                service,
                number: port.number.unwrap_or_default(),
            },
        }
    }

    /// Returns the TCP port of the Service.
    ///
    /// # Errors
    /// There is no such port.
    pub(crate) fn resolve(
        &self,
        namespace: &str,
        table: &RoutingTable,
    ) -> Result<ServicePortId, BackendProblem> {
        let (Self::NamedPort { service, .. } | Self::NumberedPort { service, .. }) = self else {
            return Err(BackendProblem::Resource);
        };
        let service = table.service(&ServiceId::new(namespace, service));
        let service = service.ok_or(BackendProblem::NoService)?;
        if matches!(service.record.target, ServiceTarget::ExternalName(_)) {
            return Err(BackendProblem::ExternalName);
        }
        let routes = service.routes.iter();
        let mut routes = routes.filter(|route| route.id.protocol == ServiceProtocol::Tcp);
        let route = routes.find(|route| match self {
            Self::NamedPort { name, .. } => route.name == *name,
            Self::NumberedPort { number, .. } => i32::from(route.id.port) == *number,
            Self::Resource => false,
        });
        Ok(route.ok_or(BackendProblem::NoPort)?.id.clone())
    }
}

impl BackendProblem {
    /// Clients see this text too, so it contains no names.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::NoService => "the Service does not exist",
            Self::NoPort => "the Service has no such TCP port",
            Self::ExternalName => "a Service of type ExternalName cannot be a backend",
            Self::Resource => "only a Service can be a backend",
        }
    }
}
