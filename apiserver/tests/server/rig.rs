//! Test fixture: one server in a temporary directory.

use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::{Value, json};
use stoa_apiserver::pki::{CertAndKey, ClusterCa};
use stoa_apiserver::{ApiLimits, Handle, Options, ServerBootstrap, ServerRunError, Service};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The timeout for anything that must eventually happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const JSON: (&str, &str) = ("content-type", "application/json");
pub(crate) const MERGE: (&str, &str) = ("content-type", "application/merge-patch+json");
pub(crate) const APPLY: (&str, &str) = ("content-type", "application/apply-patch+yaml");

pub(crate) struct TestApiServer {
    pub(crate) handle: Handle,
    pub(crate) dir: TempDir,
    shutdown: CancellationToken,
    run: JoinHandle<Result<(), ServerRunError>>,
}

impl TestApiServer {
    pub(crate) async fn start() -> Self {
        Self::in_dir(tempfile::tempdir().unwrap()).await
    }

    pub(crate) async fn in_dir(dir: TempDir) -> Self {
        Self::with_history(dir, stoa_store::StoreLimits::default().history_bytes).await
    }

    pub(crate) async fn with_history(dir: TempDir, history_bytes: usize) -> Self {
        Self::with_options(dir, |options| {
            options.store_limits.history_bytes = history_bytes;
        })
        .await
    }

    /// Starts a server with modified options.
    pub(crate) async fn with_options(dir: TempDir, change: impl FnOnce(&mut Options)) -> Self {
        let loopback = "127.0.0.1:0".parse().unwrap();
        let mut options = Options {
            data_dir: dir.path().join("data"),
            listen: loopback,
            peer_listen: loopback,
            limits: ApiLimits {
                handshake_timeout: Duration::from_secs(2),
                ..ApiLimits::default()
            },
            ..Options::default()
        };
        // A busy host must not cause an election.
        options.store_limits.election_ms = (3_000, 4_500);
        options.store_limits.heartbeat_ms = 300;
        options.store_limits.reserve_bytes = 1 << 20;
        change(&mut options);
        let (service, handle) = Service::start(options).await.unwrap();
        let shutdown = CancellationToken::new();
        let run = tokio::spawn(service.run(shutdown.clone()));
        let mut leadership = handle.leadership();
        let led = leadership.wait_for(|now| now.local || now.leader.is_some());
        tokio::time::timeout(TIMEOUT, led).await.unwrap().unwrap();
        Self {
            handle,
            dir,
            shutdown,
            run,
        }
    }

    /// Starts another replica that joins this one's cluster.
    pub(crate) async fn joined_by(&self, name: &str) -> Self {
        let bootstrap = ServerBootstrap::Join {
            url: self.handle.url(),
            token: self.handle.server_token(),
        };
        Self::with_options(tempfile::tempdir().unwrap(), |options| {
            options.name = name.to_owned();
            options.bootstrap = bootstrap;
        })
        .await
    }

    pub(crate) async fn stop(self) -> TempDir {
        self.shutdown.cancel();
        tokio::time::timeout(TIMEOUT, self.run)
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        self.dir
    }

    /// A client with the kubeconfig the server wrote.
    pub(crate) async fn admin(&self) -> kube::Client {
        let kubeconfig = Kubeconfig::read_from(self.handle.kubeconfig_path()).unwrap();
        self.client(kubeconfig).await
    }

    /// Like [`Self::admin`], with a new connection for each request. A server with a short
    /// `header_timeout` may close an idle connection just as a client reuses it.
    pub(crate) async fn admin_without_keep_alive(&self) -> kube::Client {
        let kubeconfig = Kubeconfig::read_from(self.handle.kubeconfig_path()).unwrap();
        let mut config = Self::client_config(kubeconfig).await;
        let close = http::HeaderValue::from_static("close");
        config.headers.push((http::header::CONNECTION, close));
        kube::Client::try_from(config).unwrap()
    }

    pub(crate) async fn client(&self, kubeconfig: Kubeconfig) -> kube::Client {
        kube::Client::try_from(Self::client_config(kubeconfig).await).unwrap()
    }

    pub(crate) async fn client_config(kubeconfig: Kubeconfig) -> kube::Config {
        let options = KubeConfigOptions::default();
        let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, &options)
            .await
            .unwrap();
        // Tests must see rejections, so do not retry.
        config.default_retry = false;
        config.proxy_url = None;
        config
    }

    /// A client with a certificate for this subject.
    pub(crate) async fn as_subject(
        &self,
        subject: &stoa_apiserver::pki::CertSubject,
    ) -> kube::Client {
        let pair = self.ca().issue(subject, &[], now_s()).unwrap();
        self.with_pair(&pair).await
    }

    /// A client that presents this certificate.
    pub(crate) async fn with_pair(&self, pair: &CertAndKey) -> kube::Client {
        let text = stoa_apiserver::pki::kubeconfig(&self.ca(), pair, &self.handle.url());
        self.client(Kubeconfig::from_yaml(&text).unwrap()).await
    }

    /// A client that trusts the server and has no credentials.
    pub(crate) async fn anonymous(&self) -> kube::Client {
        let mut kubeconfig = Kubeconfig::read_from(self.handle.kubeconfig_path()).unwrap();
        for user in &mut kubeconfig.auth_infos {
            user.auth_info = Some(kube::config::AuthInfo::default());
        }
        self.client(kubeconfig).await
    }

    pub(crate) fn ca(&self) -> ClusterCa {
        ClusterCa::load(&self.dir.path().join("data/pki"))
            .unwrap()
            .unwrap()
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates of a test begin now"
)]
pub(crate) fn now_s() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

pub(crate) fn framework() -> Value {
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Framework", "metadata": {"name": "f"},
        "spec": {"pool": "default"},
    })
}

pub(crate) fn heartbeat_body() -> String {
    json!({"bootId": "b1", "serial": {"number": 0, "nonce": 0}, "clockS": now_s()}).to_string()
}

pub(crate) fn task(name: &str) -> Value {
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name, "labels": {"app": "demo"}},
        "spec": {"framework": "f", "command": ["true"], "resources": {"cpus": "100m", "mem": "16Mi"}},
    })
}

/// Sends a raw request and returns the status and body.
pub(crate) async fn raw(
    client: &kube::Client,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: impl Into<Vec<u8>>,
) -> (u16, Value) {
    use http_body_util::BodyExt;
    let mut request = http::Request::builder().method(method).uri(path);
    for (key, value) in headers {
        request = request.header(*key, *value);
    }
    let request = request.body(kube::client::Body::from(body.into())).unwrap();
    let response = client.send(request).await.unwrap();
    let code = response.status().as_u16();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    (
        code,
        serde_json::from_slice(&bytes).unwrap_or(Value::String(text)),
    )
}

pub(crate) async fn post(client: &kube::Client, path: &str, body: &Value) -> (u16, Value) {
    raw(client, "POST", path, &[JSON], body.to_string()).await
}

/// Posts an object, and expects a 201.
pub(crate) async fn create(client: &kube::Client, path: &str, object: &Value) -> Value {
    let (code, response) = post(client, path, object).await;
    assert_eq!(code, 201, "{path}: {response}");
    response
}

/// Sends JSON, which for a PATCH is a merge patch, and expects a success.
pub(crate) async fn send(client: &kube::Client, method: &str, path: &str, body: &Value) -> Value {
    let media = if method == "PATCH" { MERGE } else { JSON };
    let (code, response) = raw(client, method, path, &[media], body.to_string()).await;
    assert!(code < 300, "{method} {path}: {response}");
    response
}

/// Waits until the object at the path satisfies the predicate.
pub(crate) async fn wait_until(
    client: &kube::Client,
    path: &str,
    is_done: impl Fn(&Value) -> bool,
) -> Value {
    let seen = async {
        loop {
            let (_, object) = raw(client, "GET", path, &[], "").await;
            if is_done(&object) {
                return object;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, seen).await.expect(path)
}

/// Creates a namespace, and waits for the objects that the server adds to it.
pub(crate) async fn create_namespace(admin: &kube::Client, name: &str) {
    let namespace = json!({"metadata": {"name": name}}).to_string();
    let (code, response) = raw(admin, "POST", "/api/v1/namespaces", &[], namespace).await;
    assert_eq!(code, 201, "{response}");
    for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
        let path = format!("/api/v1/namespaces/{name}/{object}");
        wait_until(admin, &path, |found| found["metadata"]["uid"].is_string()).await;
    }
}
