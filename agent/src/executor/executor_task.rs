//! `ExecutorTask`: a task that an executor runs, from launch to the last acknowledgement.
//!
//! A status update moves through three queues: received from the executor (`pending`), stored by
//! the servers (`stored`), and acknowledged by the framework (`acknowledged`). The executor is
//! notified of each acknowledgement. The next update is written only when the watch shows the
//! previous one, so no update is skipped.

mod status_patch;

use std::collections::{BTreeSet, VecDeque};

use serde_json::Value;

use super::call::string_at;
use super::context::{ExecutorContext, ExecutorRecord, ExecutorTarget};
use super::event;
use super::limits::ResourceShare;
use super::object::MesosTaskVersion;
use super::status;
use super::write_backoff::WriteBackoff;

/// The state of a task's executor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ExecutorLiveness {
    /// The executor is running or starting.
    Alive,
    /// The servers do not know the executor's state, because the agent has not reported it yet.
    Unknown,
    /// The executor did not subscribe in time.
    TimedOut,
    /// The executor has terminated.
    Terminated(ExecutorTermination),
    /// The executor does not exist.
    Missing,
}

/// How an executor ended, in the terms of its tasks' status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ExecutorTermination {
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// Whether it ended on its own before it subscribed.
    pub(super) has_failed_to_start: bool,
}

/// Whether and when a Task object needs a status write.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum WriteDue<T> {
    Nothing,
    /// The write is due at this time, in milliseconds.
    Later(u64),
    Now(T),
}

/// Why the executor does not know a task that was launched on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LaunchLoss {
    /// The LAUNCH event was lost.
    NotDelivered,
    /// The executor run that knew the task has ended.
    ExecutorRestarted,
    /// A task of its group was killed before the launch.
    GroupKilled,
}

/// A status update that the servers have not stored yet.
#[derive(Clone, Debug)]
struct PendingUpdate {
    status: Value,
    bytes: usize,
}

/// A task that an executor runs.
#[derive(Debug)]
pub(super) struct ExecutorTask {
    pub(super) object: MesosTaskVersion,
    pub(super) backoff: WriteBackoff,
    pub(super) share: ResourceShare,
    /// The resourceVersion at which this agent first saw the task. Tasks are launched in this
    /// order.
    pub(super) launch_order: u64,
    first_seen_ms: u64,
    /// The space available for status updates in the task object, in bytes.
    budget_bytes: usize,
    is_launched: bool,
    loss: Option<LaunchLoss>,
    pending: VecDeque<PendingUpdate>,
    stored: VecDeque<String>,
    acknowledged: VecDeque<String>,
    /// The stream on which KILL was sent, and the grace period in that KILL event.
    kill_sent: Option<(u64, Option<u64>)>,
}

/// How many acknowledgements are remembered, for an executor that resends updates after a
/// disconnect.
const ACKNOWLEDGED_MAX: usize = 32;

impl ExecutorTask {
    pub(super) fn new(object: MesosTaskVersion, now_ms: u64) -> Self {
        Self {
            launch_order: object.version,
            first_seen_ms: now_ms,
            budget_bytes: status::budget_bytes(object.task_info()),
            backoff: WriteBackoff::default(),
            share: ResourceShare::new(&object),
            is_launched: false,
            loss: None,
            pending: VecDeque::new(),
            stored: VecDeque::new(),
            acknowledged: VecDeque::new(),
            kill_sent: None,
            object,
        }
    }

    /// Restores a task from the journal. Its executor already knows it.
    pub(super) fn recovered(object: MesosTaskVersion, now_ms: u64) -> Self {
        let mut executor_task = Self::new(object, now_ms);
        executor_task.is_launched = true;
        executor_task
    }

    /// Handles a new version of the task, and forwards acknowledgements to the executor.
    pub(super) fn observe(
        &mut self,
        object: MesosTaskVersion,
        stream: Option<u64>,
        context: &mut ExecutorContext<'_>,
    ) {
        let before = std::mem::replace(&mut self.object, object);
        if before.state().is_terminal() {
            self.resend_terminal_update(&before, context);
        }
        let id = self.object.task_id().to_owned();
        if self.object.has_started() {
            // Terminal tasks are retained for a long time. Do not journal them all again on every
            // agent start.
            self.is_launched |= self.object.state().is_terminal();
            self.record_launch(context);
            // The stored status shows that the launch was delivered. Trust it over the journal,
            // because a full disk may have truncated the journal.
            self.loss = self.loss.filter(|loss| *loss != LaunchLoss::NotDelivered);
        }
        let status = self.object.status();
        let report = status.report.as_ref().and_then(uuid);
        let open: BTreeSet<&str> = status.updates.iter().filter_map(uuid).collect();
        let is_terminal = status.state.is_terminal();
        let mut known = Vec::new();
        // Once the task is terminal, further updates have no effect.
        while let Some(next) = self.pending.front()
            && (is_terminal || uuid(&next.status) == report)
        {
            known.extend(uuid(&next.status).map(str::to_owned));
            self.pending.pop_front();
        }
        let of = context.target(Some(&id));
        for uuid in known {
            let of = of.clone();
            context.persist(ExecutorRecord::Stored {
                of,
                uuid: uuid.clone(),
            });
            self.stored.push_back(uuid);
        }
        let (open, done): (VecDeque<String>, VecDeque<String>) = self
            .stored
            .drain(..)
            .partition(|uuid| open.contains(uuid.as_str()));
        self.stored = open;
        for uuid in done {
            if let Some(stream) = stream {
                context.send(stream, event::acknowledged(&id, &uuid));
            }
            self.remember_acknowledged(uuid);
        }
    }

    /// Resends the terminal update if the servers have lost it in a restore from a snapshot.
    fn resend_terminal_update(
        &mut self,
        before: &MesosTaskVersion,
        context: &mut ExecutorContext<'_>,
    ) {
        if self.object.state().is_terminal() {
            return;
        }
        let Some(status) = before.status().report.clone().filter(is_terminal_status) else {
            return;
        };
        let bytes = status.to_string().len();
        context.persist(ExecutorRecord::Launched(self.object.task.clone()));
        context.persist(ExecutorRecord::UpdateReceived {
            of: context.target(Some(self.object.task_id())),
            status: status.clone(),
            bytes,
        });
        self.pending.push_back(PendingUpdate { status, bytes });
    }

    fn remember_acknowledged(&mut self, uuid: String) {
        self.acknowledged.push_back(uuid);
        if self.acknowledged.len() > ACKNOWLEDGED_MAX {
            self.acknowledged.pop_front();
        }
    }

    /// Sends LAUNCH or KILL if needed.
    pub(super) fn reconcile(&mut self, stream: Option<u64>, context: &mut ExecutorContext<'_>) {
        let id = self.object.task_id().to_owned();
        context.mark_dirty(Some(&id));
        let Some(stream) = stream else { return };
        let is_terminal = self.object.state().is_terminal();
        if self.loss.is_some() || is_terminal && !self.is_terminated_by_servers() {
            return;
        }
        if is_terminal || self.object.should_stop() {
            let grace_ms = self.grace_ms();
            let reported = Some((stream, grace_ms));
            if self.is_launched && self.kill_sent != reported {
                self.kill_sent = reported;
                context.send(stream, event::kill(&id, grace_ms));
            }
        } else if !self.is_launched && self.object.group_member().is_none() {
            self.record_launch(context);
            context.send(stream, event::launch(&self.object, context.agent_info));
        }
    }

    /// Whether the servers, not this agent, made the task terminal, for example because an operator
    /// removed the agent. The executor may still be running it on resources that have been
    /// reallocated.
    fn is_terminated_by_servers(&self) -> bool {
        let status = self.object.status();
        self.is_launched && status.started_at.is_some() && status.source.as_deref() != Some("Agent")
    }

    fn grace_ms(&self) -> Option<u64> {
        let policy = self.object.task.spec.kill_policy.as_ref()?;
        // Without a grace period in the event, the executor applies its own default.
        policy
            .grace_period
            .and(Some(self.object.task.grace_period().ms()))
    }

    /// Handles deletion of the task object. If it was deleted while the agent was disconnected, the
    /// task may still be running, so KILL is sent.
    pub(super) fn on_deleted(&self, stream: Option<u64>, context: &mut ExecutorContext<'_>) {
        let has_ended = self.object.state().is_terminal()
            || self
                .pending
                .back()
                .is_some_and(|last| is_terminal_status(&last.status));
        let runs = self.is_launched && self.loss.is_none() && !has_ended;
        if runs && let Some(stream) = stream {
            let kill = event::kill(self.object.task_id(), self.grace_ms());
            context.send(stream, kill);
        }
    }

    /// Whether the task has yet to be sent to its executor.
    pub(super) fn is_queued(&self) -> bool {
        !self.is_launched && self.loss.is_none()
    }

    /// Gives up the launch, because a task of the same group was killed.
    pub(super) fn cancel_with_group(&mut self, context: &mut ExecutorContext<'_>) {
        self.loss = Some(LaunchLoss::GroupKilled);
        context.mark_dirty(Some(self.object.task_id()));
    }

    pub(super) fn record_launch(&mut self, context: &mut ExecutorContext<'_>) {
        if !self.is_launched {
            self.is_launched = true;
            context.persist(ExecutorRecord::Launched(self.object.task.clone()));
        }
    }

    /// Handles a resubscription of the executor. `is_claimed` means that the executor listed this
    /// task as unacknowledged.
    pub(super) fn on_subscribed(
        &mut self,
        is_claimed: bool,
        stream: u64,
        context: &mut ExecutorContext<'_>,
    ) {
        if is_claimed {
            self.record_launch(context);
            self.loss = None;
            if let Some(uuid) = self.acknowledged.back() {
                let event = event::acknowledged(self.object.task_id(), uuid);
                context.send(stream, event);
            }
        } else if self.is_launched && !self.has_updates() {
            self.loss = self.loss.or(Some(LaunchLoss::NotDelivered));
        }
        self.reconcile(Some(stream), context);
    }

    /// Whether the executor has sent any update for the task.
    fn has_updates(&self) -> bool {
        let is_silent =
            self.pending.is_empty() && self.stored.is_empty() && self.acknowledged.is_empty();
        !is_silent || self.object.has_started()
    }

    /// Handles the end of the executor's run. The next run will not know the task.
    pub(super) fn on_executor_restart(&mut self) {
        self.loss = self.is_launched.then_some(LaunchLoss::ExecutorRestarted);
        self.kill_sent = None;
    }

    /// Handles a status update from the executor.
    pub(super) fn on_update(
        &mut self,
        status: Value,
        bytes: usize,
        stream: Option<u64>,
        context: &mut ExecutorContext<'_>,
    ) {
        let Some(update_uuid) = uuid(&status).map(str::to_owned) else {
            return;
        };
        let is_acknowledged =
            self.acknowledged.contains(&update_uuid) || self.object.state().is_terminal();
        let is_pending = self
            .pending
            .iter()
            .any(|pending| uuid(&pending.status) == Some(update_uuid.as_str()));
        if is_pending || self.stored.contains(&update_uuid) {
            return;
        }
        let id = self.object.task_id().to_owned();
        if is_acknowledged {
            // This update is a duplicate sent after a lost acknowledgement, or it came after the
            // terminal update.
            if let Some(stream) = stream {
                context.send(stream, event::acknowledged(&id, &update_uuid));
            }
            return;
        }
        self.record_launch(context);
        self.loss = None;
        context.persist(ExecutorRecord::UpdateReceived {
            of: context.target(Some(&id)),
            status: status.clone(),
            bytes,
        });
        self.pending.push_back(PendingUpdate { status, bytes });
        context.mark_dirty(Some(&id));
    }

    /// Returns the size of the largest status that is stored untruncated. A status appears twice in
    /// the Task object: as the latest report and among the unacknowledged updates.
    pub(super) const fn status_bytes_max(&self) -> usize {
        self.budget_bytes / 2
    }

    /// Total size of the updates that the servers have not stored yet.
    pub(super) fn pending_bytes(&self) -> usize {
        self.pending.iter().map(|update| update.bytes).sum()
    }

    /// Returns the journal records that describe this task.
    pub(super) fn records(&self, target: &ExecutorTarget) -> Vec<ExecutorRecord> {
        if !self.is_launched || self.object.state().is_terminal() && self.stored.is_empty() {
            return Vec::new();
        }
        let known = self.acknowledged.iter().chain(&self.stored);
        let known = known.map(|uuid| ExecutorRecord::Stored {
            of: target.clone(),
            uuid: uuid.clone(),
        });
        let update = self
            .pending
            .iter()
            .map(|update| ExecutorRecord::UpdateReceived {
                of: target.clone(),
                status: update.status.clone(),
                bytes: update.bytes,
            });
        let launched = ExecutorRecord::Launched(self.object.task.clone());
        [launched].into_iter().chain(known).chain(update).collect()
    }

    /// Replays a journal record of a received update.
    pub(super) fn replay_received(&mut self, status: Value, bytes: usize) {
        self.pending.push_back(PendingUpdate { status, bytes });
    }

    /// Replays a journal record of a stored update.
    pub(super) fn replay_stored(&mut self, stored: String) {
        self.pending
            .retain(|update| uuid(&update.status) != Some(stored.as_str()));
        self.stored.push_back(stored);
    }
}

fn uuid(status: &Value) -> Option<&str> {
    string_at(status, "/uuid")
}

fn is_terminal_status(status: &Value) -> bool {
    string_at(status, "/state").is_some_and(stoa_mesos_types::status::is_terminal)
}
