//! A wrapper around `execve`.

use std::ffi::{CStr, CString, c_char};
use std::marker::PhantomData;
use std::{io, ptr};

use nix::libc;

use super::signals;

/// A program's arguments and environment, in the form that the kernel takes.
#[derive(Debug)]
pub(crate) struct ExecArguments<'a> {
    args: Vec<*const c_char>,
    environment: Vec<*const c_char>,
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
            strings: PhantomData,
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
