//! The certificates of the Ingress: fetched from the servers, held only in memory, chosen by SNI.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::reflector::WatchedKey;
use http::Request;
use http::header::CONTENT_TYPE;
use log_throttle::LogThrottle;
use manifests::wire::{
    ConfigData, INGRESS_SECRETS_MAX, IngressSecretRef, IngressSecretResult, IngressSecretsRequest,
    IngressSecretsResponse,
};
use rustls::ServerConfig;
use rustls::crypto::ring::default_provider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::warn;

use super::IngressContext;
use crate::edge::ambient::{lock, now};

/// How often the agent checks the Secrets for changes. An unchanged one costs only its version.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after each check, which combines the changes of many Ingresses.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The Secrets that the Ingresses name.
#[derive(Debug, Default)]
pub(super) struct IngressCertificates {
    secrets: Mutex<BTreeMap<WatchedKey, LoadedSecret>>,
    /// Notified when an Ingress has changed.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct LoadedSecret {
    version: String,
    /// The last valid content, so that a bad update does not take a site down.
    key: Option<Arc<CertifiedKey>>,
    problem: Option<&'static str>,
}

pub(super) fn acceptor(context: Arc<IngressContext>) -> TlsAcceptor {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_no_client_auth()
        .with_cert_resolver(context);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    TlsAcceptor::from(Arc::new(config))
}

impl ResolvesServerCert for IngressContext {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = lock(&self.table);
        let secrets = lock(&self.certificates.secrets);
        let mut candidates = table.secrets_of(hello.server_name().unwrap_or_default());
        candidates.find_map(|name| secrets.get(&name)?.key.clone())
    }
}

impl IngressCertificates {
    /// Returns why a Secret is unusable.
    pub(super) fn problem(&self, namespace: &str, secret: &str) -> Option<String> {
        let key = (namespace.to_owned(), secret.to_owned());
        lock(&self.secrets).get(&key)?.problem.map(str::to_owned)
    }

    /// Returns true if the Secret has a problem that it did not have before.
    fn store(&self, name: WatchedKey, result: IngressSecretResult) -> bool {
        let update = match result {
            IngressSecretResult::Unchanged | IngressSecretResult::NotNamed => return false,
            IngressSecretResult::Missing => None,
            IngressSecretResult::Changed { version, data } => Some((version, certified_key(&data))),
        };
        let mut secrets = lock(&self.secrets);
        let secret = secrets.entry(name).or_default();
        let (version, key, problem) = match update {
            Some((version, Ok(key))) => (version, Some(Arc::new(key)), None),
            Some((version, Err(problem))) => (version, secret.key.take(), Some(problem)),
            None => {
                let problem = "it does not exist; create it with `kubectl create secret tls`";
                (String::new(), None, Some(problem))
            }
        };
        let is_new = problem.is_some() && problem != secret.problem;
        *secret = LoadedSecret {
            version,
            key,
            problem,
        };
        is_new
    }
}

pub(super) async fn keep_loaded(context: Arc<IngressContext>, client: kube::Client, node: String) {
    let (changed, mut throttle) = (&context.certificates.changed, LogThrottle::new());
    loop {
        let wanted = wanted(&context);
        for batch in wanted.chunks(INGRESS_SECRETS_MAX) {
            let results = match fetch(&client, &node, batch).await {
                Ok(response) => response.secrets,
                Err(error) => {
                    if throttle.observe((), now()).is_some() {
                        warn!(%error, "cannot check the Ingress's certificates; keeping the last");
                    }
                    break;
                }
            };
            throttle.clear(now());
            for (one, result) in batch.iter().zip(results) {
                let name = (one.namespace.clone(), one.secret.clone());
                if context.certificates.store(name, result) {
                    context.check_later([one.namespace.clone()]);
                }
            }
        }
        sleep(POLL_PAUSE).await;
        if wanted.is_empty() {
            changed.notified().await;
        } else {
            let _due = timeout(POLL_INTERVAL, changed.notified()).await;
        }
    }
}

/// Forgets the Secrets that no Ingress names any more, and returns the others.
fn wanted(context: &IngressContext) -> Vec<IngressSecretRef> {
    let named = lock(&context.table).secrets();
    let mut secrets = lock(&context.certificates.secrets);
    secrets.retain(|name, _| named.contains_key(name));
    let reference = |(name, ingress): (WatchedKey, String)| IngressSecretRef {
        seen: (secrets.get(&name).map(|one| one.version.clone())).unwrap_or_default(),
        namespace: name.0,
        secret: name.1,
        ingress,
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

/// The messages quote nothing, because events are less protected than Secrets.
fn certified_key(data: &ConfigData) -> Result<CertifiedKey, &'static str> {
    let bytes = |key: &str| data.bytes.get(key).map_or(&[][..], |value| &value.0);
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes("tls.crt")).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or("tls.crt must hold certificates in PEM, of at most 64 KiB")?;
    let key = PrivateKeyDer::from_pem_slice(bytes("tls.key")).ok();
    let key = key.ok_or("tls.key must hold a private key in PEM")?;
    let certified = CertifiedKey::from_der(chain, key, &default_provider()).ok();
    certified.ok_or(
        "tls.key must be the key of the first certificate in tls.crt: RSA of 2048 bits or more, \
         ECDSA P-256 or P-384, or Ed25519",
    )
}
