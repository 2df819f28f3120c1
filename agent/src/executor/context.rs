//! The context for handling one event. It collects the event's effects in order, and the Task
//! objects that may need a status write.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_manifests::kinds::Task;
use stoa_runtime::{CgroupLimits, RunId};

use super::call::CallRejection;
use super::event::LocalAgentInfo;
use super::object::MesosTaskKey;

/// The time of an event.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EventTime {
    /// The agent's monotonic clock, in milliseconds.
    pub(crate) ms: u64,
    /// Unix time in microseconds.
    pub(crate) us: i64,
}

/// Identifies an executor, or one of its tasks by Mesos task ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ExecutorTarget {
    #[serde(rename = "host")]
    pub(crate) executor: MesosTaskKey,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "guest")]
    pub(crate) task_id: Option<String>,
}

/// A journal record: state that must survive an agent restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum ExecutorRecord {
    /// This executor has subscribed.
    Subscribed(Arc<Task>),
    /// This task was launched on its executor.
    Launched(Arc<Task>),
    /// An executor sent this status update, and the servers have not stored it yet.
    #[serde(rename = "said")]
    UpdateReceived {
        /// The task.
        of: ExecutorTarget,
        /// `TaskStatus`.
        status: Value,
        /// The size of `status`, in bytes.
        bytes: usize,
    },
    /// The servers have stored the update with this UUID.
    Stored {
        /// The task.
        of: ExecutorTarget,
        /// The update's UUID.
        uuid: String,
    },
    /// This framework message was delivered to the executor.
    #[serde(rename = "handed")]
    MessageDelivered {
        /// The executor.
        to: ExecutorTarget,
        /// The message's id.
        #[serde(rename = "letter")]
        message_id: String,
    },
}

/// The response to an executor call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExecutorReply {
    /// Open the event stream. The number of the SUBSCRIBE call becomes the stream ID.
    Stream,
    /// 202: the call's content is on disk.
    Accepted,
    /// An error.
    Refused(CallRejection),
}

/// An action for the I/O layer to perform. That layer persists all journal records of an event
/// before it performs any other effect.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Effect {
    /// Append this record to the journal.
    Persist(ExecutorRecord),
    /// Respond to the call with this number.
    Respond(u64, ExecutorReply),
    /// Send an event on the stream with this ID.
    Send(u64, Value),
    /// Close this stream after flushing it.
    Close(u64),
    /// Stop this executor.
    Stop(RunId),
    /// Set the CPU and memory limits of this executor, or forget them once it has ended. Later
    /// effects wait for this one.
    Resize(RunId, Option<CgroupLimits>),
}

/// A deduplicated FIFO queue of the executors and tasks that may need a status write.
#[derive(Debug, Default)]
pub(super) struct DirtyTargets {
    queue: VecDeque<ExecutorTarget>,
    queued: BTreeSet<ExecutorTarget>,
}

impl DirtyTargets {
    pub(super) fn push(&mut self, target: ExecutorTarget) {
        if self.queued.insert(target.clone()) {
            self.queue.push_back(target);
        }
    }

    pub(super) fn pop(&mut self) -> Option<ExecutorTarget> {
        let target = self.queue.pop_front()?;
        self.queued.remove(&target);
        Some(target)
    }
}

/// The context for handling one event for one executor.
#[derive(Debug)]
pub(super) struct ExecutorContext<'a> {
    pub(super) agent_info: &'a LocalAgentInfo,
    /// Whether the initial task list has arrived from the servers. If so, a task that the agent
    /// does not know does not exist.
    pub(super) is_synced: bool,
    pub(super) now: EventTime,
    pub(super) executor: &'a MesosTaskKey,
    pub(super) effects: &'a mut Vec<Effect>,
    pub(super) dirty: &'a mut DirtyTargets,
}

impl ExecutorContext<'_> {
    /// Returns the target for this executor or one of its tasks.
    pub(super) fn target(&self, task_id: Option<&str>) -> ExecutorTarget {
        ExecutorTarget {
            executor: self.executor.clone(),
            task_id: task_id.map(str::to_owned),
        }
    }

    pub(super) fn mark_dirty(&mut self, task_id: Option<&str>) {
        let target = self.target(task_id);
        self.dirty.push(target);
    }

    pub(super) fn persist(&mut self, record: ExecutorRecord) {
        self.effects.push(Effect::Persist(record));
    }

    pub(super) fn respond(&mut self, call: u64, reply: ExecutorReply) {
        self.effects.push(Effect::Respond(call, reply));
    }

    pub(super) fn send(&mut self, stream: u64, event: Value) {
        self.effects.push(Effect::Send(stream, event));
    }
}
