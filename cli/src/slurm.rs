//! What `stoa run --script` and the commands inside a job share of Slurm's conventions, and those commands.

#[cfg(feature = "server")]
pub(crate) mod commands;
pub(crate) mod export;
pub(crate) mod options;
#[cfg(feature = "server")]
mod srun;
#[cfg(feature = "server")]
mod step;
mod unsupported;
