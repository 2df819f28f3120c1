//! Monitors the agent's free disk space. When space is low, deletes expendable files and sets the
//! Agent's `DiskPressure` condition, so that no new tasks are placed on this agent.

use std::sync::Arc;
use std::time::Duration;

use client::{Backoff, error_chain};
use jiff::Timestamp;
use manifests::condition::Condition;
use manifests::resources::Milli;
use network::edge::agent_condition::write_condition;
use runtime::disk_space::{
    DiskShortage, DiskThreshold, FilesystemStats, condition as pressure_condition, shortage,
};
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::files::disk_space::{measure, reclaim};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tracing::{debug, info, warn};

use super::disk_offer;
use crate::edge::pressure::PressureMonitor;
use crate::task::Event;

/// Interval between measurements of the free disk space. A measurement takes about a microsecond,
/// and a fast task can write a gigabyte in one interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the `DiskPressure` condition is rewritten while disk space is low. The Agent
/// object may have been deleted and recreated without the condition.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum backoff between attempts to write the condition.
const BACKOFF_MAX_MS: u64 = 5_000;

/// The loop that monitors the agent's free disk space.
#[derive(Debug)]
pub(crate) struct DiskMonitor {
    pub(crate) data_dir: Arc<AgentDataDir>,
    pub(crate) min_free: DiskThreshold,
    /// The disk space with which the agent registers, unless the operator has set it.
    pub(crate) detected: Option<Milli>,
    pub(crate) events: mpsc::Sender<Event>,
}

impl DiskMonitor {
    /// Runs forever: reclaims disk space, updates the `DiskPressure` condition, and runs the
    /// pressure monitor that pauses or evicts runs.
    pub(crate) async fn run(self, client: kube::Client, agent: String) {
        let (sender, receiver) = watch::channel(None);
        let pressure = PressureMonitor {
            data_dir: Arc::clone(&self.data_dir),
            min_free: self.min_free,
            events: self.events.clone(),
        };
        tokio::select! {
            () = disk_offer::run(&self, &client, &agent) => {}
            () = self.watch(&sender) => {}
            () = report_conditions(&client, &agent, receiver) => {}
            () = pressure.run() => {}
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

    async fn reclaim_space(&self) {
        let (data_dir, min_free) = (Arc::clone(&self.data_dir), self.min_free);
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

/// Writes each new condition to the Agent object.
async fn report_conditions(
    client: &kube::Client,
    agent: &str,
    mut receiver: watch::Receiver<Option<Condition>>,
) {
    loop {
        let current = receiver.borrow().clone();
        let is_short = current.is_some_and(|current_condition| current_condition.status == "True");
        let interval = if is_short {
            RESYNC_INTERVAL
        } else {
            Duration::MAX
        };
        if let Ok(Err(_ended)) = tokio::time::timeout(interval, receiver.changed()).await {
            return;
        }
        let mut backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        loop {
            let Some(current_condition) = receiver.borrow_and_update().clone() else {
                break;
            };
            match write_condition(client, agent, |_agent| current_condition).await {
                Ok(()) => break,
                // Either the agent is still registering, or the write conflicted with another
                // update. If the servers are unreachable, the heartbeat loop logs that.
                Err(error) => {
                    debug!(error = %error_chain(&error), "cannot update the DiskPressure condition yet")
                }
            }
            backoff.sleep().await;
        }
    }
}
