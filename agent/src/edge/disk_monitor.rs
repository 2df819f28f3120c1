//! Monitors the agent's free disk space. When space is low, sets the Agent's `DiskPressure`
//! condition, so that no new tasks are placed on this agent. The pressure monitor frees the space.

pub(crate) mod disk_offer;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use stoa_manifests::condition::Condition;
use stoa_manifests::resources::Milli;
use stoa_runtime::disk_space::{
    DiskShortage, DiskThreshold, FilesystemStats, condition as pressure_condition, shortage,
};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::deleted_pods;
use stoa_runtime::edge::files::disk_space::measure;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::edge::pressure::report_conditions;

/// Interval between measurements of the free disk space. A measurement takes about a microsecond,
/// and a fast task can write a gigabyte in one interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between collections of the output of deleted Pods.
const COLLECT_INTERVAL: Duration = Duration::from_secs(10);

/// The loop that monitors the agent's free disk space.
#[derive(Debug)]
pub(crate) struct DiskMonitor {
    pub(crate) data_dir: Arc<AgentDataDir>,
    pub(crate) min_free: DiskThreshold,
    /// The disk space with which the agent registers, unless the operator has set it.
    pub(crate) detected: Option<Milli>,
    /// How long the output of deleted Pods is kept.
    pub(crate) retention: Duration,
}

impl DiskMonitor {
    /// Runs forever: collects the output of deleted Pods, and updates the `DiskPressure` condition.
    pub(crate) async fn run(self, client: kube::Client, agent: String) {
        let (sender, receiver) = watch::channel(None);
        tokio::select! {
            () = disk_offer::run(&self, &client, &agent) => {}
            () = self.watch(&sender) => {}
            () = self.collect_periodically() => {}
            () = report_conditions(&client, &agent, receiver) => {}
        }
    }

    async fn watch(&self, sender: &watch::Sender<Option<Condition>>) {
        let mut was_short = false;
        loop {
            match measure(self.data_dir.root()) {
                Ok(usage) => {
                    let disk_shortage = shortage(usage, self.min_free, was_short);
                    self.update_condition(disk_shortage, usage, sender);
                    was_short = disk_shortage.is_some();
                }
                Err(error) => warn!(%error, "cannot measure the agent's free disk space"),
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Updates the `DiskPressure` condition, but only when its reason changes. The amount of free
    /// space changes too often to publish every change.
    fn update_condition(
        &self,
        disk_shortage: Option<DiskShortage>,
        usage: FilesystemStats,
        sender: &watch::Sender<Option<Condition>>,
    ) {
        let path = self.data_dir.root().display().to_string();
        let now = pressure_condition(disk_shortage, usage, self.min_free, &path, Timestamp::now());
        sender.send_if_modified(|present| {
            if present.as_ref().is_some_and(|old| old.reason == now.reason) {
                return false;
            }
            let message = now.message.as_deref().unwrap_or_default();
            match disk_shortage {
                Some(_) => warn!("{message}"),
                None => info!("{message}"),
            }
            *present = Some(now);
            true
        });
    }

    async fn collect_periodically(&self) {
        loop {
            let data_dir = Arc::clone(&self.data_dir);
            let retention = self.retention;
            let collected = spawn_blocking(move || deleted_pods::collect(&data_dir, retention));
            if let Err(error) = collected.await {
                warn!(%error, "removing the output of deleted Pods failed");
            }
            tokio::time::sleep(COLLECT_INTERVAL).await;
        }
    }
}
