//! A real API server in a temporary directory.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use jiff::Timestamp;
use kube::Client;
use serde_json::Value;
use stoa_apiserver::{Handle, Options, ServerRunError, Service};
use stoa_mesos_master::MasterContext;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct TestServer {
    pub(crate) handle: Handle,
    pub(crate) shutdown: CancellationToken,
    served: JoinHandle<Result<(), ServerRunError>>,
    _dir: tempfile::TempDir,
}

impl TestServer {
    /// Starts a server, and waits until it leads.
    pub(crate) async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let loopback = "127.0.0.1:0".parse().unwrap();
        let options = Options {
            data_dir: dir.path().join("data"),
            listen: loopback,
            peer_listen: loopback,
            ..Options::default()
        };
        let (service, handle) = Service::start(options).await.unwrap();
        let shutdown = CancellationToken::new();
        let served = tokio::spawn(service.run(shutdown.clone()));
        let mut leadership = handle.leadership();
        let led = leadership.wait_for(|now| now.local);
        drop(timeout(TIMEOUT, led).await.unwrap().unwrap());
        Self {
            handle,
            shutdown,
            served,
            _dir: dir,
        }
    }

    pub(crate) fn master_context(&self) -> MasterContext {
        let (acting, policy) = (self.handle.clone(), self.handle.clone());
        MasterContext {
            client: self.handle.client(),
            impersonate: Arc::new(move |name, groups| acting.client_as(name, groups)),
            authorize: Arc::new(move |user, groups, verb, plural, object| {
                policy.allows(user, groups, verb, plural, object)
            }),
            server: "s1".to_owned(),
            address: "127.0.0.1:5050".parse().unwrap(),
            cluster: "m1".to_owned(),
            started: Timestamp::UNIX_EPOCH,
            domain: None,
        }
    }

    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        timeout(TIMEOUT, self.served)
            .await
            .unwrap()
            .unwrap()
            .unwrap();
    }
}

pub(crate) async fn send(client: &Client, method: &str, path: &str, body: &Value) -> Value {
    let media = match method {
        "PATCH" => "application/merge-patch+json",
        _ => "application/json",
    };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("Content-Type", media)
        .body(body.to_string().into_bytes())
        .unwrap();
    client.request(request).await.unwrap()
}
