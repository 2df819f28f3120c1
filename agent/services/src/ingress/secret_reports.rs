//! `SecretReports`: the events about unusable Secrets. They are those of an outage (`outage.rs`).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use stoa_client::recorder::EventReport;
use stoa_manifests::wire::{ANY_HOST, NO_DEFAULT_CERTIFICATE};

use super::hosts::{IngressTable, SecretKey, SecretUse};
use super::rules::IngressRecord;
use super::warnings::WARNING_DELAY;
use crate::outage::about_part;

/// `stoa why` ignores a warning that has not been repeated for three of these intervals.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

const CERTIFICATE_UNAVAILABLE: &str = "CertificateUnavailable";

/// The current warnings, by the uid of their Ingress and their `fieldPath`.
#[derive(Debug, Default)]
pub(crate) struct SecretReports(BTreeMap<(Option<String>, String), SecretWarning>);

#[derive(Debug)]
struct SecretWarning {
    report: EventReport,
    due: Instant,
    is_reported: bool,
}

impl SecretReports {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the events that are due. `problem` says why a Secret is unusable for a host.
    pub(crate) fn update(
        &mut self,
        table: &IngressTable,
        problem: impl Fn(&SecretKey, &str) -> Option<String>,
        now: Instant,
    ) -> Vec<EventReport> {
        let mut before = std::mem::take(&mut self.0);
        for record in table.ingresses.records().values() {
            let of_secrets = used_secrets(record)
                .into_iter()
                .filter_map(|(secret, host)| {
                    let text = problem(&secret, host)?;
                    let ((_, name), used_as) = secret;
                    let (reason, field) = match used_as {
                        SecretUse::Certificate => (CERTIFICATE_UNAVAILABLE, "spec.tls"),
                        SecretUse::Passwords { .. } => ("PasswordsUnavailable", "auth-secret"),
                        SecretUse::ClientCa => ("ClientCaUnavailable", "auth-tls-secret"),
                    };
                    Some((
                        reason,
                        format!("{field}{{{name}}}"),
                        format!("Secret \"{name}\": {text}"),
                    ))
                });
            let of_default = default_certificate_problem(table, record, &problem)
                .map(|message| (CERTIFICATE_UNAVAILABLE, "spec.tls".to_owned(), message));
            for (reason, part, message) in of_secrets.chain(of_default) {
                let report = record.origin.warning(reason, message);
                let key = (report.about.uid.clone(), part.clone());
                let warning =
                    SecretWarning::after(before.remove(&key), about_part(report, part), now);
                self.0.entry(key).or_insert(warning);
            }
        }
        let ended = before.into_values().filter(|old| old.is_reported);
        let mut events = Vec::from_iter(ended.map(|old| EventReport {
            is_warning: false,
            reason: "SecretResolved",
            message: "the Secret is usable, or no longer needed".to_owned(),
            ..old.report
        }));
        for warning in self.0.values_mut().filter(|it| it.due <= now) {
            warning.due = now + REFRESH_INTERVAL;
            warning.is_reported = true;
            events.push(warning.report.clone());
        }
        events
    }
}

impl SecretWarning {
    fn after(old: Option<Self>, report: EventReport, now: Instant) -> Self {
        match old {
            Some(same) if same.report == report => same,
            other => Self {
                report,
                due: now + WARNING_DELAY,
                is_reported: other.is_some_and(|it| it.is_reported),
            },
        }
    }
}

/// Says why an Ingress that wants its class's certificate gets none. That Secret's name is not its author's business.
fn default_certificate_problem(
    table: &IngressTable,
    record: &IngressRecord,
    problem: impl Fn(&SecretKey, &str) -> Option<String>,
) -> Option<String> {
    let mut hosts = record.hosts_without_secret.iter();
    if record.origin.settings.is_passthrough || !table.classes.is_known() {
        return None;
    }
    let Some(secret) = table.classes.certificate(&record.origin.class) else {
        // Another Ingress of the host may have a Secret for it.
        return hosts
            .any(|host| !table.has_certificate(host))
            .then(|| NO_DEFAULT_CERTIFICATE.to_owned());
    };
    let key = (secret, SecretUse::Certificate);
    let mut served = hosts.filter(|host| table.secrets_of(host).next().as_ref() == Some(&key.0));
    let text = served.find_map(|host| problem(&key, host))?;
    Some(format!(
        "the default certificate of the IngressClass: {text}"
    ))
}

/// Returns each Secret of an Ingress, with the host that it is for.
fn used_secrets(record: &IngressRecord) -> Vec<(SecretKey, &str)> {
    let namespace = &record.origin.namespace;
    let settings = &record.origin.settings;
    let mut all = Vec::new();
    // With passthrough, the backend has the certificate.
    if !settings.is_passthrough {
        for (host, secret) in &record.certificates {
            let name = (namespace.clone(), secret.clone());
            all.push(((name, SecretUse::Certificate), host.as_str()));
        }
    }
    if let Some(auth) = &settings.access.basic {
        all.push((SecretUse::passwords(namespace, auth), ANY_HOST));
    }
    if let Some(auth) = &settings.client_certificates {
        all.push((SecretUse::client_ca(namespace, auth), ANY_HOST));
    }
    all
}
