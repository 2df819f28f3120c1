//! The rules of one Ingress, and the Service port that a backend names.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend};
use kube::ResourceExt;
use regex::bytes::Regex;
use stoa_client::recorder::{EventReport, object_reference};
use stoa_manifests::ingress::{
    AccessRules, BackendProtocol, IngressSettings, ProblemEffect, UrlTemplate, path_regex,
};
use stoa_manifests::wire::{
    ANY_HOST, SharedName, hosts_without_secret, ingress_certificates, ingress_class,
    ingress_conflicts, ingress_hosts, is_builtin_ingress,
};

use super::classes::DEFAULT_CLASS;
use super::counters::RequestState;
use super::path;
use crate::record::ServiceTarget;
use crate::route::{ServiceId, ServicePortRoute, ServiceProtocol};
use crate::table::RoutingTable;

/// One Ingress of the built-in class.
#[derive(Debug, PartialEq)]
pub(crate) struct IngressRecord {
    pub(crate) origin: Arc<RuleOrigin>,
    pub(crate) created_s: i64,
    /// The hosts that it claims and does not wait for.
    pub(crate) hosts: BTreeSet<String>,
    /// The hosts that it needs and waits for.
    pub(crate) conflicts: Vec<SharedName>,
    /// The hosts of its rules, also of those without paths.
    pub(crate) rule_hosts: BTreeSet<String>,
    pub(crate) paths: Vec<IngressPathRule>,
    pub(crate) default_backend: Option<Arc<IngressPathRule>>,
    /// Each host with the name of its Secret.
    pub(crate) certificates: Vec<(String, String)>,
    /// The hosts for which it wants the default certificate.
    pub(crate) hosts_without_secret: BTreeSet<String>,
}

/// The Ingress that a rule belongs to.
#[derive(Debug, PartialEq)]
pub(crate) struct RuleOrigin {
    pub(crate) namespace: String,
    pub(crate) name: String,
    uid: String,
    pub(crate) class: String,
    pub(crate) settings: IngressSettings,
    pub(crate) state: RequestState,
}

/// One path of one host.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct IngressPathRule {
    pub(crate) host: String,
    /// As in the Ingress, or `/` if that has none.
    pub(crate) written_path: String,
    /// In normal form, unless it is a regular expression. A prefix has no final slash.
    pub(crate) path: String,
    pub(crate) kind: PathKind,
    pub(crate) backend: IngressTarget,
    pub(crate) origin: Arc<RuleOrigin>,
    /// The rule of a canary for the same path. Only the rules of a host have one.
    pub(crate) canary: Option<Box<IngressPathRule>>,
}

/// How a rule's path is compared with a request's.
#[derive(Clone, Debug)]
pub(crate) enum PathKind {
    Exact,
    Prefix,
    /// The request's path starts with the same characters.
    Start,
    Regex(Regex),
}

/// The rule's path has the text of a regular expression.
impl PartialEq for PathKind {
    fn eq(&self, other: &Self) -> bool {
        discriminant(self) == discriminant(other)
    }
}

/// A backend, in the namespace of its Ingress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IngressTarget {
    NamedPort {
        service: String,
        name: String,
    },
    NumberedPort {
        service: String,
        number: i32,
    },
    Resource,
    /// For the paths that no rule has.
    None,
}

/// Where a Service of the type ExternalName leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExternalBackend {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// What the `appProtocol` of the Service's port says.
    pub(crate) protocol: Option<BackendProtocol>,
}

/// Why a backend has no Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackendProblem {
    NoService,
    NoPort,
    /// It has no endpoints. See [`IngressTarget::external`].
    ExternalName,
    Resource,
}

impl IngressRecord {
    /// Returns `None` for an Ingress of another class.
    pub(crate) fn new(ingress: &Ingress) -> Option<Self> {
        if !is_builtin_ingress(ingress) {
            return None;
        }

        let spec = ingress.spec.as_ref()?;
        let origin = Arc::new(RuleOrigin {
            namespace: ingress.namespace().unwrap_or_default(),
            name: ingress.name_any(),
            uid: ingress.uid().unwrap_or_default(),
            class: ingress_class(ingress).unwrap_or(DEFAULT_CLASS).to_owned(),
            settings: IngressSettings::new(ingress),
            state: RequestState::default(),
        });
        let rule = |host: &str, written: Option<&str>, (path, kind), backend| IngressPathRule {
            written_path: written
                .filter(|it| !it.is_empty())
                .unwrap_or("/")
                .to_owned(),
            host: host.to_owned(),
            path,
            kind,
            backend: IngressTarget::new(backend),
            origin: Arc::clone(&origin),
            canary: None,
        };
        let mut paths = Vec::new();
        for own in spec.rules.iter().flatten() {
            let host = own.host.as_deref().unwrap_or(ANY_HOST);
            let all = own.http.iter().flat_map(|http| &http.paths);
            paths.extend(all.filter_map(|one| {
                Some(rule(
                    host,
                    one.path.as_deref(),
                    compared(one, &origin)?,
                    &one.backend,
                ))
            }));
        }
        let default_backend = spec.default_backend.as_ref();
        let default_backend = default_backend.map(|backend| {
            Arc::new(rule(
                ANY_HOST,
                None,
                (String::new(), PathKind::Prefix),
                backend,
            ))
        });
        let awaited = SharedName::awaited_by(&ingress.metadata);
        let hosts = ingress_hosts(ingress).into_iter().map(str::to_owned);
        let hosts = hosts.filter(|host| !awaited.contains(&SharedName::Host(host.clone())));
        let certificates = ingress_certificates(spec).into_iter();
        Some(Self {
            origin,
            created_s: ingress
                .creation_timestamp()
                .map_or(0, |at| at.0.as_second()),
            hosts: hosts.collect(),
            conflicts: ingress_conflicts(ingress),
            rule_hosts: spec
                .rules
                .iter()
                .flatten()
                .map(|it| it.host.as_deref().unwrap_or(ANY_HOST).to_owned())
                .collect(),
            paths,
            default_backend,
            hosts_without_secret: hosts_without_secret(spec)
                .into_iter()
                .map(str::to_owned)
                .collect(),
            certificates: certificates
                .map(|(host, secret)| (host.to_owned(), secret.to_owned()))
                .collect(),
        })
    }
}

/// Returns `None` for an invalid regular expression.
fn compared(rule: &HTTPIngressPath, origin: &RuleOrigin) -> Option<(String, PathKind)> {
    let text = rule.path.as_deref().unwrap_or_default();
    if origin.settings.is_regex(&rule.path_type) {
        return Some((text.to_owned(), PathKind::Regex(path_regex(text)?)));
    }
    let text = path::normalize(text).unwrap_or_else(|| text.to_owned());
    Some(match &*rule.path_type {
        "Exact" => (text, PathKind::Exact),
        // Its author may expect it to cover what a location of nginx does.
        "ImplementationSpecific" if origin.is_restricted() && !text.ends_with('/') => {
            (text, PathKind::Start)
        }
        _ => (
            path::elements(&text).flat_map(|one| ["/", one]).collect(),
            PathKind::Prefix,
        ),
    })
}

impl RuleOrigin {
    pub(crate) fn warning(&self, reason: &'static str, message: String) -> EventReport {
        let about = object_reference(
            ("networking.k8s.io/v1", "Ingress"),
            (&self.namespace, &self.name),
            &self.uid,
        );
        EventReport {
            about,
            is_warning: true,
            reason,
            message,
        }
    }

    /// Whether it serves only some clients, or none.
    pub(crate) fn is_restricted(&self) -> bool {
        self.settings.access != AccessRules::default() || self.is_closed()
    }

    /// Whether it has an annotation whose meaning depends on how nginx chooses a location.
    pub(crate) fn needs_locations(&self) -> bool {
        let redirects = &self.settings.redirects;
        self.is_restricted()
            || self.settings.has_regex_paths
            || redirects.all.is_some()
            || redirects.app_root.is_some()
    }

    /// Whether it has an access rule that is not enforced.
    pub(crate) fn is_closed(&self) -> bool {
        self.settings.effect() > Some(ProblemEffect::Ignored)
    }
}

impl IngressPathRule {
    /// Returns a rule that matches every path.
    pub(super) fn without_backend(origin: &Arc<RuleOrigin>) -> Self {
        Self {
            host: String::new(),
            written_path: "/".to_owned(),
            path: String::new(),
            kind: PathKind::Prefix,
            backend: IngressTarget::None,
            origin: Arc::clone(origin),
            canary: None,
        }
    }

    /// Returns what replaces the path. As in ingress-nginx, a target that equals the path replaces nothing.
    pub(crate) fn rewrite(&self) -> Option<&UrlTemplate> {
        let target = self.origin.settings.rewrite.as_ref();
        target.filter(|target| !target.is_text(&self.written_path))
    }

    /// `path` is in normal form.
    pub(crate) fn matches(&self, path: &str) -> bool {
        match &self.kind {
            PathKind::Exact => self.path == path,
            PathKind::Start => path.starts_with(&self.path),
            PathKind::Regex(regex) if self.path.contains('%') => regex.is_match(path.as_bytes()),
            PathKind::Regex(regex) => path::decode(path).is_some_and(|it| regex.is_match(&it)),
            PathKind::Prefix => {
                let mut requested = path::elements(path);
                path::elements(&self.path).all(|element| requested.next() == Some(element))
            }
        }
    }

    /// Whether both are for the same path. A canary does not repeat the annotation that makes it a
    /// regular expression.
    pub(crate) fn has_path_of(&self, other: &Self) -> bool {
        match (&self.kind, &other.kind) {
            (PathKind::Exact, _) | (_, PathKind::Exact) => {
                self.kind == other.kind && self.path == other.path
            }
            _ => path::elements(&self.path).eq(path::elements(&other.path)),
        }
    }
}

impl IngressTarget {
    fn new(backend: &IngressBackend) -> Self {
        let Some(backend) = &backend.service else {
            return Self::Resource;
        };
        let service = backend.name.clone();
        let port = backend.port.clone();
        let port = port.unwrap_or_default();
        match port.name.filter(|name| !name.is_empty()) {
            Some(name) => Self::NamedPort { service, name },
            None => Self::NumberedPort {
                service,
                number: port.number.unwrap_or_default(),
            },
        }
    }

    /// Returns the name of the Service, or an empty one.
    pub(crate) fn service(&self) -> &str {
        match self {
            Self::NamedPort { service, .. } | Self::NumberedPort { service, .. } => service,
            Self::Resource | Self::None => "",
        }
    }

    /// Returns where the Service leads, if it is an ExternalName. That need not list a port by its number.
    pub(crate) fn external(
        &self,
        namespace: &str,
        table: &RoutingTable,
    ) -> Option<ExternalBackend> {
        let service = &table
            .service(&ServiceId::new(namespace, self.service()))?
            .record;
        let ServiceTarget::ExternalName(host) = &service.target else {
            return None;
        };
        let port = match self {
            Self::NamedPort { name, .. } => {
                service.ports.iter().find(|port| port.name == *name)?.port
            }
            Self::NumberedPort { number, .. } => u16::try_from(*number).ok()?,
            Self::Resource | Self::None => return None,
        };
        let protocol = service.app_protocols.iter().find(|(own, _)| *own == port);
        let target = service.external_ports.iter().find(|(own, _)| *own == port);
        Some(ExternalBackend {
            host: host.trim_end_matches('.').to_owned(),
            port: target.map_or(port, |(_, target)| *target),
            protocol: protocol.map(|(_, protocol)| *protocol),
        })
    }

    /// Returns the TCP port of the Service, and the protocol that its `appProtocol` names.
    ///
    /// # Errors
    /// There is no such port.
    pub(crate) fn resolve(
        &self,
        namespace: &str,
        table: &RoutingTable,
    ) -> Result<(Arc<ServicePortRoute>, BackendProtocol), BackendProblem> {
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
            Self::Resource | Self::None => false,
        });
        let route = route.ok_or(BackendProblem::NoPort)?;
        let protocol = service
            .record
            .app_protocols
            .iter()
            .find(|(port, _)| *port == route.id.port);
        Ok((
            Arc::clone(route),
            protocol.map(|(_, protocol)| *protocol).unwrap_or_default(),
        ))
    }
}

impl BackendProblem {
    /// Clients see this text too, so it contains no names.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::NoService => "the Service does not exist",
            Self::NoPort => "the Service has no such TCP port",
            Self::ExternalName => {
                "an ExternalName needs a port of that name, and cannot serve a canary, passthrough or another ExternalName"
            }
            Self::Resource => "only a Service can be a backend",
        }
    }
}
