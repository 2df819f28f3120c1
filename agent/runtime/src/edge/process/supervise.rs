//! The supervisor: one small process per run. It keeps running when the agent exits.
//!
//! The supervisor claims the run, starts the run's processes and waits for them. It also copies
//! their output to log files, kills leftover processes, and writes the exit record.
//!
//! Every task has a supervisor, so it is kept small: it is single-threaded and has no async
//! runtime. It spawns processes (`process/spawn.rs`) or forks them (`process/launch.rs`), and is
//! itself normally forked by `process/fork_server.rs`.

use std::ffi::OsString;
use std::num::NonZeroU64;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use std::{io, thread};

use nix::sys::signal::Signal;
use rustix::process::{getpid, set_child_subreaper, setsid};

use super::container::ContainerTermination;
use super::descendants::kill_descendants;
use super::process_set::{ForkedChild, SupervisedRun};
use super::reuse::SupervisorGroup;
use super::supervisor_output::{log_error, log_run_error};
use super::{cgroup, enter, fork_server, kill, pilot};
use crate::edge::files::is_disk_full;
use crate::edge::files::run::{RunClaim, RunDir};
use crate::edge::kernel::fork::SingleThreaded;
use crate::edge::kernel::signals::{self, SupervisorSignals};
use crate::edge::kernel::{clock, readonly_exe};
use crate::script::ScriptRequest;
use crate::{ExitCause, ForkRefusal, OomScope, RunExit, RunSpec, StopReason};

/// Exit code if another supervisor has claimed the run.
const EXIT_ALREADY_CLAIMED: u8 = 75;

/// Runs the hidden `supervise` subcommand, given the arguments after its name:
///
/// - `--dir RUN` supervises a run;
/// - `--nursery DATA-DIRECTORY` runs the fork server, which reads the agent's requests from stdin;
/// - `--enter --dir RUN --member NAME -- COMMAND...` runs a command in a container of a run.
///
/// Call it first in `main`, before any thread is started.
pub fn supervise(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    // Rust ignores SIGPIPE at startup. Keep it ignored, so that writing to a closed pipe is an
    // ordinary error.
    let reset = signals::reset(&[Signal::SIGPIPE]);
    let done = reset
        .and_then(|()| SingleThreaded::check())
        .and_then(|single_threaded| dispatch(&args, single_threaded));
    done.unwrap_or_else(|error| {
        log_error(&error.to_string());
        ExitCode::FAILURE
    })
}

fn dispatch(args: &[OsString], single_threaded: SingleThreaded) -> io::Result<ExitCode> {
    let dir = |number: usize| RunDir::new(PathBuf::from(&args[number]));
    match args.iter().map(|arg| arg.to_str()).collect::<Vec<_>>()[..] {
        [Some("--dir"), _] => Ok(run(&dir(1), single_threaded).finish(&dir(1))),
        [Some("--nursery"), _] => fork_server::serve(single_threaded),
        [
            Some("--enter"),
            Some("--dir"),
            _,
            Some("--member"),
            Some(container),
            Some("--"),
            ..,
        ] => {
            readonly_exe::ensure_read_only();
            let command = args.iter().skip(6).cloned().map(OsString::into_string);
            let command: Result<Vec<String>, OsString> = command.collect();
            let not_utf8 =
                |word: OsString| io::Error::other(format!("argument {word:?} is not valid UTF-8"));
            enter::enter(
                &dir(2),
                container,
                command.map_err(not_utf8)?,
                single_threaded,
            )
        }
        _ => {
            log_error("expected the arguments --dir RUN-DIRECTORY");
            Ok(ExitCode::from(2))
        }
    }
}

/// Supervises a run.
pub(super) fn run(dir: &RunDir, single_threaded: SingleThreaded) -> SuperviseOutcome {
    supervise_run(dir, single_threaded).unwrap_or_else(|error| {
        log_run_error(dir, &error.to_string());
        SuperviseOutcome::Exit(ExitCode::FAILURE)
    })
}

/// The reason why [`run`] returned in this process.
pub(super) enum SuperviseOutcome {
    /// The run's exit record is written, and this process may take another run.
    Released,
    /// This process must exit. The run may have ended, be a Pod that starts again later, or have
    /// another supervisor.
    Exit(ExitCode),
    /// This process is a forked child of the supervisor.
    Forked(ForkedChild),
}

impl SuperviseOutcome {
    /// Returns the exit code of a process that takes no further run.
    pub(super) fn finish(self, dir: &RunDir) -> ExitCode {
        match self {
            Self::Released => ExitCode::SUCCESS,
            Self::Exit(code) => code,
            Self::Forked(child) => child.run(dir),
        }
    }
}

fn supervise_run(dir: &RunDir, single_threaded: SingleThreaded) -> io::Result<SuperviseOutcome> {
    // `setsid` fails if this process is a process group leader. Ignore that: such a supervisor
    // already has its own session.
    let _already_leads = setsid();
    set_child_subreaper(Some(getpid()))?;
    let signals = SupervisorSignals::block()?;
    let spec = dir
        .spec()?
        .ok_or_else(|| io::Error::other("spec.json is missing"))?;
    let mut is_reusable = matches!(SupervisorGroup::of(dir, &spec), Ok(Some(_)));
    let claim = RunClaim::for_current_process(false)?;
    if !dir.claim(&claim)? {
        return Ok(SuperviseOutcome::Exit(EXIT_ALREADY_CLAIMED.into()));
    }
    if spec.is_pilot() {
        let end = match pilot::supervise(dir, &spec, single_threaded, signals) {
            ControlFlow::Break(child) => return Ok(SuperviseOutcome::Forked(child)),
            ControlFlow::Continue(end) => end,
        };
        kill_exec_processes(dir, &spec);
        write_exit_record(dir, &end)?;
        return Ok(SuperviseOutcome::Exit(ExitCode::SUCCESS));
    }
    let end = match SupervisedRun::new(dir, &spec, single_threaded, signals) {
        Ok(mut process_set) => {
            if let Some(child) = process_set.run()? {
                return Ok(SuperviseOutcome::Forked(child));
            }
            process_set.wait_for_children();
            // An ephemeral container may have been added.
            is_reusable &= process_set.containers.len() == 1;
            let is_suspended = process_set.is_suspended()?;
            let end = finish(process_set, &spec.cgroups)?;
            kill_exec_processes(dir, &spec);
            (!is_suspended).then_some(end)
        }
        Err(e) => {
            let message = format!("the supervisor cannot start a process: {e}");
            let cause = ExitCause::NotPrepared { message };
            Some(RunExit::without_start(cause, clock::now_us()))
        }
    };
    if let Some(end) = end {
        write_exit_record(dir, &end)?;
        // A stop may be the host's shutdown, which must not wait for an idle supervisor.
        if is_reusable && end.started_us.is_some() && end.stopped.is_none() {
            dir.mark_released(&claim)?;
            return Ok(SuperviseOutcome::Released);
        }
    }
    Ok(SuperviseOutcome::Exit(ExitCode::SUCCESS))
}

/// Kills all leftover processes and returns the run's exit record.
fn finish(mut process_set: SupervisedRun<'_>, groups: &[PathBuf]) -> io::Result<RunExit> {
    process_set.reaped.add(kill_descendants(groups));
    let memory = cgroup::memory_cgroup(groups);
    let watch = process_set.oom_watch.take();
    let oom = memory.and_then(|memory| cgroup::oom_cause(memory, watch.as_ref()));
    let usage = process_set.meter.finish(
        groups,
        process_set.reaped,
        memory.and_then(cgroup::peak_memory_bytes),
        oom == Some(OomScope::Limit),
    );
    let shared_memory_bytes = process_set
        .shared_bytes
        .or_else(|| cgroup::shared_bytes_after_oom(oom.and(memory)?));
    let fork_refusal = fork_refusal(&mut process_set);
    cgroup::destroy(groups);
    // Handle pending signals once more. During a host shutdown, SIGTERM may reach the supervisor
    // slightly later than it reaches the command.
    let _all_have = process_set.handle_signals()?;
    let last = process_set
        .lifecycle
        .deciding_process()
        .and_then(|index| process_set.containers.get(index));
    let termination = last.and_then(|last| last.termination.as_ref());
    let is_success = termination.is_some_and(ContainerTermination::is_success);
    let is_limit = match last {
        // A kill in any container casts doubt on a success, but explains only that container's failure.
        Some(_) if is_success && process_set.has_oom_kill => true,
        Some(last) if process_set.has_plans => last.record.out_of_memory,
        Some(_) | None => oom == Some(OomScope::Limit),
    };
    let cause = termination.map(|termination| termination.cause(is_limit));
    let cause = cause.unwrap_or_else(|| ExitCause::NotPrepared {
        message: "the run has no main process".to_owned(),
    });
    // The agent may send SIGKILL without a kill record, for example under resource pressure.
    let is_forced =
        matches!(cause, ExitCause::Signaled { signal, .. } if signal == Signal::SIGKILL as i32);
    let is_input_lost = process_set
        .pump
        .client()
        .is_some_and(|client| client.is_input_lost());
    let cause = if is_input_lost {
        ExitCause::InputLost
    } else {
        cause
    };
    let started_us = process_set.started.as_ref().map(|started| started.at_us);
    let request = process_set
        .script
        .as_ref()
        .and_then(|script| script.request.as_ref());
    let stopped = if request == Some(&ScriptRequest::Requeue) {
        Some(StopReason::Requeued)
    } else {
        process_set
            .is_interrupted()
            .then_some(StopReason::AgentStopped)
    };
    let mut end = RunExit {
        stopped,
        before_stop: !process_set.was_stopped && !is_forced,
        host_out_of_memory: oom == Some(OomScope::Host),
        peak_memory_bytes: usage.known_peak_bytes(),
        cpu_us: started_us.map(|_| usage.cpu_us),
        fork_refusal,
        shared_memory_bytes,
        ..RunExit::new(cause, started_us, clock::now_us())
    };
    end.lost_output_bytes = NonZeroU64::new(process_set.pump.finish());
    Ok(end)
}

fn fork_refusal(run: &mut SupervisedRun<'_>) -> Option<ForkRefusal> {
    let last = run.lifecycle.deciding_process();
    let termination = last.and_then(|index| run.containers.get(index)?.termination.as_ref());
    if termination.is_some_and(ContainerTermination::is_success) {
        run.fork_watch.forget_failure();
    }
    run.fork_watch.refusal()
}

/// Kills what exec and exec probes have left in a run without cgroups. The agent starts those, so
/// they are not this process's descendants. Other runs are spared the scan of `/proc`.
fn kill_exec_processes(dir: &RunDir, spec: &RunSpec) {
    if spec.cgroups.is_empty()
        && dir.was_entered()
        && let Err(error) = kill::kill_orphans(None, spec)
    {
        log_run_error(dir, &format!("cannot kill the processes of exec: {error}"));
    }
}

/// Retry interval while the disk is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of attempts to write the exit record. If the disk is full, the agent frees space
/// between attempts.
const WRITE_TRIES: u32 = 100;

fn write_exit_record(dir: &RunDir, end: &RunExit) -> io::Result<()> {
    for _ in 1..WRITE_TRIES {
        match dir.write_exit(end) {
            Err(e) if is_disk_full(&e) => thread::sleep(RETRY_INTERVAL),
            other => return other,
        }
    }
    dir.write_exit(end)
}
