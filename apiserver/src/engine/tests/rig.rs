//! Test fixture: a single-replica store in a temporary directory, an engine on top of it, and
//! helpers for calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::object;
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;
use stoa_objects::user::{MASTERS, User};
use stoa_registry::authorize::AuthorizationMode;
use stoa_registry::read::ListPage;
use stoa_store::{
    KvItem, Options, PeerTls, ReplicatedStore, StoreBootstrap, StoreLimits, Txn, TxnOp,
};
use tokio::net::TcpListener;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::bootstrap::ensure_system_objects;
use crate::call::{Annotations, EngineReply, RequestVerb, ResourceCall, TransactionCall};
use crate::engine::ApiEngine;
use crate::pki::{self, CertSubject, ClusterCa};
use crate::reconcilers::tests::reconcile_until_idle;

/// An engine for tests.
pub(crate) struct EngineFixture {
    pub(crate) engine: ApiEngine,
    pub(super) user: User,
    seeds: AtomicU64,
    stop: CancellationToken,
    _directory: tempfile::TempDir,
}

impl Drop for EngineFixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// A page of a list, with a helper for its names.
#[derive(Debug)]
pub(super) struct TestPage {
    pub(super) remaining: Option<u64>,
    pub(super) continue_: Option<String>,
    pub(super) revision: u64,
    names: Vec<String>,
}

impl TestPage {
    pub(super) fn names(&self) -> Vec<String> {
        self.names.clone()
    }
}

impl From<ListPage> for TestPage {
    fn from(list: ListPage) -> Self {
        let name = |item: KvItem| {
            stoa_objects::keys::parse(&item.key)
                .unwrap()
                .name
                .to_owned()
        };
        let names = list.clone().into_items().map(name).collect();
        Self {
            remaining: list.remaining,
            continue_: list.continue_,
            revision: list.revision,
            names,
        }
    }
}

pub(super) fn now() -> Timestamp {
    "2026-01-01T00:00:10.25Z".parse().unwrap()
}

pub(super) fn json_body(value: &Value) -> RawBody {
    RawBody {
        bytes: value.to_string().into(),
        media: BodyMediaType::Json,
    }
}

pub(super) fn task(name: &str) -> Value {
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name},
        "spec": {"framework": "f", "command": ["true"], "resources": {"cpus": "0.5"}},
    })
}

pub(super) fn named(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

pub(crate) fn config_map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"v": value}})
}

/// Each start writes and scans a whole segment.
fn with_small_log(limits: &StoreLimits) -> StoreLimits {
    StoreLimits {
        segment_bytes: 6 << 20,
        txn_bytes_max: 5 << 20,
        reserve_bytes: 0,
        ..*limits
    }
}

async fn store(
    directory: &std::path::Path,
    stop: &CancellationToken,
    limits: StoreLimits,
) -> ReplicatedStore {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let now_s = u64::try_from(Timestamp::now().as_second()).unwrap();
    let ca = ClusterCa::create(now_s).unwrap();
    let sans = [
        "127.0.0.1".to_owned(),
        stoa_store::PEER_SERVER_NAME.to_owned(),
    ];
    let pair = ca
        .issue(&CertSubject::Server("a".into()), &sans, now_s)
        .unwrap();
    let tls = PeerTls {
        server: Arc::new(pki::peer_server(&ca, &pair).unwrap()),
        client: Arc::new(pki::peer_client(&ca, &pair).unwrap()),
    };
    let options = Options {
        name: "a".into(),
        data_dir: directory.to_owned(),
        peer_listener: listener,
        peer_addr: address.clone(),
        api_addr: "127.0.0.1:1".into(),
        bootstrap: StoreBootstrap::Static {
            initial: vec![("a".into(), address)],
        },
        tls,
        limits,
        faults: stoa_store::Faults::default(),
    };
    let (store, service) = ReplicatedStore::start(options).await.unwrap();
    tokio::spawn(service.run(stop.clone()));
    store
}

impl EngineFixture {
    pub(crate) async fn start() -> Self {
        Self::start_with(StoreLimits::default()).await
    }

    pub(crate) async fn start_with(limits: StoreLimits) -> Self {
        Self::start_with_exact(with_small_log(&limits)).await
    }

    /// Starts an engine with the system objects. Planning them takes longer than most tests, so
    /// all fixtures get a copy of one result.
    pub(super) async fn start_with_exact(limits: StoreLimits) -> Self {
        static SYSTEM_OBJECTS: OnceCell<Txn> = OnceCell::const_new();
        let objects = SYSTEM_OBJECTS
            .get_or_init(|| Box::pin(Self::bootstrap()))
            .await;
        let fixture = Self::start_empty(limits).await;
        fixture.engine.store().txn(objects.clone()).await.unwrap();
        fixture
    }

    /// Starts an engine whose first leader has created nothing yet.
    pub(super) async fn start_without_system_objects() -> Self {
        Self::start_empty(with_small_log(&StoreLimits::default())).await
    }

    /// Returns a transaction that writes what the first leader of a cluster does.
    async fn bootstrap() -> Txn {
        let fixture = Self::start_without_system_objects().await;
        ensure_system_objects(&fixture.engine, now(), 1)
            .await
            .unwrap();
        fixture.reconcile().await;
        let mut items: Vec<_> = fixture.engine.store().view().prefix(b"").collect();
        items.sort_by_key(|item| item.create_revision);
        let put = |KvItem { key, value, .. }| TxnOp::Put { key, value };
        Txn {
            request_id: 0,
            stamp_ms: now().as_millisecond().cast_unsigned(),
            guards: Vec::new(),
            ops: items.into_iter().map(put).collect(),
        }
    }

    async fn start_empty(limits: StoreLimits) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let stop = CancellationToken::new();
        let store = store(directory.path(), &stop, limits).await;
        // The leader allows every launch. The allocator's rules have their tests in the controllers.
        let leadership = store.leadership();
        store.set_leader_handler(Arc::new(move |_| {
            let verdict = stoa_manifests::accept::LaunchVerdict::Allowed {
                epoch: leadership.borrow().epoch,
                terms: Default::default(),
            };
            Box::pin(async move { serde_json::to_vec(&verdict).unwrap().into() })
        }));
        let engine = ApiEngine::new(store, AuthorizationMode::open());
        let user = User::new("admin", MASTERS);
        Self {
            engine,
            user,
            seeds: AtomicU64::new(2),
            stop,
            _directory: directory,
        }
    }

    pub(super) fn seed(&self) -> u128 {
        u128::from(self.seeds.fetch_add(1, Ordering::Relaxed))
    }

    /// Runs the reconcilers, as a leader would.
    pub(super) async fn reconcile(&self) {
        reconcile_until_idle(&self.engine).await;
    }

    /// Sends a POST, unless `adjust` changes the call.
    pub(super) async fn call(
        &self,
        plural: &str,
        namespace: Option<&str>,
        adjust: impl FnOnce(&mut ResourceCall),
    ) -> Result<EngineReply, StatusError> {
        let registry = self.engine.registry();
        let resource = Arc::clone(registry.iter().find(|d| d.plural == plural).unwrap());
        let mut call = ResourceCall {
            verb: RequestVerb::Create,
            namespace: namespace.filter(|_| resource.namespaced).map(String::from),
            resource,
            name: None,
            subresource: None,
            params: Params::default(),
            user: self.user.clone(),
            body: RawBody::default(),
            now: now(),
            seed: self.seed(),
            runs_admission: true,
            annotations: Annotations::default(),
        };
        adjust(&mut call);
        self.engine.call(call).await
    }

    pub(super) async fn object(
        &self,
        plural: &str,
        adjust: impl FnOnce(&mut ResourceCall),
    ) -> Result<Value, StatusError> {
        self.call(plural, Some("default"), adjust)
            .await
            .map(|reply| value(reply).0)
    }

    pub(crate) async fn create(&self, plural: &str, object: Value) -> Result<Value, StatusError> {
        self.object(plural, |call| call.body = json_body(&object))
            .await
    }

    pub(super) async fn create_with(
        &self,
        plural: &str,
        object: Value,
        query: &str,
    ) -> Result<(Value, Vec<String>), StatusError> {
        let reply = self.call(plural, Some("default"), |call| {
            call.params = Params::parse(query).unwrap();
            call.body = json_body(&object);
        });
        reply.await.map(value)
    }

    pub(super) async fn create_warned(&self, plural: &str, object: Value) -> (Value, Vec<String>) {
        self.create_with(plural, object, "").await.unwrap()
    }

    pub(super) async fn create_bytes(
        &self,
        plural: &str,
        bytes: &'static [u8],
        query: &str,
    ) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.params = Params::parse(query).unwrap();
            call.body = RawBody {
                bytes: Bytes::from_static(bytes),
                media: BodyMediaType::Json,
            };
        };
        self.object(plural, adjust).await
    }

    pub(crate) async fn get(&self, plural: &str, name: &str) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.verb = RequestVerb::Get;
            call.name = Some(name.into());
        };
        self.object(plural, adjust).await
    }

    pub(super) async fn update(&self, plural: &str, object: Value) -> Result<Value, StatusError> {
        self.put(plural, "", object).await
    }

    pub(super) async fn put(
        &self,
        plural: &str,
        subresource: &str,
        object: Value,
    ) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.verb = RequestVerb::Update;
            call.name = object["metadata"]["name"].as_str().map(String::from);
            call.subresource = Some(subresource.into());
            call.body = json_body(&object);
        };
        self.object(plural, adjust).await
    }

    pub(super) async fn merge(
        &self,
        plural: &str,
        name: &str,
        subresource: &str,
        patch: Value,
    ) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.verb = RequestVerb::Patch;
            call.name = Some(name.into());
            call.subresource = Some(subresource.into());
            call.body = RawBody {
                bytes: patch.to_string().into(),
                media: BodyMediaType::MergePatch,
            };
        };
        self.object(plural, adjust).await
    }

    pub(super) async fn patch(
        &self,
        plural: &str,
        name: &str,
        kind: &str,
        patch: &Value,
    ) -> Result<Value, StatusError> {
        let media = match kind {
            "json-patch" => BodyMediaType::JsonPatch,
            "strategic" => BodyMediaType::StrategicMerge,
            "three-way" => BodyMediaType::ThreeWayMerge,
            _ => BodyMediaType::MergePatch,
        };
        let adjust = |call: &mut ResourceCall| {
            call.verb = RequestVerb::Patch;
            call.name = Some(name.into());
            call.body = RawBody {
                bytes: patch.to_string().into(),
                media,
            };
        };
        self.object(plural, adjust).await
    }

    pub(crate) async fn delete(
        &self,
        plural: &str,
        name: &str,
        options: Value,
    ) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.verb = RequestVerb::Delete;
            call.name = Some(name.into());
            call.body = json_body(&options);
        };
        self.object(plural, adjust).await
    }

    pub(super) async fn delete_collection(
        &self,
        plural: &str,
        query: &str,
    ) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.verb = RequestVerb::DeleteCollection;
            call.params = Params::parse(query).unwrap();
        };
        Ok(json!({"items": self.object(plural, adjust).await?}))
    }

    pub(super) async fn list(&self, plural: &str, query: &str) -> Result<TestPage, StatusError> {
        let reply = self.call(plural, Some("default"), |call| {
            call.verb = RequestVerb::List;
            call.params = Params::parse(query).unwrap();
        });
        match reply.await? {
            EngineReply::List(list) => Ok(list.into()),
            EngineReply::Object { .. }
            | EngineReply::Status { .. }
            | EngineReply::Encoded { .. } => {
                panic!("no list")
            }
        }
    }

    /// Binds a user to a new `Role` or `ClusterRole` with these rules.
    pub(super) async fn grant(&self, user: &str, kind: &str, rules: Value) {
        let singular = kind.to_lowercase();
        let role = json!({"metadata": {"name": user}, "rules": rules});
        self.create(&format!("{singular}s"), role).await.unwrap();
        let binding = json!({
            "metadata": {"name": user}, "roleRef": {"kind": kind, "name": user},
            "subjects": [{"kind": "User", "name": user}],
        });
        self.create(&format!("{singular}bindings"), binding)
            .await
            .unwrap();
    }

    /// POST of `offers/NAME/accept` or `decline`.
    pub(super) async fn respond_to_offer(
        &self,
        name: &str,
        how: &str,
        body: Value,
    ) -> Result<Value, StatusError> {
        let adjust = |call: &mut ResourceCall| {
            call.name = Some(name.into());
            call.subresource = Some(how.into());
            call.body = json_body(&body);
        };
        self.object("offers", adjust).await
    }

    pub(super) async fn transaction(&self, bundle: Value) -> Result<Value, StatusError> {
        self.transaction_as(self.user.clone(), bundle).await
    }

    pub(super) async fn transaction_as(
        &self,
        user: User,
        bundle: Value,
    ) -> Result<Value, StatusError> {
        self.transaction_with(user, Params::default(), bundle).await
    }

    pub(super) async fn transaction_with(
        &self,
        user: User,
        params: Params,
        mut bundle: Value,
    ) -> Result<Value, StatusError> {
        bundle["apiVersion"] = json!("stoa.dev/v1");
        bundle["kind"] = json!("Transaction");
        let call = TransactionCall {
            is_in_process: false,
            user,
            body: json_body(&bundle),
            params,
            now: now(),
            seed: self.seed(),
            runs_admission: true,
            annotations: Annotations::default(),
        };
        self.engine
            .transaction(call)
            .await
            .map(|reply| value(reply).0)
    }
}

pub(super) fn value(reply: EngineReply) -> (Value, Vec<String>) {
    match reply {
        EngineReply::Object {
            object, warnings, ..
        } => (object.to_value(), warnings),
        EngineReply::Status { status, .. } => (status, Vec::new()),
        EngineReply::Encoded { json, warnings, .. } => {
            (serde_json::from_slice(&json).unwrap(), warnings)
        }
        EngineReply::List(list) => (
            list.into_items()
                .map(|item| object::decode(&item))
                .collect::<Vec<_>>()
                .into(),
            Vec::new(),
        ),
    }
}
