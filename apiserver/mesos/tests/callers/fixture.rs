//! An API server with its Mesos endpoint, and two tenants.

use std::net::SocketAddr;

use http::Request;
use kube::Client;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;

use super::basic;
use super::server::{TIMEOUT, TestServer, send};

pub(crate) const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
pub(crate) const STOA: &str = "/apis/stoa.dev/v1";
pub(crate) const FRAMEWORK_ROLE: &str = "stoa:mesos-frameworks";

pub(crate) struct MesosTenantFixture {
    address: SocketAddr,
    _stop: DropGuard,
    pub(crate) server: TestServer,
}

/// A response that is being read.
pub(crate) struct StreamedMesosResponse {
    socket: TcpStream,
    pub(crate) text: String,
}

impl StreamedMesosResponse {
    /// Reads until the text contains `wanted`. Returns false if the response ends first.
    pub(crate) async fn read_until(&mut self, wanted: &str) -> bool {
        let mut buffer = [0; 4096];
        while !self.text.contains(wanted) {
            let read = timeout(TIMEOUT, self.socket.read(&mut buffer)).await;
            let length = read.expect(&self.text).unwrap();
            if length == 0 {
                return false;
            }
            self.text += &String::from_utf8_lossy(&buffer[..length]);
        }
        true
    }

    /// Reads to the end.
    pub(crate) async fn read_to_end(mut self) -> String {
        assert!(!self.read_until("\0").await);
        self.text
    }

    pub(crate) async fn code(self) -> u16 {
        self.read_to_end().await[9..12].parse().unwrap()
    }
}

impl MesosTenantFixture {
    /// Starts a cluster in which `team-a` and `team-b` each have an account `bot` that may run
    /// frameworks, and a login for it.
    pub(crate) async fn start() -> Self {
        let server = TestServer::start().await;
        let context = server.master_context();
        let options = stoa_mesos_master::Options {
            client: context.client,
            impersonate: context.impersonate,
            authorize: context.authorize,
            server: context.server,
            advertise: None,
            domain: None,
            zookeeper: None,
            console: None,
            tls: None,
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = server.shutdown.clone();
        tokio::spawn(stoa_mesos_master::serve(listener, options, stop.clone()));
        let cluster = Self {
            address,
            _stop: stop.drop_guard(),
            server,
        };
        for team in ["team-a", "team-b"] {
            cluster.create("/api/v1/namespaces", &named(team)).await;
            cluster
                .create(&core_path(team, "serviceaccounts"), &named("bot"))
                .await;
            cluster.bind(team, FRAMEWORK_ROLE, team).await;
            cluster
                .create(
                    &core_path(team, "secrets"),
                    &login("login", team, "password"),
                )
                .await;
            cluster.wait_for_code(&login_header(team), 200).await;
        }
        cluster
    }

    pub(crate) async fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        send(&self.server.handle.client(), method, path, body).await
    }

    pub(crate) async fn create(&self, path: &str, body: &Value) -> Value {
        self.send("POST", path, body).await
    }

    pub(crate) async fn delete(&self, path: &str) {
        self.send("DELETE", path, &json!({})).await;
    }

    /// Binds a ClusterRole to the account of `team`, in `namespace` or cluster-wide. The binding is
    /// named after the team.
    pub(crate) async fn bind(&self, namespace: &str, role: &str, team: &str) {
        let binding = json!({
            "metadata": {"name": team},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "ServiceAccount", "name": "bot", "namespace": team}],
        });
        let path = match namespace {
            "" => format!("{RBAC}/clusterrolebindings"),
            _ => format!("{RBAC}/namespaces/{namespace}/rolebindings"),
        };
        self.create(&path, &binding).await;
    }

    /// Sends a request to the Mesos endpoint. `headers` are complete header lines.
    pub(crate) async fn request(
        &self,
        headers: &str,
        method: &str,
        path: &str,
        body: &str,
    ) -> StreamedMesosResponse {
        let mut socket = TcpStream::connect(self.address).await.unwrap();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Type: application/json\r\n\
             {headers}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(request.as_bytes()).await.unwrap();
        StreamedMesosResponse {
            socket,
            text: String::new(),
        }
    }

    pub(crate) async fn page(&self, headers: &str, path: &str) -> String {
        self.request(headers, "GET", path, "")
            .await
            .read_to_end()
            .await
    }

    pub(crate) async fn wait_for_page(&self, headers: &str, path: &str, wanted: &str) {
        let shown = async { while !self.page(headers, path).await.contains(wanted) {} };
        timeout(TIMEOUT, shown).await.expect(wanted);
    }

    pub(crate) async fn wait_for_code(&self, headers: &str, code: u16) {
        self.wait_for_page(headers, "/health", &format!("HTTP/1.1 {code}"))
            .await;
    }

    /// Subscribes a framework with this id.
    pub(crate) async fn subscribe(
        &self,
        headers: &str,
        id: &str,
        role: &str,
    ) -> StreamedMesosResponse {
        let info = json!({"id": {"value": id}, "user": "root", "name": id, "role": role});
        let call = json!({"type": "SUBSCRIBE", "framework_id": info["id"], "subscribe": {"framework_info": info}});
        self.stream(headers, "/api/v1/scheduler", &call).await
    }

    /// Opens the operator API's event stream.
    pub(crate) async fn events(&self, headers: &str) -> StreamedMesosResponse {
        self.stream(headers, "/api/v1", &json!({"type": "SUBSCRIBE"}))
            .await
    }

    async fn stream(&self, headers: &str, path: &str, call: &Value) -> StreamedMesosResponse {
        let mut stream = self.request(headers, "POST", path, &call.to_string()).await;
        assert!(stream.read_until("SUBSCRIBED").await, "{}", stream.text);
        stream
    }

    pub(crate) async fn teardown(&self, headers: &str, id: &str) -> u16 {
        let form = format!("frameworkId={id}");
        self.request(headers, "POST", "/teardown", &form)
            .await
            .code()
            .await
    }

    pub(crate) async fn has_ended(&self, namespace: &str, id: &str) -> bool {
        let path = format!("{STOA}/namespaces/{namespace}/frameworks/{id}");
        self.send("GET", &path, &Value::Null).await["status"]["endedAt"].is_string()
    }
}

/// Returns the HTTP status of an API request, with 200 for every success.
pub(crate) async fn code_of(
    client: &Client,
    method: &str,
    path: &str,
    media: &str,
    body: &Value,
) -> u16 {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("Content-Type", media);
    let request = request.body(body.to_string().into_bytes()).unwrap();
    match client.request::<Value>(request).await {
        Ok(_) => 200,
        Err(error) => stoa_mesos_master::edge::subresources::status_code(&error),
    }
}

pub(crate) fn core_path(namespace: &str, rest: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/{rest}")
}

pub(crate) fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// A login for the account `bot`.
pub(crate) fn login(name: &str, username: &str, password: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/basic-auth",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": "bot"}},
        "stringData": {"username": username, "password": password},
    })
}

pub(crate) fn authorization(username: &str, password: &str) -> String {
    format!("Authorization: {}\r\n", basic(username, password))
}

/// Returns the `Authorization` header for a team's first login.
pub(crate) fn login_header(team: &str) -> String {
    authorization(team, "password")
}
