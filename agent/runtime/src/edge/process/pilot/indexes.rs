//! Takes each index of a pilot from its start to its record in the journal.

use std::io;

use super::index_run::{IndexRun, KILLED};
use super::launcher::IndexEvent;
use super::sandbox::SandboxChange;
use super::{SUCCESS, SupervisedPilot, is_due, killed};
use crate::edge::kernel::{clock, procs};
use crate::edge::process::cgroup::IndexMeasurement;
use crate::edge::process::container::ContainerTermination;
use crate::edge::process::descendants::kill_descendants;
use crate::edge::process::exit_status::ProcessExit;
use crate::edge::process::launch;
use crate::edge::process::process_set::{
    ForkedChild, SYNC_FAILED_CODE, SupervisedScript, send_time_limit_signal,
};
use crate::edge::process::run_meter::ProcessUsage;
use crate::pilot::{IndexExit, IndexRunId};
use crate::program::NOT_EXECUTABLE;
use crate::script::ScriptRequest;
use crate::{ExitCause, OomScope, RunExit, StopReason};

/// The age at which exec can enter the container of an index. Each record of a process wakes the
/// agent, so a shorter index does not pay for one.
const RECORD_DELAY_MS: u64 = 250;

/// How soon SIGKILL is repeated, for the processes that were forked meanwhile.
const KILL_INTERVAL_MS: u64 = 20;

/// How long a process may outlast SIGKILL before its index is recorded and its pilot ends.
const STUCK_AFTER_MS: u64 = 10_000;

/// The number of standard error in the journal.
const STDERR: usize = 1;

impl SupervisedPilot<'_> {
    /// Starts the next index, if there is one. In a forked child, returns the child's role.
    pub(super) fn start_next_index(&mut self) -> io::Result<Option<ForkedChild>> {
        let Some(id) = self.cursor.advance() else {
            return Ok(None);
        };
        let item = self.starter.item(id.index)?;
        self.output.reset_flags()?;
        if let Some(script) = &mut self.script {
            script.restart();
        }
        let mut run = IndexRun::new(id, clock::now_us(), clock::now_ms());
        run.limit_at_ms = self.deadline_ms(run.started_ms);
        if !self.starter.uses_launcher() {
            let delay_ms = if self.has_rows { RECORD_DELAY_MS } else { 0 };
            run.record_at_ms = Some(run.started_ms + delay_ms);
        }

        let closed_serial = self.cursor.closed_serial();
        self.journal.begin(id, run.started_us, closed_serial)?;
        self.has_news |= closed_serial > self.closed_serial;
        self.closed_serial = closed_serial;
        let started = match item {
            Ok(item) => self.starter.start(id, &item, &self.output),
            Err(error) => {
                run.fail_launch(error.to_string());
                Ok(None)
            }
        };
        if started.is_ok() {
            self.running = Some(run);
        } else {
            self.journal.abandon()?;
        }
        started
    }

    fn deadline_ms(&self, started_ms: u64) -> Option<u64> {
        Some(started_ms.saturating_add(self.limit_ms?))
    }

    pub(super) fn copy_output(&mut self) -> io::Result<()> {
        // Between indexes, only a process outside the pilot can write.
        let is_wanted = self.running.is_some();
        self.output.copy_ready(&mut |stream, bytes| {
            if is_wanted {
                self.journal.append_output(stream, bytes, clock::now_us());
            }
        })
    }

    pub(super) fn drain_output(&mut self) -> io::Result<()> {
        if self.running.is_none() {
            return Ok(());
        }
        self.output.drain(&mut |stream, bytes| {
            self.journal.append_output(stream, bytes, clock::now_us());
        })
    }

    pub(super) fn handle_events(&mut self, has_sigchld: bool) -> io::Result<()> {
        for event in self.starter.take_events(has_sigchld)? {
            match (event, &mut self.running) {
                (IndexEvent::Refused(message), _) => self.on_refusal(message)?,
                // A program that is missing here may exist on another host.
                (IndexEvent::NotLaunched(message), _)
                    if launch::is_setup_failure(&message)
                        || (self.spec.has_other_agent && self.starter.has_fixed_program()) =>
                {
                    self.on_refusal(message)?;
                }
                (IndexEvent::Started(pid), Some(run)) => run.pid = Some(pid),
                (IndexEvent::NotLaunched(message), Some(run)) => run.launch_error = Some(message),
                (IndexEvent::Exited(status), Some(run)) => run.status = Some(status),
                (IndexEvent::Ended(status, usage), Some(run)) => {
                    run.status = Some(status);
                    run.usage = Some(usage);
                }
                (IndexEvent::Lost, Some(run)) => run.is_lost = true,
                (IndexEvent::Lost, None) => {
                    self.follow_kill_record();
                    self.end.get_or_insert_with(killed);
                }
                // The rest of an index that was refused.
                (
                    IndexEvent::Started(_)
                    | IndexEvent::NotLaunched(_)
                    | IndexEvent::Exited(_)
                    | IndexEvent::Ended(..),
                    None,
                ) => {}
            }
        }
        Ok(())
    }

    /// Fails the pilot, because the host cannot start its command. The index has used no attempt.
    fn on_refusal(&mut self, message: String) -> io::Result<()> {
        let code = NOT_EXECUTABLE.into();
        self.end = Some(ExitCause::NotLaunched { code, message });
        match self.running.take() {
            Some(_) => self.journal.abandon(),
            None => Ok(()),
        }
    }

    /// Does what is due for the running index, and records its end once its processes are gone.
    pub(super) fn check_running_index(&mut self) -> io::Result<()> {
        let Some(run) = &mut self.running else {
            return Ok(());
        };
        if run.meter.sample_if_due(&self.spec.cgroups) {
            self.starter.check_sessions();
        }
        if self
            .script
            .as_mut()
            .is_some_and(SupervisedScript::read_request)
        {
            self.stop_index(None, 0, self.grace_ms());
        }
        if self
            .running
            .as_ref()
            .is_some_and(|run| run.is_lost || run.usage.is_some())
        {
            return self.end_index();
        }

        self.check_time_limit();
        self.check_script_signal();
        self.record_command();
        if self.send_due_signals() {
            self.end = Some(SUCCESS);
            return self.end_index();
        }
        Ok(())
    }

    /// The agent may have raised the limit since it was last read.
    fn reload_time_limit(&mut self) {
        match self.dir.spec() {
            Ok(Some(spec)) => self.limit_ms = spec.time_limit().map(|limit| limit.ms()),
            read => self.log_failure("read the time limit", read.map(drop)),
        }
    }

    fn check_time_limit(&mut self) {
        let Some(run) = self.running.as_ref().filter(|run| is_due(run.limit_at_ms)) else {
            return;
        };
        let started_ms = run.started_ms;
        self.reload_time_limit();
        let mut limit_at_ms = self.deadline_ms(started_ms);
        if is_due(limit_at_ms) {
            limit_at_ms = None;
            let grace_ms = self
                .grace_ms()
                .min(self.spec.grace_max_ms.unwrap_or(u64::MAX));
            self.stop_index(Some(StopReason::DeadlineExceeded), 0, grace_ms);
        }
        if let Some(run) = &mut self.running {
            run.limit_at_ms = limit_at_ms;
        }
    }

    fn check_script_signal(&mut self) {
        let Some(mut script) = self.script.take_if(|script| is_due(script.wake_ms())) else {
            return;
        };
        self.reload_time_limit();
        if let Some(run) = &self.running {
            let deadline_ms = self.deadline_ms(run.started_ms);
            script.check_signal(Ok(deadline_ms), |signal| {
                let Some((pid, _)) = run.pid.and_then(|pid| self.starter.command(pid)) else {
                    return false;
                };
                let plan = self
                    .starter
                    .index_plan(run.id, "")
                    .script
                    .unwrap_or_default();
                send_time_limit_signal(signal, &plan, pid, || self.starter.index_pids(false));
                true
            });
        }
        self.script = Some(script);
    }

    /// Lets exec find the container of the running index.
    fn record_command(&mut self) {
        let Some(run) = &mut self.running else { return };
        let Some(pid) = run.pid else { return };
        if !is_due(run.record_at_ms) {
            return;
        }
        run.record_at_ms = None;
        if let Some(command) = self.starter.command(pid) {
            self.record.running = Some(command);
            self.log_failure("record the index's process", self.write_record());
        }
    }

    /// Sends the stop signal or SIGKILL. Returns true if processes are stuck in the kernel.
    fn send_due_signals(&mut self) -> bool {
        let Some(run) = &mut self.running else {
            return false;
        };
        if is_due(run.signal_at_ms())
            && let Some((stop, pid)) = run.stop.as_mut().zip(run.pid)
        {
            stop.signal_at_ms = None;
            self.starter.send_stop_signal(pid);
        }
        if !is_due(run.kill_at_ms()) {
            return false;
        }

        // A privileged process may have left the cgroups, so a repeated kill scans `/proc` too.
        procs::kill_all(&self.starter.index_pids(run.killing_ms.is_some()));
        let now_ms = clock::now_ms();
        let since_ms = run.killing_ms.map_or(now_ms, |(since_ms, _)| since_ms);
        run.killing_ms = Some((since_ms, now_ms + KILL_INTERVAL_MS));
        now_ms - since_ms > STUCK_AFTER_MS
    }

    fn end_index(&mut self) -> io::Result<()> {
        let is_lost = self.running.as_ref().is_some_and(|run| run.is_lost);
        let mut reaped = ProcessUsage::default();
        if is_lost {
            reaped = kill_descendants(&self.spec.cgroups);
        }
        // Under pressure, the agent sends SIGKILL before it notifies the supervisor.
        if is_lost
            || self
                .running
                .as_ref()
                .is_some_and(|run| run.status == Some(KILLED))
        {
            self.follow_kill_record();
        }
        self.drain_output()?;
        let measurement = self.meter.measure();
        self.starter.ended_namespaces.clear();
        let Some(run) = self.running.take() else {
            return Ok(());
        };
        // Only the agent knows whether it has evicted the pilot, so it decides this index's result.
        let is_own_kill = run.stop.is_some() || run.killing_ms.is_some();
        if is_lost && !is_own_kill && measurement.oom.is_none() {
            self.end = Some(killed());
            return Ok(());
        }

        let usage = run.meter.finish(
            &self.spec.cgroups,
            run.usage.unwrap_or(reaped),
            measurement.cgroup_peak_bytes,
            measurement.oom == Some(OomScope::Limit),
        );
        self.usage.add(usage);
        let mut exit = self.index_exit(&run, &measurement, usage);
        let is_clean = self.move_files(run.id, &mut exit.exit);
        self.journal.end(&exit)?;
        let is_usable = !measurement.is_spent && is_clean && self.starter.is_ready();
        if !is_usable || !self.starter.temporary.clear() || self.meter.has_leftovers() {
            self.end = Some(SUCCESS);
        }
        self.has_news |= !self.has_rows || !self.cursor.has_next() || self.end.is_some();
        self.has_rows = true;
        Ok(())
    }

    /// Describes the run as the supervisor of a Task would.
    fn index_exit(
        &self,
        run: &IndexRun,
        measurement: &IndexMeasurement,
        usage: ProcessUsage,
    ) -> IndexExit {
        let request = self
            .script
            .as_ref()
            .and_then(|script| script.request.as_ref());
        let termination = match request {
            Some(request) => {
                ContainerTermination::requested(request, self.starter.plan.stop_signal)
            }
            None => run.termination(),
        };
        let stopped = if request == Some(&ScriptRequest::Requeue) {
            Some(StopReason::Requeued)
        } else {
            self.is_interrupted.then_some(StopReason::AgentStopped)
        };
        let cause = termination.cause(measurement.oom == Some(OomScope::Limit));

        IndexExit {
            id: run.id,
            exit: RunExit {
                stopped,
                before_stop: run.stop.is_none(),
                host_out_of_memory: measurement.oom == Some(OomScope::Host),
                peak_memory_bytes: usage.known_peak_bytes(),
                cpu_us: Some(usage.cpu_us),
                fork_refusal: measurement.fork_refusal,
                shared_memory_bytes: measurement.shared_bytes,
                ..RunExit::new(cause, Some(run.started_us), clock::now_us())
            },
            killed: run.stop.and_then(|stop| stop.reason),
        }
    }

    /// Moves the run's files out of the sandbox. Returns false if the sandbox can take no further index.
    /// A run whose files its user cannot get has not succeeded.
    fn move_files(&mut self, id: IndexRunId, exit: &mut RunExit) -> bool {
        let Some(sandbox) = &self.sandbox else {
            return false;
        };
        let error = match sandbox.move_new_files(&self.dir.index_files(id)) {
            Ok(SandboxChange::Untouched) => return true,
            Ok(SandboxChange::Restored) => {
                let remounted = self.starter.remount_sent_files();
                let is_remounted = remounted.is_ok();
                self.log_failure("mount the sent files again", remounted);
                return is_remounted;
            }
            Ok(SandboxChange::Damaged) => return false,
            Err(error) => error,
        };
        let note = format!("stoa: cannot keep the files of this run: {error}\n");
        self.journal
            .append_output(STDERR, note.as_bytes(), clock::now_us());
        if exit.is_success() {
            let failed = ProcessExit::Exited(SYNC_FAILED_CODE);
            exit.cause = ContainerTermination::Terminated(failed).cause(false);
        }
        false
    }
}
