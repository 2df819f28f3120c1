//! Becomes another program.

use std::ffi::{CStr, CString};
use std::io;

use nix::unistd::execve;

use super::signals;

/// Becomes the program in this file, with every signal at its default and unblocked. Returns only
/// when that fails.
///
/// `std` would do that with `execvp`, which has `/bin/sh` run whatever the kernel does not: a program
/// for another processor too.
pub(crate) fn exec(file: &CStr, words: &[CString], environment: &[CString]) -> io::Error {
    if let Err(error) = signals::reset(&[]) {
        return error;
    }
    let Err(error) = execve(file, words, environment);
    error.into()
}
