//! One connection to the API: requests in, JSON or a plain account of what went wrong out.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::clock::{Validity, trouble};
use client::edge::exchange;
use client::edge::failover::{self, Way};
use client::proxy::Proxy;
use client::{Denial, Refused};
use futures::{AsyncBufReadExt, StreamExt, TryStreamExt};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use kube::client::Body;
use kube::config::AuthInfo;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::ambient;
use crate::exit::{Code, Failure, Outcome};

/// Media type of a server-side table, with plain JSON for servers or kinds that have none.
pub(crate) const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

/// Media type of plain objects.
pub(crate) const JSON: &str = "application/json";

/// Longest time to establish a connection: a dead address is told in seconds, not minutes.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// The same where another server may answer.
const CONNECT_LIMIT_OF_SEVERAL: Duration = Duration::from_secs(2);

/// A cluster, as one user in one namespace.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    client: Client,
    /// Namespace of namespaced objects unless said otherwise.
    pub(crate) namespace: String,
    /// The namespace of commands that name none.
    pub(crate) home: String,
    /// The server that is asked first.
    server: String,
    origin: String,
    proxy: Option<Proxy>,
    /// When the user's own certificate holds.
    own: Option<Validity>,
}

/// `kube::Client` without a Debug of its own.
#[derive(Clone)]
struct Client(kube::Client);

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("kube::Client")
    }
}

/// One request.
#[derive(Clone, Debug)]
pub(crate) struct Ask {
    method: Method,
    path: String,
    accept: &'static str,
    body: Option<(&'static str, Vec<u8>)>,
}

impl Ask {
    /// GET of a path with its query.
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            accept: JSON,
            body: None,
        }
    }

    /// POST of a JSON document.
    pub(crate) fn post(path: impl Into<String>, body: &Value) -> Self {
        Self::with_body(Method::POST, path, JSON, body)
    }

    /// PUT of a JSON document.
    pub(crate) fn put(path: impl Into<String>, body: &Value) -> Self {
        Self::with_body(Method::PUT, path, JSON, body)
    }

    /// DELETE with DeleteOptions.
    pub(crate) fn delete(path: impl Into<String>, body: &Value) -> Self {
        Self::with_body(Method::DELETE, path, JSON, body)
    }

    /// PATCH; `media` says of which type.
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

    /// Asks for another form of the answer.
    pub(crate) const fn accept(mut self, accept: &'static str) -> Self {
        self.accept = accept;
        self
    }
}

/// A good answer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answer {
    /// The body; null when it was empty.
    pub(crate) value: Value,
    /// Texts of `Warning` headers.
    pub(crate) warnings: Vec<String>,
}

/// Events of a watch, each one line of JSON.
type Events = futures::stream::BoxStream<'static, Result<Value, Refused>>;

impl Cluster {
    /// A connection to the servers of one cluster, of which the first is asked first. `origin` names
    /// the file that describes them.
    pub(crate) fn through(mut ways: Vec<Way>, origin: String) -> Outcome<Self> {
        let limit = match ways.len() {
            0 | 1 => CONNECT_LIMIT,
            _ => CONNECT_LIMIT_OF_SEVERAL,
        };
        for Way { config, .. } in &mut ways {
            config.connect_timeout = Some(limit);
            // A command answers at once; who wants to wait says so with --wait.
            config.default_retry = false;
            let agent = HeaderValue::from_static(AGENT);
            config.headers.push((http::header::USER_AGENT, agent));
        }
        let Some(Way { config, proxy }) = ways.first() else {
            return Err(Failure::new(format!("{origin} names no server")));
        };
        let (namespace, proxy) = (config.default_namespace.clone(), proxy.clone());
        let server = config.cluster_url.to_string();
        let own = own_validity(&config.auth_info);
        let client = failover::client(ways).map_err(|e| {
            Failure::new(format!("the credentials of {origin} cannot be used")).because(e)
        })?;
        Ok(Self {
            client: Client(client),
            home: namespace.clone(),
            namespace,
            server,
            origin,
            proxy,
            own,
        })
    }

    /// What a command needs besides an object's name to find it: ` -n NAME`, or nothing.
    pub(crate) fn aside(&self, namespace: &str) -> String {
        if namespace.is_empty() || namespace == self.home {
            String::new()
        } else {
            format!(" -n {namespace}")
        }
    }

    /// What sends the requests.
    pub(crate) const fn client(&self) -> &kube::Client {
        &self.client.0
    }

    /// Sends a request and reads the whole answer.
    pub(crate) async fn send(&self, ask: Ask) -> Result<Answer, Refused> {
        let response = self.open(ask).await?;
        let warnings = warnings(&response);
        let bytes = exchange::read(response).await?;
        let value = match serde_json::from_slice(&bytes) {
            Ok(value) => value,
            Err(_) if bytes.is_empty() => Value::Null,
            Err(_) => Value::String(String::from_utf8_lossy(&bytes).into_owned()),
        };
        Ok(Answer { value, warnings })
    }

    /// Sends a request whose answer is only of interest when it is good.
    pub(crate) async fn fetch(&self, ask: Ask) -> Outcome<Value> {
        self.send(ask)
            .await
            .map(|answer| answer.value)
            .map_err(|e| self.explain(e))
    }

    /// The object at `path`, or none.
    pub(crate) async fn find(&self, path: &str) -> Outcome<Option<Value>> {
        match self.send(Ask::get(path)).await {
            Ok(answer) => Ok(Some(answer.value)),
            Err(e) if e.is_not_found() => Ok(None),
            Err(e) => Err(self.explain(e)),
        }
    }

    /// Opens a watch; `path` carries its query.
    pub(crate) async fn watch(&self, path: &str, accept: &'static str) -> Result<Events, Refused> {
        let response = self.open(Ask::get(path).accept(accept)).await?;
        let bytes = response
            .into_body()
            .into_data_stream()
            .map_err(std::io::Error::other);
        let lines = bytes.into_async_read().lines();
        let events = lines.map(|line| {
            let line = line.map_err(kube::Error::ReadEvents)?;
            Ok(serde_json::from_str(&line).map_err(kube::Error::SerdeError)?)
        });
        Ok(events.boxed())
    }

    /// Opens an answer that is read as it comes.
    pub(crate) async fn stream(
        &self,
        path: &str,
    ) -> Result<futures::stream::BoxStream<'static, Result<Bytes, std::io::Error>>, Refused> {
        let response = self.open(Ask::get(path).accept("*/*")).await?;
        Ok(response
            .into_body()
            .into_data_stream()
            .map_err(std::io::Error::other)
            .boxed())
    }

    async fn open(&self, ask: Ask) -> Result<Response<Body>, Refused> {
        exchange::open(&self.client.0, request(ask)?).await
    }

    /// What the clocks have to do with a refusal, if anything: certificates hold from one time to another.
    pub(crate) fn clock_trouble(&self, refused: &Refused) -> Option<String> {
        let now_s = i64::try_from(ambient::now_s()).ok();
        trouble(refused, self.own, now_s)
    }

    /// Turns a refusal into what the user reads.
    pub(crate) fn explain(&self, refused: Refused) -> Failure {
        let clock = self.clock_trouble(&refused);
        let cause = match refused {
            Refused::Status(denial) => return explain_denial(&denial),
            Refused::Unreached(cause) => cause,
        };
        let failure = match failover::silence(&*cause) {
            // It names each server that was asked.
            Some(silent) => Failure::new("the cluster did not answer").because(silent.to_string()),
            None => {
                let text = format!("the API server at {} did not answer", self.server);
                Failure::new(text).because(*cause)
            }
        };
        if let Some(clock) = clock {
            return failure.hint(clock);
        }
        failure.hint(match &self.proxy {
            Some(proxy) => format!(
                "the way there leads through the proxy {proxy}, which proxy-url in {} or HTTPS_PROXY names; \
                 NO_PROXY names servers that are reached without it",
                self.origin
            ),
            None => format!(
                "is the cluster running? `stoa up` starts one; the address comes from {}",
                self.origin
            ),
        })
    }
}

/// When the certificate holds that the user shows; none if there is none.
fn own_validity(user: &AuthInfo) -> Option<Validity> {
    let pem = match (&user.client_certificate_data, &user.client_certificate) {
        (Some(data), _) => STANDARD.decode(data.trim()).ok()?,
        (None, Some(file)) => std::fs::read(file).ok()?,
        (None, None) => return None,
    };
    Validity::of(&CertificateDer::from_pem_slice(&pem).ok()?)
}

fn explain_denial(denial: &Denial) -> Failure {
    let failure = Failure::new(format!("{} ({})", denial.message, denial.reason));
    match denial.code {
        401 => failure.hint("the kubeconfig's credentials are not of this cluster; use the kubeconfig that the cluster wrote"),
        404 => failure.with_code(Code::NotFound),
        409 if denial.message.starts_with("Apply failed with ") => failure.hint(
            "leave those fields out, set them as they are, or take them with --force-conflicts",
        ),
        // The message says what to do.
        409 if denial.message.contains("`stoa auth rotate-ca") => failure,
        409 if denial.reason == "Conflict" => failure.hint("the object changed meanwhile; read it again and repeat"),
        503 => failure.hint("the servers have no leader for the moment; try again, or look at `stoa member list`"),
        _ => failure,
    }
}

/// For the audit log, and for `managedFields` where no command is named.
const AGENT: &str = concat!("stoa/", env!("CARGO_PKG_VERSION"));

fn request(ask: Ask) -> Result<Request<Body>, Refused> {
    let (media, bytes) = ask.body.unwrap_or((JSON, Vec::new()));
    Request::builder()
        .method(ask.method)
        .uri(ask.path)
        .header(http::header::ACCEPT, ask.accept)
        .header(http::header::CONTENT_TYPE, media)
        .body(Body::from(bytes))
        .map_err(|e| kube::Error::HttpError(e).into())
}

/// `299 - "text"` becomes `text`.
fn warnings(response: &Response<Body>) -> Vec<String> {
    let headers = response.headers().get_all(http::header::WARNING).iter();
    let texts = headers.filter_map(|value| value.to_str().ok());
    texts
        .map(|text| {
            let quoted = text.split_once('"').map_or(text, |(_, rest)| rest);
            quoted.trim_end_matches('"').replace("\\\"", "\"")
        })
        .collect()
}

/// The objects of a list. One of a later release may not be understood; the others tell enough.
pub(crate) fn items<K: DeserializeOwned>(mut list: Value) -> Vec<K> {
    let items = list.get_mut("items").and_then(Value::as_array_mut);
    let items = items.map(std::mem::take).unwrap_or_default().into_iter();
    items
        .filter_map(|item| serde_json::from_value(item).ok())
        .collect()
}

/// Appends query parameters to a path, percent-encoding the values.
pub(crate) fn query(path: &str, pairs: &[(&str, &str)]) -> String {
    let mut out = path.to_owned();
    for (key, value) in pairs {
        out.push(if out.contains('?') { '&' } else { '?' });
        out.push_str(key);
        out.push('=');
        for byte in value.bytes() {
            if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
                out.push(char::from(byte));
            } else {
                out.push_str(&format!("%{byte:02X}"));
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;

    use apiserver::pki::{self, Authority, Subject};

    use super::*;
    use crate::connect::Connect;

    #[tokio::test]
    async fn a_certificate_that_does_not_hold_yet_is_a_matter_of_clocks() {
        let later_s = ambient::now_s() + 5 * 365 * 86_400;
        let authority = Authority::create(later_s).unwrap();
        let issue = |subject, names: &[String]| authority.issue(&subject, names, later_s).unwrap();
        let server = issue(Subject::Server("s1".to_owned()), &["127.0.0.1".to_owned()]);
        let tls = Arc::new(pki::api_server(&authority, &server).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let serve = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut session = rustls::ServerConnection::new(tls).unwrap();
            session.complete_io(&mut stream).unwrap_err()
        });
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("kubeconfig");
        let text = pki::kubeconfig(&authority, &issue(Subject::Admin, &[]), &url);
        std::fs::write(&file, text).unwrap();
        let connect = Connect {
            kubeconfig: Some(file),
            ..Connect::default()
        };
        let cluster = connect.cluster().await.unwrap();
        assert!(cluster.own.is_some(), "the user's certificate is read");
        let refused = cluster.send(Ask::get("/version")).await.unwrap_err();
        assert!(cluster.clock_trouble(&refused).is_some());
        let text = cluster.explain(refused).text();
        assert!(text.contains("this machine's clock says"), "{text}");
        serve.join().unwrap();
    }

    #[test]
    fn queries_are_encoded() {
        assert_eq!(query("/a", &[]), "/a");
        assert_eq!(
            query("/a", &[("x", "1,2"), ("y", "a=b")]),
            "/a?x=1%2C2&y=a%3Db"
        );
        assert_eq!(query("/a?z=1", &[("x", "é")]), "/a?z=1&x=%C3%A9");
    }
}
