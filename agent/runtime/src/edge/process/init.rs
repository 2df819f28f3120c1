//! A minimal init (PID 1) for a container's PID namespace. It forwards signals to the command,
//! reaps orphans, and exits when the command exits.
//!
//! Without it, the command would be PID 1. The kernel ignores signals to PID 1 that have no
//! handler, so SIGTERM would not stop a shell.

use std::io::{self, PipeWriter, Write};
use std::process::ExitCode;

use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions, getpid, kill_process, kill_process_group, wait};

use super::exit_status::ProcessExit;
use crate::edge::kernel::signals::{SignalRelay, from_number};

/// Waits for the command and writes its exit status to `status_pipe`. When this process exits, the
/// kernel kills all other processes in the PID namespace.
///
/// If the command exits after this process has received `stop_signal`, the other processes get that
/// signal too, and this process waits for them. The supervisor kills it after the grace period.
pub(super) fn run_init(
    command: Pid,
    status_pipe: Option<PipeWriter>,
    stop_signal: Option<i32>,
) -> ExitCode {
    let Ok((status, received)) = forward_signals_until_exit(command, stop_signal) else {
        return ExitCode::FAILURE;
    };
    if let Some(mut status_pipe) = status_pipe {
        let _nobody_listens = status_pipe.write_all(&status.to_bytes());
    }
    // The group 1 stands for all other processes, which for PID 1 are those of its namespace.
    if let Some(signal) = received
        && getpid().is_init()
    {
        let _none_left = kill_process_group(Pid::INIT, from_number(signal));
        while matches!(wait(WaitOptions::empty()), Ok(_) | Err(Errno::INTR)) {}
    }
    ExitCode::from(status.exit_code())
}

/// Returns the command's exit status, and `stop_signal` if that was among the signals.
fn forward_signals_until_exit(
    command: Pid,
    stop_signal: Option<i32>,
) -> io::Result<(ProcessExit, Option<i32>)> {
    let signals = SignalRelay::block()?;
    let mut received = None;
    loop {
        if let Some(status) = reap(command)? {
            return Ok((status, received));
        }
        if let Some(signal) = signals.next()? {
            received = received.or(stop_signal.filter(|stop| *stop == signal));
            let _has_ended = kill_process(command, from_number(signal));
        }
    }
}

/// Reaps all exited children. Returns the command's exit status if the command is among them.
pub(super) fn reap(command: Pid) -> io::Result<Option<ProcessExit>> {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((ended, status))) if ended == command => return Ok(Some(status.into())),
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => return Ok(None),
            Err(e) => return Err(e.into()),
        }
    }
}
