//! The error of Slurm's commands inside a script.

use std::io;

/// Why a call cannot be honoured, and what to do instead.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Unsupported(pub(super) String);

impl From<io::Error> for Unsupported {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}
