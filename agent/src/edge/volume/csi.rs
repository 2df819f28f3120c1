//! CSI volumes. This file has the queue of work, and the requests to the servers.
//!
//! `plugins.rs` finds the plugins and `watch.rs` the objects that need this agent. `node.rs` stages
//! and publishes volumes for runs, `host_mount.rs` mounts exports and local disks in the same way,
//! and `controller.rs` creates, attaches, enlarges and deletes them.
//! Each piece of work reads the current state first, and is repeated until it succeeds.

mod controller;
mod host_mount;
mod identity;
mod node;
mod plugins;
mod publish;
mod release;
mod stats;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::SecretReference;
use stoa_client::Backoff;
use stoa_csi::message::StringMap;
use stoa_manifests::csi::CsiSecret;
use stoa_manifests::wire::{CsiInstruction, CsiRequest, CsiResponse};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::keyed_mutex::KeyedMutex;
use tokio::sync::{Notify, Semaphore};
use tracing::warn;

pub(super) use self::node::forget_publications;
use self::plugins::PluginClient;
use super::config_client::{LazyClient, post};

/// Initial and maximum backoff between the attempts at one piece of work, in milliseconds.
const BACKOFF_MS: (u64, u64) = (100, 10_000);

/// Maximum number of volumes for which calls run in the background at once.
const CALLS_MAX: usize = 32;

/// The CSI plugins and volumes of this agent.
pub(crate) struct CsiVolumes {
    data_dir: Arc<AgentDataDir>,
    client: LazyClient,
    /// The agent's name, once it has registered.
    agent: OnceLock<String>,
    plugins: tokio::sync::watch::Sender<BTreeMap<String, Arc<PluginClient>>>,
    /// Held during the calls for a volume, by its key.
    locks: KeyedMutex<()>,
    permits: Semaphore,
    state: Mutex<CsiState>,
    /// Notified when work is queued.
    has_work: Notify,
    /// Notifies waiting runs that a volume was attached or released.
    has_changed: Notify,
}

#[derive(Default)]
struct CsiState {
    queued: BTreeSet<CsiWork>,
    /// The keys of the volumes that each run has recorded. A run that is missing has ended.
    runs: BTreeMap<RunId, BTreeSet<String>>,
}

/// Something that may need a call. Each holds the key of its volume first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CsiWork {
    /// The Volume of this name.
    Provision(String),
    /// A VolumeAttachment that waits for a controller call.
    Attach(String, String),
    /// A volume on this node, and its VolumeAttachment if a watch has reported that.
    Node(String, Option<String>),
}

impl CsiVolumes {
    pub(super) fn new(data_dir: Arc<AgentDataDir>, client: LazyClient) -> Self {
        Self {
            data_dir,
            client,
            agent: OnceLock::new(),
            plugins: Default::default(),
            locks: KeyedMutex::default(),
            permits: Semaphore::new(CALLS_MAX),
            state: Mutex::default(),
            has_work: Notify::new(),
            has_changed: Notify::new(),
        }
    }

    /// Runs forever. `cluster` changes when the cluster was restored from a snapshot.
    pub(crate) async fn run(
        self: Arc<Self>,
        (client, agent): (kube::Client, String),
        cluster: tokio::sync::watch::Receiver<String>,
        call_timeout: Duration,
    ) {
        let agent = self.agent.get_or_init(|| agent);
        tokio::join!(
            Box::pin(self.track_plugins(&client, agent, cluster.clone(), call_timeout)),
            Box::pin(self.watch(&client, agent, cluster)),
            self.resync(),
            self.work(),
        );
    }

    async fn work(&self) {
        let mut running = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        loop {
            let due: Vec<_> = {
                let queued = &mut self.state().queued;
                queued.extract_if(.., |work| !busy.contains(work)).collect()
            };
            for work in due {
                busy.insert(work.clone());
                running.push(Box::pin(self.complete(work)));
            }
            tokio::select! {
                Some(work) = running.next() => { busy.remove(&work); }
                () = self.has_work.notified() => {}
            }
        }
    }

    async fn complete(&self, work: CsiWork) -> CsiWork {
        let mut backoff = Backoff::exponential(BACKOFF_MS.0, BACKOFF_MS.1);
        let mut logged = String::new();
        while let Err(problem) = self.attempt(&work).await {
            if problem != logged {
                warn!(?work, "{problem}; will retry");
                logged = problem;
            }
            backoff.sleep().await;
        }
        work
    }

    async fn attempt(&self, work: &CsiWork) -> Result<(), String> {
        let (CsiWork::Provision(key) | CsiWork::Attach(key, _) | CsiWork::Node(key, _)) = work;
        let _guard = self.locks.lock(key).await;
        let _permit = self.permits.acquire().await;
        match work {
            CsiWork::Provision(name) => self.provision(name).await,
            CsiWork::Attach(_, name) => self.attach_or_detach(name).await,
            CsiWork::Node(key, attachment) => self.reconcile(key, attachment.as_deref()).await,
        }
    }

    fn queue(&self, work: CsiWork) {
        self.state().queued.insert(work);
        self.has_work.notify_one();
    }

    /// Sends a request to the servers. A response to wait is an error with its reason.
    pub(super) async fn request(&self, request: &CsiRequest) -> Result<CsiResponse, String> {
        let agent = self.agent.get().ok_or("this agent has not joined yet")?;
        let path = format!("/apis/stoa.dev/v1/agents/{agent}/csi");
        let response: CsiResponse = Box::pin(post(&self.client, &path, request)).await?;
        if let CsiInstruction::Wait(reason) = response.instruction {
            return Err(reason);
        }
        Ok(response)
    }

    fn plugin(&self, driver: &str) -> Result<Arc<PluginClient>, String> {
        let plugin = self.plugins.borrow().get(driver).cloned();
        plugin.ok_or_else(|| format!("the CSI plugin {driver} does not respond"))
    }

    fn root(&self) -> PathBuf {
        self.data_dir.root().join("csi")
    }

    fn state(&self) -> MutexGuard<'_, CsiState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the Secret for these calls, as CSI passes it.
///
/// # Errors
/// A Secret is `named`, and does not exist.
fn secrets(
    response: &CsiResponse,
    calls: CsiSecret,
    named: Option<SecretReference>,
) -> Result<StringMap, String> {
    let Some(SecretReference { namespace, name }) = named else {
        return Ok(StringMap::new());
    };
    let [namespace, name] = [namespace, name].map(Option::unwrap_or_default);
    let missing = || format!("the Secret {namespace}/{name} does not exist");
    let entries = response
        .secrets
        .get(&calls)
        .ok_or_else(missing)?
        .bytes
        .iter();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(entries
        .map(|(key, value)| (key.clone(), text(&value.0)))
        .collect())
}
