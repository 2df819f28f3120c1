//! The first step of a start: the submitter's account, the sandbox, the cgroups and the checkpoint.

use std::path::Path;
use std::time::Duration;

use stoa_client::Backoff;
use stoa_runtime::edge::kernel::{clock, host};
use stoa_runtime::edge::process::{Login, prepare, use_login};
use stoa_runtime::{ExitCause, RunExit, RunId, RunSpec};

use super::{BlockingJobKind, EffectRunner, standard_devices, start_failure};
use crate::edge::run_span::spawn_in_span;
use crate::edge::start_wait::{WAIT_MAX, wait_for};
use crate::task::Event;

/// Initial and maximum backoff after a failed lookup of an account, in milliseconds.
const LOOKUP_RETRY_MS: (u64, u64) = (250, 5_000);

impl EffectRunner {
    pub(super) async fn checkpoint(&self, id: RunId, spec: RunSpec) {
        // Other runs go to another agent. Nothing would replace this Pod.
        let is_bare_pod = spec.pod().is_some() && spec.origin.is_none();
        let limit = if is_bare_pod { Duration::MAX } else { WAIT_MAX };
        let cause = match Box::pin(self.write_checkpoint(&id, spec, limit)).await {
            Ok(not_enforced) => return self.send(Event::Prepared(id, not_enforced)).await,
            Err(cause) => self.blame_host(cause).await,
        };

        let at_us = clock::now_us();
        // A Pod that has run here keeps its place too.
        let stays = is_bare_pod || self.data_dir.run(&id).has_lost_checkpoint();
        let may_pass = cause.is_host_fault() || matches!(cause, ExitCause::DiskFull { .. });
        if stays
            && may_pass
            && let ExitCause::NotProvisioned { message, .. } | ExitCause::DiskFull { message } =
                cause
        {
            let deferred = Event::CheckpointDeferred { id, message, at_us };
            return self.send(deferred).await;
        }
        // A Pod that has lost its checkpoint still holds its volumes.
        self.report_end(id, RunExit::without_start(cause, at_us))
            .await;
    }

    /// Returns the limits that the host does not enforce.
    async fn write_checkpoint(
        &self,
        id: &RunId,
        mut spec: RunSpec,
        limit: Duration,
    ) -> Result<Vec<String>, ExitCause> {
        spec.open_files = host::raise_nofile_limit();
        // A Mesos executor manages the devices of its tasks.
        if !spec
            .requests
            .as_ref()
            .is_some_and(|requested| requested.is_executor)
        {
            spec.host_gpus = self.preparer.gpus.device_files();
        }
        let lookup = match spec.submitter() {
            Some(name) => Some(self.look_up_account(id, name).await?),
            None => None,
        };
        let users = if spec.mesos.is_some() {
            ", or for the lookup of the task's user"
        } else {
            ""
        };

        let this = self.clone();
        let run = id.clone();
        let mut job = spawn_in_span(async move {
            let cgroups = this.cgroups.clone();
            let job = this.run_blocking(BlockingJobKind::Launch, move |data_dir| {
                data_dir.verify()?;
                cgroups.verify()?;
                standard_devices::verify(Path::new("/dev"))?;
                if let Some(login) = lookup {
                    use_login(data_dir, login, &mut spec)?;
                }
                prepare::prepare(data_dir, &run, spec, &cgroups)
            });
            job.await
        });
        let what = || format!("the agent's disk, to write and sync the run's checkpoint{users}");
        let on_slow = async {
            self.request_start_check();
            let message = format!("waiting for {}", what());
            self.send_message(id, Some(message)).await;
        };
        if let Some(done) = wait_for(&mut job, on_slow, limit).await {
            let written = done.map_err(std::io::Error::other).flatten();
            return written.map_err(|error| start_failure("prepare the run", &error));
        }

        let seconds = limit.as_secs();
        let cause = ExitCause::host_fault(format!("waited {seconds} s for {}", what()));
        self.abort_after(job, id.clone(), cause.clone());
        Err(cause)
    }

    /// Retries a lookup that fails. An account that does not exist is a result, and no failure.
    async fn look_up_account(&self, id: &RunId, name: &str) -> Result<Option<Login>, ExitCause> {
        let what = format!("the host's lookup of the account {name:?}");
        let mut last_error = String::new();
        let lookup = async {
            let mut backoff = Backoff::exponential(LOOKUP_RETRY_MS.0, LOOKUP_RETRY_MS.1);
            loop {
                match self.accounts.look_up(name).await {
                    Ok(login) => return login,
                    Err(error) => last_error = format!(", which has failed: {error}"),
                }
                let message = format!("waiting for {what}{last_error}");
                self.send_message(id, Some(message)).await;
                backoff.sleep().await;
            }
        };
        let on_slow = self.send_message(id, Some(format!("waiting for {what}")));
        let found = wait_for(lookup, on_slow, WAIT_MAX).await;
        found.ok_or_else(|| {
            let seconds = WAIT_MAX.as_secs();
            ExitCause::host_fault(format!(
                "waited {seconds} s for {what}{last_error}; check its directory service with `getent passwd`"
            ))
        })
    }
}
