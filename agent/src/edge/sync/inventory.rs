//! Uploads the agent's runs and volumes (the inventory) when the cluster's identity changes.
//!
//! After a restore from a backup, the servers have older state. Without the upload, the agent would
//! stop every run that the servers do not list, and shrink every volume that has grown.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use http::Request;
use stoa_client::{Backoff, error_chain};
use stoa_log_throttle::LogThrottle;
use stoa_manifests::restore::KnownVolume;
use stoa_manifests::wire::{
    AgentInventory, DeletedTask, INVENTORY_RUNS_MAX, InventoryAck, KnownRun,
};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::write_atomic;
use tokio::sync::{Mutex, Notify, mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tracing::{debug, info, warn};

use super::heartbeat::{self, HEARTBEAT_TIMEOUT_MAX};
use super::register::AgentRegistration;
use crate::pressure::disk::FileOwner;
use crate::task::TaskManager;

/// A request to the main loop about its runs, with the reply channel.
#[derive(Debug)]
pub(crate) enum RunListQuery {
    Runs(oneshot::Sender<Vec<KnownRun>>),
    /// The runs, for a cluster with a new identity. The agent then reports no task status until it has
    /// received that cluster's task list.
    Inventory(oneshot::Sender<Vec<KnownRun>>),
    /// The same, if another cluster has had an inventory before.
    InventoryAfterRestore(oneshot::Sender<Vec<KnownRun>>),
    /// Whether that cluster has all statuses.
    IsReported(oneshot::Sender<bool>),
    /// Whose the files of each run are.
    FileOwners(oneshot::Sender<BTreeMap<RunId, FileOwner>>),
    /// The runs whose task has gone, after this one.
    DeletedRuns(Option<RunId>, oneshot::Sender<Vec<(RunId, DeletedTask)>>),
}

impl RunListQuery {
    /// Sends the reply, unless the requester has gone.
    pub(crate) fn reply(self, manager: &mut TaskManager) {
        match self {
            Self::Runs(reply) => _ = reply.send(manager.known_runs()),
            Self::Inventory(reply) => _ = reply.send(manager.inventory()),
            Self::InventoryAfterRestore(reply) => _ = reply.send(manager.inventory_after_restore()),
            Self::IsReported(reply) => _ = reply.send(manager.has_reported_inventory()),
            Self::FileOwners(reply) => _ = reply.send(manager.file_owners()),
            Self::DeletedRuns(after, reply) => _ = reply.send(manager.deleted_runs(after.as_ref())),
        }
    }
}

/// Lists the volumes in this data directory.
pub(crate) type VolumeLister = fn(&AgentDataDir) -> io::Result<Vec<KnownVolume>>;

/// Maximum retry backoff.
const BACKOFF_MAX_MS: u64 = 2_000;

/// Uploads the agent's runs once per cluster identity.
#[derive(Debug)]
pub(crate) struct InventoryUploader {
    registration: AgentRegistration,
    run_queries: mpsc::Sender<RunListQuery>,
    data_dir: Arc<AgentDataDir>,
    list_volumes: VolumeLister,
    /// Notified when an upload lacks only its last batch.
    uploaded: Notify,
    /// The file that stores the identity of the last cluster that received the inventory, so that a
    /// restarted agent does not repeat the upload.
    file: PathBuf,
    /// The identity of the last cluster that received the inventory, or an empty string.
    synced: watch::Sender<String>,
    /// Serializes uploads and throttles the log of their failures.
    upload_lock: Mutex<LogThrottle>,
}

impl InventoryUploader {
    /// Creates the uploader, which keeps its state in the agent's data directory.
    pub(crate) fn open(
        data_dir: Arc<AgentDataDir>,
        list_volumes: VolumeLister,
        registration: AgentRegistration,
        run_queries: mpsc::Sender<RunListQuery>,
    ) -> Self {
        let file = data_dir.root().join("cluster");
        let synced = fs::read_to_string(&file).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                warn!(path = %file.display(), %error, "cannot read the last synced cluster identity; uploading the run inventory again");
            }
            String::new()
        });
        Self {
            registration,
            run_queries,
            data_dir,
            list_volumes,
            uploaded: Notify::new(),
            file,
            synced: watch::Sender::new(synced.trim().to_owned()),
            upload_lock: Mutex::new(LogThrottle::new()),
        }
    }

    /// Subscribes to the identity of the last cluster that received the inventory. When that
    /// identity changes, task lists received earlier are invalid.
    pub(crate) fn subscribe_synced(&self) -> watch::Receiver<String> {
        self.synced.subscribe()
    }

    /// Compares `recorded`, the cluster identity in the Agent object, with the identity that this
    /// agent last synced with. A mismatch means that the Agent object was recreated. The inventory
    /// is then uploaded again, which updates the object.
    pub(crate) fn reconcile_synced(&self, recorded: &str) {
        self.synced.send_if_modified(|synced| {
            let is_wrong = !synced.is_empty() && *synced != recorded;
            if is_wrong {
                synced.clear();
            }
            is_wrong
        });
    }

    /// Uploads all runs to the cluster whose identity is `cluster`, unless that cluster already has
    /// them.
    ///
    /// # Errors
    /// 404 if the cluster does not know the agent, or any request error. The next call repeats the
    /// whole upload.
    pub(crate) async fn upload(&self, client: &kube::Client, cluster: &str) -> kube::Result<()> {
        let mut log_throttle = self.upload_lock.lock().await;
        if self.synced.borrow().as_str() == cluster {
            return Ok(());
        }
        let result = self.upload_all(client, cluster).await;
        match &result {
            Ok(()) => _ = log_throttle.clear(Instant::now()),
            Err(error) => {
                if let Some(elapsed) = log_throttle.observe((), Instant::now()) {
                    let lasts_s = elapsed.as_secs();
                    let error = error_chain(error);
                    warn!(
                        lasts_s,
                        error,
                        "cannot upload the run inventory; retrying, and accepting no new tasks \
                         until it succeeds"
                    );
                }
            }
        }
        result
    }

    async fn upload_all(&self, client: &kube::Client, cluster: &str) -> kube::Result<()> {
        let data_dir = Arc::clone(&self.data_dir);
        let list_volumes = self.list_volumes;
        let volumes = spawn_blocking(move || list_volumes(&data_dir)).await;
        let volumes = volumes.map_err(io::Error::other).flatten();
        let volumes = volumes.map_err(|error| kube::Error::Service(error.into()))?;
        let is_first = self.synced.borrow().is_empty();
        let query = if is_first {
            RunListQuery::Inventory
        } else {
            RunListQuery::InventoryAfterRestore
        };
        let Some(runs) = self.query(query).await else {
            return Ok(());
        };
        // One at a time, because a Volume's annotations can be large.
        for volume in &volumes {
            let mut batch = empty_batch(cluster);
            batch.volumes = vec![volume.clone()];
            self.send(client, &batch).await?;
        }
        let mut parts: VecDeque<&[KnownRun]> = runs.chunks(INVENTORY_RUNS_MAX).collect();
        while let Some(part) = parts.pop_front() {
            let mut batch = empty_batch(cluster);
            batch.runs = part.to_vec();
            match self.send(client, &batch).await {
                // The cluster recreates the tasks of uploaded runs, and those tasks may be too
                // large for one transaction. Split the batch and retry.
                Err(kube::Error::Api(status)) if status.code == 413 && part.len() > 1 => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.push_front(second);
                    parts.push_front(first);
                }
                sent => sent?,
            }
        }
        info!(
            cluster,
            runs = runs.len(),
            volumes = volumes.len(),
            "uploaded the inventory"
        );
        self.synced.send_replace(cluster.to_owned());
        self.uploaded.notify_one();
        Ok(())
    }

    /// Returns `None` if the agent is shutting down.
    async fn query<T>(&self, query: fn(oneshot::Sender<T>) -> RunListQuery) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.run_queries.send(query(reply)).await.ok()?;
        response.await.ok()
    }

    /// Runs forever. Sends the last batch of each upload once the cluster has the statuses of all
    /// runs: until then, it takes Pods for ready that are long gone.
    pub(crate) async fn complete_uploads(self: Arc<Self>, client: kube::Client) {
        loop {
            self.uploaded.notified().await;
            let mut backoff = Backoff::exponential(20, BACKOFF_MAX_MS);
            while !self.try_complete(&client).await {
                backoff.sleep().await;
            }
        }
    }

    async fn try_complete(&self, client: &kube::Client) -> bool {
        let _no_upload = self.upload_lock.lock().await;
        let mut batch = empty_batch(&self.synced.borrow());
        batch.is_last = true;
        if self.query(RunListQuery::IsReported).await != Some(true) {
            return false;
        }
        let sent = self.send(client, &batch).await;
        match &sent {
            Ok(()) => self.persist(&batch.cluster).await,
            Err(error) => {
                debug!(error = %error_chain(error), "cannot complete the inventory; retrying")
            }
        }
        sent.is_ok()
    }

    /// Waits until the current cluster has the agent's run inventory. Call this before acting on a
    /// list of tasks or Volumes, which may be a snapshot's.
    pub(crate) async fn ensure_uploaded(&self, client: &kube::Client) {
        let mut backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        loop {
            let AgentRegistration { name, instance, .. } = &self.registration;
            let body = instance.heartbeat();
            let result = match heartbeat::send(client, name, &body, HEARTBEAT_TIMEOUT_MAX).await {
                Ok(ack) if ack.holder.is_some() => {
                    Err(kube::Error::Service("the heartbeat was refused".into()))
                }
                Ok(ack) => self.upload(client, &ack.cluster).await,
                Err(error) => Err(error),
            };
            let Err(error) = result else { return };
            // The heartbeat loop or `upload` has already logged this error.
            debug!(error = %error_chain(&error), "cannot upload the run inventory; retrying");
            backoff.sleep().await;
        }
    }

    async fn send(&self, client: &kube::Client, batch: &AgentInventory) -> kube::Result<()> {
        let body = serde_json::to_vec(batch);
        let path = format!(
            "/apis/stoa.dev/v1/agents/{}/inventory",
            self.registration.name
        );
        let request = Request::post(path)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(body.map_err(kube::Error::SerdeError)?)
            .map_err(kube::Error::HttpError)?;
        client.request::<InventoryAck>(request).await.map(|_ack| ())
    }

    async fn persist(&self, cluster: &str) {
        let file = self.file.clone();
        let text = cluster.to_owned();
        let written = spawn_blocking(move || write_atomic(&file, text.as_bytes())).await;
        // A failed write is harmless: the agent only repeats the upload after its next restart.
        if let Ok(Err(error)) = written {
            warn!(path = %self.file.display(), %error, "cannot record the last synced cluster identity");
        }
    }
}

fn empty_batch(cluster: &str) -> AgentInventory {
    AgentInventory {
        cluster: cluster.to_owned(),
        ..AgentInventory::default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use stoa_manifests::resources::Resources;

    use super::*;
    use crate::edge::sync::instance::AgentInstance;

    #[test]
    fn synced_cluster_is_forgotten_unless_the_agent_object_agrees() {
        for (remembered, output, reported) in [
            ("", "", ""),
            ("", "7", ""),
            ("7\n", "7", "7"),
            // An operator deleted the object while the agent was down.
            ("7", "", ""),
            ("7", "6", ""),
        ] {
            let data_dir = tempfile::tempdir().unwrap();
            fs::write(data_dir.path().join("cluster"), remembered).unwrap();
            let registration = AgentRegistration {
                name: "a1".to_owned(),
                attributes: BTreeMap::new(),
                reserved: Vec::new(),
                resources: Resources::default(),
                address: Default::default(),
                instance: Arc::new(AgentInstance::open(data_dir.path()).unwrap()),
                not_enforced: Vec::new(),
                is_in_group: Arc::default(),
                ingress_listeners: Vec::new(),
                kubelet_port: Default::default(),
                has_network_probes: false,
            };
            let (run_queries, _requested) = mpsc::channel(1);
            let opened = Arc::new(AgentDataDir::open(data_dir.path()).unwrap());
            let inventory =
                InventoryUploader::open(opened, |_| Ok(Vec::new()), registration, run_queries);
            inventory.reconcile_synced(output);
            let now = inventory.subscribe_synced().borrow().clone();
            assert_eq!(now, reported, "{remembered:?} {output:?}");
        }
    }
}
