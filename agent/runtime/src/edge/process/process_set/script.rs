//! Supervises a batch script: takes the requests of Slurm's commands, and announces the time limit.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;

use manifests::kinds::submission::{Script, TimeLimitSignal};
use rustix::fs::OFlags;
use rustix::process::{Pid, kill_process};

use super::SupervisedRun;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::{clock, procs, signals};
use crate::edge::process::kill;
use crate::edge::process::supervise::log_run_error;
use crate::script::{REQUESTS, STEP_MARKER, ScriptRequest};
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
    /// The signal that is still to be sent.
    signal: Option<TimeLimitSignal>,
    /// When to see whether that is due.
    signal_check_at_ms: u64,
    /// The first request, which has stopped the run.
    pub(in crate::edge::process) request: Option<ScriptRequest>,
}

impl SupervisedScript {
    /// Returns `None` for a run without a script.
    pub(super) fn open(dir: &RunDir, spec: &RunSpec) -> io::Result<Option<Self>> {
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
            signal_check_at_ms: clock::now_ms() + SIGNAL_DELAY_MIN_MS,
            request: None,
        }))
    }

    pub(super) fn watched(&self) -> Option<BorrowedFd<'_>> {
        self.request.is_none().then(|| self.requests.as_fd())
    }

    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.signal.map(|_| self.signal_check_at_ms)
    }

    /// Returns true if the first request has just arrived.
    fn read_request(&mut self) -> bool {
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
        self.request = Some(match manifests::codec::from_slice(line) {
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
        let Some(script) = self
            .script
            .as_ref()
            .filter(|script| script.signal_check_at_ms <= now_ms)
        else {
            return;
        };
        let Some(signal) = script.signal else {
            return;
        };
        let due_ms = match self.deadline_ms(script.started_ms) {
            Ok(deadline_ms) => deadline_ms.map(|at_ms| at_ms.saturating_sub(signal.before.ms())),
            Err(error) => {
                log_run_error(self.dir, &format!("cannot read the time limit: {error}"));
                Some(now_ms + SIGNAL_DELAY_MIN_MS)
            }
        };
        let is_sent = due_ms.is_some_and(|due_ms| due_ms <= now_ms) && self.signal_script(signal);
        if let Some(script) = &mut self.script {
            match due_ms {
                Some(due_ms) if !is_sent => {
                    script.signal_check_at_ms = due_ms.max(now_ms + SIGNAL_DELAY_MIN_MS)
                }
                Some(_) | None => script.signal = None,
            }
        }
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
        let targets = if !signal.to_script {
            step_tasks(&kill::pids(
                self.spec,
                Some(&Started {
                    pid,
                    ticks,
                    at_us: 0,
                }),
            ))
        } else if plan.copies_output() {
            Vec::from_iter(procs::first_child(pid))
        } else {
            vec![pid]
        };
        for pid in targets.into_iter().filter_map(Pid::from_raw) {
            let _has_ended = kill_process(pid, signals::from_number(signal.number));
        }
        true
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
