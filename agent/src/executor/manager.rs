//! `ExecutorManager`: all executors of this agent. It takes events, and returns effects and batches
//! of status writes.

mod resize;
mod result_syncs;
mod status_writes;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use stoa_runtime::{CgroupLimits, RunId};

use super::call::{CallRejection, ExecutorCallKind};
use super::context::{
    DirtyTargets, Effect, EventTime, ExecutorContext, ExecutorRecord, ExecutorReply, ExecutorTarget,
};
use super::event::LocalAgentInfo;
use super::executor_task::ExecutorTask;
use super::instance::ExecutorInstance;
use super::object::{MesosTaskKey, MesosTaskVersion};
use crate::task::ReportResponse;

/// An input: a watch event, an executor call, or a timer.
#[derive(Debug)]
pub(crate) enum Event {
    /// The full list of this agent's tasks that match [`MesosTaskVersion::is_relevant`].
    Synced(Vec<MesosTaskVersion>),
    /// A task was added or modified.
    Observed(MesosTaskVersion),
    /// A task was deleted or is no longer bound to this agent.
    Deleted(MesosTaskVersion),
    /// A call has arrived from an executor. The executor was looked up with
    /// [`ExecutorManager::find`].
    Call {
        /// Unique number of the call. It is also the stream ID if the call opens a stream.
        call: u64,
        /// The executor.
        executor: MesosTaskKey,
        /// The call's type and payload.
        kind: ExecutorCallKind,
    },
    /// The stream with this ID has closed.
    StreamClosed(u64),
    /// The call for which [`ExecutorManager::begin_result_sync`] returned true has been handled.
    ResultSyncEnded(MesosTaskKey),
    /// The servers' responses to the last batch of writes.
    WriteResponses(Vec<(ExecutorStatusWrite, ReportResponse)>),
    /// The time returned by [`ExecutorManager::wake_ms`] has been reached.
    Tick,
}

/// A status patch to write.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ExecutorStatusWrite {
    /// The executor or task whose status is patched.
    target: ExecutorTarget,
    /// The ID of the last framework message in the patch, if any.
    last_message: Option<String>,
    /// Namespace and name of the object.
    pub(crate) key: MesosTaskKey,
    /// The run that the patch refers to. The task's uid is a precondition of the write.
    pub(crate) run: RunId,
    /// The resourceVersion that the patch is based on. It is a precondition of the write.
    pub(crate) version: u64,
    /// The merge patch of `status`.
    pub(crate) status: Value,
}

/// All executors of this agent.
#[derive(Debug)]
pub(crate) struct ExecutorManager {
    agent_info: LocalAgentInfo,
    executors: BTreeMap<MesosTaskKey, ExecutorInstance>,
    /// The limits that were last set for each executor.
    limits: BTreeMap<MesosTaskKey, (RunId, CgroupLimits)>,
    /// Default executors, and Mesos tasks that have their own process. They are only tracked for
    /// the agent's operator API.
    command_tasks: BTreeMap<MesosTaskKey, MesosTaskVersion>,
    /// For each executor, the number of calls that wait for a sync of its volumes.
    result_syncs: BTreeMap<MesosTaskKey, usize>,
    timers: BTreeSet<(u64, ExecutorTarget)>,
    dirty: DirtyTargets,
    in_flight: bool,
    /// Whether the initial task list has arrived from the servers. Until then, the only known state
    /// comes from the journal.
    is_synced: bool,
}

impl ExecutorManager {
    pub(crate) fn new(agent_info: LocalAgentInfo) -> Self {
        Self {
            agent_info,
            executors: BTreeMap::new(),
            limits: BTreeMap::new(),
            command_tasks: BTreeMap::new(),
            result_syncs: BTreeMap::new(),
            timers: BTreeSet::new(),
            dirty: DirtyTargets::default(),
            in_flight: false,
            is_synced: false,
        }
    }

    /// Handles one event and returns its effects.
    pub(crate) fn handle(&mut self, event: Event, now: EventTime) -> Vec<Effect> {
        let mut effects = Vec::new();
        let affected = self.affected_executors(&event);
        match event {
            Event::Synced(all) => self.on_synced(all, now, &mut effects),
            Event::Observed(object) => self.on_observed(object, now, &mut effects),
            Event::Deleted(object) => self.on_deleted(&object, now, &mut effects),
            Event::Call {
                call,
                executor,
                kind,
            } => match self.context_for(&executor, now, &mut effects) {
                Some((executor, mut context)) => handle_call(executor, call, kind, &mut context),
                None => effects.push(Effect::Respond(call, ExecutorReply::Refused(no_executor()))),
            },
            Event::StreamClosed(stream) => {
                let _whose = self
                    .executors
                    .values_mut()
                    .any(|executor| executor.on_stream_closed(stream));
            }
            Event::ResultSyncEnded(executor) => self.end_result_sync(&executor),
            Event::WriteResponses(responses) => self.on_write_responses(responses, now),
            Event::Tick => self.tick(now, &mut effects),
        }
        // An executor must have a task's resources before it receives the task.
        effects.splice(..0, self.resize(affected));
        effects
    }

    /// Returns a known executor together with the context for handling an event for it.
    fn context_for<'a>(
        &'a mut self,
        key: &'a MesosTaskKey,
        now: EventTime,
        effects: &'a mut Vec<Effect>,
    ) -> Option<(&'a mut ExecutorInstance, ExecutorContext<'a>)> {
        let context = ExecutorContext {
            agent_info: &self.agent_info,
            is_synced: self.is_synced,
            now,
            executor: key,
            effects,
            dirty: &mut self.dirty,
        };
        Some((self.executors.get_mut(key)?, context))
    }

    fn on_synced(&mut self, all: Vec<MesosTaskVersion>, now: EventTime, effects: &mut Vec<Effect>) {
        self.is_synced = true;
        let present: BTreeSet<RunId> = all.iter().map(|object| object.run.clone()).collect();
        let known = self.objects();
        for object in known.iter().filter(|known| !present.contains(&known.run)) {
            self.on_deleted(object, now, effects);
        }
        for object in all {
            self.on_observed(object, now, effects);
        }
        // Also re-evaluate everything recovered from the journal, now that the servers' state is
        // known.
        for (key, instance) in &self.executors {
            let executor_tasks = instance.executor_tasks.keys().map(|id| Some(id.clone()));
            for task_id in executor_tasks.chain([None]) {
                self.dirty.push(ExecutorTarget {
                    executor: key.clone(),
                    task_id,
                });
            }
        }
    }

    fn on_observed(&mut self, object: MesosTaskVersion, now: EventTime, effects: &mut Vec<Effect>) {
        if object.task.spec.agent.as_deref() != Some(self.agent_info.agent.as_str()) {
            self.on_deleted(&object, now, effects);
            return;
        }
        let is_executor =
            object.executor_info().is_some() && !object.task.spec.is_default_executor();
        let key = if is_executor {
            object.key()
        } else if let Some(instance) = object.executor_key() {
            instance
        } else {
            self.command_tasks.insert(object.key(), object);
            return;
        };
        self.executors.entry(key.clone()).or_default();
        let Some((instance, mut context)) = self.context_for(&key, now, effects) else {
            return;
        };
        if is_executor {
            instance.observe(object, &mut context);
            if let Some(at_ms) = instance.subscribe_deadline_ms() {
                let target = context.target(None);
                self.timers.insert((at_ms, target));
            }
        } else {
            instance.observe_task(object, &mut context);
        }
    }

    /// Removes a task, unless a new task has taken its name.
    fn on_deleted(&mut self, object: &MesosTaskVersion, now: EventTime, effects: &mut Vec<Effect>) {
        let is_same = |own: &MesosTaskVersion| own.run.uid() == object.run.uid();
        let own = object.key();
        if self.command_tasks.get(&own).is_some_and(is_same) {
            self.command_tasks.remove(&own);
        }
        let key = object.executor_key().unwrap_or(own);
        let Some((instance, mut context)) = self.context_for(&key, now, effects) else {
            return;
        };
        if object.executor_key().is_some() {
            let id = object.task_id();
            if instance
                .executor_tasks
                .get(id)
                .is_some_and(|own| is_same(&own.object))
            {
                instance.remove_task(id, &mut context);
            }
        } else if instance.object().is_some_and(is_same) {
            instance.on_deleted(&mut context);
        }
        if instance.is_empty() {
            self.executors.remove(&key);
        }
    }

    fn tick(&mut self, now: EventTime, effects: &mut Vec<Effect>) {
        while self
            .timers
            .first()
            .is_some_and(|(at_ms, _)| *at_ms <= now.ms)
        {
            let Some((_, target)) = self.timers.pop_first() else {
                return;
            };
            if target.task_id.is_none()
                && let Some((instance, mut context)) =
                    self.context_for(&target.executor, now, effects)
            {
                instance.enforce_subscribe_deadline(&mut context);
            }
            self.dirty.push(target);
        }
    }

    /// Returns the time of the next [`Event::Tick`], in milliseconds.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }

    /// Returns the executors that a call may come from, each with its run. Frameworks choose their
    /// own IDs, so two namespaces may use the same IDs. The caller must then determine which
    /// executor sent the call.
    ///
    /// # Errors
    /// 400 if no executor matches, or 503 if none matches and the initial task list has not arrived
    /// yet.
    pub(crate) fn find(
        &self,
        framework: &str,
        executor: &str,
    ) -> Result<Vec<(MesosTaskKey, RunId)>, CallRejection> {
        let all = || {
            self.executors
                .iter()
                .filter_map(|(key, instance)| Some((key, instance.object()?)))
        };
        let own = all().filter(|(_, object)| {
            object.framework() == framework && object.executor_id() == executor
        });
        let named =
            |(key, object): (&MesosTaskKey, &MesosTaskVersion)| (key.clone(), object.run.clone());
        let (terminated, live): (Vec<_>, Vec<_>) =
            own.partition(|(_, object)| object.state().is_terminal());
        let found = if live.is_empty() { terminated } else { live };
        if !found.is_empty() {
            return Ok(found.into_iter().map(named).collect());
        }
        if !self.is_synced {
            return Err(CallRejection::new(503, "Agent has not finished recovery"));
        }
        let mut others = self
            .command_tasks
            .values()
            .chain(all().map(|(_, object)| object));
        if others.any(|object| object.framework() == framework) {
            Err(no_executor())
        } else {
            Err(CallRejection::new(400, "Framework cannot be found"))
        }
    }

    /// Returns every Mesos task on this agent.
    pub(crate) fn objects(&self) -> Vec<MesosTaskVersion> {
        let inner = self.executors.values().flat_map(|instance| {
            let executor_tasks = instance
                .executor_tasks
                .values()
                .map(|executor_task| &executor_task.object);
            instance.object().into_iter().chain(executor_tasks)
        });
        self.command_tasks.values().chain(inner).cloned().collect()
    }

    pub(crate) const fn agent_info(&self) -> &LocalAgentInfo {
        &self.agent_info
    }

    /// Replays a journal record written by an earlier agent process.
    pub(crate) fn replay(&mut self, record: ExecutorRecord, now: EventTime) {
        match record {
            ExecutorRecord::Subscribed(task) => {
                if let Some(object) = MesosTaskVersion::new(task) {
                    self.executors
                        .entry(object.key())
                        .or_default()
                        .replay_subscribed(object);
                }
            }
            ExecutorRecord::Launched(task) => {
                if let Some(object) = MesosTaskVersion::new(task)
                    && let Some(key) = object.executor_key()
                {
                    let id = object.task_id().to_owned();
                    let executor_task = ExecutorTask::recovered(object, now.ms);
                    self.executors
                        .entry(key)
                        .or_default()
                        .executor_tasks
                        .insert(id, executor_task);
                }
            }
            ExecutorRecord::UpdateReceived { of, status, bytes } => {
                if let Some(executor_task) = self.executor_task(&of) {
                    executor_task.replay_received(status, bytes);
                }
            }
            ExecutorRecord::Stored { of, uuid } => {
                if let Some(executor_task) = self.executor_task(&of) {
                    executor_task.replay_stored(uuid);
                }
            }
            ExecutorRecord::MessageDelivered { to, message_id } => {
                if let Some(instance) = self.executors.get_mut(&to.executor) {
                    instance.replay_delivered(&message_id);
                }
            }
        }
    }

    fn executor_task(&mut self, target: &ExecutorTarget) -> Option<&mut ExecutorTask> {
        let instance = self.executors.get_mut(&target.executor)?;
        instance.executor_tasks.get_mut(target.task_id.as_ref()?)
    }

    /// Returns a compacted journal that describes the current state.
    pub(crate) fn records(&self) -> Vec<ExecutorRecord> {
        let instances = self.executors.iter();
        instances
            .flat_map(|(key, instance)| instance.records(key))
            .collect()
    }
}

fn no_executor() -> CallRejection {
    CallRejection::new(400, "Executor cannot be found")
}

fn handle_call(
    instance: &mut ExecutorInstance,
    call: u64,
    kind: ExecutorCallKind,
    context: &mut ExecutorContext<'_>,
) {
    match kind {
        ExecutorCallKind::Subscribe { tasks, updates } => {
            instance.handle_subscribe(call, &tasks, updates, context)
        }
        ExecutorCallKind::Update(status) => instance.handle_update(call, status, context),
        ExecutorCallKind::Message(data) => instance.handle_message(call, data, context),
        ExecutorCallKind::Heartbeat => context.respond(call, ExecutorReply::Accepted),
        ExecutorCallKind::Unknown => {
            let refusal = CallRejection::new(501, "This agent does not know this type of call");
            context.respond(call, ExecutorReply::Refused(refusal));
        }
    }
}
