//! A small API server and other helpers for the tests over sockets.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};
use stoa_client::ListWatchUpdate;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::ambient::lock;
use super::handle::ServicesHandle;
use crate::fixtures::NODE;
use crate::table::RoutingTable;

/// Serves lists, the Secrets of Ingresses, and the creation of events.
#[derive(Debug, Default)]
pub(super) struct MockCluster {
    /// The objects of each resource. A change makes all watches expire.
    pub(super) lists: watch::Sender<BTreeMap<&'static str, Value>>,
    /// The result for every Secret.
    pub(super) secret: Mutex<Value>,
    events: Mutex<Vec<Value>>,
}

impl MockCluster {
    pub(super) async fn start() -> (Arc<Self>, kube::Client) {
        let cluster = Arc::new(Self::default());
        let shared = Arc::clone(&cluster);
        let port = serve_http(move |request| Arc::clone(&shared).respond(request)).await;
        let mut config = kube::Config::new(format!("http://127.0.0.1:{port}").parse().unwrap());
        config.root_cert = Some(Vec::new());
        (cluster, config.try_into().unwrap())
    }

    /// Returns `NAME REASON MESSAGE` for each event.
    pub(super) fn events(&self) -> Vec<String> {
        let line = |event: &Value| {
            let parts = [
                &event["involvedObject"]["name"],
                &event["reason"],
                &event["message"],
            ];
            parts.map(|part| part.as_str().unwrap()).join(" ")
        };
        lock(&self.events).iter().map(line).collect()
    }

    pub(super) async fn has_event(&self, text: &str) {
        eventually(async || self.events().iter().any(|event| event.contains(text))).await;
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Response<String> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let query = head.uri.query().unwrap_or_default();
        // A repeated event is a patch of one object.
        let mut segments = head.uri.path().rsplit('/');
        let response = match segments.nth(usize::from(head.method == "PATCH")).unwrap() {
            "events" => {
                let event: Value = serde_json::from_slice(&body).unwrap();
                lock(&self.events).push(event.clone());
                event
            }
            "ingresssecrets" => {
                let count = serde_json::from_slice::<Value>(&body).unwrap()["secrets"]
                    .as_array()
                    .unwrap()
                    .len();
                json!({"secrets": vec![lock(&self.secret).clone(); count]})
            }
            resource => {
                let mut lists = self.lists.subscribe();
                let items = lists.borrow_and_update().get(resource).cloned();
                let version = items.as_ref().map_or(0, |items| items.to_string().len());
                if !query.contains("watch=true") {
                    json!({"metadata": {"resourceVersion": version.to_string()}, "items": items})
                } else {
                    if query
                        .split('&')
                        .any(|one| one == format!("resourceVersion={version}"))
                    {
                        lists.changed().await.unwrap();
                    }
                    json!({"type": "ERROR", "object": {"code": 410, "reason": "Expired"}})
                }
            }
        };
        Response::new(format!("{response}\n"))
    }
}

/// Serves HTTP/1.1 on loopback until the test ends, and returns the port.
pub(super) async fn serve_http<F>(
    respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> u16
where
    F: Future<Output = Response<String>> + Send + 'static,
{
    let (listener, port) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let respond = respond.clone();
            let service = service_fn(move |request| {
                let response = respond(request);
                async { Ok::<_, Infallible>(response.await) }
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    port
}

pub(super) async fn listener() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Returns a port that refuses connections while the socket lives, and that nobody else can take.
pub(super) fn reserved_port() -> (TcpSocket, u16) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

pub(super) fn handle(table: RoutingTable) -> ServicesHandle {
    let handle = ServicesHandle::new(NODE);
    handle.update(|own| {
        *own = table;
        Vec::new()
    });
    handle
}

pub(super) fn set_slice(handle: &ServicesHandle, slice: EndpointSlice) {
    handle.update(|table| table.apply_slice(&ListWatchUpdate::Item(slice)));
}

/// Fails the test if the future hangs.
pub(super) async fn soon<T>(future: impl Future<Output = T>) -> T {
    let result = timeout(Duration::from_secs(30), future).await;
    result.expect("timed out")
}

pub(super) async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    soon(poll).await;
}
