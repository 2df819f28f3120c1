//! The TLS Secrets that are in use, and whose certificates end soon.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;
use serde::Deserialize;
use stoa_client::clock::{Validity, describe_end};
use stoa_health::Health;

use super::{ProblemExample, ProblemGroups};
use crate::finding::{ObjectName, finding};

/// cert-manager sets it on the Secrets that it renews.
const MANAGED_ANNOTATION: &str = "cert-manager.io/certificate-name";

/// One object that uses each Secret, by the Secret's namespace and name.
#[derive(Debug, Default)]
pub(crate) struct SecretUsers(BTreeMap<(String, String), ObjectName>);

/// A certificate that has ended, or should have been renewed.
#[derive(Debug)]
pub(crate) struct EndingCertificate {
    /// The namespace and the name of its Secret.
    pub(crate) secret: (String, String),
    not_after_s: i64,
    /// The name of cert-manager's Certificate.
    managed_by: Option<String>,
}

/// The part of a Gateway that names Secrets.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct GatewayOutline {
    spec: GatewaySpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GatewaySpec {
    listeners: Vec<GatewayListener>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GatewayListener {
    tls: ListenerTls,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ListenerTls {
    certificate_refs: Vec<SecretReference>,
}

#[derive(Deserialize)]
struct SecretReference {
    name: String,
    namespace: Option<String>,
}

impl SecretUsers {
    pub(crate) fn has_user(&self, certificate: &EndingCertificate) -> bool {
        self.0.contains_key(&certificate.secret)
    }

    pub(crate) fn add_ingress(&mut self, ingress: &Ingress) {
        let entries = ingress
            .spec
            .iter()
            .flat_map(|spec| spec.tls.iter().flatten());
        for secret in entries.filter_map(|entry| entry.secret_name.as_ref()) {
            let key = (ingress.namespace().unwrap_or_default(), secret.clone());
            self.0
                .insert(key, ObjectName::new("ingress", &ingress.name_any()));
        }
    }

    pub(super) fn add_gateway(
        &mut self,
        gateway: GatewayOutline,
        namespace: &str,
        subject: &ObjectName,
    ) {
        let listeners = gateway.spec.listeners.into_iter();
        for secret in listeners.flat_map(|listener| listener.tls.certificate_refs) {
            let namespace = secret.namespace.unwrap_or_else(|| namespace.to_owned());
            self.0.insert((namespace, secret.name), subject.clone());
        }
    }

    pub(crate) fn add_pod(&mut self, pod: &Pod) {
        for volume in pod
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten())
        {
            let mounted = volume
                .secret
                .as_ref()
                .and_then(|secret| secret.secret_name.as_ref());
            let sources = volume
                .projected
                .iter()
                .flat_map(|projected| projected.sources.iter().flatten());
            let projected = sources.filter_map(|source| Some(&source.secret.as_ref()?.name));
            for secret in mounted.into_iter().chain(projected) {
                let key = (pod.namespace().unwrap_or_default(), secret.clone());
                self.0
                    .entry(key)
                    .or_insert_with(|| ObjectName::new("pod", &pod.name_any()));
            }
        }
    }
}

impl EndingCertificate {
    pub(crate) fn of(secret: &Secret, now: Timestamp) -> Option<Self> {
        let validity = Validity::from_pem(&secret.data.as_ref()?.get("tls.crt")?.0)?;
        let now_s = now.as_second();
        let left_s = validity.not_after_s.saturating_sub(now_s);
        let managed_by = secret.annotations().get(MANAGED_ANNOTATION).cloned();
        // cert-manager renews in the last third, which for a short certificate is less than 30 days.
        let is_renewed_later = managed_by.is_some() && left_s > validity.lifetime_s() / 4;
        if left_s > 0 && (!validity.ends_soon(now_s) || is_renewed_later) {
            return None;
        }
        Some(Self {
            secret: (secret.namespace().unwrap_or_default(), secret.name_any()),
            not_after_s: validity.not_after_s,
            managed_by,
        })
    }
}

impl ProblemGroups {
    /// Adds a certificate if it is in use. Call it after adding everything that may use it.
    pub(crate) fn add_certificate(&mut self, certificate: EndingCertificate) {
        let Some(user) = self.secret_users.0.get(&certificate.secret) else {
            return;
        };
        let EndingCertificate {
            secret: (namespace, name),
            not_after_s,
            managed_by,
        } = certificate;
        let now_s = self.now.as_second();

        let subject = ObjectName::new("secret", &name);
        let end = describe_end(not_after_s, now_s);
        let line = finding!(
            CredentialEnds,
            "the certificate in {subject}, which {user} uses, {end}",
            subject,
            user,
            end
        );
        let advice = match managed_by {
            Some(certificate) => finding!(
                Advice,
                "cert-manager should have renewed it; see `stoa why certificate/{certificate} -n {namespace}`",
                certificate,
                namespace
            ),
            None => finding!(
                Advice,
                "replace it: `stoa create secret tls {name} -n {namespace} --cert FILE --key FILE \
                 --dry-run=client -o yaml | stoa apply -f -`",
                name,
                namespace
            ),
        };
        let reason = if not_after_s > now_s {
            "CertificateExpiring"
        } else {
            "CertificateExpired"
        };
        let example = ProblemExample::Findings(vec![line, advice]);
        self.add(
            (namespace, subject.to_string()),
            subject,
            Health::problem(reason),
            example,
        );
    }
}
