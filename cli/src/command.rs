//! The subcommands, one per file.

pub(crate) mod apply;

pub(crate) mod run;

pub(crate) mod rerun;

pub(crate) mod cancel;

pub(crate) mod runs;

mod job_script;

mod work;

#[cfg(feature = "server")]
pub(crate) mod work_query;

#[cfg(feature = "server")]
mod write_plan;

mod upload;

mod history;

pub(crate) mod create;

mod write;

pub(crate) mod expose;

pub(crate) mod set;

pub(crate) mod taint;

pub(crate) mod convert;

pub(crate) mod get;

pub(crate) mod describe;

pub(crate) mod why;

pub(crate) mod queue;

pub(crate) mod console;

pub(crate) mod logs;

mod task_paths;

mod task_stream;

mod pod_choice;

pub(crate) mod exec;

pub(crate) mod attach;

pub(crate) mod cp;

pub(crate) mod backup;

pub(crate) mod claim;

pub(crate) mod forward;

pub(crate) mod image;

pub(crate) mod proxy;

pub(crate) mod top;

pub(crate) mod events;

pub(crate) mod wait;

pub(crate) mod patch;

pub(crate) mod edit;

pub(crate) mod replace;

pub(crate) mod label;

mod selection;

pub(crate) mod scale;

pub(crate) mod rollout;

pub(crate) mod offer;

pub(crate) mod diff;

pub(crate) mod explain;

pub(crate) mod auth;

pub(crate) mod delete;

pub(crate) mod cordon;

pub(crate) mod drain;

pub(crate) mod defrag;

pub(crate) mod simulate;

pub(crate) mod test_cluster;

#[cfg(feature = "server")]
pub(crate) mod provision;

pub(crate) mod member;

pub(crate) mod snapshot;

pub(crate) mod recovery;

pub(crate) mod resources;

pub(crate) mod cluster_info;

pub(crate) mod contexts;

pub(crate) mod secrets;

pub(crate) mod token;

pub(crate) mod hello_server;

pub(crate) mod completion;

pub(crate) mod man;

pub(crate) mod version;
