//! Handles changes to a framework's tasks: sends status updates and executor messages, and kills
//! the remaining tasks of failed groups.

use std::collections::BTreeSet;

use stoa_manifests::kinds::{Letter, Task};
use stoa_manifests::lifecycle::TaskState;
use stoa_mesos_types::status;

use super::{
    GROUP_LABEL, RESEND_INITIAL_MS, RESEND_MAX_MS, SchedulerSession, SentUpdate, SessionEffect,
    SessionTask,
};
use crate::scheduler::events;

impl SchedulerSession {
    /// Handles the start of a relist of the framework's tasks. Marks all known tasks as stale.
    pub(crate) fn start_task_list(&mut self) {
        self.acknowledgements.is_listing = true;
        for task in self.tasks.values_mut() {
            task.stale = true;
        }
    }

    /// Handles the end of a relist of the framework's tasks. Known tasks that were missing from the
    /// list are treated as deleted.
    pub(crate) fn finish_task_list(&mut self) -> Vec<SessionEffect> {
        self.acknowledgements.is_listing = false;
        // If no task has a pending status update, there is no need to delay updates until the first
        // offer.
        self.holds_updates &= self.tasks.values().any(|task| !task.updates.is_empty());
        let gone = self.tasks.iter().filter(|(_, task)| task.stale);
        let gone: Vec<String> = gone.map(|(name, _)| name.clone()).collect();
        gone.iter()
            .flat_map(|name| self.on_task_deleted(name))
            .collect()
    }

    /// Handles a new or changed task.
    pub(crate) fn on_task(&mut self, task: &Task, now_ms: u64) -> Vec<SessionEffect> {
        let name = task.metadata.name.clone().unwrap_or_default();
        let (no_info, no_status) = Default::default();
        let info = task.spec.mesos.as_ref().unwrap_or(&no_info);
        let task_status = task.status.as_ref().unwrap_or(&no_status);
        let id = match &info.task {
            Some(info) => stoa_mesos_types::launch::task_id(info).to_owned(),
            None if info.executor.is_some() => String::new(),
            // A task created outside the Mesos API still belongs to the framework.
            None => name.clone(),
        };
        let executor = info
            .executor
            .as_ref()
            .and_then(|info| info.pointer("/executor_id/value")?.as_str());
        let mut effects = Vec::new();
        self.planned_executors.remove(&name);
        let known = self.tasks.entry(name.clone()).or_default();
        let before = (!known.status.state.is_empty()).then_some(known.state);
        known.stale = false;
        known.agent = task_status
            .agent
            .clone()
            .or_else(|| task.spec.agent.clone())
            .or_else(|| Some(task_status.choice.as_ref()?.agent.clone()))
            .or_else(|| known.agent.take());
        known.state = task_status.state;
        known.status = status::from_task(task, &id);
        known.executor = executor.map(str::to_owned);
        known.killed = task.spec.killed;
        let labels = task.metadata.labels.as_ref();
        let group = labels.and_then(|labels| labels.get(GROUP_LABEL).cloned());
        known.group.clone_from(&group);
        if let Some(executor) = known.executor.clone()
            && let Some(agent) = known.agent.clone()
        {
            let here = self.executors_by_agent.entry(agent.clone()).or_default();
            here.insert(name.clone());
            effects.extend(known.send_messages(&name, (&agent, &executor), &task_status.outbox));
            let ends =
                task_status.state.is_terminal() && before.is_some_and(|state| !state.is_terminal());
            if ends {
                let status = task_status
                    .signal
                    .unwrap_or_else(|| task_status.exit_code.unwrap_or(0) << 8);
                let event = events::executor_lost(&agent, &executor, status);
                effects.push(SessionEffect::Send(event));
            }
        } else {
            known.id.clone_from(&id);
            self.names_by_id.insert(id, name.clone());
            self.read_updates(&name, task, now_ms);
            effects.extend(self.advance_updates(&name, now_ms));
        }
        let failed = task_status.state.is_terminal() && task_status.state != TaskState::Finished;
        if failed
            && let Some(group) = group
            && self.failed_by_group.entry(group).or_default().insert(name)
        {
            effects.extend(self.kill_failed_groups());
        }
        effects
    }

    /// Kills the remaining tasks of groups in which a task failed.
    pub(super) fn kill_failed_groups(&self) -> Vec<SessionEffect> {
        if self.failed_by_group.is_empty() {
            return Vec::new();
        }
        let left = self.tasks.iter().filter(|(_, task)| {
            let is_left = !task.killed && !task.state.is_terminal();
            is_left
                && task
                    .group
                    .as_ref()
                    .is_some_and(|group| self.failed_by_group.contains_key(group))
        });
        left.map(|(name, _)| SessionEffect::Kill(name.clone()))
            .collect()
    }

    /// Sends the pending status updates and stops delaying new ones.
    ///
    /// Updates are delayed at first so that the first offer can be sent ahead of them. A
    /// resubscribing framework may have hundreds of pending updates and processes them one by one.
    pub(crate) fn release_updates(&mut self, now_ms: u64) -> Vec<SessionEffect> {
        if !std::mem::take(&mut self.holds_updates) {
            return Vec::new();
        }
        let names: Vec<String> = self.tasks.keys().cloned().collect();
        let sent = names
            .iter()
            .flat_map(|name| self.advance_updates(name, now_ms));
        sent.collect()
    }

    /// Returns what is due for a task's status updates now.
    pub(super) fn advance_updates(&mut self, name: &str, now_ms: u64) -> Vec<SessionEffect> {
        let mut effects = Vec::from_iter(self.next_update(name, now_ms));
        if let Some(task) = self.tasks.get(name) {
            effects.extend(self.acknowledgements.urgent_removal(name, task, now_ms));
        }
        effects
    }

    /// Sends the task's oldest unacknowledged status update. Does nothing if that update was
    /// already sent and its resend is not due yet, or the previous one is not removed yet.
    pub(super) fn next_update(&mut self, name: &str, now_ms: u64) -> Option<SessionEffect> {
        if self.holds_updates || self.acknowledgements.awaits_removal(name) {
            return None;
        }
        let task = self.tasks.get_mut(name)?;
        let update = task.updates.first()?;
        let uuid = update.uuid.clone().unwrap_or_default();
        let backoff_ms = match &task.last_sent {
            Some(sent) if sent.uuid == uuid && now_ms < sent.resend_at_ms => return None,
            Some(sent) if sent.uuid == uuid => (sent.backoff_ms * 2).min(RESEND_MAX_MS),
            Some(_) | None => RESEND_INITIAL_MS,
        };
        let sent = status::for_framework(update.clone(), self.capabilities);
        task.last_sent = Some(SentUpdate {
            uuid,
            resend_at_ms: now_ms.saturating_add(backoff_ms),
            backoff_ms,
        });
        let Some(status) = sent else {
            // The framework does not support this state.
            self.acknowledgements.acknowledge_oldest(name, task, now_ms);
            return None;
        };
        Some(SessionEffect::Send(events::update(status)))
    }

    /// Handles a deleted task. Its unsent updates are sent now, without requiring acknowledgement.
    pub(crate) fn on_task_deleted(&mut self, name: &str) -> Vec<SessionEffect> {
        let Some(task) = self.tasks.remove(name) else {
            return Vec::new();
        };
        self.acknowledgements.forget(name, &task);
        if self
            .names_by_id
            .get(&task.id)
            .is_some_and(|own| own == name)
        {
            self.names_by_id.remove(&task.id);
        }
        if let Some(group) = &task.group
            && let Some(ended) = self.failed_by_group.get_mut(group)
        {
            ended.remove(name);
            if ended.is_empty() {
                self.failed_by_group.remove(group);
            }
        }
        if task.executor.is_some() {
            let here = task
                .agent
                .and_then(|agent| self.executors_by_agent.get_mut(&agent));
            _ = here.is_some_and(|here| here.remove(name));
            return Vec::new();
        }
        let sent = task.last_sent.map(|sent| sent.uuid);
        let skip = usize::from(task.updates.first().is_some_and(|it| it.uuid == sent));
        let mut left: Vec<_> = task.updates.into_iter().skip(skip).collect();
        if !task.state.is_terminal() {
            let mut gone = task.status;
            gone.state = "TASK_GONE".into();
            gone.source = "SOURCE_MASTER".into();
            gone.message = Some("The task was deleted".into());
            left.push(gone);
        }
        let plain = left.into_iter().filter_map(|mut status| {
            status.uuid = None;
            status::for_framework(status, self.capabilities)
        });
        plain
            .map(|status| SessionEffect::Send(events::update(status)))
            .collect()
    }
}

impl SessionTask {
    /// Sends the messages in an executor's outbox that have not been sent yet.
    fn send_messages(
        &mut self,
        name: &str,
        (agent, executor): (&str, &str),
        outbox: &[Letter],
    ) -> Vec<SessionEffect> {
        let mut effects = Vec::new();
        let in_outbox: BTreeSet<&String> = outbox.iter().map(|message| &message.id).collect();
        self.sent_messages
            .retain(|message| in_outbox.contains(message));
        for message in outbox {
            if self.sent_messages.insert(message.id.clone()) {
                let event = events::message(agent, executor, &message.data);
                effects.push(SessionEffect::Send(event));
                effects.push(SessionEffect::Delivered {
                    task: name.to_owned(),
                    message_id: message.id.clone(),
                });
            }
        }
        effects
    }
}
