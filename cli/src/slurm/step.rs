//! Runs the tasks of a call of `srun`, as its own children.

mod slots;
mod streams;

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus};

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getsid};
use rustix::process::set_parent_process_death_signal;
use stoa_agent::script::{BIN, DIR_VARIABLE};

use self::slots::StepSlots;
use self::streams::StepStreams;
use super::srun::{StepPlan, Variables};
use super::unsupported::Unsupported;
use crate::output;

/// The first argument of the `srun` that becomes a task.
const TASK_FLAG: &str = "--stoa-task";

/// The exit code of a task whose program cannot be run, as in Slurm.
const EXIT_NOT_RUN: u8 = 2;

/// Added to a signal's number in an exit code.
const SIGNAL_BASE: i32 = 128;

const FORWARDED: [Signal; 7] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
];

/// Runs `srun`. Exits with the highest exit code of the tasks.
pub(super) fn run(words: &[OsString]) -> Result<ExitCode, Unsupported> {
    if let [flag, program, arguments @ ..] = words
        && flag == TASK_FLAG
    {
        return Ok(become_task(Path::new(program), arguments));
    }
    let text = |word: &OsString| word.to_string_lossy().into_owned();
    let env: Variables = std::env::vars_os()
        .map(|(name, value)| (text(&name), text(&value)))
        .collect();
    let plan = StepPlan::new(&Vec::from_iter(words.iter().map(text)), &env)?;
    let dir = env
        .get(DIR_VARIABLE)
        .ok_or_else(|| Unsupported("it runs only inside a job".to_owned()))?;
    let slots = StepSlots::acquire(&plan, &env)?;

    // The threads that copy the streams inherit this mask.
    let handled = SigSet::from_iter(FORWARDED) | Signal::SIGCHLD;
    handled.thread_block().map_err(io::Error::from)?;
    let signals = SignalFd::with_flags(&handled, SfdFlags::SFD_CLOEXEC).map_err(io::Error::from)?;
    let mut streams = StepStreams::new(&plan);
    let mut tasks = Vec::new();
    for rank in 0..plan.tasks {
        let own = plan.task_variables(&env, slots.step, rank, &slots.gpus);
        let mut command = task_command(Path::new(dir), &plan, &words[plan.option_words..])?;
        command.envs(&own);
        let all = env.clone().into_iter().chain(own).collect();
        tasks.push(streams.spawn(command, &all)?);
    }
    streams.copy_input(&mut tasks);
    let code = wait_for_all(
        tasks,
        &signals,
        plan.option("kill-on-bad-exit")
            .is_some_and(|value| value != "0"),
    )?;
    streams.finish()?;
    Ok(ExitCode::from(code))
}

#[expect(clippy::disallowed_methods, reason = "srun exists to start processes")]
fn task_command(script_dir: &Path, plan: &StepPlan, words: &[OsString]) -> io::Result<Command> {
    let mut command = Command::new(script_dir.join(BIN).join("srun"));
    // With a group of its own, a task gets no signal both directly and through this process.
    command.arg(TASK_FLAG).args(words).process_group(0);
    for (name, _) in std::env::vars_os().filter(|(name, _)| !plan.passes(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    if let Some(dir) = plan.option("chdir") {
        command
            .current_dir(dir)
            .env("PWD", std::path::absolute(dir)?);
    }
    Ok(command)
}

/// Does what only the task's own process can, and execs its program.
#[expect(clippy::disallowed_methods, reason = "srun exists to start processes")]
fn become_task(program: &Path, arguments: &[OsString]) -> ExitCode {
    stoa_agent::unblock_signals();
    // This program has turned huge pages off for itself, and exec would keep that.
    let _not_supported = rustix::thread::disable_transparent_huge_pages(false);
    // As in Slurm, a program is also found in the current directory.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).filter(|_| program.components().count() == 1);
    let mut files = dirs
        .chain([PathBuf::from(".")])
        .map(|dir| Path::new(".").join(dir).join(program));
    let is_program = |file: &PathBuf| {
        file.is_file() && rustix::fs::access(file, rustix::fs::Access::EXEC_OK).is_ok()
    };
    let file = files
        .find(is_program)
        .unwrap_or_else(|| Path::new(".").join(program));

    let error = match set_parent_process_death_signal(Some(rustix::process::Signal::KILL)) {
        Ok(()) => Command::new(file)
            .arg0(program)
            .args(arguments)
            .env("SLURM_TASK_PID", std::process::id().to_string())
            .exec(),
        Err(error) => error.into(),
    };
    output::note(&format!("srun: cannot run {}: {error}", program.display()));
    ExitCode::from(EXIT_NOT_RUN)
}

/// Returns the step's exit code. A task that a signal has killed outranks every other.
fn wait_for_all(
    mut tasks: Vec<Child>,
    signals: &SignalFd,
    stops_at_failure: bool,
) -> io::Result<u8> {
    let mut worst = (false, 0);
    while !tasks.is_empty() {
        let Some(received) = signals.read_signal()? else {
            continue;
        };
        let signal = Signal::try_from(received.ssi_signo.cast_signed())?;
        if signal != Signal::SIGCHLD {
            // The supervisor signals every process of the run itself. It has another session.
            let sender = Pid::from_raw(received.ssi_pid.cast_signed());
            if getsid(Some(sender))
                .ok()
                .is_none_or(|session| Ok(session) == getsid(None))
            {
                tasks.iter().for_each(|task| signal_group(task, signal));
            }
            continue;
        }
        for index in (0..tasks.len()).rev() {
            let Some(status) = tasks[index].try_wait()? else {
                continue;
            };
            // What a task has left in the background would keep its streams open.
            signal_group(&tasks.swap_remove(index), Signal::SIGKILL);
            worst = worst.max(rank(status));
            if stops_at_failure && !status.success() {
                tasks
                    .iter()
                    .for_each(|task| signal_group(task, Signal::SIGTERM));
            }
        }
    }
    Ok(u8::try_from(worst.1).unwrap_or(u8::MAX))
}

fn rank(status: ExitStatus) -> (bool, i32) {
    match status.signal() {
        Some(signal) => (true, SIGNAL_BASE + signal),
        None => (false, status.code().unwrap_or(1)),
    }
}

fn signal_group(task: &Child, signal: Signal) {
    let _has_ended = killpg(Pid::from_raw(task.id().cast_signed()), signal);
}
