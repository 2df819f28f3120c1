//! Finds the volumes whose file system has failed or whose space is not reserved, and corrects that.
//!
//! A failure is reported first, which makes new runs wait. Then the runs that use the volume are
//! stopped, and then it is repaired.

use std::io;

use kube::ResourceExt;
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::storage::{FILLING_UP, VOLUME_NAMESPACE};
use stoa_runtime::{RunId, StopReason};
use tracing::{info, warn};

use super::directory::{self, PersistentDir};
use super::{PersistentVolumes, describe, stats};
use crate::task::{Event, RunFailure};
use crate::volume::persistent::{
    PersistentBacking, PersistentDiskState, PersistentHealth, reported_failure,
};

/// The grace period of a run whose volume has failed. It cannot save anything there, and it delays
/// the repair.
const GRACE_MS: u64 = 2_000;

impl PersistentVolumes {
    /// Allocates and repairs a volume if that is needed and possible. Returns what is still wrong.
    pub(super) fn ensure_healthy(
        &self,
        volume: &VolumeObject,
        dir: &PersistentDir,
    ) -> io::Result<PersistentHealth> {
        let mut health = PersistentHealth::default();
        let PersistentDiskState::Present(record) = dir.state()? else {
            return Ok(health);
        };
        health.is_imported = directory::is_imported(&self.path(volume)?);
        if let PersistentBacking::Directory { reason } = &record.backing {
            health.unreserved = Some(format!("it is a plain directory, because {reason}"));
            return Ok(health);
        }
        // The Volume of a claim would list the claim's problem a second time.
        if volume.metadata.namespace.as_deref() != Some(VOLUME_NAMESPACE)
            && let Ok(stats) = stats::measure(&dir.data(), &record)
        {
            let mut conditions = volume.status.iter().flat_map(|status| &status.conditions);
            health.filling_up = stats.filling_up(conditions.any(|one| one.kind == FILLING_UP));
        }
        let image = dir.image();
        let reserved = image.reserve(self.min_free);
        health.unreserved = reserved.err().map(|error| error.to_string());
        health.failure = image.failure().map(|failure| {
            format!("its file system {failure}; the agent stops its tasks and repairs it")
        });
        // A file system that could not write has not recorded its failure either.
        let is_suspect = health.failure.is_some() || !image.is_mounted();
        if reported_failure(volume).is_some() && is_suspect && self.started_users(dir)?.is_empty() {
            info!(volume = record.volume, "repairing a persistent volume");
            let failed = |error| format!("its file system cannot be repaired yet: {error}");
            health.failure = image.repair().err().map(failed);
            dir.unmount_if_unused()?;
        }
        Ok(health)
    }

    /// Stops the runs that use a failed volume, and returns true if there are any. Blocks.
    pub(super) fn stop_users(&self, volume: &VolumeObject) -> io::Result<bool> {
        let Some(dir) = PersistentDir::lock(&self.path(volume)?)? else {
            return Ok(false);
        };
        let failure = dir.image().failure();
        let users = self.started_users(&dir)?;
        let Some(failure) = failure else {
            return Ok(false);
        };
        drop(dir);
        let reason = describe(volume, &format!("has a file system that {failure}"));
        for id in &users {
            let run = self.data_dir.run(id);
            // A stop would end a Pod that is being prepared again. It loses its `pid` file before its
            // kill record, so they are read in this order.
            let is_being_killed = run.kill_record()?.is_some();
            let has_started = run.started()?.is_some();
            if is_being_killed || !has_started {
                continue;
            }
            let Some(events) = &self.events else {
                continue;
            };
            warn!(run = %id, volume = volume.name_any(), "stopping the run: its volume {failure}");
            // As after a shutdown, such a Pod keeps its run and mounts its volumes again.
            let stop = match run.spec()? {
                Some(spec) if spec.is_resumable() => StopReason::AgentStopped,
                Some(_) | None => StopReason::Evicted,
            };
            let request = RunFailure {
                stop,
                message: format!("stopped for the repair of {reason}"),
                grace_ms: Some(GRACE_MS),
            };
            let _repeated_if_full = events.try_send(Event::Failing(id.clone(), request));
        }
        Ok(!users.is_empty())
    }

    /// Returns the users that have a supervisor. The others hold only the volume's path.
    fn started_users(&self, dir: &PersistentDir) -> io::Result<Vec<RunId>> {
        let mut started = Vec::new();
        for id in self.live_users(dir)?.into_keys() {
            if self.data_dir.run(&id).read_claim()?.is_some() {
                started.push(id);
            }
        }
        Ok(started)
    }
}
