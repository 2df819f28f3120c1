//! Stops all runs of a data directory without their agent. The next agent process reports them.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use tracing::warn;

use super::{downtime, follow, kill};
use crate::edge::files::run::RunDir;
use crate::edge::kernel::{clock, procs};
use crate::{DEFAULT_GRACE_MS, DowntimeCause, Kill, ShutdownSchedule, StopReason};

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
    let schedule = ShutdownSchedule::new(grace_max_ms, clock::now_ms());
    let stops_last = |dir: &RunDir| dir.spec_or_default().is_ok_and(|it| it.stops_last());
    let (mut last, first): (Vec<_>, Vec<_>) =
        live_runs(data_dir)?.into_iter().partition(stops_last);
    let begin = |dir| StoppingRun::begin(dir, schedule.grace_max_ms(clock::now_ms()));
    let mut runs: Vec<_> = first.into_iter().map(begin).collect();
    while !runs.is_empty() || !last.is_empty() {
        if runs.is_empty() || schedule.second_phase_by_ms <= clock::now_ms() {
            runs.extend(last.drain(..).filter(is_live).map(begin));
        }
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

/// A run within its grace period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TerminatingRun {
    /// The namespace of its Pod or task.
    pub namespace: String,
    /// The name of its Pod or task.
    pub name: String,
    /// Whether it is a Pod.
    pub is_pod: bool,
    /// The time until it is killed.
    pub time_left: Duration,
}

/// Returns the runs that have been signalled to stop, and have neither exited nor used up their time.
#[must_use]
pub fn terminating_runs(data_dir: &Path) -> Vec<TerminatingRun> {
    let live = live_runs(data_dir).unwrap_or_default();
    let runs = live.iter().filter_map(|dir| {
        let deadline_ms = dir.kill_record().ok()??.deadline_ms;
        let time_left = Duration::from_millis(deadline_ms.checked_sub(clock::now_ms())?);
        let spec = dir.spec().ok()??;
        Some(TerminatingRun {
            is_pod: spec.pod().is_some(),
            namespace: spec.namespace,
            name: spec.name,
            time_left,
        })
    });
    runs.collect()
}

/// Kills the runs whose records below `dir` have been deleted. Returns whether there were any.
///
/// # Errors
/// The processes cannot be listed.
pub fn kill_unrecorded_runs(dir: &Path) -> io::Result<bool> {
    let all = procs::list()?;
    let is_supervisor = |pid: &i32| {
        let log = fs::read_link(format!("/proc/{pid}/fd/2"));
        log.is_ok_and(|log| log.starts_with(dir) && log.ends_with("supervisor.log (deleted)"))
    };
    let mut pids: Vec<i32> = all.iter().map(|it| it.pid).filter(is_supervisor).collect();
    let mut next = 0;
    while let Some(&parent) = pids.get(next) {
        let children = all.iter().filter(|it| it.parent == parent);
        pids.extend(children.map(|it| it.pid));
        next += 1;
    }
    procs::kill_all(&pids);
    Ok(!pids.is_empty())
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
        let spec = dir.spec_or_default().unwrap_or_default();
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
        let is_signalled = earlier.is_some() && !dir.has_plans().unwrap_or(true);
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
            None if is_late => follow::kill_supervisor(&self.dir),
            Some(_) | None => Ok(()),
        }
    }
}
