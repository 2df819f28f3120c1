//! A wrapper around `execve`.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char};
use std::io::{self, ErrorKind, Write};
use std::marker::PhantomData;
use std::ptr;

use nix::libc;

use super::signals;

/// The digits of the highest PID, and the zero byte after them.
const PID_BYTES_MAX: usize = 11;

/// A program's arguments and environment, in the form that the kernel takes.
#[derive(Debug)]
pub(crate) struct ExecArguments<'a> {
    args: Vec<*const c_char>,
    environment: Vec<*const c_char>,
    /// `NAME=`, and the space for the PID of the process that executes the program.
    pid_variable: Vec<Cell<u8>>,
    strings: PhantomData<&'a CStr>,
}

impl<'a> ExecArguments<'a> {
    pub(crate) fn new(args: &'a [CString], environment: &'a [CString]) -> Self {
        let pointers = |strings: &[CString]| {
            let pointers = strings.iter().map(|string| string.as_ptr());
            pointers.chain([ptr::null()]).collect()
        };
        Self {
            args: pointers(args),
            environment: pointers(environment),
            pid_variable: Vec::new(),
            strings: PhantomData,
        }
    }

    /// Adds a variable with the program's PID, which is not known before a vfork. Call it at most once.
    pub(crate) fn add_pid_variable(&mut self, name: &str) {
        let bytes = name.bytes().chain(*b"=").chain([0; PID_BYTES_MAX]);
        self.pid_variable = bytes.map(Cell::new).collect();
        self.environment
            .insert(0, self.pid_variable.as_ptr().cast());
    }

    /// Executes the first of these files that exists. Like [`Self::exec`], it only returns on failure.
    pub(crate) fn exec_first(&self, files: &[CString]) {
        if let Some(start) = self.pid_variable.len().checked_sub(PID_BYTES_MAX) {
            let mut digits = [0; PID_BYTES_MAX];
            let _always_fits = write!(&mut digits[..], "{}", std::process::id());
            for (cell, digit) in self.pid_variable[start..].iter().zip(digits) {
                cell.set(digit);
            }
        }
        for file in files {
            if self.exec(file).kind() != ErrorKind::NotFound {
                return;
            }
        }
    }

    /// Executes `file` with all signals unblocked and at their default action. Only returns on
    /// failure, and allocates no memory.
    ///
    /// This avoids `std`, which uses `execvp`. That function passes any file that the kernel
    /// rejects to `/bin/sh`, even a binary for another CPU architecture.
    #[expect(unsafe_code, reason = "the wrapper in `nix` allocates")]
    pub(crate) fn exec(&self, file: &CStr) -> io::Error {
        if let Err(error) = signals::reset_for_exec() {
            return error;
        }
        // SAFETY: both arrays end with a null pointer, and their strings outlive `self`.
        unsafe { libc::execve(file.as_ptr(), self.args.as_ptr(), self.environment.as_ptr()) };
        io::Error::last_os_error()
    }
}
