//! The HTTPS client for admission and conversion webhooks, with connection pooling.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use objects::conversion;
use objects::status::StatusError;
use objects::webhook::ConversionWebhook;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::admission::review;
use crate::admission::webhook_calls::{WebhookCall, WebhookCallKey, WebhookResult};
use crate::ambient;

/// Maximum number of concurrent calls on one replica. Further calls wait, and the wait counts
/// towards their timeout.
const CALLS_MAX: usize = 256;

/// Maximum size of a response. A patch may replace a whole object, in base64.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of cached clients. There is one per CA bundle.
const CLIENTS_MAX: usize = 64;

/// Files in which systems keep public root certificates.
const SYSTEM_ROOTS: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

type WebhookHttpClient = legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// Calls webhooks. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct WebhookClient(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    slots: Semaphore,
    clients: Mutex<BTreeMap<Vec<u8>, WebhookHttpClient>>,
}

impl Default for WebhookClient {
    fn default() -> Self {
        Self(Arc::new(Inner {
            slots: Semaphore::new(CALLS_MAX),
            clients: Mutex::default(),
        }))
    }
}

impl WebhookClient {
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
        let server = WebhookEndpoint {
            url: &hook.url,
            ca_bundle: &hook.ca_bundle,
            timeout_s: hook.timeout_s,
        };
        let request_body = review::review(&call.request, &uid);
        let response = self.post(server, &request_body).await;
        let body = response.map_err(|problem| format!("failed to call webhook: {problem}"))?;
        review::parse_response(&body, &uid, call.mutating)
            .map_err(|problem| format!("received invalid webhook response: {problem}"))
    }

    /// Calls a webhook to convert objects to another version.
    ///
    /// # Errors
    /// 500 if the call fails or the response is invalid.
    pub(crate) async fn convert(
        &self,
        webhook: &ConversionWebhook,
        objects: &[Value],
        to: &str,
    ) -> Result<Vec<Value>, StatusError> {
        let Some(first) = objects.first() else {
            return Ok(Vec::new());
        };
        let uid = uid();
        let server = WebhookEndpoint {
            url: &webhook.url,
            ca_bundle: &webhook.ca_bundle,
            timeout_s: conversion::TIMEOUT_S,
        };
        let request_body = conversion::review(objects, to, &uid);
        let response = self.post(server, &request_body).await;
        let body = response.map_err(|problem| {
            conversion::conversion_error(first, &format!("failed: {problem}"))
        })?;
        conversion::parse_response(&body, &uid, objects, to)
    }

    /// Posts a review and returns the response body.
    async fn post(&self, server: WebhookEndpoint<'_>, review: &Value) -> Result<Bytes, String> {
        let url = format!("{}?timeout={}s", server.url, server.timeout_s);
        let limit = Duration::from_secs(server.timeout_s);
        let responded = tokio::time::timeout(limit, self.exchange(&url, server.ca_bundle, review));
        let responded = responded.await;
        let responded =
            responded.unwrap_or_else(|_late| Err("context deadline exceeded".to_owned()));
        responded.map_err(|problem| format!("Post {url:?}: {problem}"))
    }

    async fn exchange(&self, url: &str, roots: &[u8], review: &Value) -> Result<Bytes, String> {
        let slot = self.0.slots.acquire().await;
        let _slot = slot.map_err(|closed| closed.to_string())?;
        let client = self.client(roots)?;
        let request = Request::post(url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Full::new(Bytes::from(review.to_string())))
            .map_err(|error| error.to_string())?;
        let response = client.request(request).await;
        let response = response.map_err(|error| error_chain(&error))?;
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

    /// The client that trusts these roots.
    fn client(&self, bundle: &[u8]) -> Result<WebhookHttpClient, String> {
        let mut clients = self
            .0
            .clients
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(bundle) {
            return Ok(client.clone());
        }
        let client = build_client(bundle)?;
        if clients.len() >= CLIENTS_MAX {
            // Running calls keep their own clients.
            clients.clear();
        }
        clients.insert(bundle.to_owned(), client.clone());
        Ok(client)
    }
}

/// A webhook's URL, CA bundle and timeout.
#[derive(Clone, Copy, Debug)]
struct WebhookEndpoint<'a> {
    url: &'a str,
    ca_bundle: &'a [u8],
    timeout_s: u64,
}

fn uid() -> String {
    let uid = uuid::Builder::from_random_bytes(ambient::seed().to_be_bytes());
    uid.into_uuid().to_string()
}

fn build_client(bundle: &[u8]) -> Result<WebhookHttpClient, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots(bundle)?)
        .with_no_client_auth();
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_keepalive(Some(Duration::from_secs(30)));
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_only()
        .enable_http1()
        .enable_http2()
        .wrap_connector(tcp);
    Ok(legacy::Client::builder(TokioExecutor::new()).build(connector))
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
