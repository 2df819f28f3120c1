//! The annotations that apply to a whole host, whichever of its Ingresses has them.

use stoa_manifests::ingress::{ClientCertificateAuth, HeaderEdit};

use super::rules::{IngressPathRule, IngressRecord, PathKind};

#[derive(Debug, Default)]
pub(crate) struct VirtualHostSettings {
    /// A client must satisfy all of them, so that no Ingress can weaken another.
    pub(crate) client_certificates: Vec<ClientCertificateAuth>,
    pub(crate) headers: Vec<HeaderEdit>,
    /// The rule whose backend gets the host's TLS connections.
    pub(crate) passthrough: Option<IngressPathRule>,
}

impl VirtualHostSettings {
    /// `records` claim the host, and come oldest first.
    pub(super) fn new(host: &str, records: &[&IngressRecord]) -> Self {
        let mut merged = Self::default();
        for settings in records.iter().map(|it| &it.origin.settings) {
            extend_distinct(
                &mut merged.client_certificates,
                settings.client_certificates.as_slice(),
            );
            extend_distinct(&mut merged.headers, &settings.host_headers);
        }
        let mut rules = records.iter().flat_map(|it| &it.paths);
        merged.passthrough = rules
            .find(|rule| rule.host == host && requests_passthrough(rule))
            .filter(|rule| {
                !records
                    .iter()
                    .any(|it| it.origin.settings.is_bypassed_by(&rule.origin.settings))
            })
            .cloned();
        merged
    }

    /// Whether a request that has passed these settings may use the rules of a wider host.
    pub(super) fn covers(&self, wider: &Self) -> bool {
        let mut required = wider.client_certificates.iter();
        required.all(|it| self.client_certificates.contains(it))
    }
}

fn requests_passthrough(rule: &IngressPathRule) -> bool {
    let settings = &rule.origin.settings;
    settings.is_passthrough
        && settings.only_https != Some(false)
        && rule.written_path == "/"
        && rule.kind != PathKind::Exact
}

/// Charts repeat their annotations on each Ingress.
fn extend_distinct<T: Clone + PartialEq>(all: &mut Vec<T>, more: &[T]) {
    for one in more {
        if !all.contains(one) {
            all.push(one.clone());
        }
    }
}
