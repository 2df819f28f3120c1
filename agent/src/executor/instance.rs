//! `ExecutorInstance`: one executor with its event stream, its tasks and its framework messages.

mod groups;
mod liveness;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use stoa_manifests::kinds::Letter;
use stoa_manifests::lifecycle::TaskState;

use super::call::{CallRejection, string_at};
use super::context::{
    Effect, EventTime, ExecutorContext, ExecutorRecord, ExecutorReply, ExecutorTarget,
};
use super::event;
use super::executor_task::{ExecutorTask, WriteDue};
use super::messages::{self, FrameworkMessages, MessagePatch};
use super::object::{MesosTaskKey, MesosTaskVersion};
use super::status;
use super::write_backoff::WriteBackoff;
use crate::task::ReportResponse;

/// An executor on this agent.
#[derive(Debug, Default)]
pub(super) struct ExecutorInstance {
    /// The executor's own Task object. `None` while only tasks that refer to it have been seen.
    object: Option<MesosTaskVersion>,
    pub(super) executor_tasks: BTreeMap<String, ExecutorTask>,
    /// The executor's event stream.
    stream: Option<u64>,
    has_subscribed: bool,
    /// The time since which the executor has been running without subscribing, in milliseconds.
    running_since_ms: Option<u64>,
    /// Whether the executor failed to subscribe in time and is being stopped.
    is_timed_out: bool,
    messages: FrameworkMessages,
    /// Bytes that the executor may still send before the backlog is recounted.
    budget_bytes: usize,
    backoff: WriteBackoff,
}

/// How long a running executor may take to subscribe, as in Mesos.
const SUBSCRIBE_TIMEOUT_MS: u64 = 60_000;

/// Limit on the backlog of data not yet written to the servers. Calls are rejected while it is
/// exceeded.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// Size limit of a Base64-encoded framework message.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

impl ExecutorInstance {
    pub(super) const fn object(&self) -> Option<&MesosTaskVersion> {
        self.object.as_ref()
    }

    /// Whether no state is left for this executor.
    pub(super) fn is_empty(&self) -> bool {
        self.object.is_none() && self.executor_tasks.is_empty()
    }

    /// Handles a new version of the executor's Task object.
    pub(super) fn observe(&mut self, object: MesosTaskVersion, context: &mut ExecutorContext<'_>) {
        let before = (self.active_stream(), self.liveness());
        let known = self.object.as_ref();
        let known = known.map(|known| (known.run == object.run, known.version));
        let is_other = match known {
            Some((true, version)) if version >= object.version => return,
            Some((is_same, _)) => !is_same,
            None => false,
        };
        if is_other {
            self.reset(context);
        }
        self.messages.observe(object.status());
        if object.state().is_terminal() {
            self.close_stream(context);
        } else if object.state() == TaskState::Running && !self.has_subscribed {
            self.running_since_ms = self.running_since_ms.or(Some(context.now.ms));
        }
        self.object = Some(object);
        self.deliver_messages(context);
        context.mark_dirty(None);
        // Reconcile the tasks only if the executor's run, stream or liveness has changed. Every
        // framework message creates a new version of the executor's object, and there may be
        // thousands of tasks.
        if is_other || before != (self.active_stream(), self.liveness()) {
            self.reconcile_all(context);
        }
    }

    /// Handles deletion of the executor's Task object. Its name may be reused.
    pub(super) fn on_deleted(&mut self, context: &mut ExecutorContext<'_>) {
        self.reset(context);
        self.reconcile_all(context);
    }

    /// Resets the state for a new run of the executor. The new run knows nothing about the previous
    /// run.
    fn reset(&mut self, context: &mut ExecutorContext<'_>) {
        self.close_stream(context);
        self.executor_tasks
            .values_mut()
            .for_each(ExecutorTask::on_executor_restart);
        let executor_tasks = std::mem::take(&mut self.executor_tasks);
        *self = Self {
            executor_tasks,
            ..Self::default()
        };
    }

    fn close_stream(&mut self, context: &mut ExecutorContext<'_>) {
        if let Some(stream) = self.stream.take() {
            context.effects.push(Effect::Close(stream));
        }
    }

    /// Handles a new version of one of the executor's tasks.
    pub(super) fn observe_task(
        &mut self,
        object: MesosTaskVersion,
        context: &mut ExecutorContext<'_>,
    ) {
        let id = object.task_id().to_owned();
        let stream = self.stream;
        let now_ms = context.now.ms;
        let is_in_group = object.group_member().is_some();
        match self.executor_tasks.get_mut(&id) {
            Some(executor_task) if executor_task.object.run == object.run => {
                if executor_task.object.version >= object.version {
                    return;
                }
                executor_task.observe(object, stream, context);
            }
            Some(_) | None => {
                let mut executor_task = ExecutorTask::new(object.clone(), now_ms);
                executor_task.observe(object, stream, context);
                self.executor_tasks.insert(id.clone(), executor_task);
            }
        }
        let stream = self.active_stream();
        if let Some(executor_task) = self.executor_tasks.get_mut(&id) {
            executor_task.reconcile(stream, context);
        }
        if is_in_group {
            self.launch_groups(context);
        }
    }

    /// Handles deletion of one of the executor's tasks.
    pub(super) fn remove_task(&mut self, id: &str, context: &mut ExecutorContext<'_>) {
        let stream = self.active_stream();
        if let Some(executor_task) = self.executor_tasks.remove(id) {
            executor_task.on_deleted(stream, context);
        }
    }

    /// Returns the ID of the executor's event stream, unless the executor is shutting down.
    fn active_stream(&self) -> Option<u64> {
        if self.is_shutting_down() {
            return None;
        }
        self.stream
    }

    fn is_shutting_down(&self) -> bool {
        let is_over =
            |object: &MesosTaskVersion| object.should_stop() || object.state().is_terminal();
        self.is_timed_out || self.object.as_ref().is_none_or(is_over)
    }

    /// Returns the task IDs in order of arrival.
    fn ordered_task_ids(&self) -> Vec<String> {
        let mut executor_tasks: Vec<(u64, &String)> = self
            .executor_tasks
            .iter()
            .map(|(id, executor_task)| (executor_task.launch_order, id))
            .collect();
        executor_tasks.sort_unstable();
        executor_tasks
            .into_iter()
            .map(|(_, id)| id.clone())
            .collect()
    }

    fn reconcile_all(&mut self, context: &mut ExecutorContext<'_>) {
        let stream = self.active_stream();
        for id in self.ordered_task_ids() {
            if let Some(executor_task) = self.executor_tasks.get_mut(&id) {
                executor_task.reconcile(stream, context);
            }
        }
    }

    /// Handles SUBSCRIBE. The call's number becomes the stream ID.
    pub(super) fn handle_subscribe(
        &mut self,
        call: u64,
        tasks: &[String],
        updates: Vec<Value>,
        context: &mut ExecutorContext<'_>,
    ) {
        context.respond(call, ExecutorReply::Stream);
        let object = match &self.object {
            Some(object) if !self.is_shutting_down() => object.clone(),
            _ => {
                context.send(call, event::without_body("SHUTDOWN"));
                context.effects.push(Effect::Close(call));
                return;
            }
        };
        self.close_stream(context);
        self.stream = Some(call);
        if !self.has_subscribed {
            self.has_subscribed = true;
            context.persist(ExecutorRecord::Subscribed(object.task.clone()));
        }
        context.send(call, event::subscribed(&object, context.agent_info));
        // Send a heartbeat at once, because some clients only process an event when the next event
        // starts to arrive.
        context.send(call, event::without_body("HEARTBEAT"));
        // If the backlog is full, skip the updates. The executor resends them when it next
        // subscribes.
        let is_full = self.check_accepting().is_some();
        if !is_full {
            for status in updates {
                self.on_update(status, context);
            }
        }
        let tasks: BTreeSet<&str> = tasks.iter().map(String::as_str).collect();
        for id in self.ordered_task_ids() {
            if let Some(executor_task) = self.executor_tasks.get_mut(&id) {
                executor_task.on_subscribed(tasks.contains(id.as_str()), call, context);
            }
        }
        self.launch_groups(context);
        self.deliver_messages(context);
    }

    /// Handles the closing of an event stream. Returns whether the stream belonged to this
    /// executor.
    pub(super) fn on_stream_closed(&mut self, stream: u64) -> bool {
        let is_mine = self.stream == Some(stream);
        self.stream = self.stream.filter(|own| *own != stream);
        is_mine
    }

    /// Handles an UPDATE call.
    pub(super) fn handle_update(
        &mut self,
        call: u64,
        status: Value,
        context: &mut ExecutorContext<'_>,
    ) {
        let task = string_at(&status, "/task_id/value").unwrap_or_default();
        let is_known = context.is_synced || self.executor_tasks.contains_key(task);
        let early = (!is_known).then(|| CallRejection::new(503, "Agent has not finished recovery"));
        let reply = match self.check_accepting().or(early) {
            Some(refusal) => ExecutorReply::Refused(refusal),
            None => {
                self.on_update(status, context);
                ExecutorReply::Accepted
            }
        };
        context.respond(call, reply);
    }

    fn check_accepting(&mut self) -> Option<CallRejection> {
        if !self.has_subscribed {
            return Some(CallRejection::new(403, "Executor is not subscribed"));
        }
        if self.budget_bytes > 0 {
            return None;
        }
        let update_bytes: usize = self
            .executor_tasks
            .values()
            .map(ExecutorTask::pending_bytes)
            .sum();
        let waiting = update_bytes + self.messages.pending_bytes();
        self.budget_bytes = PENDING_BYTES_MAX.saturating_sub(waiting);
        (self.budget_bytes == 0).then(|| {
            let text = format!(
                "{waiting} bytes from this executor are still queued for the servers or its \
                 framework: try again later"
            );
            CallRejection::new(503, text)
        })
    }

    fn on_update(&mut self, mut status: Value, context: &mut ExecutorContext<'_>) {
        let Some(object) = &self.object else { return };
        let executor = object.executor_id();
        let container = object.container_id();
        status::fill_in(
            &mut status,
            &context.agent_info.agent,
            executor,
            &container,
            context.now,
        );
        let id = string_at(&status, "/task_id/value")
            .unwrap_or_default()
            .to_owned();
        let mut bytes = status::size(&status);
        let max = self
            .executor_tasks
            .get(&id)
            .map(ExecutorTask::status_bytes_max);
        if let Some(max) = max.filter(|max| bytes > *max) {
            status::truncate(&mut status, bytes, max);
            bytes = status::size(&status);
        }
        self.budget_bytes = self.budget_bytes.saturating_sub(bytes);
        match (self.executor_tasks.get_mut(&id), self.stream) {
            (Some(executor_task), stream) => {
                executor_task.on_update(status, bytes, stream, context)
            }
            // The task no longer exists. Acknowledge the update so that the executor drops it.
            (None, Some(stream)) if context.is_synced => {
                let uuid = string_at(&status, "/uuid").unwrap_or_default();
                context.send(stream, event::acknowledged(&id, uuid));
            }
            (None, _) => {}
        }
    }

    /// Handles a MESSAGE call.
    pub(super) fn handle_message(
        &mut self,
        call: u64,
        data: String,
        context: &mut ExecutorContext<'_>,
    ) {
        let refusal = if data.len() > MESSAGE_BYTES_MAX {
            let reason = format!("a message may have at most {MESSAGE_BYTES_MAX} bytes in Base64");
            Some(CallRejection::new(413, reason))
        } else {
            self.check_accepting()
        };
        if let Some(refusal) = refusal {
            context.respond(call, ExecutorReply::Refused(refusal));
            return;
        }
        let id = format!("{}-{call}", context.agent_info.instance_id);
        let message = Letter { id, data };
        self.budget_bytes = self
            .budget_bytes
            .saturating_sub(messages::stored_size(&message));
        self.messages.enqueue(message);
        context.mark_dirty(None);
        context.respond(call, ExecutorReply::Accepted);
    }

    /// Delivers each framework message to the executor once.
    fn deliver_messages(&mut self, context: &mut ExecutorContext<'_>) {
        let Some(object) = &self.object else {
            return;
        };
        let Some(stream) = self.stream else {
            return;
        };
        for message in &object.status().inbox {
            if self.messages.mark_delivered(&message.id) {
                let to = context.target(None);
                let id = message.id.clone();
                context.persist(ExecutorRecord::MessageDelivered { to, message_id: id });
                context.send(stream, event::message(&message.data));
                context.mark_dirty(None);
            }
        }
    }

    /// Returns the patch to write to the executor's status, if any.
    pub(super) fn next_patch(&self, now: EventTime) -> WriteDue<MessagePatch> {
        let Some(object) = &self.object else {
            return WriteDue::Nothing;
        };
        if let Some(at_ms) = self.backoff.blocked_until(object.version, now.ms) {
            return WriteDue::Later(at_ms);
        }
        let patch = self.messages.next_patch(object.status());
        patch.map_or(WriteDue::Nothing, WriteDue::Now)
    }

    /// Handles the response to a write of the executor's status. `message` is the ID of the last
    /// framework message in that write.
    pub(super) fn on_response(
        &mut self,
        version: u64,
        message: Option<&str>,
        response: &ReportResponse,
        now: EventTime,
    ) {
        self.backoff.on_response(version, response, now.ms);
        if let Some(message) = message
            && let ReportResponse::Stored { .. } = response
        {
            self.messages.on_stored(message);
        }
    }

    /// Returns the subscription deadline in milliseconds, if the executor has yet to subscribe.
    pub(super) fn subscribe_deadline_ms(&self) -> Option<u64> {
        if self.has_subscribed || self.is_shutting_down() {
            return None;
        }
        self.running_since_ms
            .map(|since_ms| since_ms + SUBSCRIBE_TIMEOUT_MS)
    }

    /// Stops the executor if it has missed the subscription deadline.
    pub(super) fn enforce_subscribe_deadline(&mut self, context: &mut ExecutorContext<'_>) {
        let is_due = self
            .subscribe_deadline_ms()
            .is_some_and(|at_ms| at_ms <= context.now.ms);
        if is_due && let Some(object) = self.object.as_ref() {
            context.effects.push(Effect::Stop(object.run.clone()));
            self.is_timed_out = true;
            self.reconcile_all(context);
        }
    }

    /// Replays a journal record of an earlier subscription.
    pub(super) fn replay_subscribed(&mut self, object: MesosTaskVersion) {
        self.has_subscribed = true;
        self.object = Some(object);
    }

    /// Replays a journal record of a delivered framework message.
    pub(super) fn replay_delivered(&mut self, message: &str) {
        self.messages.mark_delivered(message);
    }

    /// Returns the journal records that describe the executor and its tasks.
    pub(super) fn records(&self, key: &MesosTaskKey) -> Vec<ExecutorRecord> {
        if !self.has_subscribed {
            return Vec::new();
        }
        let Some(object) = self.object.as_ref() else {
            return Vec::new();
        };

        let target = |executor_task: Option<&str>| ExecutorTarget {
            executor: key.clone(),
            task_id: executor_task.map(str::to_owned),
        };
        let mut records = vec![ExecutorRecord::Subscribed(object.task.clone())];
        for message in self.messages.delivered() {
            records.push(ExecutorRecord::MessageDelivered {
                to: target(None),
                message_id: message.clone(),
            });
        }
        for (id, executor_task) in &self.executor_tasks {
            records.extend(executor_task.records(&target(Some(id))));
        }
        records
    }
}
