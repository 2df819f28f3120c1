//! Supervises a batch script: takes the requests of Slurm's commands, and announces the time limit.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::OFlags;
use rustix::process::{Pid, kill_process};
use stoa_manifests::kinds::submission::{Script, TimeLimitSignal};

use super::SupervisedRun;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::{clock, procs, signals};
use crate::edge::process::kill;
use crate::edge::process::supervisor_output::log_run_error;
use crate::script::{REQUESTS, STEP_MARKER, ScriptPlan, ScriptRequest};
use crate::{RunSpec, Started};

/// A request is one atomic write to a pipe.
const REQUEST_BYTES_MAX: usize = 4_096;

/// A program needs a moment to install its handler, also if the limit is nearer than its signal's lead.
const SIGNAL_DELAY_MIN_MS: u64 = 1_000;

/// The supervisor's state for a run with a script.
#[derive(Debug)]
pub(in crate::edge::process) struct SupervisedScript {
    requests: File,
    may_requeue: bool,
    started_ms: u64,
    /// The signal that announces the time limit.
    signal: Option<TimeLimitSignal>,
    /// When to see whether that is due, while it is still to be sent.
    signal_check_at_ms: Option<u64>,
    /// The first request, which has stopped the run.
    pub(in crate::edge::process) request: Option<ScriptRequest>,
}

impl SupervisedScript {
    /// Returns `None` for a run without a script.
    pub(in crate::edge::process) fn open(dir: &RunDir, spec: &RunSpec) -> io::Result<Option<Self>> {
        let script = spec.container_spec.as_ref().and_then(|run| run.script());
        let Some(Script {
            signal, requeue, ..
        }) = script
        else {
            return Ok(None);
        };
        // A FIFO that is open for writing too never reaches its end.
        let requests = File::options()
            .read(true)
            .write(true)
            .custom_flags(OFlags::NONBLOCK.bits().cast_signed())
            .open(dir.script_dir().join(REQUESTS))?;
        Ok(Some(Self {
            requests,
            may_requeue: *requeue != Some(false),
            started_ms: clock::now_ms(),
            signal: *signal,
            signal_check_at_ms: signal.map(|_| clock::now_ms() + SIGNAL_DELAY_MIN_MS),
            request: None,
        }))
    }

    /// Prepares for a pilot's next index, which no request of the previous one must reach.
    pub(in crate::edge::process) fn restart(&mut self) {
        if self.request.take().is_some() {
            let _until_empty = io::copy(&mut self.requests, &mut io::sink());
        }
        self.started_ms = clock::now_ms();
        self.signal_check_at_ms = self.signal.map(|_| self.started_ms + SIGNAL_DELAY_MIN_MS);
    }

    /// Calls `send` if the signal is due for this deadline. `send` returns false if the script has not
    /// started yet. That is tried again later, and so is a deadline that could not be read.
    pub(in crate::edge::process) fn check_signal(
        &mut self,
        deadline_ms: Result<Option<u64>, &io::Error>,
        send: impl FnOnce(TimeLimitSignal) -> bool,
    ) {
        let Some(signal) = self.signal else { return };
        let now_ms = clock::now_ms();
        let retry_ms = now_ms + SIGNAL_DELAY_MIN_MS;
        let due_ms = match deadline_ms {
            Ok(deadline_ms) => deadline_ms.map(|at_ms| at_ms.saturating_sub(signal.before.ms())),
            Err(_unknown) => Some(retry_ms),
        };
        self.signal_check_at_ms = match due_ms {
            Some(due_ms) if due_ms > now_ms || !send(signal) => Some(due_ms.max(retry_ms)),
            Some(_) | None => None,
        };
    }

    pub(in crate::edge::process) fn watched(&self) -> Option<BorrowedFd<'_>> {
        self.request.is_none().then(|| self.requests.as_fd())
    }

    pub(in crate::edge::process) fn wake_ms(&self) -> Option<u64> {
        self.signal_check_at_ms
    }

    /// Returns true if the first request has just arrived.
    pub(in crate::edge::process) fn read_request(&mut self) -> bool {
        if self.request.is_some() {
            return false;
        }
        let mut buffer = [0; REQUEST_BYTES_MAX];
        let Ok(count) = self.requests.read(&mut buffer) else {
            return false;
        };
        let line = buffer[..count]
            .split(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        let fail = |message: &str| ScriptRequest::Fail(message.to_owned());
        self.request = Some(match stoa_manifests::codec::from_slice(line) {
            Ok(ScriptRequest::Requeue) if !self.may_requeue => {
                fail("scontrol requeue: the script has #SBATCH --no-requeue")
            }
            Ok(request) => request,
            Err(_invalid) => fail("the script has sent its supervisor an invalid request"),
        });
        true
    }
}

impl SupervisedRun<'_> {
    /// Stops the run if one of Slurm's commands has asked for that.
    pub(super) fn check_script_request(&mut self) {
        if self
            .script
            .as_mut()
            .is_some_and(SupervisedScript::read_request)
        {
            self.stop_all();
        }
    }

    /// Sends the signal that announces the time limit, if it is due.
    pub(super) fn check_script_signal(&mut self) {
        let now_ms = clock::now_ms();
        let is_due =
            |script: &mut SupervisedScript| script.wake_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let Some(mut script) = self.script.take_if(is_due) else {
            return;
        };
        let deadline_ms = self.deadline_ms(script.started_ms);
        if let Err(error) = &deadline_ms {
            log_run_error(self.dir, &format!("cannot read the time limit: {error}"));
        }
        script.check_signal(deadline_ms.as_ref().copied(), |signal| {
            self.signal_script(signal)
        });
        self.script = Some(script);
    }

    /// Reads the run's deadline on the monotonic clock. The limit may have been raised since the start.
    fn deadline_ms(&self, started_ms: u64) -> io::Result<Option<u64>> {
        let limit = self.dir.spec()?.and_then(|spec| spec.time_limit());
        let since_ms = self
            .dir
            .directives()?
            .and_then(|directives| directives.active_since_ms);
        // A busy agent may not have noted the start yet.
        let since_ms = since_ms.unwrap_or(started_ms.cast_signed());
        Ok(limit.map(|limit| limit.ms().saturating_add_signed(since_ms)))
    }

    /// Returns false if the script has not started yet.
    fn signal_script(&self, signal: TimeLimitSignal) -> bool {
        let running = self
            .containers
            .iter()
            .find_map(|container| container.plan.script.as_ref().zip(container.record.running));
        let Some((plan, (pid, ticks))) = running else {
            return false;
        };
        let command = Started {
            pid,
            ticks,
            at_us: 0,
        };
        send_time_limit_signal(signal, plan, pid, || kill::pids(self.spec, Some(&command)));
        true
    }
}

/// Signals the script whose command is the process `pid`, or its steps among the run's processes.
pub(in crate::edge::process) fn send_time_limit_signal(
    signal: TimeLimitSignal,
    plan: &ScriptPlan,
    pid: i32,
    run_pids: impl FnOnce() -> Vec<i32>,
) {
    let targets = if !signal.to_script {
        step_tasks(&run_pids())
    } else if plan.copies_output() {
        Vec::from_iter(procs::first_child(pid))
    } else {
        vec![pid]
    };
    for pid in targets.into_iter().filter_map(Pid::from_raw) {
        let _has_ended = kill_process(pid, signals::from_number(signal.number));
    }
}

/// Returns the processes that `srun` has started, without their children.
fn step_tasks(pids: &[i32]) -> Vec<i32> {
    let marker = [format!("{}={}", STEP_MARKER.0, STEP_MARKER.1)];
    let is_marked = |pid: i32| procs::has_env_vars(pid, &marker);
    let is_task =
        |pid: &i32| is_marked(*pid) && procs::stat(*pid).is_ok_and(|stat| !is_marked(stat.parent));
    pids.iter().copied().filter(is_task).collect()
}
