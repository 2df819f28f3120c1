//! Explains which parts of an Ingress are not served.

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_client::recorder::EventReport;

use super::hosts::IngressTable;
use super::policy::ACME_PATH;
use super::rules::{IngressRecord, IngressTarget};
use crate::table::RoutingTable;

/// How long a problem waits before it becomes an event. Manifests are applied in any order.
pub(crate) const WARNING_DELAY: Duration = Duration::from_secs(1);

/// A reason and a message.
type IngressProblem = (&'static str, String);

/// Returns the warnings about the Ingresses of a namespace. `secret_reports.rs` has those about Secrets.
pub(crate) fn warnings(
    table: &IngressTable,
    services: &RoutingTable,
    namespace: &str,
) -> Vec<EventReport> {
    let from = table
        .ingresses
        .records()
        .iter_from((namespace.to_owned(), String::new()));
    let mut all = Vec::new();
    for (_, record) in from.take_while(|(key, _)| key.0 == namespace) {
        let settings = &record.origin.settings;
        let annotations = settings
            .problems
            .iter()
            .map(|it| (it.effect.reason(), it.message.clone()));
        let hosts = record
            .conflicts
            .iter()
            .map(|host| ("HostConflict", host.conflict_message()));
        let problems: BTreeSet<IngressProblem> = hosts
            .chain(path_conflicts(table, namespace, record))
            .chain(tls_conflicts(table, namespace, record))
            .chain(backend_problems(services, namespace, record))
            .chain(annotations)
            .collect();
        all.extend(
            problems
                .into_iter()
                .map(|(reason, message)| record.origin.warning(reason, message)),
        );
    }
    all
}

fn path_conflicts(
    table: &IngressTable,
    namespace: &str,
    record: &IngressRecord,
) -> impl Iterator<Item = IngressProblem> {
    record.paths.iter().filter_map(move |rule| {
        let host = (table.hosts.get(&rule.host)).filter(|host| host.namespace == namespace)?;
        let url = || format!("{}/{}", rule.host, rule.path.trim_start_matches('/'));
        let first = host.paths.iter().find(|one| one.has_path_of(rule));
        let serving = match record.origin.settings.canary {
            None => first.map(|first| &**first),
            Some(_) => first.and_then(|first| first.canary.as_deref()),
        };
        let message = match serving {
            None => format!(
                "the canary for {} needs another Ingress with the same host and path",
                url()
            ),
            Some(other)
                if other.backend == rule.backend
                    && other.origin.settings == rule.origin.settings =>
            {
                return None;
            }
            Some(_) => format!(
                "an earlier rule already serves {}; remove one of the two",
                url()
            ),
        };
        Some(("PathConflict", message))
    })
}

/// Finds the rules that disagree with another one about their host's TLS.
fn tls_conflicts(
    table: &IngressTable,
    namespace: &str,
    record: &IngressRecord,
) -> impl Iterator<Item = IngressProblem> {
    record.paths.iter().filter_map(move |rule| {
        let name = &rule.host;
        let host = &table.hosts.get(name).filter(|it| it.namespace == namespace)?.settings;
        let mut pairs = host.client_certificates.windows(2);
        let message = match &host.passthrough {
            Some(other) if other.backend != rule.backend && !rule.path.starts_with(ACME_PATH) => format!(
                "{name}{} gets no HTTPS requests, because ingress/{} has ssl-passthrough; use another host",
                rule.written_path, other.origin.name
            ),
            None if pairs.any(|pair| pair[0].secret != pair[1].secret) => format!(
                "the Ingresses of {name} differ in auth-tls-secret, and a client must satisfy all; name one Secret"
            ),
            Some(_) | None => return None,
        };
        Some(("TlsConflict", message))
    })
}

fn backend_problems(
    services: &RoutingTable,
    namespace: &str,
    record: &IngressRecord,
) -> impl Iterator<Item = IngressProblem> {
    let rules = record.paths.iter().chain(record.default_backend.as_deref());
    rules.map(|rule| &rule.backend).filter_map(move |backend| {
        let settings = &record.origin.settings;
        if settings.canary.is_none()
            && !settings.is_passthrough
            && backend.external(namespace, services).is_some()
        {
            return None;
        }
        let problem = backend.resolve(namespace, services).err()?.text();
        let message = match backend {
            IngressTarget::NamedPort { service, name } => {
                format!("backend {service}:{name}: {problem}")
            }
            IngressTarget::NumberedPort { service, number } => {
                format!("backend {service}:{number}: {problem}")
            }
            IngressTarget::Resource | IngressTarget::None => problem.to_owned(),
        };
        Some(("BackendUnavailable", message))
    })
}
