//! Thin wrappers around Linux interfaces: clocks, host information, processes, signals and inotify.

pub(crate) mod clock;
pub(crate) mod dial;
pub(crate) mod exec;
pub(crate) mod fork;
pub(crate) mod host;
pub(crate) mod inotify;
pub(crate) mod procs;
pub(crate) mod raw;
pub(crate) mod readonly_exe;
pub(crate) mod ready;
pub(crate) mod resolve;
pub(crate) mod signals;
