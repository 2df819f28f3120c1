//! Tracks the state of followed tasks: takes events and returns lines to print. No I/O; the time is
//! an argument.

mod blocked;
mod group;

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::kinds::{Task, TaskGroup, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{TaskState, is_outdated};
use stoa_why::explain;

use crate::final_state::{self, FinalResult};
use group::TrackedGroup;

/// How long a task must be pending before the reason is printed. Most waits are shorter.
const EXPLAIN_AFTER_MS: u64 = 3_000;

/// A status that may predate a change to its group is trusted after this time, which is longer than
/// a leader election.
const TRUST_STATUS_AFTER_MS: u64 = 10_000;

/// The namespace and name of a task or group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TrackedKey {
    /// Namespace.
    pub(crate) namespace: String,
    /// Name.
    pub(crate) name: String,
}

impl TrackedKey {
    /// Returns the key of an object.
    pub(crate) fn from_object(object: &impl kube::ResourceExt) -> Self {
        Self {
            namespace: object.namespace().unwrap_or_default(),
            name: object.name_any(),
        }
    }

    /// Formats the key as `task/x`, adding the namespace unless it is `default`.
    fn format_as(&self, kind: &str) -> String {
        match self.namespace.as_str() {
            "default" | "" => format!("{kind}/{}", self.name),
            namespace => format!("{kind}/{} in {namespace}", self.name),
        }
    }
}

/// Formats the key as a task.
impl std::fmt::Display for TrackedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.format_as("task"))
    }
}

/// A task or group to follow until it reaches a final state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ProgressTarget {
    /// A task.
    Task(TrackedKey),
    /// A group's key, its UID if known, and its tasks, each with its spec if that could be parsed.
    Group(
        TrackedKey,
        Option<String>,
        Vec<(TrackedKey, Option<TaskSpec>)>,
    ),
}

impl ProgressTarget {
    /// The task or group.
    pub(crate) const fn key(&self) -> &TrackedKey {
        match self {
            Self::Task(key) | Self::Group(key, ..) => key,
        }
    }
}

/// An input from the watches.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A task was added or updated.
    TaskUpdated(Box<Task>),
    /// A task was deleted.
    TaskDeleted(TrackedKey),
    /// A list has completed. Tasks that are not in it do not exist.
    Listed(BTreeSet<TrackedKey>),
    /// A group was added or updated.
    GroupUpdated(Box<TaskGroup>),
    /// A group was deleted.
    GroupDeleted(TrackedKey),
}

/// A line to print.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProgressLine {
    /// The text.
    pub(crate) text: String,
    /// True if the line is printed even with a live display, which already shows the other
    /// transitions.
    pub(crate) persistent: bool,
}

/// A task or group that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedWorkload {
    /// The kind and name, e.g. `task/x`.
    pub(crate) subject: String,
    /// The state, reason, message and exit code, where known.
    pub(crate) reason: String,
    /// The task whose log has details. `None` if the task, and so its log, was deleted.
    pub(crate) log: Option<TrackedKey>,
}

#[derive(Clone, Debug, Default)]
struct TrackedTask {
    observed: Option<ObservedTaskState>,
    result: Option<FinalResult>,
    is_deleted: bool,
    printed_reason: String,
    /// The group that must own the task, and the spec that the group wants it to run.
    group: Option<(TrackedKey, Option<TaskSpec>)>,
    /// The UID of that group, if known.
    owner: Option<String>,
    /// A final result that a pending change to the group may still invalidate.
    tentative_result: Option<FinalResult>,
}

#[derive(Clone, Debug)]
struct ObservedTaskState {
    state: TaskState,
    attempt: u32,
    agent: String,
    pending_reason: String,
    since_ms: u64,
    version: u64,
}

impl TrackedTask {
    /// Returns false for a task with this name that the group does not own, such as one left by an
    /// earlier group with the same name.
    fn matches_task(&self, task: &Task) -> bool {
        let Some((group, _)) = &self.group else {
            return true;
        };
        let owners = task.metadata.owner_references.iter().flatten();
        owners
            .filter(|owner| owner.kind == "TaskGroup")
            .filter(|owner| self.owner.as_ref().is_none_or(|uid| *uid == owner.uid))
            .any(|owner| owner.name == group.name)
    }

    /// Returns when the pending reason is to be printed, if it is new.
    fn explain_at_ms(&self) -> Option<u64> {
        let seen = self.observed.as_ref()?;
        let waits = seen.state == TaskState::Pending && !seen.pending_reason.is_empty();
        (waits && self.printed_reason != seen.pending_reason)
            .then_some(seen.since_ms + EXPLAIN_AFTER_MS)
    }

    /// Returns when the tentative result becomes final, if there is one.
    fn trust_at_ms(&self) -> Option<u64> {
        self.tentative_result.as_ref()?;
        Some(self.observed.as_ref()?.since_ms + TRUST_STATUS_AFTER_MS)
    }

    fn update_result(&mut self, task: &Task, status: &TaskStatus) {
        let end = final_state::task_result(task).or_else(|| final_state::ready_pod(task));
        // The group was changed, and the task has not been updated yet.
        let wanted = self.group.as_ref().and_then(|(_, wanted)| wanted.as_ref());
        if wanted.is_some_and(|wanted| is_outdated(wanted, status)) {
            (self.result, self.tentative_result) = (None, end);
        } else {
            (self.result, self.tentative_result) = (end, None);
        }
    }
}

/// The state of all followed tasks and groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressTracker {
    entries: BTreeMap<TrackedKey, TrackedTask>,
    groups: BTreeMap<TrackedKey, TrackedGroup>,
    /// The entries without a result.
    open: BTreeSet<TrackedKey>,
    /// When to look at an entry again. A timer may be outdated.
    timers: BTreeSet<(u64, TrackedKey)>,
}

impl ProgressTracker {
    /// Creates a tracker for these targets.
    pub(crate) fn new(goals: Vec<ProgressTarget>) -> Self {
        let mut tracker = Self::default();
        for goal in goals {
            match goal {
                ProgressTarget::Task(key) => {
                    _ = tracker.entries.insert(key, TrackedTask::default())
                }
                ProgressTarget::Group(group, uid, members) => {
                    for (key, wanted) in members {
                        let entry = TrackedTask {
                            group: Some((group.clone(), wanted)),
                            owner: uid.clone(),
                            ..TrackedTask::default()
                        };
                        tracker.entries.insert(key, entry);
                    }
                    tracker.groups.insert(group, TrackedGroup::default());
                }
            }
        }
        tracker.open = tracker.entries.keys().cloned().collect();
        tracker
    }

    /// Handles an event and returns the lines to print. Ignores objects that are not followed.
    pub(crate) fn observe(&mut self, event: Event, now_ms: u64) -> Vec<ProgressLine> {
        match event {
            Event::TaskUpdated(task) => self.on_task_update(&task, now_ms).into_iter().collect(),
            Event::TaskDeleted(key) => self.on_task_delete(&key).into_iter().collect(),
            Event::Listed(present) => self.on_list(&present),
            Event::GroupUpdated(group) => {
                let key = TrackedKey::from_object(&*group);
                let tracked_group = self.groups.get_mut(&key);
                let line = tracked_group
                    .and_then(|tracked_group| tracked_group.on_update(&key, &group, now_ms));
                line.into_iter().collect()
            }
            Event::GroupDeleted(key) => {
                let tracked_group = self.groups.get_mut(&key);
                let line = tracked_group.and_then(|tracked_group| tracked_group.on_delete(&key));
                line.into_iter().collect()
            }
        }
    }

    fn on_task_update(&mut self, task: &Task, now_ms: u64) -> Option<ProgressLine> {
        let key = TrackedKey::from_object(task);
        let entry = self.entries.get_mut(&key)?;
        let version = task.metadata.resource_version.as_ref();
        let version = version.and_then(|text| text.parse().ok()).unwrap_or(0);
        let is_old = entry
            .observed
            .as_ref()
            .is_some_and(|seen| version < seen.version);
        if is_old || !entry.matches_task(task) {
            return None;
        }
        let none = TaskStatus::default();
        let status = task.status.as_ref().unwrap_or(&none);
        let was_blocked = entry.blocking_dependency().is_some();
        entry.update_result(task, status);
        entry.is_deleted = false;
        let before = entry.observed.take();
        let same = before
            .as_ref()
            .filter(|b| b.state == status.state && b.attempt == status.attempt);
        let seen = ObservedTaskState {
            state: status.state,
            attempt: status.attempt,
            agent: status
                .agent
                .clone()
                .or_else(|| task.spec.agent.clone())
                .unwrap_or_default(),
            pending_reason: status
                .waiting
                .as_ref()
                .map(|w| w.summary.clone())
                .unwrap_or_default(),
            since_ms: same.map_or(now_ms, |b| b.since_ms),
            version,
        };
        let line = same.is_none().then(|| {
            let text = format!(
                "{key}  {}",
                format_transition(before.as_ref(), &seen, status)
            );
            ProgressLine {
                text,
                persistent: seen.state.is_terminal(),
            }
        });
        entry.observed = Some(seen);
        if entry.result.is_some() {
            self.open.remove(&key);
        } else {
            self.open.insert(key.clone());
        }
        for at_ms in entry.explain_at_ms().into_iter().chain(entry.trust_at_ms()) {
            self.timers.insert((at_ms, key.clone()));
        }

        if !was_blocked && let Some(unmet) = entry.blocking_dependency() {
            return Some(blocked::line(&key, unmet));
        }
        line
    }

    fn on_task_delete(&mut self, key: &TrackedKey) -> Option<ProgressLine> {
        let entry = self.entries.get_mut(key)?;
        if entry.result.is_some() || entry.observed.is_none() {
            return None;
        }
        self.open.remove(key);
        entry.is_deleted = true;
        entry.result = Some(FinalResult::Failed(
            "was deleted before it finished".to_owned(),
        ));
        Some(ProgressLine {
            text: format!("{key}  was deleted"),
            persistent: true,
        })
    }

    fn on_list(&mut self, present: &BTreeSet<TrackedKey>) -> Vec<ProgressLine> {
        let absent: Vec<TrackedKey> = self.open.difference(present).cloned().collect();
        absent
            .iter()
            .filter_map(|key| self.on_task_delete(key))
            .collect()
    }

    /// Returns time-triggered lines: why tasks are pending, once per reason.
    pub(crate) fn tick(&mut self, now_ms: u64) -> Vec<ProgressLine> {
        let mut lines = Vec::new();
        while let Some(key) = self.pop_timer(now_ms) {
            lines.extend(self.on_timer(&key, now_ms));
        }
        if !self.groups.is_empty() {
            self.accept_group_results(now_ms);
        }
        lines
    }

    fn pop_timer(&mut self, now_ms: u64) -> Option<TrackedKey> {
        if self.timers.first()?.0 > now_ms {
            return None;
        }
        Some(self.timers.pop_first()?.1)
    }

    fn on_timer(&mut self, key: &TrackedKey, now_ms: u64) -> Option<ProgressLine> {
        let entry = self.entries.get_mut(key)?;
        if entry.trust_at_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            entry.result = entry.tentative_result.take();
            self.open.remove(key);
        }
        if entry.explain_at_ms()? > now_ms {
            return None;
        }

        let reason = &entry.observed.as_ref()?.pending_reason;
        entry.printed_reason.clone_from(reason);
        Some(ProgressLine {
            text: format!("{key}  pending: {reason}"),
            persistent: false,
        })
    }

    /// Uses the status of each group whose unfinished tasks were never observed.
    fn accept_group_results(&mut self, now_ms: u64) {
        let mut has_observed: BTreeMap<&TrackedKey, bool> = BTreeMap::new();
        for entry in self.open.iter().map(|key| &self.entries[key]) {
            if let Some((group, _)) = &entry.group {
                *has_observed.entry(group).or_default() |= entry.observed.is_some();
            }
        }
        for (key, has_observed) in has_observed {
            if !has_observed && let Some(group) = self.groups.get_mut(key) {
                group.accept_reported_result(now_ms);
            }
        }
    }

    /// Returns the unfinished tasks of unfinished groups, and unfinished standalone tasks.
    fn unfinished_entries(&self) -> impl Iterator<Item = (&TrackedKey, &TrackedTask)> {
        let open = self.open.iter().map(|key| (key, &self.entries[key]));
        open.filter(|(_, entry)| {
            let group = entry
                .group
                .as_ref()
                .and_then(|(group, _)| self.groups.get(group));
            !group.is_some_and(TrackedGroup::has_ended)
        })
    }

    /// Returns true if every task has reached a final state.
    pub(crate) fn is_done(&self) -> bool {
        self.unfinished_entries().next().is_none()
    }

    /// Returns the tasks and groups that failed.
    pub(crate) fn failures(&self) -> Vec<FailedWorkload> {
        let tasks = self.entries.iter().filter_map(|(key, entry)| {
            let FinalResult::Failed(reason) = entry.result.clone()? else {
                return None;
            };
            Some(FailedWorkload {
                subject: key.to_string(),
                reason,
                log: (!entry.is_deleted).then(|| key.clone()),
            })
        });
        let groups = self.groups.iter();
        let groups = groups.filter_map(|(key, group)| group.failure(key));
        tasks.chain(groups).collect()
    }

    /// Returns a status line for each unfinished task.
    pub(crate) fn unfinished(&self) -> Vec<String> {
        let lines = self
            .unfinished_entries()
            .map(|(key, entry)| match &entry.observed {
                None => format!("{key} does not exist (yet)"),
                Some(seen) if seen.pending_reason.is_empty() => format!("{key} is {}", seen.state),
                Some(seen) => format!("{key} is {}: {}", seen.state, seen.pending_reason),
            });
        lines.collect()
    }

    /// Returns a summary such as `3 tasks: 2 Finished, 1 Running`.
    pub(crate) fn summary(&self) -> String {
        let mut counts: BTreeMap<&'static str, usize> = BTreeMap::new();
        for entry in self.entries.values() {
            let word = match &entry.observed {
                _ if entry.is_deleted => "deleted",
                _ if self.is_blocked(entry) => "not started",
                Some(seen) => seen.state.as_str(),
                None => "not created yet",
            };
            *counts.entry(word).or_default() += 1;
        }
        let parts: Vec<_> = counts
            .iter()
            .map(|(word, count)| format!("{count} {word}"))
            .collect();
        let all = self.entries.len();
        let noun = if all == 1 { "task" } else { "tasks" };
        format!("{all} {noun}: {}", parts.join(", "))
    }

    /// Returns a row for each unfinished task: name, state, agent, time in that state, and pending
    /// reason.
    pub(crate) fn rows(&self, now_ms: u64) -> impl Iterator<Item = Vec<String>> {
        self.unfinished_entries().filter_map(move |(key, entry)| {
            let seen = entry.observed.as_ref()?;
            let since = now_ms.saturating_sub(seen.since_ms) / 100;
            let waits = if seen.state == TaskState::Pending {
                seen.pending_reason.clone()
            } else {
                String::new()
            };
            Some(vec![
                key.to_string(),
                seen.state.to_string(),
                seen.agent.clone(),
                format!("{}.{}s", since / 10, since % 10),
                waits,
            ])
        })
    }
}

/// Formats a transition such as `Pending → Running on a1`.
fn format_transition(
    before: Option<&ObservedTaskState>,
    now: &ObservedTaskState,
    status: &TaskStatus,
) -> String {
    let mut text = before.map_or_else(String::new, |before| format!("{} → ", before.state));
    text.push_str(now.state.as_str());
    if now.state.is_terminal() && now.state != TaskState::Finished {
        text.push_str(&explain::reason_suffix(status));
    } else if now.state.is_active() && !now.agent.is_empty() {
        text.push_str(&format!("  on {}", now.agent));
    }
    if now.attempt > 0 {
        text.push_str(&format!("  (attempt {})", now.attempt + 1));
    }
    text
}

#[cfg(test)]
mod tests;
