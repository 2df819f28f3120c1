//! The Secrets of the Ingress: fetched from the servers, and parsed.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use rustls::sign::CertifiedKey;
use stoa_client::reflector::WatchedKey;
use stoa_log_throttle::LogThrottle;
use stoa_manifests::wire::{
    ConfigData, INGRESS_SECRETS_MAX, IngressSecretRef, IngressSecretResult, IngressSecretsRequest,
    IngressSecretsResponse,
};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::IngressContext;
use super::auth::PasswordChecks;
use super::certificates::certified_key;
use crate::edge::ambient::{lock, now, wall_clock};
use crate::ingress::client_certificates::IngressClientCa;
use crate::ingress::hosts::{SecretKey, SecretUse};
use crate::ingress::passwords::PasswordFile;
use crate::ingress::secret_reports::SecretReports;
use crate::ingress::validity::SecretValidity;

/// How often the agent checks the Secrets for changes. An unchanged one costs only its version.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after each check, which combines the changes of many Ingresses.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The Secrets that the Ingresses name.
#[derive(Debug, Default)]
pub(super) struct IngressSecrets {
    secrets: Mutex<BTreeMap<SecretKey, LoadedSecret>>,
    /// Notified when an Ingress has changed.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct LoadedSecret {
    version: String,
    /// The last valid content, so that a bad update does not take a site down.
    certificate: Option<Arc<CertifiedKey>>,
    passwords: Option<Arc<PasswordChecks>>,
    client_ca: Option<Arc<IngressClientCa>>,
    problem: Option<&'static str>,
    validity: Option<SecretValidity>,
    /// What the content is made of, for the copy on disk.
    data: Option<ConfigData>,
}

impl IngressSecrets {
    pub(super) fn certificate(&self, name: WatchedKey) -> Option<Arc<CertifiedKey>> {
        lock(&self.secrets)
            .get(&(name, SecretUse::Certificate))?
            .certificate
            .clone()
    }

    pub(super) fn passwords(&self, key: &SecretKey) -> Option<Arc<PasswordChecks>> {
        lock(&self.secrets).get(key)?.passwords.clone()
    }

    pub(super) fn client_ca(&self, key: &SecretKey) -> Option<Arc<IngressClientCa>> {
        lock(&self.secrets).get(key)?.client_ca.clone()
    }

    /// Returns why a Secret is unusable for a host.
    fn problem(&self, key: &SecretKey, host: &str) -> Option<String> {
        let secrets = lock(&self.secrets);
        let secret = secrets.get(key)?;
        match secret.problem {
            Some(problem) if secret.certificate.is_some() => Some(format!(
                "{problem}; the previous certificate is still served"
            )),
            Some(problem) => Some(problem.to_owned()),
            None => secret.validity.as_ref()?.problem(host, wall_clock()),
        }
    }

    pub(super) fn snapshot(&self) -> Vec<(SecretKey, ConfigData)> {
        let secrets = lock(&self.secrets);
        let in_use = secrets.iter();
        let in_use = in_use.filter_map(|(key, one)| Some((key.clone(), one.data.clone()?)));
        in_use.collect()
    }

    /// Leaves the versions empty, so that a server sends each Secret again.
    pub(super) fn restore(&self, snapshot: Vec<(SecretKey, ConfigData)>) {
        for (key, data) in snapshot {
            let version = String::new();
            self.store(&key, IngressSecretResult::Changed { version, data });
        }
    }

    fn store(&self, key: &SecretKey, result: IngressSecretResult) {
        let mut new = LoadedSecret::default();
        match (result, key.1) {
            (IngressSecretResult::Unchanged | IngressSecretResult::NotNamed, _) => return,
            (IngressSecretResult::Missing, SecretUse::Certificate) => {
                new.problem = Some("it does not exist; create it with `kubectl create secret tls`");
            }
            (IngressSecretResult::Missing, SecretUse::Passwords { .. }) => {
                new.problem = Some(
                    "it does not exist; create it with `kubectl create secret generic --from-file=auth`",
                );
            }
            (IngressSecretResult::Missing, SecretUse::ClientCa) => {
                new.problem = Some(
                    "it does not exist; create it with `kubectl create secret generic --from-file=ca.crt`",
                );
            }
            // The last valid content does not stay: the update may have been meant to lock a client out.
            (IngressSecretResult::Changed { version, data }, SecretUse::ClientCa) => {
                match IngressClientCa::parse(&data) {
                    Ok(ca) => new.client_ca = Some(Arc::new(ca)),
                    Err(problem) => new.problem = Some(problem),
                }
                new.validity = SecretValidity::of_revocation_lists(&data);
                new.version = version;
                new.data = Some(data);
            }
            (IngressSecretResult::Changed { version, data }, SecretUse::Certificate) => {
                let parsed = certified_key(&data).map(Arc::new);
                (new.version, new.problem) = (version, parsed.as_ref().err().copied());
                if let Ok(certificate) = parsed {
                    let own = certificate.cert.first();
                    new.validity = own.and_then(|der| SecretValidity::of_certificate(der));
                    new.certificate = Some(certificate);
                    new.data = Some(data);
                } else if let Some(old) = lock(&self.secrets).get(key) {
                    new.certificate.clone_from(&old.certificate);
                    new.data.clone_from(&old.data);
                }
            }
            (IngressSecretResult::Changed { version, data }, SecretUse::Passwords { is_map }) => {
                let file = PasswordFile::parse(&data, is_map);
                (new.version, new.problem) = (version, file.problem());
                new.passwords = Some(Arc::new(PasswordChecks::new(file)));
                new.data = Some(data);
            }
        }
        lock(&self.secrets).insert(key.clone(), new);
    }
}

pub(super) async fn keep_loaded(context: Arc<IngressContext>, client: kube::Client, node: String) {
    let changed = &context.secrets.changed;
    let mut throttle = LogThrottle::new();
    let mut reports = SecretReports::default();
    loop {
        let mut is_complete = lock(&context.table).is_synced();
        let (keys, wanted): (Vec<_>, Vec<_>) = wanted(&context).into_iter().unzip();
        for (keys, batch) in keys
            .chunks(INGRESS_SECRETS_MAX)
            .zip(wanted.chunks(INGRESS_SECRETS_MAX))
        {
            let results = match fetch(&client, &node, batch).await {
                Ok(response) => response.secrets,
                Err(error) => {
                    if throttle.observe((), now()).is_some() {
                        warn!(%error, "cannot check the Ingress's Secrets; keeping the last");
                    }
                    is_complete = false;
                    break;
                }
            };
            throttle.clear(now());
            for (key, result) in keys.iter().zip(results) {
                let is_unchanged = result == IngressSecretResult::Unchanged;
                context.secrets.store(key, result);
                if !is_unchanged {
                    context.unsaved.send_replace(());
                }
            }
        }
        if is_complete {
            context.handle.listeners().ingress_loaded.cancel();
            let problem = |key: &SecretKey, host: &str| context.secrets.problem(key, host);
            let due = reports.update(&lock(&context.table), problem, now());
            for report in due {
                context.events.report_outage(&report);
            }
        }
        sleep(POLL_PAUSE).await;
        if wanted.is_empty() && reports.is_empty() {
            changed.notified().await;
        } else {
            let _due = timeout(POLL_INTERVAL, changed.notified()).await;
        }
    }
}

/// Forgets the Secrets that no Ingress names any more, and returns the others.
fn wanted(context: &IngressContext) -> Vec<(SecretKey, IngressSecretRef)> {
    let table = lock(&context.table);
    // Restored Secrets stay until a server has listed the Ingresses.
    if !table.is_synced() {
        return Vec::new();
    }
    let mut named = table.secrets();
    drop(table);
    named.retain(|(_, used_as), _| {
        context.https_port.is_some() || *used_as != SecretUse::Certificate
    });
    let mut secrets = lock(&context.secrets.secrets);
    secrets.retain(|key, _| named.contains_key(key));
    let reference = |(key, ingress): (SecretKey, String)| {
        let seen = secrets.get(&key).map(|one| one.version.clone());
        let (namespace, secret) = key.0.clone();
        (
            key,
            IngressSecretRef {
                namespace,
                ingress,
                secret,
                seen: seen.unwrap_or_default(),
            },
        )
    };
    named.into_iter().map(reference).collect()
}

async fn fetch(
    client: &kube::Client,
    node: &str,
    secrets: &[IngressSecretRef],
) -> Result<IngressSecretsResponse, Box<dyn Error + Send + Sync>> {
    let secrets = secrets.to_vec();
    let request = Request::post(format!("/apis/stoa.dev/v1/agents/{node}/ingresssecrets"))
        .header(CONTENT_TYPE, "application/json")
        .body(serde_json::to_vec(&IngressSecretsRequest { secrets })?)?;
    Ok(timeout(REQUEST_TIMEOUT, Box::pin(client.request(request))).await??)
}
