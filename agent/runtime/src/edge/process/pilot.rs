//! Supervises a pilot: a run whose container runs once for each index (docs/decisions/100-pilots.md).
//!
//! This file has the loop, and the pilot's own start and end. `pilot/indexes.rs` takes an index from
//! its start to its record in the journal, and `pilot/starter.rs` creates its processes.
//!
//! An index must cost little more than its command. So nothing here syncs, writes a record of the run
//! or scans `/proc` for an index that exits and leaves nothing.

mod index_run;
mod indexes;
mod launcher;
mod output;
mod sandbox;
mod starter;
mod temporary;

use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use self::index_run::{IndexRun, IndexStop, KILLED};
pub(super) use self::launcher::LauncherStage;
use self::output::IndexOutput;
use self::sandbox::PilotSandbox;
use self::starter::IndexStarter;
use super::cgroup::{self, IndexMeter};
use super::container::ContainerTermination;
use super::descendants::kill_descendants;
use super::exit_status::ProcessExit;
use super::freezer;
use super::process_set::{FREEZE_CHECK_MS, ForkedChild, SupervisedScript};
use super::run_meter::ProcessUsage;
use super::supervisor_output::{announce_start, log_run_error};
use crate::container_spec::{LifecycleHooks, ProcessPlan, ProcessRecord};
use crate::edge::files::is_disk_full;
use crate::edge::files::journal::JournalWriter;
use crate::edge::files::run::{RunClaim, RunDir};
use crate::edge::kernel::fork::SingleThreaded;
use crate::edge::kernel::signals::{SupervisorSignal, SupervisorSignals};
use crate::edge::kernel::{clock, procs};
use crate::pilot::PilotCursor;
use crate::{DEFAULT_GRACE_MS, ExitCause, RunExit, RunSpec, Started, StopReason};

/// A pilot, as managed by its supervisor.
struct SupervisedPilot<'a> {
    dir: &'a RunDir,
    spec: &'a RunSpec,
    signals: SupervisorSignals,
    cursor: PilotCursor,
    starter: IndexStarter<'a>,
    output: IndexOutput,
    journal: JournalWriter,
    meter: IndexMeter,
    /// What the indexes that have ended have used, for the bill.
    usage: ProcessUsage,
    script: Option<SupervisedScript>,
    /// Set once the pilot can start indexes.
    sandbox: Option<PilotSandbox>,
    record: ProcessRecord,
    running: Option<IndexRun>,
    /// The time limit of each index, as last read.
    limit_ms: Option<u64>,
    /// The closed serial number that the journal has.
    closed_serial: u32,
    /// Whether any index has ended.
    has_rows: bool,
    /// Whether the journal has something that the agent must report at once.
    has_news: bool,
    /// The time of the next check of the agent, while the run is frozen.
    freeze_check_at_ms: Option<u64>,
    /// Whether the host or the agent's service is shutting down.
    is_interrupted: bool,
    /// Whether the pilot as a whole is being stopped.
    is_stopped: bool,
    /// Set once the pilot starts no further index, for a reason of its own.
    end: Option<ExitCause>,
}

/// The exit of a pilot that has done its work, whatever the results of its indexes are.
const SUCCESS: ExitCause = ExitCause::Exited {
    code: 0,
    out_of_memory: false,
};

/// Runs a pilot, and returns its exit record. In a forked child, breaks with the child's role.
pub(super) fn supervise(
    dir: &RunDir,
    spec: &RunSpec,
    single_threaded: SingleThreaded,
    signals: SupervisorSignals,
) -> ControlFlow<ForkedChild, RunExit> {
    let mut pilot = match SupervisedPilot::new(dir, spec, single_threaded, signals) {
        Ok(pilot) => pilot,
        Err(error) => {
            return ControlFlow::Continue(RunExit::without_start(failure(&error), clock::now_us()));
        }
    };
    match pilot.run() {
        Ok(Some(child)) => return ControlFlow::Break(child),
        Ok(None) => {}
        Err(error) => pilot.end = Some(failure(&error)),
    }
    ControlFlow::Continue(pilot.finish())
}

fn failure(error: &io::Error) -> ExitCause {
    let message = format!("the supervisor cannot run an index: {error}");
    if is_disk_full(error) {
        ExitCause::DiskFull { message }
    } else {
        ExitCause::NotPrepared { message }
    }
}

fn read_plan(dir: &RunDir) -> io::Result<ProcessPlan> {
    match <[ProcessPlan; 1]>::try_from(dir.plans()?.unwrap_or_default()) {
        Ok([plan]) if plan.hooks == LifecycleHooks::default() => Ok(plan),
        Ok(_) | Err(_) => Err(io::Error::other(
            "an array must have one container, without lifecycle hooks",
        )),
    }
}

impl<'a> SupervisedPilot<'a> {
    fn new(
        dir: &'a RunDir,
        spec: &'a RunSpec,
        single_threaded: SingleThreaded,
        signals: SupervisorSignals,
    ) -> io::Result<Self> {
        let plan = read_plan(dir)?;
        dir.ensure_process_dir()?;
        sandbox::remove_log_files(&spec.sandbox);
        let mut record = ProcessRecord::default();
        record.history.origin = plan.origin.clone();
        Ok(Self {
            dir,
            spec,
            signals,
            cursor: PilotCursor::default(),
            starter: IndexStarter::new(dir, spec, plan, single_threaded)?,
            output: IndexOutput::new()?,
            journal: JournalWriter::create(dir, spec.log_rotation)?,
            meter: IndexMeter::start(spec),
            usage: ProcessUsage::default(),
            script: SupervisedScript::open(dir, spec)?,
            sandbox: None,
            record,
            running: None,
            limit_ms: spec.time_limit().map(|limit| limit.ms()),
            closed_serial: 0,
            has_rows: false,
            has_news: false,
            freeze_check_at_ms: None,
            is_interrupted: false,
            is_stopped: false,
            end: None,
        })
    }

    /// Runs indexes until the pilot is to end. In a forked child, returns the child's role immediately.
    fn run(&mut self) -> io::Result<Option<ForkedChild>> {
        if let Some(child) = self.starter.fork_launcher(&self.output)? {
            return Ok(Some(child));
        }
        self.reload_directives()?;
        loop {
            if self.running.is_none() && (self.end.is_some() || self.is_stopped) {
                return Ok(None);
            }
            if self.sandbox.is_none() && self.starter.is_ready() {
                self.record_start()?;
            }
            // A new container would not be frozen with the others on cgroup v1.
            let is_frozen = self.freeze_check_at_ms.is_some();
            if self.running.is_none() && self.sandbox.is_some() && !is_frozen {
                if self.cursor.is_finished() {
                    self.end = Some(SUCCESS);
                    continue;
                }
                if let Some(child) = self.start_next_index()? {
                    return Ok(Some(child));
                }
            }

            self.report_progress()?;
            self.wait()?;
        }
    }

    /// Notes the clean sandbox, and lets the agent stop, freeze and enter the pilot.
    fn record_start(&mut self) -> io::Result<()> {
        self.sandbox = Some(PilotSandbox::open(&self.spec.sandbox)?);
        self.starter.note_temporary_files()?;
        let at_us = clock::now_us();
        if let Some(pid) = self.starter.launcher_pid() {
            self.record.running = Some((pid, procs::stat(pid)?.start_ticks));
        }
        self.record.started_us = Some(at_us);
        self.write_record()?;
        let RunClaim { pid, ticks, .. } = RunClaim::for_current_process(false)?;
        announce_start(self.dir, &Started { pid, ticks, at_us })
    }

    fn write_record(&self) -> io::Result<()> {
        let name = &self.starter.plan.name;
        self.dir.write_process_record(name, &self.record)
    }

    fn report_progress(&mut self) -> io::Result<()> {
        let closed_serial = self.cursor.closed_serial();
        if closed_serial > self.closed_serial {
            self.journal.close_ranges(closed_serial)?;
            self.closed_serial = closed_serial;
            self.has_news = true;
        }
        if self.has_news {
            self.has_news = false;
            self.log_failure("notify the agent", self.dir.notify_pilot_progress());
        }
        Ok(())
    }

    fn log_failure(&self, action: &str, result: io::Result<()>) {
        if let Err(error) = result {
            log_run_error(self.dir, &format!("cannot {action}: {error}"));
        }
    }

    /// Waits for the next event and handles it.
    fn wait(&mut self) -> io::Result<()> {
        if self.poll()? {
            self.copy_output()?;
        }
        let mut has_sigchld = false;
        let mut has_reload = false;
        let mut has_stop = false;
        // An exit that the launcher has reported by now was not caused by the signals below.
        self.handle_events(false)?;
        while let Some(signal) = self.signals.read()? {
            match signal {
                SupervisorSignal::Child => has_sigchld = true,
                SupervisorSignal::Reload => has_reload = true,
                SupervisorSignal::Stop => has_stop = true,
            }
        }
        if has_sigchld {
            self.handle_events(true)?;
        }
        if has_reload {
            let reloaded = self.reload_directives();
            self.log_failure("apply the agent's directives", reloaded);
        }
        if has_stop && !self.follow_kill_record() {
            self.on_shutdown();
        }

        // The agent announces a freeze with SIGCHLD.
        if has_sigchld || is_due(self.freeze_check_at_ms) {
            let is_frozen = freezer::resume_if_abandoned(self.dir).unwrap_or(true);
            self.freeze_check_at_ms = is_frozen.then(|| clock::now_ms() + FREEZE_CHECK_MS);
        }
        self.check_running_index()
    }

    /// Blocks until a descriptor is readable or a timer is due. Returns true if there is output.
    fn poll(&self) -> io::Result<bool> {
        let script = self.running.as_ref().and(self.script.as_ref());
        let wake_ms = [
            self.freeze_check_at_ms,
            self.running.as_ref().and_then(IndexRun::wake_ms),
            self.running.as_ref().map(|run| run.meter.wake_ms()),
            script.and_then(SupervisedScript::wake_ms),
        ];
        let timeout = wake_ms.into_iter().flatten().min().map(|at_ms| {
            let left = Duration::from_millis(at_ms.saturating_sub(clock::now_ms()));
            Timespec {
                tv_sec: left.as_secs().cast_signed(),
                tv_nsec: left.subsec_nanos().into(),
            }
        });
        let mut watched: Vec<PollFd<'_>> = [self.output.as_fd(), self.signals.as_fd()]
            .into_iter()
            .chain(self.starter.watched())
            .chain(script.and_then(SupervisedScript::watched))
            .map(|descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN))
            .collect();
        match poll(&mut watched, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(!watched[0].revents().is_empty()),
            Err(error) => Err(error.into()),
        }
    }

    fn reload_directives(&mut self) -> io::Result<()> {
        let directives = self.dir.directives()?.unwrap_or_default();
        if let Some(pilot) = &directives.pilot {
            self.cursor.update(pilot);
        }
        let running = self.running.as_ref();
        if running.is_some_and(|run| self.cursor.is_cancelled(run.id.index)) {
            self.stop_index(Some(StopReason::Requested), 0, self.grace_ms());
        }
        Ok(())
    }

    fn grace_ms(&self) -> u64 {
        self.spec.grace_ms.unwrap_or(DEFAULT_GRACE_MS)
    }

    /// Stops the running index: with the stop signal after a delay, and with SIGKILL after that.
    fn stop_index(&mut self, reason: Option<StopReason>, delay_ms: u64, grace_ms: u64) {
        let signal_at_ms = clock::now_ms() + delay_ms;
        if let Some(run) = &mut self.running {
            run.stop(IndexStop {
                reason,
                signal_at_ms: Some(signal_at_ms),
                kill_at_ms: signal_at_ms.saturating_add(grace_ms),
            });
        }
    }

    /// Stops the pilot if the agent has written a kill record. Returns false if there is none.
    fn follow_kill_record(&mut self) -> bool {
        let Ok(Some(kill)) = self.dir.kill_record() else {
            return false;
        };
        self.is_stopped = true;
        self.is_interrupted |= kill.stop == StopReason::AgentStopped;
        let grace_ms = kill.deadline_ms.saturating_sub(clock::now_ms());
        self.stop_index(Some(kill.stop), 0, grace_ms);
        true
    }

    /// Handles a stop signal without a kill record: the host or the agent's service is shutting down.
    fn on_shutdown(&mut self) {
        self.is_stopped = true;
        self.is_interrupted = true;
        self.stop_index(None, self.spec.policy().shutdown_delay_ms, self.grace_ms());
    }

    /// Kills all leftover processes and returns the pilot's exit record. An index that has no end in
    /// the journal by now gets the pilot's result from the agent.
    fn finish(mut self) -> RunExit {
        // The launcher may be frozen, or an index stuck, so the rows must not wait for the kills.
        let reported = self.report_progress();
        self.log_failure("close the pilot's ranges", reported);
        self.starter.stop_launcher();
        kill_descendants(&self.spec.cgroups);
        let drained = self.drain_output();
        self.log_failure("read the last output", drained);
        let synced = self.journal.sync(self.spec);
        self.log_failure("sync the journal", synced);
        cgroup::destroy(&self.spec.cgroups);

        let stop_signal = ProcessExit::Signaled(self.starter.plan.stop_signal);
        let cause = match self.end.take() {
            // A stopped pilot has not done its work, even if its last index has spent its cgroups.
            Some(cause) if cause != SUCCESS || !self.is_stopped => cause,
            Some(_) | None => ContainerTermination::Terminated(stop_signal).cause(false),
        };
        let end = RunExit {
            stopped: self.is_interrupted.then_some(StopReason::AgentStopped),
            before_stop: !self.is_stopped && cause != killed(),
            peak_memory_bytes: self.usage.known_peak_bytes(),
            cpu_us: Some(self.usage.cpu_us),
            ..RunExit::new(cause, self.record.started_us, clock::now_us())
        };

        let status = end.terminal_status(None, Default::default());
        self.record.running = None;
        self.record.ended = Some((status.exit_code.unwrap_or(1), end.finished_us));
        self.record.history.exit = self.record.last_exit();
        self.log_failure("record the pilot's exit", self.write_record());
        end
    }
}

/// Returns the exit of a pilot whose processes were killed from outside.
fn killed() -> ExitCause {
    ContainerTermination::Terminated(KILLED).cause(false)
}

fn is_due(at_ms: Option<u64>) -> bool {
    at_ms.is_some_and(|at_ms| at_ms <= clock::now_ms())
}
