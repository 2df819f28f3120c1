//! Everything asked of the kernel: the time, the machine, its processes, signals, and when a file changes.

pub(crate) mod clock;
pub(crate) mod closed;
pub(crate) mod dial;
pub(crate) mod exec;
pub(crate) mod fork;
pub(crate) mod inotify;
pub(crate) mod machine;
pub(crate) mod procs;
pub(crate) mod raw;
pub(crate) mod ready;
pub(crate) mod signals;
