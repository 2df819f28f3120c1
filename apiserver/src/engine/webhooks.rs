//! The HTTPS client for admission and conversion webhooks, with connection pooling.

mod connector;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use connector::{WebhookConnector, WebhookRoute};
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use objects::conversion;
use objects::status::StatusError;
use objects::webhook::WebhookClientConfig;
use registry::admission::review;
use registry::admission::webhook_calls::{WebhookCall, WebhookCallKey, WebhookResult};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;
use store::ReplicatedStore;
use tokio::sync::Semaphore;

use super::ApiEngine;
use super::service_backends::{self, PortForwarder};
use crate::ambient;
use crate::pki::keys::FrontProxyCerts;
use client::edge::dialler::AcceptAnyCertificate;
use hyper::body::Incoming;
use objects::webhook::WebhookService;

/// Maximum number of concurrent calls on one replica. Further calls wait, and the wait counts
/// towards their timeout.
const CALLS_MAX: usize = 256;

/// Maximum size of a response. A patch may replace a whole object, in base64.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of cached clients. There is one per CA bundle and route.
const CLIENTS_MAX: usize = 64;

/// Files in which systems keep public root certificates.
const SYSTEM_ROOTS: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

type WebhookHttpClient = legacy::Client<HttpsConnector<WebhookConnector>, Full<Bytes>>;

/// How a peer is verified, and what it is shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallTls {
    /// The CAs to trust in PEM, or empty for the host's. `None` accepts any certificate.
    pub(super) roots: Option<Vec<u8>>,
    /// The key from which the front proxy's certificate is derived, if that is shown.
    pub(super) front_proxy_of: Option<String>,
}

/// Calls webhooks, and the other servers that administrators configure. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct WebhookClient(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    slots: Semaphore,
    clients: Mutex<BTreeMap<(CallTls, WebhookRoute), WebhookHttpClient>>,
    /// Holds the Services and their endpoints.
    store: ReplicatedStore,
    forwarder: OnceLock<Arc<dyn PortForwarder>>,
}

impl ApiEngine {
    /// Lets calls to webhooks in Pods go through their agents.
    pub(crate) fn set_port_forwarder(&self, forwarder: Arc<dyn PortForwarder>) {
        self.webhooks.0.forwarder.get_or_init(|| forwarder);
    }

    /// Reads a document over HTTPS. `roots` is as in [`CallTls`].
    pub(crate) async fn fetch(&self, url: &str, roots: &[u8]) -> Result<Bytes, String> {
        let request = Request::get(url)
            .body(Full::default())
            .map_err(|error| error.to_string())?;
        let tls = CallTls {
            roots: Some(roots.to_owned()),
            front_proxy_of: None,
        };
        read_body(self.webhooks.send(None, &tls, request).await?).await
    }
}

impl WebhookClient {
    pub(super) fn new(store: ReplicatedStore) -> Self {
        Self(Arc::new(Inner {
            slots: Semaphore::new(CALLS_MAX),
            clients: Mutex::default(),
            store,
            forwarder: OnceLock::new(),
        }))
    }

    /// Makes all calls concurrently and waits for all results. Each has its own timeout.
    pub(crate) async fn call_all(
        &self,
        calls: Vec<WebhookCall>,
    ) -> Vec<(WebhookCallKey, WebhookResult)> {
        let futures = calls.into_iter().map(|call| async move {
            let result = self.call_and_log(&call).await;
            (call.key, result)
        });
        futures::future::join_all(futures).await
    }

    async fn call_and_log(&self, call: &WebhookCall) -> WebhookResult {
        let hook = &call.hook;
        match self.call(call).await {
            Ok(response) => WebhookResult::Responded(response),
            Err(reason) => {
                tracing::warn!(
                    configuration = hook.configuration, webhook = hook.name, fails_open = hook.fails_open,
                    %reason, "webhook call failed"
                );
                WebhookResult::Failed(reason)
            }
        }
    }

    async fn call(&self, call: &WebhookCall) -> Result<review::AdmissionResponse, String> {
        let hook = &call.hook;
        let uid = uid();
        let request_body = hook.client.request(review::review(&call.request, &uid));
        let response = self.post(&hook.client, hook.timeout_s, &request_body).await;
        let body = response.map_err(|problem| format!("failed to call webhook: {problem}"))?;
        review::parse_response(
            &hook.client.response(&request_body, body.into()),
            &uid,
            call.mutating,
        )
        .map_err(|problem| format!("received invalid webhook response: {problem}"))
    }

    /// Calls a webhook to convert objects to another version.
    ///
    /// # Errors
    /// 500 if the call fails or the response is invalid.
    pub(crate) async fn convert(
        &self,
        webhook: &WebhookClientConfig,
        objects: &[Value],
        to: &str,
    ) -> Result<Vec<Value>, StatusError> {
        let Some(first) = objects.first() else {
            return Ok(Vec::new());
        };
        let uid = uid();
        let request_body = webhook.request(conversion::review(objects, to, &uid));
        let response = self
            .post(webhook, conversion::TIMEOUT_S, &request_body)
            .await;
        let body = response.map_err(|problem| {
            conversion::conversion_error(first, &format!("failed: {problem}"))
        })?;
        conversion::parse_response(
            &webhook.response(&request_body, body.into()),
            &uid,
            objects,
            to,
        )
    }

    /// Posts a review and returns the response body.
    async fn post(
        &self,
        config: &WebhookClientConfig,
        timeout_s: u64,
        review: &Value,
    ) -> Result<Bytes, String> {
        let url = format!("{}?timeout={timeout_s}s", config.url);
        let limit = Duration::from_secs(timeout_s);
        let responded = tokio::time::timeout(limit, self.exchange(&url, config, review));
        let responded = responded.await;
        let responded =
            responded.unwrap_or_else(|_late| Err("context deadline exceeded".to_owned()));
        responded.map_err(|problem| format!("Post {url:?}: {problem}"))
    }

    async fn exchange(
        &self,
        url: &str,
        config: &WebhookClientConfig,
        review: &Value,
    ) -> Result<Bytes, String> {
        let slot = self.0.slots.acquire().await;
        let _slot = slot.map_err(|closed| closed.to_string())?;
        let request = Request::post(url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Full::from(review.to_string()))
            .map_err(|error| error.to_string())?;
        let tls = CallTls {
            roots: Some(config.ca_bundle.clone()),
            front_proxy_of: None,
        };
        read_body(self.send(config.service.as_ref(), &tls, request).await?).await
    }

    /// Sends a request to an endpoint of the Service, or else to the host of its URL.
    pub(super) async fn send(
        &self,
        service: Option<&WebhookService>,
        tls: &CallTls,
        request: Request<Full<Bytes>>,
    ) -> Result<http::Response<Incoming>, String> {
        let mut failures = Vec::new();
        for route in self.routes(service)? {
            match self.client(tls, route)?.request(request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) if error.is_connect() => failures.push(error_chain(&error)),
                Err(error) => return Err(error_chain(&error)),
            }
        }
        Err(failures.join("; "))
    }

    /// Returns the routes to try. An agent reaches only what listens on its task's loopback address,
    /// so the endpoint's own address comes next.
    fn routes(&self, service: Option<&WebhookService>) -> Result<Vec<WebhookRoute>, String> {
        let Some(service) = service else {
            return Ok(vec![WebhookRoute::Url]);
        };
        let (name, port) = (
            (&*service.namespace, &*service.name),
            service.port.to_string(),
        );
        let backend =
            service_backends::choose(&self.0.store.view(), name, &port, ambient::random_u32())?;
        let direct = WebhookRoute::Address(format!("{}:{}", backend.host, backend.port));
        Ok(backend
            .task
            .map(WebhookRoute::Task)
            .into_iter()
            .chain([direct])
            .collect())
    }

    /// The client that trusts these roots, and connects along this route.
    fn client(&self, tls: &CallTls, route: WebhookRoute) -> Result<WebhookHttpClient, String> {
        let mut clients = self
            .0
            .clients
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let key = (tls.clone(), route.clone());
        if let Some(client) = clients.get(&key) {
            return Ok(client.clone());
        }
        let forwarder = self.0.forwarder.get().cloned();
        let client = build_client(tls, WebhookConnector { route, forwarder })?;
        if clients.len() >= CLIENTS_MAX {
            // Running calls keep their own clients.
            clients.clear();
        }
        clients.insert(key, client.clone());
        Ok(client)
    }
}

pub(super) async fn read_body(response: http::Response<Incoming>) -> Result<Bytes, String> {
    let code = response.status();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
        .collect()
        .await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    if !code.is_success() {
        return Err(format!("the server responded with {code}"));
    }
    Ok(body)
}

fn uid() -> String {
    let uid = uuid::Builder::from_random_bytes(ambient::seed().to_be_bytes());
    uid.into_uuid().to_string()
}

fn build_client(peer: &CallTls, tcp: WebhookConnector) -> Result<WebhookHttpClient, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let tls = match &peer.roots {
        Some(bundle) => tls.with_root_certificates(roots(bundle)?),
        None => tls
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate)),
    };
    let tls = match &peer.front_proxy_of {
        Some(ca_key) => {
            let with_certificate = || -> Result<_, tower::BoxError> {
                let own = FrontProxyCerts::derive(ca_key)?.client;
                Ok(tls.with_client_auth_cert(own.chain()?, own.private_key()?)?)
            };
            with_certificate().map_err(|error| error.to_string())?
        }
        None => tls.with_no_client_auth(),
    };
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_only()
        .enable_http1()
        .enable_http2()
        .wrap_connector(tcp);
    // The timer closes idle connections, each of which may hold one of an agent's streams.
    Ok(legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .build(connector))
}

fn roots(bundle: &[u8]) -> Result<RootCertStore, String> {
    let system;
    let pem = if bundle.is_empty() {
        let found = SYSTEM_ROOTS
            .into_iter()
            .map(Path::new)
            .find_map(|path| std::fs::read(path).ok());
        system = found.ok_or("this host has no trusted CA certificates; set caBundle")?;
        &system
    } else {
        bundle
    };
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten());
    if added == 0 {
        return Err("caBundle contains no usable certificate".to_owned());
    }
    Ok(roots)
}

fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let links = std::iter::successors(Some(error), |error| error.source());
    links
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(": ")
}
