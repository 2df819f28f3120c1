//! Keeps the disk space that the agent offers in line with what other programs leave of the disk.

use std::sync::Arc;
use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::{Api, error_chain};
use stoa_manifests::kinds::Agent;
use stoa_manifests::resources::{DISK, Milli};
use stoa_runtime::detect::offered_disk;
use stoa_runtime::disk_space::shortage;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::disk_space::measure;
use tokio::task::spawn_blocking;
use tracing::debug;

use super::DiskMonitor;
use crate::edge::pressure::{DeletedFileHolders, charged_disk_usage, run_files};
use crate::edge::volume::PersistentVolumes;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Number of checks after which the files are measured even if the free space is the same. A run
/// that ends leaves its files, but is no longer charged for them.
const CHECKS_PER_MEASUREMENT: u64 = 20;

/// Returns the space for tasks and volumes: what is free, and what they use of their requests, which
/// the allocator subtracts again. A seventeenth is left for the metadata of images. Blocks.
fn amount(data_dir: &AgentDataDir, run_bytes: u64) -> Milli {
    let stats = measure(data_dir.root()).unwrap_or_default();
    let used = PersistentVolumes::charged_disk_usage(data_dir) + run_bytes;
    let used = used.min(stats.bytes.saturating_sub(stats.free_bytes));
    offered_disk((stats.free_bytes + used) / 17 * 16, used / 17 * 16)
}

/// Assumes that the runs use their whole requests, so that their files do not delay the agent's start.
pub(crate) fn initial_amount(data_dir: &AgentDataDir) -> Milli {
    amount(data_dir, charged_disk_usage(data_dir, |_| u64::MAX))
}

fn measured_amount(data_dir: &AgentDataDir) -> Milli {
    let holders = DeletedFileHolders::default();
    amount(
        data_dir,
        charged_disk_usage(data_dir, |id| run_files(data_dir, id, &holders).bytes),
    )
}

/// Whether a change exceeds 2 %. Each decrease rescinds the agent's outstanding offers.
const fn differs(before: u64, now: u64) -> bool {
    before.abs_diff(now) > before / 50
}

/// Runs forever.
pub(super) async fn run(monitor: &DiskMonitor, client: &kube::Client, agent: &str) {
    let data_dir = &monitor.data_dir;
    let Some(registered) = monitor.detected else {
        return std::future::pending().await;
    };
    let agents: Api<Agent> = Api::all(client.clone());
    let mut changed = None::<Milli>;
    let mut measured_free = 0;
    for check in 0..u64::MAX {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // Disk pressure keeps new tasks away, and must not cost a reservation its agent.
        if let Ok(stats) = measure(data_dir.root())
            && shortage(stats, monitor.min_free, true).is_none()
            && (differs(measured_free, stats.free_bytes)
                || check.is_multiple_of(CHECKS_PER_MEASUREMENT))
        {
            measured_free = stats.free_bytes;
            let dir = Arc::clone(data_dir);
            if let Ok(now) = spawn_blocking(move || measured_amount(&dir)).await
                && differs(changed.unwrap_or(registered).floor(), now.floor())
            {
                changed = Some(now);
            }
        }
        // The write is repeated, because the agent may have registered again.
        let Some(amount) = changed else { continue };
        let disk = json!({DISK: amount.bytes_text()});
        let patch = Patch::Merge(json!({"status": {"capacity": disk, "allocatable": disk}}));
        if let Err(error) = agents
            .patch_status(agent, &PatchParams::default(), &patch)
            .await
        {
            debug!(error = %error_chain(&error), "cannot update the offered disk space yet");
        }
    }
}
