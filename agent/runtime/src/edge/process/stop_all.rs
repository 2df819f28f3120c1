//! Stops all runs of a data directory without their agent. The next agent process reports them.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use tracing::warn;

use super::{downtime, follow, kill};
use crate::edge::files::run::RunDir;
use crate::edge::kernel::clock;
use crate::{DEFAULT_GRACE_MS, DowntimeCause, Kill, StopReason};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a supervisor may outlast the grace period. On a full disk, it tries for ten seconds to
/// write the exit record.
const EXIT_TIMEOUT_MS: u64 = 15_000;

/// A run that is being stopped.
struct StoppingRun {
    dir: RunDir,
    kill: Kill,
    is_signalled: bool,
}

/// Stops each run within its grace period, but at most `grace_max_ms`, and waits for its supervisor.
///
/// # Errors
/// The runs cannot be listed, or one is left.
pub fn stop_runs(data_dir: &Path, grace_max_ms: u64) -> io::Result<()> {
    if matches!(
        downtime::detect(data_dir)?,
        DowntimeCause::Rebooted | DowntimeCause::Restarted
    ) {
        // The recorded PIDs now belong to other processes.
        return Ok(());
    }
    let live = live_runs(data_dir)?.into_iter();
    let mut runs: Vec<_> = live
        .map(|dir| StoppingRun::begin(dir, grace_max_ms))
        .collect();
    while !runs.is_empty() {
        for run in &mut runs {
            if let Err(error) = run.signal() {
                warn!(run = %run.dir.path().display(), %error, "cannot stop the run");
            }
        }
        thread::sleep(POLL_INTERVAL);
        let overdue_ms = clock::now_ms().saturating_sub(EXIT_TIMEOUT_MS);
        runs.retain(|run| is_live(&run.dir) && run.kill.deadline_ms > overdue_ms);
    }
    match live_runs(data_dir)?.first() {
        None => Ok(()),
        Some(dir) => Err(io::Error::other(format!(
            "the run {} is stuck, or the agent has restarted it; stop the agent and try again",
            dir.path().display()
        ))),
    }
}

fn live_runs(data_dir: &Path) -> io::Result<Vec<RunDir>> {
    let entries = match fs::read_dir(data_dir.join("tasks")) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let all = entries.flatten().map(|entry| RunDir::new(entry.path()));
    Ok(all.filter(is_live).collect())
}

fn is_live(dir: &RunDir) -> bool {
    let claim = dir.read_claim().ok().flatten();
    // The claim of a run that has ended may be from an earlier boot.
    !dir.is_reported().unwrap_or(false)
        && claim.is_some_and(|claim| follow::is_supervised(&claim).unwrap_or(true))
}

impl StoppingRun {
    fn begin(dir: RunDir, grace_max_ms: u64) -> Self {
        let spec = follow::spec_or_default(&dir).unwrap_or_default();
        let grace_ms = spec.grace_ms.unwrap_or(DEFAULT_GRACE_MS).min(grace_max_ms);
        let wanted = Kill {
            deadline_ms: grace_ms.saturating_add(clock::now_ms() + spec.policy().kill_margin_ms),
            stop: StopReason::AgentStopped,
        };
        let earlier = dir.kill_record().ok().flatten();
        let kill = earlier.map_or(wanted, |earlier| earlier.merge(wanted));
        if earlier != Some(kill)
            && let Err(error) = dir.write_kill(&kill)
        {
            warn!(run = %dir.path().display(), %error, "cannot write the run's kill record");
        }
        // A supervisor signals each container only once. A plain command would get a second signal.
        let is_signalled = earlier.is_some() && !dir.has_plans();
        Self {
            dir,
            kill,
            is_signalled,
        }
    }

    /// Sends the signal that is due, if any.
    fn signal(&mut self) -> io::Result<()> {
        let is_late = self.kill.deadline_ms <= clock::now_ms();
        match self.dir.started()? {
            Some(started) if !self.is_signalled => {
                self.is_signalled = true;
                kill::request_stop(&self.dir, &started)
            }
            Some(started) if is_late => kill::force_kill(&self.dir, &started),
            None if is_late => self
                .dir
                .read_claim()?
                .as_ref()
                .map_or(Ok(()), follow::kill_claimant),
            Some(_) | None => Ok(()),
        }
    }
}
