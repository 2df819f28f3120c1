//! Monitors the agent's free disk space. When space is low, deletes expendable files and sets the
//! Agent's `DiskPressure` condition, so that no new tasks are placed on this agent.

pub(crate) mod disk_offer;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use manifests::condition::Condition;
use manifests::resources::Milli;
use runtime::disk_space::{
    DiskShortage, DiskThreshold, FilesystemStats, condition as pressure_condition, shortage,
};
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::files::deleted_pods;
use runtime::edge::files::disk_space::{measure, reclaim};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use crate::edge::pressure::report_conditions;
use crate::task::Event;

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
    pub(crate) events: mpsc::Sender<Event>,
}

impl DiskMonitor {
    /// Runs forever: reclaims disk space and updates the `DiskPressure` condition.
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
        let mut low_checks = 0_u32;
        loop {
            match measure(self.data_dir.root()) {
                Ok(usage) => {
                    let disk_shortage = shortage(usage, self.min_free, low_checks > 0);
                    self.update_condition(disk_shortage, usage, sender);
                    low_checks = disk_shortage.map_or(0, |_| low_checks.saturating_add(1));
                }
                Err(error) => warn!(%error, "cannot measure the agent's free disk space"),
            }
            // The task manager first removes the files of deleted tasks. Other files are only
            // deleted if that was not enough.
            if low_checks > 0 && self.events.send(Event::DiskPressure).await.is_err() {
                return;
            }
            if low_checks > 0 {
                self.collect_output(Duration::ZERO).await;
            }
            if low_checks > 1 {
                self.reclaim_space().await;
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
            self.collect_output(self.retention).await;
            tokio::time::sleep(COLLECT_INTERVAL).await;
        }
    }

    async fn collect_output(&self, retention: Duration) {
        let data_dir = Arc::clone(&self.data_dir);
        if let Err(error) =
            spawn_blocking(move || deleted_pods::collect(&data_dir, retention)).await
        {
            warn!(%error, "removing the output of deleted Pods failed");
        }
    }

    async fn reclaim_space(&self) {
        let data_dir = Arc::clone(&self.data_dir);
        let min_free = self.min_free;
        let reclaimed = spawn_blocking(move || {
            let has_space = |now| shortage(now, min_free, true).is_none();
            reclaim(&data_dir, || {
                measure(data_dir.root()).map_or(true, has_space)
            });
        });
        if let Err(error) = reclaimed.await {
            warn!(%error, "reclaiming disk space failed");
        }
    }
}
