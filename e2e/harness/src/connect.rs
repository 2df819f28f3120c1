//! API clients for one server, and raw requests for invalid input that the typed client cannot
//! express.

use std::path::Path;
use std::time::Duration;

use http::{Request, StatusCode};
use http_body_util::BodyExt;
use kube::Client;
use kube::client::Body;
use kube::config::{Config, KubeConfigOptions, Kubeconfig};
use serde_json::Value;

use crate::{TestError, TestResult};

/// It includes the TLS handshake, for which a server on a busy host must get CPU time.
const LOOPBACK_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A test may have cut off a server on another host, and then tries the next.
const REMOTE_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates a client from a kubeconfig. Retries are disabled, so that tests see every failure.
///
/// # Errors
/// Fails if the file is missing or invalid.
pub async fn from_kubeconfig(path: &Path) -> TestResult<Client> {
    from_parsed(read_kubeconfig(path)?, LOOPBACK_CONNECT_TIMEOUT).await
}

/// Like [`from_kubeconfig`], for the server at this URL.
pub(crate) async fn at_url(path: &Path, url: &str) -> TestResult<Client> {
    let mut kubeconfig = read_kubeconfig(path)?;
    let clusters = kubeconfig.clusters.iter_mut();
    for cluster in clusters.filter_map(|named| named.cluster.as_mut()) {
        cluster.server = Some(url.to_owned());
    }
    from_parsed(kubeconfig, REMOTE_CONNECT_TIMEOUT).await
}

fn read_kubeconfig(path: &Path) -> TestResult<Kubeconfig> {
    Kubeconfig::read_from(path)
        .map_err(|e| TestError::from(e).context(&format!("reading {}", path.display())))
}

/// Creates a client that uses this certificate and key instead of the administrator's.
///
/// # Errors
/// Fails if a file is missing or invalid.
pub async fn with_identity(
    kubeconfig: &Path,
    certificate: &Path,
    key: &Path,
) -> TestResult<Client> {
    let mut kubeconfig = Kubeconfig::read_from(kubeconfig)?;
    for user in &mut kubeconfig.auth_infos {
        if let Some(info) = &mut user.auth_info {
            info.client_certificate_data = None;
            info.client_key_data = None;
            info.client_certificate = Some(certificate.display().to_string());
            info.client_key = Some(key.display().to_string());
        }
    }
    from_parsed(kubeconfig, LOOPBACK_CONNECT_TIMEOUT).await
}

/// Creates a client without credentials.
///
/// # Errors
/// Fails if the kubeconfig is invalid.
pub async fn anonymous(kubeconfig: &Path) -> TestResult<Client> {
    let mut kubeconfig = Kubeconfig::read_from(kubeconfig)?;
    for user in &mut kubeconfig.auth_infos {
        user.auth_info = Some(kube::config::AuthInfo::default());
    }
    from_parsed(kubeconfig, LOOPBACK_CONNECT_TIMEOUT).await
}

async fn from_parsed(kubeconfig: Kubeconfig, connect_timeout: Duration) -> TestResult<Client> {
    let options = KubeConfigOptions::default();
    let mut config = Config::from_custom_kubeconfig(kubeconfig, &options).await?;
    config.connect_timeout = Some(connect_timeout);
    config.default_retry = false;
    // kube reads HTTPS_PROXY even for a server on loopback.
    config.proxy_url = None;
    Ok(Client::try_from(config)?)
}

/// An HTTP response with any status.
#[derive(Clone, Debug)]
pub struct RawResponse {
    /// HTTP status.
    pub status: StatusCode,
    /// Texts of `Warning` headers.
    pub warnings: Vec<String>,
    /// The body.
    pub body: Vec<u8>,
}

impl RawResponse {
    /// Returns the body as JSON, or null if it is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns the body of a 2xx response as JSON, and an error that names `request` for any other.
    pub(crate) fn into_json(self, request: &str) -> TestResult<Value> {
        crate::error::ensure(self.status.is_success(), || {
            format!("{request}: {} {}", self.status, self.text())
        })?;
        Ok(self.json())
    }

    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Sends a raw request.
///
/// # Errors
/// Fails if there is no response.
pub async fn send(client: &Client, request: Request<Vec<u8>>) -> TestResult<RawResponse> {
    let response = client.send(request.map(Body::from)).await?;
    let (parts, body) = response.into_parts();
    let warnings = parts.headers.get_all(http::header::WARNING).iter();
    Ok(RawResponse {
        status: parts.status,
        warnings: warnings
            .map(|w| String::from_utf8_lossy(w.as_bytes()).into_owned())
            .collect(),
        body: body.collect().await?.to_bytes().to_vec(),
    })
}

/// Sends a request with a body of the given media type.
///
/// # Errors
/// Fails if there is no response.
pub async fn send_body(
    client: &Client,
    method: &str,
    path: &str,
    content_type: &str,
    body: impl Into<Vec<u8>>,
) -> TestResult<RawResponse> {
    let request = Request::builder().method(method).uri(path);
    send(
        client,
        request
            .header(http::header::CONTENT_TYPE, content_type)
            .body(body.into())?,
    )
    .await
}

/// Sends a GET and returns the response, whatever its status.
///
/// # Errors
/// Fails if there is no response.
pub async fn get(client: &Client, path: &str) -> TestResult<RawResponse> {
    send(client, Request::get(path).body(Vec::new())?).await
}

/// Sends a GET and returns the body as text.
///
/// # Errors
/// Fails unless the response is 2xx.
pub async fn get_text(client: &Client, path: &str) -> TestResult<String> {
    let response = get(client, path).await?;
    if response.status.is_success() {
        Ok(response.text())
    } else {
        Err(TestError::new(format!(
            "GET {path}: {} {}",
            response.status,
            response.text()
        )))
    }
}

/// Sends a GET and returns the body as JSON.
///
/// # Errors
/// Fails unless the response is 2xx and valid JSON.
pub async fn get_json(client: &Client, path: &str) -> TestResult<Value> {
    Ok(serde_json::from_str(&get_text(client, path).await?)?)
}

/// Sends a JSON body, which for a PATCH is a merge patch, and returns the response's body.
///
/// # Errors
/// Fails unless the response is 2xx.
pub async fn write_json(
    client: &Client,
    method: &str,
    path: &str,
    body: &Value,
) -> TestResult<Value> {
    let response = send_json(client, method, path, body).await?;
    response.into_json(&format!("{method} {path}"))
}

/// Like [`write_json`], and returns the response whatever its status.
pub(crate) async fn send_json(
    client: &Client,
    method: &str,
    path: &str,
    body: &Value,
) -> TestResult<RawResponse> {
    let content_type = match method {
        "PATCH" => "application/merge-patch+json",
        _ => "application/json",
    };
    send_body(client, method, path, content_type, body.to_string()).await
}

/// Returns the kubeconfig at `path` for another user and namespace, as JSON.
///
/// # Errors
/// Fails if it cannot be read.
pub fn kubeconfig_with_token(path: &Path, token: &str, namespace: &str) -> TestResult<String> {
    let clusters = Kubeconfig::read_from(path)
        .map_err(|e| TestError::new(e.to_string()))?
        .clusters;
    let context = serde_json::json!({"cluster": clusters.first().map(|one| &one.name), "user": "u", "namespace": namespace});
    let config = serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "clusters": clusters, "current-context": "c",
        "contexts": [{"name": "c", "context": context}], "users": [{"name": "u", "user": {"token": token.trim()}}],
    });
    Ok(config.to_string())
}
