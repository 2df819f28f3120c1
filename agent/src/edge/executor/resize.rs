//! Passes the limits that the state machine computes for executors on to their cgroups.

use std::sync::Arc;

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::process::cgroup::executor::resize_pending;
use stoa_runtime::{CgroupLimits, RunId};
use tokio::task::spawn_blocking;
use tracing::warn;

/// Sets an executor's limits, or forgets the executor. Without a change, retries the limits that
/// could not be set before.
pub(super) async fn resize(
    data_dir: &Arc<AgentDataDir>,
    change: Option<(RunId, Option<CgroupLimits>)>,
) {
    let data_dir = Arc::clone(data_dir);
    let resized = spawn_blocking(move || {
        if let Some((run, limits)) = &change {
            data_dir.executor_limits.set(run.clone(), *limits);
        }
        resize_pending(&data_dir, change.as_ref().map(|(run, _)| run));
    });
    if let Err(error) = resized.await {
        warn!(%error, "cannot resize an executor");
    }
}
