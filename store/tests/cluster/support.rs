//! Replicas in one process, over real TLS on loopback, in temporary directories.
#![allow(
    dead_code,
    clippy::unwrap_used,
    reason = "shared by the tests and the bench, each of which uses a part"
)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use stoa_store::{
    NodeId, Options, PeerTls, ReplicaStatus, ReplicatedStore, Service, StartError, StoreBootstrap,
    StoreLimits, Txn, TxnGuard, TxnOp, TxnOutcome,
};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Timeout of every wait. Reaching it fails the test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// A CA for one test.
pub(crate) struct StoreTestCa {
    issuer: Issuer<'static, KeyPair>,
    root: CertificateDer<'static>,
}

impl StoreTestCa {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let root = params.self_signed(&key).unwrap().der().clone();
        Self {
            issuer: Issuer::new(params, key),
            root,
        }
    }

    /// Both sides of mutual TLS under one certificate with this name.
    pub(crate) fn tls(&self, name: &str) -> PeerTls {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let chain = vec![params.signed_by(&key, &self.issuer).unwrap().der().clone()];
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.root.clone()).unwrap();
        let roots = Arc::new(roots);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(
            Arc::clone(&roots),
            Arc::clone(&provider),
        )
        .build()
        .unwrap();
        let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .unwrap();
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .unwrap();
        PeerTls {
            server: Arc::new(server),
            client: Arc::new(client),
        }
    }
}

/// A running replica.
pub(crate) struct TestReplica {
    pub(crate) store: ReplicatedStore,
    run: JoinHandle<Result<(), stoa_store::TxnError>>,
    stop: CancellationToken,
}

impl TestReplica {
    pub(crate) fn run(store: ReplicatedStore, service: Service) -> Self {
        let stop = CancellationToken::new();
        Self {
            store,
            run: tokio::spawn(service.run(stop.clone())),
            stop,
        }
    }

    /// Ends as a crash would: nothing is handed over or flushed.
    pub(crate) async fn kill(self) {
        self.run.abort();
        self.run.await.ok();
    }

    /// Returns the service's result once it has stopped on its own.
    pub(crate) async fn wait_for_exit(self) -> Result<(), stoa_store::TxnError> {
        tokio::time::timeout(TIMEOUT, self.run)
            .await
            .unwrap()
            .unwrap()
    }

    pub(crate) async fn shutdown(self) {
        self.stop.cancel();
        self.run.await.unwrap().unwrap();
    }
}

/// Names, directories and addresses of a cluster's replicas.
pub(crate) struct StoreTestCluster {
    pub(crate) dir: TempDir,
    pub(crate) ca: StoreTestCa,
    pub(crate) limits: StoreLimits,
    pub(crate) initial: Vec<(String, String)>,
    ports: Vec<TcpSocket>,
}

impl StoreTestCluster {
    pub(crate) fn new(names: &[&str]) -> Self {
        let ports: Vec<_> = names.iter().map(|_| reserve_port()).collect();
        let addresses = ports.iter().map(|it| it.local_addr().unwrap().to_string());
        let initial = names
            .iter()
            .map(ToString::to_string)
            .zip(addresses)
            .collect();
        let limits = StoreLimits {
            checkpoint_entries: 40,
            keep_entries: 5,
            // Each start writes and scans a whole segment.
            segment_bytes: 2 << 20,
            txn_bytes_max: 1 << 20,
            reserve_bytes: 1 << 20,
            resident_bytes: 0,
            ..StoreLimits::default()
        };
        Self {
            dir: TempDir::new().unwrap(),
            ca: StoreTestCa::new(),
            limits,
            initial,
            ports,
        }
    }

    pub(crate) fn data_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn addr(&self, name: &str) -> &str {
        &self
            .initial
            .iter()
            .find(|(known, _)| known == name)
            .unwrap()
            .1
    }

    /// Gives the replica another address for its next start.
    pub(crate) fn change_addr(&mut self, name: &str) {
        let port = reserve_port();
        let entry = self.initial.iter_mut().find(|(known, _)| known == name);
        entry.unwrap().1 = port.local_addr().unwrap().to_string();
        self.ports.push(port);
    }

    pub(crate) fn static_bootstrap(&self) -> StoreBootstrap {
        StoreBootstrap::Static {
            initial: self.initial.clone(),
        }
    }

    pub(crate) async fn options(&self, name: &str, bootstrap: StoreBootstrap) -> Options {
        let peer_addr = self.addr(name).to_owned();
        Options {
            name: name.to_owned(),
            data_dir: self.data_dir(name),
            peer_listener: bind(&peer_addr).await,
            api_addr: format!("api-{name}:7443"),
            peer_addr,
            bootstrap,
            tls: self.ca.tls(stoa_store::PEER_SERVER_NAME),
            limits: self.limits.clone(),
            faults: stoa_store::Faults::default(),
        }
    }

    pub(crate) async fn try_start(
        &self,
        name: &str,
        bootstrap: StoreBootstrap,
    ) -> Result<TestReplica, StartError> {
        let options = self.options(name, bootstrap).await;
        let (store, service) = ReplicatedStore::start(options).await?;
        Ok(TestReplica::run(store, service))
    }

    pub(crate) async fn start(&self, name: &str) -> TestReplica {
        // A killed replica's files are free a moment after its task is gone.
        until("the data directory is free", async || {
            match self.try_start(name, self.static_bootstrap()).await {
                Err(StartError::InUse { .. }) => None,
                other => Some(other),
            }
        })
        .await
        .unwrap()
    }

    pub(crate) async fn start_all(&self) -> Vec<TestReplica> {
        let starts = self.initial.iter().map(|(name, _)| self.start(name));
        let replicas = futures::future::join_all(starts).await;
        ready(&replicas).await;
        replicas
    }

    /// Takes the data directory away from a stopped or killed replica.
    pub(crate) async fn wipe(&self, name: &str) {
        // The threads of a killed replica end a moment after its task, and may still create files.
        drop(bind(self.addr(name)).await);
        if let Ok(lock) = std::fs::File::open(self.data_dir(name).join("log/lock")) {
            until("the log is closed", async || lock.try_lock().ok()).await;
        }
        let wiped = TempDir::new_in(&self.dir).unwrap();
        std::fs::rename(self.data_dir(name), &wiped).unwrap();
    }

    /// Deletes the data directory, adds the member again, and starts it.
    pub(crate) async fn replace(
        &self,
        name: &str,
        through: &ReplicatedStore,
    ) -> (NodeId, TestReplica) {
        self.wipe(name).await;
        self.join(name, through).await
    }

    /// Adds the member to the cluster, and starts it.
    pub(crate) async fn join(
        &self,
        name: &str,
        through: &ReplicatedStore,
    ) -> (NodeId, TestReplica) {
        let (node_id, bootstrap) = self.announce(name, through).await;
        (node_id, self.try_start(name, bootstrap).await.unwrap())
    }

    /// Adds the member to the cluster. Returns its id and bootstrap.
    pub(crate) async fn announce(
        &self,
        name: &str,
        through: &ReplicatedStore,
    ) -> (NodeId, StoreBootstrap) {
        let member = stoa_store::NewMember {
            name: name.to_owned(),
            peer_addr: self.addr(name).to_owned(),
            api_addr: format!("api-{name}:7443"),
        };
        let node_id = through.add_member(member).await.unwrap();
        let peers = self.initial.iter().map(|(_, addr)| addr.clone()).collect();
        let bootstrap = StoreBootstrap::Join {
            node_id,
            cluster_id: through.cluster_id(),
            peers,
        };
        (node_id, bootstrap)
    }
}

/// Binds a port without listening. The kernel gives it to no other socket, a replica can listen on
/// it, and it refuses connections while the replica is down.
fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket
}

/// Listens on a reserved port, once the previous replica has closed its listener.
async fn bind(addr: &str) -> TcpListener {
    until("the port is free", async || {
        TcpListener::bind(addr).await.ok()
    })
    .await
}

/// Polls until `reached` returns a value.
pub(crate) async fn until<T>(what: &str, mut reached: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = reached().await {
            return value;
        }
        assert!(tokio::time::Instant::now() < deadline, "never: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Writes at least a hundred keys, until the log has been purged, so that a new member needs a
/// snapshot.
pub(crate) async fn put_until_purged(store: &ReplicatedStore) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    for n in 0.. {
        must_put(store, format!("k{:03}", n % 100), vec![1; 2000]).await;
        if n >= 100 && is_purged(store) {
            return;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "the log was never purged"
        );
    }
}

fn is_purged(store: &ReplicatedStore) -> bool {
    metric(store, "log_purged_index") > 0
}

/// Returns the value of the store metric with this name, without its prefix.
pub(crate) fn metric(store: &ReplicatedStore, name: &str) -> u64 {
    let mut registry = prometheus_client::registry::Registry::default();
    store.register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    let start = format!("stoa_store_{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&start));
    value.unwrap().parse().unwrap()
}

pub(crate) fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Txn {
    txn(
        vec![],
        vec![TxnOp::Put {
            key: key.into(),
            value: value.into(),
        }],
    )
}

pub(crate) fn txn(guards: Vec<TxnGuard>, ops: Vec<TxnOp>) -> Txn {
    Txn {
        request_id: 0,
        stamp_ms: 1,
        guards,
        ops,
    }
}

pub(crate) async fn must_put(
    store: &ReplicatedStore,
    key: impl Into<Bytes>,
    value: impl Into<Bytes>,
) -> u64 {
    match store.txn(put(key, value)).await.unwrap() {
        TxnOutcome::Applied { revision, .. } => revision,
        refused @ TxnOutcome::Refused { .. } => panic!("{refused:?}"),
    }
}

/// Waits until all replicas applied the same index with the same digest and revision.
pub(crate) async fn converged(stores: &[&ReplicatedStore]) -> ReplicaStatus {
    until("all replicas are equal", async || {
        let all: Vec<ReplicaStatus> = stores.iter().map(|store| store.status()).collect();
        let key = |status: &ReplicaStatus| (status.applied_index, status.revision, status.digest);
        all.iter()
            .all(|status| key(status) == key(&all[0]))
            .then(|| all[0].clone())
    })
    .await
}

/// Waits until all replicas take requests. One that started well before the others has missed their
/// pings, and considers itself cut off until the next.
pub(crate) async fn ready(replicas: &[TestReplica]) {
    let is_ready = |replica: &TestReplica| replica.store.health().is_ready();
    until("all replicas are ready", async || {
        replicas.iter().all(is_ready).then_some(())
    })
    .await;
}

pub(crate) async fn leader(replicas: &[TestReplica]) -> usize {
    until("one replica leads", async || {
        replicas
            .iter()
            .position(|replica| replica.store.leadership().borrow().is_local)
    })
    .await
}

pub(crate) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files.sort();
    files
}
