//! Mesos executors on this agent, and the tasks that they run.
//!
//! An executor is a task with a process, which `task` runs like any other. Tasks that name it in
//! `spec.executor` are executor tasks and have no process of their own here. This module sends them
//! to the executor over its subscription stream, and forwards its status updates to the servers one
//! at a time.
//!
//! Events in, effects out, as in `task`. `manager.rs` tracks all executors, `instance.rs` one
//! executor, and `executor_task.rs` one task. State that must survive an agent restart is written
//! to disk as an [`ExecutorRecord`] before any dependent effect.

mod call;
mod context;
mod event;
mod executor_task;
mod instance;
mod limits;
mod manager;
mod messages;
mod object;
mod status;
pub(crate) mod view;
mod write_backoff;

#[cfg(test)]
mod tests;

pub(crate) use call::{CallRejection, ExecutorCall, ExecutorCallKind, parse};
pub(crate) use context::{Effect, EventTime, ExecutorRecord, ExecutorReply};
pub(crate) use event::{LocalAgentInfo, without_body};
pub(crate) use manager::{Event, ExecutorManager, ExecutorStatusWrite};
pub(crate) use object::{MesosTaskKey, MesosTaskVersion};
