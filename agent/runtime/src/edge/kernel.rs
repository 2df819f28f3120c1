//! Thin wrappers around Linux interfaces: clocks, host information, processes, signals and inotify.

pub mod app_armor;
pub mod clock;
pub mod dial;
pub(crate) mod exec;
pub(crate) mod fork;
pub mod host;
pub mod id_map;
pub mod inotify;
pub mod oom_score;
pub mod overlay;
pub mod procs;
pub(crate) mod raw;
pub mod readonly_exe;
pub(crate) mod ready;
pub mod resolve;
pub mod rootless;
pub mod selinux;
pub mod signals;
pub mod stat_file;
pub mod subordinate_ids;
