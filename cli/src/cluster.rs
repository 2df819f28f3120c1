//! The CLI's API client: sends requests, and returns JSON or a user-facing error.

mod credential;
mod foreign;
mod pages;
mod retry_after;

use std::time::Duration;

use bytes::Bytes;
use futures::{AsyncBufReadExt, StreamExt, TryStreamExt};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use kube::client::Body;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_client::clock::{Validity, explain_validity_error};
use stoa_client::edge::exchange;
use stoa_client::edge::failover::{self, ServerEndpoint};
use stoa_client::proxy::Proxy;
use stoa_client::{ApiRequestError, FailureStatus};
use stoa_manifests::codec;
pub(crate) use stoa_why::url::{path_segment, with_query};

use crate::exit::{CliError, CliExitCode, CliResult};
use crate::{ambient, output};

/// Accept header for a server-side table, falling back to plain JSON.
pub(crate) const ACCEPT_TABLE: &str =
    "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

/// Accept header for a list of only the objects' metadata, falling back to plain JSON.
pub(crate) const ACCEPT_METADATA: &str =
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json";

/// The requests that a command has open at once, each on a connection of its own. 300 objects then take
/// five round trips, and their writes share commits.
pub(crate) const REQUESTS_MAX: usize = 64;

/// Media type of plain objects.
pub(crate) const JSON: &str = "application/json";

/// Connect timeout, so that an unreachable address fails in seconds, not minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connect timeout when there are other servers to fail over to.
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An API client for one cluster, user and namespace.
#[derive(Clone, Debug)]
pub(crate) struct ClusterConnection {
    client: DebugKubeClient,
    /// The namespace for namespaced objects that specify none.
    pub(crate) namespace: String,
    /// `--namespace` was given, so a manifest may not name another.
    pub(crate) namespace_is_fixed: bool,
    /// The kubeconfig's default namespace, used without `--namespace`.
    pub(crate) default_namespace: String,
    /// The server that is tried first.
    pub(crate) server: String,
    /// All servers, without a final slash.
    pub(crate) servers: Vec<String>,
    origin: String,
    proxy: Option<Proxy>,
    /// Validity period of the user's client certificate.
    cert_validity: Option<Validity>,
    request_timeout: Option<Duration>,
}

/// Wraps `kube::Client` to implement `Debug`.
#[derive(Clone)]
struct DebugKubeClient(kube::Client);

impl std::fmt::Debug for DebugKubeClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("kube::Client")
    }
}

/// An API request.
#[derive(Clone, Debug)]
pub(crate) struct CliRequest {
    method: Method,
    path: String,
    accept: &'static str,
    body: Option<(&'static str, Vec<u8>)>,
}

impl CliRequest {
    /// Builds a GET request. `path` includes the query.
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            accept: JSON,
            body: None,
        }
    }

    /// Builds a POST request with a JSON body.
    pub(crate) fn post(path: impl Into<String>, body: &Value) -> Self {
        Self::with_body(Method::POST, path, JSON, body)
    }

    /// Builds a POST request with a binary body.
    pub(crate) fn post_bytes(path: impl Into<String>, body: Vec<u8>) -> Self {
        Self {
            method: Method::POST,
            body: Some(("application/octet-stream", body)),
            ..Self::get(path)
        }
    }

    /// Builds a PUT request with a JSON body.
    pub(crate) fn put(path: impl Into<String>, body: &Value) -> Self {
        Self::with_body(Method::PUT, path, JSON, body)
    }

    /// Builds a DELETE request with DeleteOptions as its body.
    pub(crate) fn delete(path: impl Into<String>, body: &Value) -> Self {
        Self::with_body(Method::DELETE, path, JSON, body)
    }

    /// Builds a PATCH request with the content type `media`.
    pub(crate) fn patch(path: impl Into<String>, media: &'static str, body: &Value) -> Self {
        Self::with_body(Method::PATCH, path, media, body)
    }

    fn with_body(
        method: Method,
        path: impl Into<String>,
        media: &'static str,
        body: &Value,
    ) -> Self {
        let body = Some((media, body.to_string().into_bytes()));
        Self {
            method,
            path: path.into(),
            accept: JSON,
            body,
        }
    }

    /// Sets the `Accept` header.
    pub(crate) const fn accept(mut self, accept: &'static str) -> Self {
        self.accept = accept;
        self
    }
}

/// A successful API response.
#[derive(Clone, Debug, Default)]
pub(crate) struct CliResponse {
    /// The body, or null if it was empty.
    pub(crate) value: Value,
    /// Texts of `Warning` headers.
    pub(crate) warnings: Vec<String>,
}

/// A stream of watch events, each parsed from one line of JSON.
type JsonWatchStream = futures::stream::BoxStream<'static, Result<Value, ApiRequestError>>;

impl ClusterConnection {
    /// Creates a client that tries the given servers in order. `origin` names the kubeconfig that
    /// lists them.
    pub(crate) fn new(mut endpoints: Vec<ServerEndpoint>, origin: String) -> CliResult<Self> {
        let connect_timeout = match endpoints.len() {
            0 | 1 => CONNECT_TIMEOUT,
            _ => FAILOVER_CONNECT_TIMEOUT,
        };
        for ServerEndpoint { config, .. } in &mut endpoints {
            config.connect_timeout = Some(connect_timeout);
            // Commands fail fast. Users opt in to waiting with --wait.
            config.default_retry = false;
            let agent = HeaderValue::from_static(USER_AGENT);
            config.headers.push((http::header::USER_AGENT, agent));
        }
        let Some(ServerEndpoint { config, proxy }) = endpoints.first() else {
            return Err(CliError::new(format!("{origin} does not specify a server")));
        };
        let namespace = config.default_namespace.clone();
        let proxy = proxy.clone();
        let server = config.cluster_url.to_string();
        let cert_validity = credential::certificate_validity(&config.auth_info);
        credential::warn_if_ending(&config.auth_info, &origin);
        let urls = endpoints
            .iter()
            .map(|one| one.config.cluster_url.to_string());
        let servers = urls
            .map(|url| url.trim_end_matches('/').to_owned())
            .collect();
        let client = failover::client(endpoints).map_err(|e| {
            CliError::new(format!("cannot use the credentials in {origin}")).with_cause(e)
        })?;
        Ok(Self {
            client: DebugKubeClient(retry_after::with_retries(client)),
            default_namespace: namespace.clone(),
            namespace,
            namespace_is_fixed: false,
            server,
            servers,
            origin,
            proxy,
            cert_validity,
            request_timeout: None,
        })
    }

    /// Wraps the client with which a server calls its own API.
    #[cfg(feature = "server")]
    pub(crate) fn in_process(client: kube::Client, namespace: &str) -> Self {
        Self {
            client: DebugKubeClient(client),
            namespace: namespace.to_owned(),
            namespace_is_fixed: true,
            default_namespace: namespace.to_owned(),
            server: "this process".to_owned(),
            servers: Vec::new(),
            origin: String::new(),
            proxy: None,
            cert_validity: None,
            request_timeout: None,
        }
    }

    /// Limits the wait for the headers of every response, and for the bodies that are not streams.
    pub(crate) fn set_request_timeout(&mut self, timeout: Duration) {
        let client = self.client.0.clone();
        let service = tower::service_fn(move |request| {
            let client = client.clone();
            within(Some(timeout), async move { client.send(request).await })
        });
        self.client.0 = kube::Client::new(service, self.namespace.clone());
        self.request_timeout = Some(timeout);
    }

    /// Returns the ` -n NAME` that a suggested command needs for this namespace, or an empty string
    /// for the default one.
    pub(crate) fn namespace_flag(&self, namespace: &str) -> String {
        if namespace.is_empty() || namespace == self.default_namespace {
            String::new()
        } else {
            format!(" -n {namespace}")
        }
    }

    /// Returns the underlying client.
    pub(crate) const fn client(&self) -> &kube::Client {
        &self.client.0
    }

    /// Sends a request and reads the whole response.
    pub(crate) async fn send(&self, request: CliRequest) -> Result<CliResponse, ApiRequestError> {
        let response = self.open(request).await?;
        let warnings = warnings(&response);
        let bytes = self.read_body(response).await?;
        let value = match codec::from_slice(&bytes) {
            Ok(value) => value,
            Err(_) if bytes.is_empty() => Value::Null,
            Err(_) => Value::String(String::from_utf8_lossy(&bytes).into_owned()),
        };
        Ok(CliResponse { value, warnings })
    }

    /// Like [`Self::send`], but decodes the response without a JSON tree.
    pub(crate) async fn send_for<T: DeserializeOwned>(
        &self,
        request: CliRequest,
    ) -> Result<T, ApiRequestError> {
        let bytes = self.read_body(self.open(request).await?).await?;
        Ok(codec::from_slice(&bytes).map_err(kube::Error::SerdeError)?)
    }

    async fn read_body(&self, response: Response<Body>) -> Result<Bytes, ApiRequestError> {
        let body = async {
            let body = exchange::read_body(response).await;
            body.map_err(|error| kube::Error::Service(Box::new(AbortedResponse(error))))
        };
        Ok(within(self.request_timeout, body).await?)
    }

    /// Sends a request and returns the response body, or a user-facing error.
    pub(crate) async fn fetch(&self, request: CliRequest) -> CliResult<Value> {
        let path = request.path.clone();
        let response = self.send(request).await;
        Ok(response.map_err(|e| self.to_error_at(&path, e))?.value)
    }

    /// Like [`Self::fetch`], and prints the server's warnings.
    pub(crate) async fn write(&self, request: CliRequest) -> CliResult<Value> {
        let path = request.path.clone();
        let response = self.send(request).await;
        let response = response.map_err(|e| self.to_error_at(&path, e))?;
        output::warn(&response.warnings);
        Ok(response.value)
    }

    /// Returns the object at `path`, or `None` if it does not exist.
    pub(crate) async fn find(&self, path: &str) -> CliResult<Option<Value>> {
        match self.send(CliRequest::get(path)).await {
            Ok(response) => Ok(Some(response.value)),
            Err(e) if e.is_not_found() => Ok(None),
            Err(e) => Err(self.to_cli_error(e)),
        }
    }

    /// Opens a watch. `path` includes the query.
    pub(crate) async fn watch(
        &self,
        path: &str,
        accept: &'static str,
    ) -> Result<JsonWatchStream, ApiRequestError> {
        let response = self.open(CliRequest::get(path).accept(accept)).await?;
        let bytes = response
            .into_body()
            .into_data_stream()
            .map_err(std::io::Error::other);
        let lines = bytes.into_async_read().lines();
        let events = lines.map(|line| {
            let line = line.map_err(kube::Error::ReadEvents)?;
            Ok(codec::from_str(&line).map_err(kube::Error::SerdeError)?)
        });
        Ok(events.boxed())
    }

    /// Sends a GET request and streams the response body.
    pub(crate) async fn stream(
        &self,
        path: &str,
    ) -> Result<futures::stream::BoxStream<'static, Result<Bytes, std::io::Error>>, ApiRequestError>
    {
        let response = self.open(CliRequest::get(path).accept("*/*")).await?;
        Ok(response
            .into_body()
            .into_data_stream()
            .map_err(std::io::Error::other)
            .boxed())
    }

    /// Sends a request, and returns the response once it has its headers.
    pub(crate) async fn open(&self, query: CliRequest) -> Result<Response<Body>, ApiRequestError> {
        exchange::open(&self.client.0, to_http_request(query)?).await
    }

    /// Returns a hint if the error may be caused by clock skew or by a certificate outside its
    /// validity period.
    pub(crate) fn clock_skew_hint(&self, error: &ApiRequestError) -> Option<String> {
        let now_s = i64::try_from(ambient::now_s()).ok();
        explain_validity_error(error, self.cert_validity, now_s)
    }

    /// Like [`Self::to_cli_error`]. A request that got no response is named, since many may have been open.
    pub(crate) fn to_error_at(&self, path: &str, error: ApiRequestError) -> CliError {
        let is_lost = error.code().is_none() && error.was_sent();
        let error = self.to_cli_error(error);
        if !is_lost {
            return error;
        }
        error.at(path.split_once('?').map_or(path, |(path, _query)| path))
    }

    /// Converts a request error into a user-facing error.
    pub(crate) fn to_cli_error(&self, error: ApiRequestError) -> CliError {
        let clock = self.clock_skew_hint(&error);
        let was_sent = error.was_sent();
        let cause = match error {
            ApiRequestError::Status(status) => return status_to_cli_error(&status),
            ApiRequestError::NoResponse(cause) => cause,
        };
        if matches!(&*cause, kube::Error::Service(inner) if inner.is::<AbortedResponse>()) {
            return CliError::new("the API server's response broke off").hint(
                "try again; a large list of custom resources also breaks off if their conversion \
                 webhook fails, and the server's log then says why",
            );
        }
        let failure = match failover::find_no_response(&*cause) {
            // The cause lists each server that was tried.
            Some(no_response) => {
                CliError::new("the cluster did not respond").with_cause(no_response.to_string())
            }
            None => {
                let text = format!("the API server at {} did not respond", self.server);
                CliError::new(text).with_cause(*cause)
            }
        };
        if let Some(clock) = clock {
            return failure.hint(clock);
        }
        failure.hint(match &self.proxy {
            Some(proxy) => format!(
                "the request went through the proxy {proxy}, set by proxy-url in {} or by \
                 HTTPS_PROXY; add the server to NO_PROXY to bypass it",
                self.origin
            ),
            None if was_sent => {
                "a write may have been applied all the same; check the object, or repeat the command"
                    .to_owned()
            }
            None => format!(
                "is the cluster running? `stoa up` starts one; the address comes from {}",
                self.origin
            ),
        })
    }
}

/// The server began a successful response, and did not complete it.
#[derive(Debug)]
struct AbortedResponse(ApiRequestError);

impl std::fmt::Display for AbortedResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the response broke off")
    }
}

impl std::error::Error for AbortedResponse {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

/// Fails a request that takes longer than `--request-timeout`.
async fn within<T, E: From<kube::Error>>(
    timeout: Option<Duration>,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let Some(timeout) = timeout else {
        return request.await;
    };
    let late =
        |_elapsed| kube::Error::Service(format!("--request-timeout of {timeout:?} expired").into());
    tokio::time::timeout(timeout, request).await.map_err(late)?
}

/// Converts a failure for a command that knows better than the usual hint.
pub(crate) fn without_hint(status: &FailureStatus) -> CliError {
    CliError::new(format!("{} ({})", status.message, status.reason)).with_http_code(status.code)
}

/// Decodes a response.
pub(crate) fn decode<'a, T: Deserialize<'a>>(response: &'a Value) -> CliResult<T> {
    codec::from_value(response)
        .map_err(|e| CliError::new("cannot decode the server's response").with_cause(e))
}

fn status_to_cli_error(status: &FailureStatus) -> CliError {
    let failure = without_hint(status);
    match status.code {
        // The message of another 401 has its own remedy.
        401 if status.message == "Unauthorized" => failure.hint(
            "this cluster does not accept the kubeconfig's credentials; use the kubeconfig that \
             the cluster generated",
        ),
        404 => failure.with_code(CliExitCode::NotFound),
        409 if status.reason == "Conflict" => {
            failure.hint("the object was modified concurrently; get it again and retry")
        }
        _ => failure,
    }
}

/// Recorded in the audit log, and in `managedFields` if the request sets no field manager.
const USER_AGENT: &str = concat!("stoa/", env!("CARGO_PKG_VERSION"));

fn to_http_request(request: CliRequest) -> Result<Request<Body>, ApiRequestError> {
    let (media, bytes) = request.body.unwrap_or((JSON, Vec::new()));
    Request::builder()
        .method(request.method)
        .uri(request.path)
        .header(http::header::ACCEPT, request.accept)
        .header(http::header::CONTENT_TYPE, media)
        .body(Body::from(bytes))
        .map_err(|e| kube::Error::HttpError(e).into())
}

/// Returns the texts of the `Warning` headers: `299 - "text"` becomes `text`.
fn warnings(response: &Response<Body>) -> Vec<String> {
    let headers = response.headers().get_all(http::header::WARNING).iter();
    let texts = headers.filter_map(|value| value.to_str().ok());
    texts
        .map(|text| {
            let quoted = text.split_once('"').map_or(text, |(_, rest)| rest);
            quoted
                .strip_suffix('"')
                .unwrap_or(quoted)
                .replace("\\\"", "\"")
        })
        .collect()
}

/// Returns the items of a list. Skips those that fail to decode, such as objects from a newer
/// release.
pub(crate) fn items<K: DeserializeOwned>(mut list: Value) -> Vec<K> {
    let items = list.get_mut("items").and_then(Value::as_array_mut);
    let items = items.map(std::mem::take).unwrap_or_default().into_iter();
    items
        .filter_map(|item| codec::from_value(&item).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::sync::Arc;

    use stoa_apiserver::pki::{self, CertSubject, ClusterCa};

    use super::*;
    use crate::connect::ConnectionFlags;

    /// Returns the error of a request whose server sends these bytes, and closes the connection.
    async fn error_after(response: &'static [u8], request: CliRequest) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let serve = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            stream.write_all(response).unwrap();
        });
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("kubeconfig");
        let text = format!(
            "{{current-context: c, contexts: [{{name: c, context: {{cluster: c}}}}], \
             clusters: [{{name: c, cluster: {{server: '{url}'}}}}]}}"
        );
        std::fs::write(&file, text).unwrap();
        let connect = ConnectionFlags {
            kubeconfig: Some(file),
            ..ConnectionFlags::default()
        };
        let cluster = connect.cluster().await.unwrap();

        let error = cluster.write(request).await.unwrap_err();
        serve.join().unwrap();
        error.text()
    }

    #[tokio::test]
    async fn a_response_that_breaks_off_is_not_taken_for_a_stopped_cluster() {
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n{";
        let text = error_after(response, CliRequest::get("/list")).await;
        assert!(text.contains("response broke off"), "{text}");
    }

    #[tokio::test]
    async fn a_write_without_a_response_is_named_and_may_have_been_applied() {
        let request = CliRequest::put("/things/one?fieldManager=m", &Value::Null);
        let text = error_after(b"", request).await;
        assert!(text.starts_with("/things/one: "), "{text}");
        assert!(text.contains("may have been applied"), "{text}");
    }

    #[tokio::test]
    async fn an_expired_certificate_gets_a_clock_skew_hint() {
        let now_s = ambient::now_s();
        let earlier_s = now_s - 5 * 365 * 86_400;
        let ca = ClusterCa::create(earlier_s).unwrap();
        let subject = CertSubject::Server("s1".to_owned());
        let server = ca
            .issue(&subject, &["127.0.0.1".to_owned()], earlier_s)
            .unwrap();
        let tls = Arc::new(pki::api_server(&ca, &server).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let serve = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut session = rustls::ServerConnection::new(tls).unwrap();
            session.complete_io(&mut stream).unwrap_err()
        });
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("kubeconfig");
        let admin = ca.issue(&CertSubject::Admin, &[], now_s).unwrap();
        let text = pki::kubeconfig(&ca, &admin, &url);
        std::fs::write(&file, text).unwrap();
        let connect = ConnectionFlags {
            kubeconfig: Some(file),
            ..ConnectionFlags::default()
        };
        let cluster = connect.cluster().await.unwrap();
        assert!(
            cluster.cert_validity.is_some(),
            "the user's certificate is read"
        );
        let refused = cluster.send(CliRequest::get("/version")).await.unwrap_err();
        assert!(cluster.clock_skew_hint(&refused).is_some());
        let text = cluster.to_cli_error(refused).text();
        assert!(text.contains("this host's clock says"), "{text}");
        serve.join().unwrap();
    }
}
