//! A minimal init (PID 1) for a container's PID namespace. It forwards signals to the command,
//! reaps orphans, and exits when the command exits.
//!
//! Without it, the command would be PID 1. The kernel ignores signals to PID 1 that have no
//! handler, so SIGTERM would not stop a shell.

use std::io::{self, PipeWriter, Write};
use std::process::ExitCode;

use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions, kill_process, wait};

use super::exit_status::ProcessExit;
use crate::edge::kernel::signals::{SignalRelay, from_number};

/// Waits for the command and writes its exit status to `status_pipe`. When this process exits, the
/// kernel kills all other processes in the PID namespace.
pub(super) fn run_init(command: Pid, status_pipe: Option<PipeWriter>) -> ExitCode {
    let Ok(status) = forward_signals_until_exit(command) else {
        return ExitCode::FAILURE;
    };
    if let Some(mut status_pipe) = status_pipe {
        let _nobody_listens = status_pipe.write_all(&status.to_bytes());
    }
    ExitCode::from(status.exit_code())
}

fn forward_signals_until_exit(command: Pid) -> io::Result<ProcessExit> {
    let signals = SignalRelay::block()?;
    loop {
        if let Some(status) = reap(command)? {
            return Ok(status);
        }
        if let Some(signal) = signals.next()?.map(from_number) {
            let _has_ended = kill_process(command, signal);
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
