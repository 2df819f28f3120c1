//! The HTTPS client for admission and conversion webhooks, with connection pooling.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::Full;
use hyper::body::Incoming;
use rustls::ClientConfig;
use serde_json::Value;
use stoa_client::edge::dialler::DialledStream;
use stoa_client::edge::outgoing::{
    self, OutgoingClient, OutgoingDialFn, OutgoingError, ServerTrust,
};
use stoa_manifests::value_budget::{self, VALUES_MAX};
use stoa_objects::conversion;
use stoa_objects::status::StatusError;
use stoa_objects::webhook::{WebhookClientConfig, WebhookService};
use stoa_registry::admission::review;
use stoa_registry::admission::webhook_calls::{WebhookCall, WebhookCallKey, WebhookResult};
use stoa_store::ReplicatedStore;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tower::BoxError;

use super::ApiEngine;
use super::service_backends::{self, PortForwarder, TaskPort};
use super::webhook_load::WebhookLoads;
use crate::ambient;
use crate::pki::keys::FrontProxyCerts;

/// Maximum number of concurrent calls on one replica. It is a multiple of the limit for one webhook,
/// so that the calls to one that hangs leave slots for the others.
const CALLS_MAX: usize = 1_024;

/// Maximum size of a response. A patch may replace a whole object, in base64.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of cached clients. There is one per CA bundle and route.
const CLIENTS_MAX: usize = 64;

/// Where the connections to a webhook go. TLS is always for the host of its URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WebhookRoute {
    /// To the host of its URL, through the environment's proxy.
    Url,
    /// To this `host:port`, an endpoint of its Service.
    Address(String),
    /// Through an agent, to an endpoint of its Service.
    Task(TaskPort),
}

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
    loads: WebhookLoads,
    clients: Mutex<BTreeMap<(CallTls, WebhookRoute), OutgoingClient>>,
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
        let url = url.parse().map_err(|error| format!("{url}: {error}"))?;
        self.url_client(roots)?
            .get(url, RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| error.to_string())
    }

    /// Sends a request over HTTPS, and returns the body of a successful response.
    pub(crate) async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        roots: &[u8],
    ) -> Result<Bytes, OutgoingError> {
        let client = self.url_client(roots);
        let client = client.map_err(|problem| OutgoingError::Connect(problem.into()))?;
        outgoing::read_body(client.send(request).await?, RESPONSE_BYTES_MAX).await
    }

    fn url_client(&self, roots: &[u8]) -> Result<OutgoingClient, String> {
        let tls = CallTls {
            roots: Some(roots.to_owned()),
            front_proxy_of: None,
        };
        self.webhooks.client(&tls, WebhookRoute::Url)
    }
}

impl WebhookClient {
    pub(super) fn new(store: ReplicatedStore) -> Self {
        Self(Arc::new(Inner {
            slots: Semaphore::new(CALLS_MAX),
            loads: WebhookLoads::default(),
            clients: Mutex::default(),
            store,
            forwarder: OnceLock::new(),
        }))
    }

    /// Returns true if a call to the webhook would probably take long.
    pub(super) fn is_slow(&self, webhook: &WebhookClientConfig) -> bool {
        self.0.loads.is_slow(&webhook.url)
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
        // A list is not polled while its client does not read, and must not keep a slot meanwhile.
        let client = self.clone();
        let config = webhook.clone();
        let call = AbortOnDropHandle::new(tokio::spawn(async move {
            let response = client
                .post(&config, conversion::TIMEOUT_S, &request_body)
                .await;
            (request_body, response)
        }));
        let (request_body, response) = call.await.map_err(StatusError::internal)?;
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
        let exchange = Box::pin(self.exchange(&url, config, review));
        let responded = self.0.loads.run(&config.url, limit, exchange).await;
        let responded = responded.unwrap_or_else(|| Err("context deadline exceeded".to_owned()));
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
        let body = read_body(self.send(config.service.as_ref(), &tls, request).await?).await?;
        // A response may repeat the objects of the request, and stored ones must stay readable.
        value_budget::check_json(&body, VALUES_MAX + value_budget::count(review))
            .map_err(|error| format!("the response {error}"))?;
        Ok(body)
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
            match self.client(tls, route)?.send(request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error @ OutgoingError::Connect(_)) => failures.push(error.to_string()),
                Err(error) => return Err(error.to_string()),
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
        let name = (&*service.namespace, &*service.name);
        let port = service.port.to_string();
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
    fn client(&self, tls: &CallTls, route: WebhookRoute) -> Result<OutgoingClient, String> {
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
        let config = tls.config().map_err(|error| error.to_string())?;
        let client = OutgoingClient::for_calls(config, route.into_dial_fn(forwarder));
        if clients.len() >= CLIENTS_MAX {
            // Running calls keep their own clients.
            clients.clear();
        }
        clients.insert(key, client.clone());
        Ok(client)
    }
}

pub(super) async fn read_body(response: http::Response<Incoming>) -> Result<Bytes, String> {
    let body = outgoing::read_body(response, RESPONSE_BYTES_MAX).await;
    body.map_err(|error| error.to_string())
}

fn uid() -> String {
    let uid = uuid::Builder::from_random_bytes(ambient::seed().to_be_bytes());
    uid.into_uuid().to_string()
}

impl CallTls {
    fn config(&self) -> Result<ClientConfig, BoxError> {
        let builder = match &self.roots {
            Some(bundle) => ServerTrust::from_bundle(bundle)?.into_builder(),
            None => ServerTrust::unverified().into_builder(),
        };
        let Some(ca_key) = &self.front_proxy_of else {
            return Ok(builder.with_no_client_auth());
        };
        let own = FrontProxyCerts::derive(ca_key)?.client;
        Ok(builder.with_client_auth_cert(own.chain()?, own.private_key()?)?)
    }
}

impl WebhookRoute {
    fn into_dial_fn(self, forwarder: Option<Arc<dyn PortForwarder>>) -> Option<OutgoingDialFn> {
        match self {
            Self::Url => None,
            Self::Address(address) => Some(Arc::new(move || {
                let url = format!("https://{address}").parse();
                Box::pin(async move { outgoing::dial(url?).await })
            })),
            Self::Task(port) => Some(Arc::new(move || {
                let forwarder = forwarder.clone();
                let port = port.clone();
                Box::pin(async move {
                    let forwarder = forwarder.ok_or("this server reaches no agents")?;
                    Ok(Box::new(forwarder.forward(&port).await?) as Box<dyn DialledStream>)
                })
            })),
        }
    }
}
