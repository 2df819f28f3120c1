//! A fake cluster: enough of the API for one agent, over real TLS, with fault injection.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Extension, Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, patch, post};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The stored objects and the history of all changes.
#[derive(Default)]
struct FakeStore {
    /// Part of every task uid. An agent finds the processes of a run by its uid, on the whole host,
    /// so tests that run in parallel must not share one.
    uid_suffix: u64,
    version: u64,
    tasks: Vec<Value>,
    history: Vec<(u64, Value)>,
    agent: Option<Value>,
    heartbeats: u64,
    transactions: u64,
    events: Vec<Value>,
    uploads: BTreeMap<String, Value>,
    /// By SHA-256. A request for a chunk without bytes fails with 503.
    chunks: BTreeMap<String, Option<Vec<u8>>>,
    served_chunks: Vec<String>,
}

/// One server of the fake cluster.
pub(crate) struct FakeClusterServer {
    pub(crate) address: SocketAddr,
    /// Partitions this server from the others: it rejects heartbeats, and open watches get no
    /// events.
    is_cut: AtomicBool,
    heartbeats: AtomicU64,
}

impl FakeClusterServer {
    pub(crate) fn partition(&self) {
        self.is_cut.store(true, Ordering::SeqCst);
    }

    pub(crate) fn heartbeats(&self) -> u64 {
        self.heartbeats.load(Ordering::SeqCst)
    }
}

pub(crate) struct FakeCluster {
    store: Mutex<FakeStore>,
    changed: watch::Sender<u64>,
    down: AtomicBool,
    /// Transactions that include this task fail with this code.
    refused: Mutex<Option<(String, u16)>>,
    issuer: Issuer<'static, KeyPair>,
    ca: CertificateDer<'static>,
    ca_pem: String,
    pub(crate) address: SocketAddr,
    servers: Mutex<Vec<Arc<FakeClusterServer>>>,
    advertised: Mutex<Option<String>>,
    /// After how many days newly issued agent certificates expire. They are all valid from 1975.
    lifetime_days: AtomicU64,
    /// The last client certificate that was presented.
    shown: Mutex<Option<CertificateDer<'static>>>,
    /// How often a token was used.
    tokens: AtomicU64,
}

fn certificate_params(common: &str, organisation: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["stoa-server".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, common);
    params
        .distinguished_name
        .push(DnType::OrganizationName, organisation);
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params
}

impl FakeCluster {
    pub(crate) async fn start() -> Arc<Self> {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "test CA");
        let key = KeyPair::generate().unwrap();
        let ca = params.self_signed(&key).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cluster = Arc::new(Self {
            store: Mutex::new(FakeStore {
                uid_suffix: RandomState::new().hash_one(()),
                ..FakeStore::default()
            }),
            changed: watch::Sender::new(0),
            down: AtomicBool::new(false),
            refused: Mutex::default(),
            issuer: Issuer::new(params, key),
            ca: ca.der().clone(),
            ca_pem: ca.pem(),
            address: listener.local_addr().unwrap(),
            servers: Mutex::default(),
            advertised: Mutex::default(),
            lifetime_days: AtomicU64::new(3_650),
            shown: Mutex::default(),
            tokens: AtomicU64::new(0),
        });
        cluster.start_server(listener);
        cluster
    }

    /// The same objects behind a new CA and a new address.
    pub(crate) async fn with_new_ca(&self) -> Arc<Self> {
        let next = Self::start().await;
        *next.store.lock().unwrap() = std::mem::take(&mut self.store.lock().unwrap());
        next
    }

    /// Adds a server to the cluster.
    pub(crate) async fn add_server(self: &Arc<Self>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.start_server(listener);
    }

    fn start_server(self: &Arc<Self>, listener: TcpListener) {
        let server = Arc::new(FakeClusterServer {
            address: listener.local_addr().unwrap(),
            is_cut: AtomicBool::new(false),
            heartbeats: AtomicU64::new(0),
        });
        self.servers.lock().unwrap().push(server.clone());
        tokio::spawn(serve(listener, self.clone(), server));
    }

    pub(crate) fn servers(&self) -> Vec<Arc<FakeClusterServer>> {
        self.servers.lock().unwrap().clone()
    }

    /// Adds a URL to the servers that heartbeats return.
    pub(crate) fn advertise(&self, url: &str) {
        *self.advertised.lock().unwrap() = Some(url.to_owned());
    }

    /// From now on, agents get certificates that expire after this many days.
    pub(crate) fn set_lifetime_days(&self, days: u64) {
        self.lifetime_days.store(days, Ordering::SeqCst);
    }

    pub(crate) fn last_client_certificate(&self) -> Option<CertificateDer<'static>> {
        self.shown.lock().unwrap().clone()
    }

    pub(crate) fn token_uses(&self) -> u64 {
        self.tokens.load(Ordering::SeqCst)
    }

    /// Simulates deletion of the Agent object.
    pub(crate) fn delete_agent(&self) {
        self.store.lock().unwrap().agent = None;
    }

    /// Issues a certificate from the cluster's CA. Returns the chain and key.
    pub(crate) fn issue(
        &self,
        organisation: &str,
    ) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let key = KeyPair::generate().unwrap();
        let certificate = certificate_params("somebody", organisation)
            .signed_by(&key, &self.issuer)
            .unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        (vec![certificate.der().clone(), self.ca.clone()], key)
    }

    pub(crate) fn ca(&self) -> CertificateDer<'static> {
        self.ca.clone()
    }

    pub(crate) fn token(&self) -> String {
        let hash: String = Sha256::digest(&self.ca)
            .iter()
            .map(|b| format!("{b:02x}"))
            .collect();
        format!(
            "stoa.agent.4000000000.0123456789abcdef.{}.{hash}",
            "ab".repeat(32)
        )
    }

    /// While true, every request fails with 503.
    pub(crate) fn set_down(&self, down: bool) {
        self.down.store(down, Ordering::SeqCst);
    }

    /// Makes every report of this task fail with this code, until called with `None`.
    pub(crate) fn reject_reports(&self, refused: Option<(&str, u16)>) {
        *self.refused.lock().unwrap() = refused.map(|(name, code)| (name.to_owned(), code));
    }

    /// Returns the uid of the task with this name.
    pub(crate) fn uid(&self, name: &str) -> String {
        format!("uid-{name}-{:x}", self.store.lock().unwrap().uid_suffix)
    }

    /// Binds a task to the agent, or changes one.
    pub(crate) fn put(&self, name: &str, change: &Value) {
        let uid = self.uid(name);
        let mut store = self.store.lock().unwrap();
        let task = match store
            .tasks
            .iter()
            .position(|task| task["metadata"]["name"] == name)
        {
            Some(index) => store.tasks.remove(index),
            None => json!({
                "apiVersion": "stoa.dev/v1", "kind": "Task",
                "metadata": {"name": name, "namespace": "default", "uid": uid},
                "spec": {"framework": "f", "agent": "a1"},
                "status": {"state": "Staging", "attempt": 0},
            }),
        };
        self.commit(&mut store, task, change);
    }

    fn commit(&self, store: &mut FakeStore, mut task: Value, change: &Value) -> Value {
        merge(&mut task, change);
        store.version += 1;
        task["metadata"]["resourceVersion"] = json!(store.version.to_string());
        store.tasks.push(task.clone());
        let event = json!({"type": "MODIFIED", "object": task});
        store.history.push((store.version, event));
        self.changed.send_replace(store.version);
        task
    }

    pub(crate) fn delete(&self, name: &str) {
        let mut store = self.store.lock().unwrap();
        let index = store
            .tasks
            .iter()
            .position(|task| task["metadata"]["name"] == name)
            .unwrap();
        let mut task = store.tasks.remove(index);
        store.version += 1;
        task["metadata"]["resourceVersion"] = json!(store.version.to_string());
        let version = store.version;
        store
            .history
            .push((version, json!({"type": "DELETED", "object": task})));
        self.changed.send_replace(version);
    }

    pub(crate) fn task(&self, name: &str) -> Value {
        let store = self.store.lock().unwrap();
        store
            .tasks
            .iter()
            .find(|task| task["metadata"]["name"] == name)
            .cloned()
            .unwrap()
    }

    /// Returns every state that the task has had, in order, without repeats.
    pub(crate) fn states(&self, name: &str) -> Vec<String> {
        let store = self.store.lock().unwrap();
        let of_task = store.history.iter().map(|(_, event)| &event["object"]);
        let of_task = of_task.filter(|task| task["metadata"]["name"] == name);
        let mut states: Vec<String> = of_task
            .map(|task| task["status"]["state"].as_str().unwrap().to_owned())
            .collect();
        states.dedup();
        states
    }

    /// Returns the events of a Pod's container, each as its reason, in order.
    pub(crate) fn event_reasons(&self, container: &str) -> Vec<String> {
        let suffix = format!("{{{container}}}");
        let store = self.store.lock().unwrap();
        let own = store.events.iter().filter(|event| {
            let path = event["involvedObject"]["fieldPath"].as_str();
            path.is_some_and(|path| path.ends_with(&suffix))
        });
        own.map(|event| event["reason"].as_str().unwrap().to_owned())
            .collect()
    }

    pub(crate) fn has_event(&self, task: &str, reason: &str) -> bool {
        let store = self.store.lock().unwrap();
        let mut events = store.events.iter();
        events.any(|event| event["involvedObject"]["name"] == task && event["reason"] == reason)
    }

    pub(crate) fn put_upload(&self, name: &str, content: &str, bytes: &[u8]) {
        let mut store = self.store.lock().unwrap();
        let chunks = Vec::from_iter(bytes.chunks(2_000).map(|chunk| {
            let sha256 = base16ct::lower::encode_string(&Sha256::digest(chunk));
            store.chunks.insert(sha256.clone(), Some(chunk.to_vec()));
            json!({"sha256": sha256, "bytes": chunk.len()})
        }));
        let upload = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Upload", "metadata": {"name": name},
            "spec": {"content": content, "chunks": chunks},
        });
        store.uploads.insert(name.to_owned(), upload);
    }

    /// Serves these bytes for every chunk, or fails each request for one.
    pub(crate) fn replace_chunks(&self, bytes: Option<&[u8]>) {
        for chunk in self.store.lock().unwrap().chunks.values_mut() {
            *chunk = bytes.map(<[u8]>::to_vec);
        }
    }

    /// Returns the SHA-256 of each request for a chunk.
    pub(crate) fn served_chunks(&self) -> Vec<String> {
        self.store.lock().unwrap().served_chunks.clone()
    }

    pub(crate) fn agent(&self) -> Option<Value> {
        self.store.lock().unwrap().agent.clone()
    }

    pub(crate) fn heartbeats(&self) -> u64 {
        self.store.lock().unwrap().heartbeats
    }

    pub(crate) fn transactions(&self) -> u64 {
        self.store.lock().unwrap().transactions
    }
}

fn merge(into: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *into = patch.clone();
        return;
    };
    if !into.is_object() {
        *into = json!({});
    }
    for (key, value) in patch {
        if value.is_null() {
            into.as_object_mut().unwrap().remove(key);
        } else {
            merge(&mut into[key], value);
        }
    }
}

async fn serve(listener: TcpListener, cluster: Arc<FakeCluster>, server: Arc<FakeClusterServer>) {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(cluster.ca.clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(
        Arc::new(roots),
        provider.clone(),
    );
    let (chain, key) = cluster.issue("stoa:servers");
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.allow_unauthenticated().build().unwrap())
        .with_single_cert(chain, key)
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let router = router(cluster.clone()).layer(Extension(server));
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let (acceptor, router) = (acceptor.clone(), router.clone());
        let cluster = cluster.clone();
        tokio::spawn(async move {
            let Ok(stream) = acceptor.accept(stream).await else {
                return;
            };
            if let Some([shown, ..]) = stream.get_ref().1.peer_certificates() {
                *cluster.shown.lock().unwrap() = Some(shown.clone());
            }
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            let service = TowerToHyperService::new(router);
            let _closed = builder
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

fn router(cluster: Arc<FakeCluster>) -> Router {
    Router::new()
        .route("/version", get(async || "{}"))
        .route("/api/v1/namespaces/default/events", post(record_event))
        .route(
            "/api/v1/namespaces/default/events/{name}",
            patch(record_event),
        )
        .route(
            "/apis/networking.k8s.io/v1/servicecidrs/kubernetes",
            get(empty_range),
        )
        .route("/apis/stoa.dev/v1/join", post(join))
        .route("/apis/stoa.dev/v1/tasks", get(tasks))
        .route(
            "/apis/stoa.dev/v1/namespaces/default/uploads/{name}",
            get(upload),
        )
        .route(
            "/apis/stoa.dev/v1/namespaces/default/uploads/{name}/chunk",
            get(upload_chunk),
        )
        .route("/apis/stoa.dev/v1/transactions", post(transaction))
        .route("/apis/stoa.dev/v1/agents/{name}/config", post(config))
        .route("/apis/stoa.dev/v1/agents/{name}/keptruns", post(kept_runs))
        .route("/apis/stoa.dev/v1/agents", post(create_agent))
        .route(
            "/apis/stoa.dev/v1/agents/{name}",
            get(get_agent).patch(patch_agent),
        )
        .route("/apis/stoa.dev/v1/agents/{name}/status", patch(patch_agent))
        .route("/apis/stoa.dev/v1/agents/{name}/heartbeat", post(heartbeat))
        .layer(from_fn_with_state(cluster.clone(), reject_if_down))
        .with_state(cluster)
}

async fn reject_if_down(
    State(cluster): State<Arc<FakeCluster>>,
    request: Request,
    next: Next,
) -> Response {
    if cluster.down.load(Ordering::SeqCst) {
        return status(503, "down on order");
    }
    next.run(request).await
}

async fn upload(State(cluster): State<Arc<FakeCluster>>, Path(name): Path<String>) -> Response {
    axum::Json(cluster.store.lock().unwrap().uploads[&name].clone()).into_response()
}

async fn upload_chunk(
    State(cluster): State<Arc<FakeCluster>>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Response {
    let mut store = cluster.store.lock().unwrap();
    store.served_chunks.push(query["sha256"].clone());
    let chunk = store.chunks[&query["sha256"]].clone();
    chunk.map_or_else(|| status(503, "no chunk"), IntoResponse::into_response)
}

fn status(code: u16, message: &str) -> Response {
    let reason = if code == 404 { "NotFound" } else { "Test" };
    let body = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "message": message, "reason": reason, "code": code,
    });
    (StatusCode::from_u16(code).unwrap(), axum::Json(body)).into_response()
}

/// Issues a certificate to a caller that presents a certificate or a token.
async fn join(
    State(cluster): State<Arc<FakeCluster>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if headers.contains_key("authorization") {
        cluster.tokens.fetch_add(1, Ordering::SeqCst);
    }
    let request: Value = serde_json::from_slice(&body).unwrap();
    let mut csr =
        CertificateSigningRequestParams::from_pem(request["csr"].as_str().unwrap()).unwrap();
    csr.params = certificate_params("stoa:agent:a1", "stoa:agents");
    let lifetime = Duration::from_hours(24 * cluster.lifetime_days.load(Ordering::SeqCst));
    csr.params.not_after = (SystemTime::now() + lifetime).into();
    let certificate = csr.signed_by(&cluster.issuer).unwrap();
    let chain = certificate.pem() + &cluster.ca_pem;
    axum::Json(json!({"certificate": chain, "ca": cluster.ca_pem})).into_response()
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListQuery {
    field_selector: String,
    watch: Option<String>,
    resource_version: Option<String>,
}

async fn tasks(
    State(cluster): State<Arc<FakeCluster>>,
    Extension(server): Extension<Arc<FakeClusterServer>>,
    Query(query): Query<ListQuery>,
) -> Response {
    assert_eq!(query.field_selector, "spec.agent=a1");
    if query.watch.is_none() {
        let store = cluster.store.lock().unwrap();
        let items: Vec<&Value> = store
            .tasks
            .iter()
            .filter(|t| t["spec"]["agent"] == "a1")
            .collect();
        let metadata = json!({"resourceVersion": store.version.to_string()});
        return axum::Json(json!({"apiVersion": "stoa.dev/v1", "kind": "TaskList", "metadata": metadata, "items": items})).into_response();
    }
    let from: u64 = query.resource_version.unwrap().parse().unwrap();
    let changes = cluster.changed.subscribe();
    let stream = futures::stream::unfold(
        (cluster, server, changes, from),
        |(cluster, server, mut changes, from)| async move {
            loop {
                changes.borrow_and_update();
                if server.is_cut.load(Ordering::SeqCst) {
                    std::future::pending::<()>().await;
                }
                let next = {
                    let store = cluster.store.lock().unwrap();
                    store
                        .history
                        .iter()
                        .find(|(version, _)| *version > from)
                        .cloned()
                };
                if let Some((version, event)) = next {
                    let line = Ok::<_, std::io::Error>(Bytes::from(format!("{event}\n")));
                    return Some((line, (cluster, server, changes, version)));
                }
                changes.changed().await.ok()?;
            }
        },
    );
    Body::from_stream(stream).into_response()
}

async fn transaction(State(cluster): State<Arc<FakeCluster>>, body: Bytes) -> Response {
    let body: Value = serde_json::from_slice(&body).unwrap();
    let mut store = cluster.store.lock().unwrap();
    store.transactions += 1;
    let operations = body["operations"].as_array().unwrap();
    if let Some((name, code)) = cluster.refused.lock().unwrap().clone()
        && operations.iter().any(|operation| operation["name"] == name)
    {
        return status(code, "refused on order");
    }
    for operation in operations {
        assert_eq!(
            (&operation["verb"], &operation["subresource"]),
            (&json!("patch"), &json!("status"))
        );
        let wanted = &operation["body"]["metadata"];
        let present = store
            .tasks
            .iter()
            .find(|task| task["metadata"]["name"] == operation["name"]);
        let Some(present) = present else {
            return status(404, "there is no such task");
        };
        if present["metadata"]["uid"] != wanted["uid"] {
            return status(404, "that task is gone");
        }
        if present["metadata"]["resourceVersion"] != wanted["resourceVersion"] {
            return status(409, "the task has been modified");
        }
    }
    let mut results = Vec::new();
    for operation in operations {
        let index = store
            .tasks
            .iter()
            .position(|task| task["metadata"]["name"] == operation["name"]);
        let task = store.tasks.remove(index.unwrap());
        let mut status = operation["body"]["status"].clone();
        if !status["report"].is_null() {
            // Executor updates are kept until the framework acknowledges them.
            let mut updates = task["status"]["updates"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let mut report = task["status"]["report"].clone();
            merge(&mut report, &status["report"]);
            updates.push(report);
            status["updates"] = updates.into();
        }
        results.push(cluster.commit(&mut store, task, &json!({"status": status})));
    }
    let response = json!({"apiVersion": "stoa.dev/v1", "kind": "TransactionResult", "revision": store.version.to_string(), "results": results});
    axum::Json(response).into_response()
}

/// Serves the annotations of tasks. There are no ConfigMaps or Secrets.
async fn config(State(cluster): State<Arc<FakeCluster>>, body: Bytes) -> Response {
    let request: Value = serde_json::from_slice(&body).unwrap();
    let store = cluster.store.lock().unwrap();
    let results = request["tasks"].as_array().unwrap().iter().map(|wanted| {
        let mut all = store.tasks.iter().map(|task| &task["metadata"]);
        let Some(metadata) = all.find(|metadata| metadata["uid"] == wanted["uid"]) else {
            return json!({"type": "notYours"});
        };
        let annotations = metadata["annotations"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        json!({"type": "changed", "version": "1", "labels": {}, "annotations": annotations})
    });
    axum::Json(json!({"tasks": results.collect::<Vec<_>>(), "objects": {}})).into_response()
}

async fn record_event(State(cluster): State<Arc<FakeCluster>>, body: Bytes) -> Response {
    let event: Value = serde_json::from_slice(&body).unwrap();
    cluster.store.lock().unwrap().events.push(event.clone());
    axum::Json(event).into_response()
}

/// Without cluster IPs, the agent routes no Services.
async fn empty_range() -> Response {
    let range = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": {"name": "kubernetes"}, "spec": {"cidrs": []},
    });
    axum::Json(range).into_response()
}

async fn create_agent(State(cluster): State<Arc<FakeCluster>>, body: Bytes) -> Response {
    let agent: Value = serde_json::from_slice(&body).unwrap();
    cluster.store.lock().unwrap().agent = Some(agent.clone());
    axum::Json(agent).into_response()
}

async fn get_agent(State(cluster): State<Arc<FakeCluster>>, Path(_): Path<String>) -> Response {
    cluster.agent().map_or_else(
        || status(404, "no such agent"),
        |agent| axum::Json(agent).into_response(),
    )
}

async fn patch_agent(State(cluster): State<Arc<FakeCluster>>, body: Bytes) -> Response {
    let mut store = cluster.store.lock().unwrap();
    let Some(agent) = store.agent.as_mut() else {
        return status(404, "no such agent");
    };
    let patch: Value = serde_json::from_slice(&body).unwrap();
    let version = agent["metadata"]["resourceVersion"].clone();
    if patch
        .pointer("/metadata/resourceVersion")
        .is_some_and(|read| *read != version)
    {
        return status(409, "the agent has changed");
    }
    merge(agent, &patch);
    let version: u64 = version.as_str().map_or(0, |text| text.parse().unwrap());
    agent["metadata"]["resourceVersion"] = json!((version + 1).to_string());
    axum::Json(agent.clone()).into_response()
}

/// This cluster has no RunHistory.
async fn kept_runs(axum::Json(request): axum::Json<serde_json::Value>) -> Response {
    let count = |list: &str| request[list].as_array().unwrap().len();
    let task_heads = vec![(); count("tasks")];
    let heads_exist = vec![false; count("heads")];
    axum::Json(json!({"taskHeads": task_heads, "headsExist": heads_exist})).into_response()
}

async fn heartbeat(
    State(cluster): State<Arc<FakeCluster>>,
    Extension(server): Extension<Arc<FakeClusterServer>>,
) -> Response {
    if server.is_cut.load(Ordering::SeqCst) {
        return status(503, "the other servers are out of reach");
    }
    let mut store = cluster.store.lock().unwrap();
    if store.agent.is_none() {
        return status(404, "no such agent");
    }
    store.heartbeats += 1;
    server.heartbeats.fetch_add(1, Ordering::SeqCst);
    let listeners = cluster.servers();
    let servers = listeners
        .iter()
        .map(|server| format!("https://{}", server.address));
    let servers = servers.chain(cluster.advertised.lock().unwrap().clone());
    axum::Json(json!({"servers": servers.collect::<Vec<_>>()})).into_response()
}
