//! The exit status of a process.

use nix::libc;
use rustix::process::WaitStatus;
use serde::{Deserialize, Serialize};

use crate::edge::kernel::raw::ReapedChild;
use crate::program::NOT_EXECUTABLE;

/// How a process terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProcessExit {
    /// It exited with this code.
    Exited(i32),
    /// It was killed by this signal.
    Signaled(i32),
}

impl From<WaitStatus> for ProcessExit {
    fn from(status: WaitStatus) -> Self {
        let code = || Self::Exited(status.exit_status().unwrap_or(-1));
        status
            .terminating_signal()
            .map_or_else(code, Self::Signaled)
    }
}

impl From<&ReapedChild> for ProcessExit {
    fn from(child: &ReapedChild) -> Self {
        if libc::WIFSIGNALED(child.status) {
            Self::Signaled(libc::WTERMSIG(child.status))
        } else {
            Self::Exited(libc::WEXITSTATUS(child.status))
        }
    }
}

impl ProcessExit {
    /// Returns the exit code that a shell would report.
    pub(super) const fn code(self) -> i32 {
        match self {
            Self::Exited(code) => code,
            Self::Signaled(signal) => 128 + signal,
        }
    }

    /// Returns [`Self::code`] as a `u8`, for use as this process's own exit code.
    pub(super) fn exit_code(self) -> u8 {
        u8::try_from(self.code()).unwrap_or(NOT_EXECUTABLE)
    }

    /// Encodes the status, so that a container's init process can send it through a pipe to the
    /// supervisor.
    pub(super) fn to_bytes(self) -> [u8; 2] {
        let byte = |number| u8::try_from(number).unwrap_or(u8::MAX);
        match self {
            Self::Exited(code) => [0, byte(code)],
            Self::Signaled(signal) => [1, byte(signal)],
        }
    }

    /// The inverse of [`Self::to_bytes`].
    pub(super) fn from_bytes([kind, number]: [u8; 2]) -> Self {
        match kind {
            0 => Self::Exited(number.into()),
            _ => Self::Signaled(number.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_status_round_trips_through_bytes() {
        for (status, code) in [
            (ProcessExit::Exited(0), 0),
            (ProcessExit::Exited(255), 255),
            (ProcessExit::Signaled(9), 137),
        ] {
            assert_eq!(ProcessExit::from_bytes(status.to_bytes()), status);
            assert_eq!(status.exit_code(), code);
        }
    }
}
