//! The effects that only runs with containers have.

use std::io;

use stoa_runtime::edge::process::interrupted;
use stoa_runtime::{DowntimeCause, ExitCause, RunId, RunSpec, StartBlocker};
use tracing::{info, warn};

use super::{BlockingJobKind, EffectRunner, RETRY_DELAY};
use crate::edge::lifecycle;
use crate::edge::run_span::spawn_in_span;
use crate::task::{Event, RunEvent, RunNote};

impl EffectRunner {
    /// Starts a run's worker. It is registered on return, so that the next effect finds it.
    pub(super) fn manage_containers(&self, id: RunId) {
        let this = self.clone();
        let worker = self.workers.manage(&id);
        spawn_in_span(async move {
            if let Some(cause) = worker.await {
                this.abort_before_start(id, RunSpec::default(), cause).await;
            }
        });
    }

    /// If the run is a Pod whose supervisor has exited without ending it, makes the run ready for
    /// another start and returns true.
    pub(super) async fn reset_if_interrupted(&self, id: &RunId) -> io::Result<bool> {
        let dir = self.data_dir.run(id);
        if !dir.has_directives()? || !interrupted::is_interrupted(&dir)? {
            return Ok(false);
        }
        info!(run = %id, "the Pod's supervisor has exited before the Pod has ended");
        self.workers.stop(id).await;
        let was_stopped = dir.kill_record()?.is_some();
        // A Pod that was stopped for the repair of a volume must wait for that volume again.
        let cause = if was_stopped {
            DowntimeCause::Restarted
        } else {
            DowntimeCause::Crashed
        };
        self.run_blocking(BlockingJobKind::Exit, move |_| {
            interrupted::reset(&dir, cause)
        })
        .await?;
        self.data_dir.forced_kills.forget(id);
        self.report_containers(id).await;
        if !was_stopped {
            // A supervisor that keeps crashing must not keep the agent busy.
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.send(Event::Run(id.clone(), RunEvent::Interrupted))
            .await;
        Ok(true)
    }

    /// If the host is at fault and the run is a Pod that has its place here, makes it wait and start
    /// again, and returns true.
    pub(super) async fn retry_pod_start(&self, id: &RunId, cause: &ExitCause) -> bool {
        let ExitCause::NotProvisioned {
            obstacle: StartBlocker::Host,
            message,
        } = cause
        else {
            return false;
        };
        let spec = self.data_dir.run(id).spec_or_default().unwrap_or_default();
        if spec.pod().is_none() || (spec.origin.is_some() && !spec.is_resumable()) {
            return false;
        }

        self.workers.stop(id).await;
        let blocked = RunNote::Blocked(StartBlocker::Host, message.clone());
        self.send(Event::Note(id.clone(), blocked)).await;
        tokio::time::sleep(5 * RETRY_DELAY).await;
        self.send(Event::Run(id.clone(), RunEvent::Interrupted))
            .await;
        true
    }

    /// Reports the container status of a run that has no processes.
    pub(super) async fn report_containers(&self, id: &RunId) {
        match lifecycle::status_notes(&self.data_dir.run(id)) {
            Ok(notes) => {
                for note in notes {
                    self.send(Event::Note(id.clone(), note)).await;
                }
            }
            Err(error) => warn!(run = %id, %error, "cannot read the run's container status"),
        }
    }
}
