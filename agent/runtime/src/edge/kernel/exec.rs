//! A wrapper around `execve`.

use std::ffi::{CStr, CString};
use std::io;

use nix::unistd::execve;

use super::signals;

/// Executes `file` with all signals unblocked and at their default action. Only returns on failure.
///
/// This avoids `std`, which uses `execvp`. That function passes any file that the kernel rejects to
/// `/bin/sh`, even a binary for another CPU architecture.
pub(crate) fn exec(file: &CStr, args: &[CString], environment: &[CString]) -> io::Error {
    if let Err(error) = signals::reset(&[]) {
        return error;
    }
    let Err(error) = execve(file, args, environment);
    error.into()
}
