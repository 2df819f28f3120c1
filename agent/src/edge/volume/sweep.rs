//! The scan of the runs' volumes, when the agent starts and periodically.

use std::sync::Arc;

use stoa_runtime::{RunId, RunSpec};
use tracing::warn;

use super::{TrackedVolumes, VolumeManager, task_ref};
use crate::volume::{self, IssuedTokens};

impl VolumeManager {
    /// Removes the volumes of finished runs and starts tracking the volumes of unfinished runs.
    pub(super) fn sweep(&self) {
        self.provisioner.pod_dirs.sweep();
        self.provisioner.pod_dirs.ensure(None, &self.persistent);
        for id in self.provisioner.dirs.list_runs() {
            let run = self.data_dir.run(&id);
            let done = match (run.spec(), run.exit()) {
                (Ok(Some(spec)), Ok(None)) => {
                    self.recover_run(&id, &spec);
                    Ok(())
                }
                // It is unknown whether the run has finished, so keep its files.
                (Err(error), Ok(None)) | (_, Err(error)) => Err(error),
                (_, Ok(_)) => self.release(&id),
            };
            if let Err(error) = done {
                warn!(run = %id, %error, "cannot remove volumes yet");
            }
        }
    }

    fn recover_run(&self, id: &RunId, spec: &RunSpec) {
        let Some(pod) = &spec.container_spec else {
            return;
        };
        if self.tracked().contains_key(id) {
            return;
        }

        let tracked = TrackedVolumes {
            task_ref: task_ref(id, spec),
            pod: Arc::new(pod.clone()),
            version: String::new(),
            tokens: IssuedTokens::new(),
            measured: self.provisioner.measured_volumes(id, pod),
        };
        // If the run is already tracked, keep that entry. It comes from a `prepare` call that
        // finished in the meantime and has newer information.
        if volume::needs_refresh(pod) || !tracked.measured.is_empty() {
            self.tracked().entry(id.clone()).or_insert(tracked);
        }
    }
}
