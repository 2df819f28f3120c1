//! Counts of agents and tasks by state and reason, for metrics. They are updated incrementally on
//! each change, so that a Prometheus scrape does not have to count a hundred thousand tasks.
//!
//! Label values come from objects, which any client may have written. So each metric's cardinality
//! is bounded, and values beyond the bound count as `Other`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;

use jiff::Timestamp;
use serde::Deserialize;
use stoa_health::conditions;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::dependency::DependencyState;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::agent::DISK_PRESSURE;
use stoa_manifests::lifecycle::TaskState;
use stoa_objects::keys::ObjectKeyParts;

/// Maximum number of label values per metric. Stoa has about forty causes and reasons; Mesos
/// frameworks add their own.
const LABELS_MAX: usize = 100;

/// Replaces all label values beyond the bound.
const OTHER: &str = "Other";

/// Maximum length of a label value. Reasons are single words.
const LABEL_BYTES_MAX: usize = 64;

/// Agent phases that are exported even when their count is zero. The first is used for an agent
/// that has no status yet.
const PHASES: [&str; 3] = ["Registering", "Ready", "Unreachable"];

/// The kinds that are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CountedKind {
    /// `agents.stoa.dev`.
    Agent,
    /// `tasks.stoa.dev`.
    Task,
}

impl CountedKind {
    /// Both.
    pub(crate) const ALL: [Self; 2] = [Self::Agent, Self::Task];

    /// The kind of the object with this key; none if it is not counted.
    pub(crate) fn from_key(key: &ObjectKeyParts<'_>) -> Option<Self> {
        let is_it = |kind: &Self| key.group == GROUP && key.plural == kind.plural();
        Self::ALL.into_iter().find(is_it)
    }

    /// Its name in keys and URLs.
    pub(crate) const fn plural(self) -> &'static str {
        match self {
            Self::Agent => "agents",
            Self::Task => "tasks",
        }
    }
}

/// The attributes of one object that are counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CountedObject {
    /// An agent.
    Agent {
        /// The agent's `status.phase`.
        phase: String,
        /// The types of its conditions that report a problem.
        problems: Vec<String>,
    },
    /// A task.
    Task {
        /// The task's `status.state`.
        state: TaskState,
        /// Why it is pending or why it ended; empty if no reason is set.
        reason: String,
        /// For a pending task, the Unix time since which it has been eligible to run.
        waits_since_s: Option<i64>,
    },
}

impl CountedObject {
    /// Parses a stored object. Returns `None`, and the object is not counted, if it cannot be
    /// parsed.
    pub(crate) fn parse(kind: CountedKind, json: &[u8]) -> Option<Self> {
        match kind {
            CountedKind::Agent => Some(counted_agent(codec::from_slice(json).ok()?)),
            CountedKind::Task => Some(counted_task(codec::from_slice(json).ok()?)),
        }
    }

    fn is_terminal(&self) -> bool {
        matches!(self, Self::Task { state, .. } if state.is_terminal())
    }
}

#[derive(Debug, Deserialize)]
struct CountedJson<T> {
    metadata: CountedMetadata,
    spec: Option<CountedSpec>,
    status: Option<T>,
}

#[derive(Debug, Deserialize)]
struct CountedSpec {
    pod: Option<CountedPod>,
}

#[derive(Debug, Deserialize)]
struct CountedPod {
    #[serde(default)]
    gated: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CountedMetadata {
    creation_timestamp: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct CountedAgentStatus {
    phase: Option<String>,
    conditions: Vec<Condition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct CountedTaskStatus {
    state: Option<String>,
    reason: Option<String>,
    finished_at: Option<String>,
    not_before: Option<String>,
    conditions: Vec<Condition>,
    waiting: Option<CountedWaiting>,
}

/// The scheduler's explanation, with the main reason first.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct CountedWaiting {
    refusals: Vec<CountedRefusal>,
}

#[derive(Debug, Deserialize)]
struct CountedRefusal {
    cause: String,
}

fn counted_agent(object: CountedJson<CountedAgentStatus>) -> CountedObject {
    let CountedAgentStatus { phase, conditions } = object.status.unwrap_or_default();
    let problems = conditions::agent_problems(&conditions);
    CountedObject::Agent {
        phase: phase.unwrap_or_else(|| PHASES[0].to_owned()),
        problems: problems.map(|one| one.kind.clone()).collect(),
    }
}

fn counted_task(object: CountedJson<CountedTaskStatus>) -> CountedObject {
    let status = object.status.unwrap_or_default();
    let named = |state: &TaskState| Some(state.as_str()) == status.state.as_deref();
    let state = match &status.state {
        None => TaskState::Pending,
        // A newer server may know more states.
        Some(_) => TaskState::ALL
            .into_iter()
            .find(named)
            .unwrap_or(TaskState::Unknown),
    };
    let waits = state == TaskState::Pending;
    let cause = if waits && let Some(waiting) = status.waiting {
        waiting
            .refusals
            .into_iter()
            .next()
            .map(|refusal| refusal.cause)
    } else {
        None
    };
    // A task that waits for a parent or a scheduling gate is not ready to run.
    let is_gated = object.spec.and_then(|it| it.pod).is_some_and(|it| it.gated);
    let mut parents = status.conditions.iter().filter_map(DependencyState::of);
    let unmet = parents.find(|state| *state != DependencyState::Met);
    let held = if waits {
        unmet
            .map(DependencyState::reason)
            .or(is_gated.then_some("SchedulingGated"))
    } else {
        None
    };
    let times = [
        object.metadata.creation_timestamp,
        status.finished_at,
        status.not_before,
    ];
    let is_ready = waits && held.is_none();
    CountedObject::Task {
        state,
        reason: cause
            .or(held.map(str::to_owned))
            .or(status.reason)
            .unwrap_or_default(),
        waits_since_s: is_ready
            .then(|| latest_s(&times, &status.conditions))
            .flatten(),
    }
}

/// Returns the latest of these times. A task has been waiting only since its last run, its backoff
/// or its last parent ended. Between two runs, only `Scheduled` has the end of the first.
fn latest_s(times: &[Option<String>], conditions: &[Condition]) -> Option<i64> {
    let is_start = |one: &&Condition| one.kind == "Scheduled" || DependencyState::of(one).is_some();
    let changes = conditions.iter().filter(is_start);
    let changes = changes.filter_map(|one| Some(one.last_transition_time.as_ref()?.0));
    let times = times
        .iter()
        .flatten()
        .filter_map(|text| text.parse::<Timestamp>().ok());
    times.chain(changes).max().map(Timestamp::as_second)
}

/// Counts by label.
#[derive(Debug, Default)]
struct LabelCounts(BTreeMap<String, u64>);

impl LabelCounts {
    /// An admitted label stays even at zero, and a rejected one is never admitted later, so a
    /// decrement always hits the same entry as its increment.
    fn count_mut(&mut self, label: &str) -> &mut u64 {
        let is_known = self.0.contains_key(label);
        let has_capacity = self.0.len() < LABELS_MAX && label.len() <= LABEL_BYTES_MAX;
        let label = if is_known || has_capacity {
            label
        } else {
            OTHER
        };
        self.0.entry(label.to_owned()).or_default()
    }

    fn increment(&mut self, label: &str) {
        *self.count_mut(label) += 1;
    }

    fn decrement(&mut self, label: &str) {
        let count = self.count_mut(label);
        *count = count.saturating_sub(1);
    }

    fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(label, count)| (label.as_str(), *count))
    }
}

/// The counts of agents and tasks.
#[derive(Debug, Default)]
pub(crate) struct ClusterCounts {
    phases: LabelCounts,
    agent_problems: LabelCounts,
    states: BTreeMap<TaskState, u64>,
    waiting: LabelCounts,
    /// The number of pending tasks, by the second in which they started waiting.
    waiting_since: BTreeMap<i64, u64>,
    /// Runs that have ended while these counts were maintained.
    ended: BTreeMap<TaskState, LabelCounts>,
}

impl ClusterCounts {
    /// Updates the counts for a created, changed or deleted object.
    pub(crate) fn apply_change(
        &mut self,
        old: Option<&CountedObject>,
        new: Option<&CountedObject>,
    ) {
        if let Some(CountedObject::Task { state, reason, .. }) = new
            && state.is_terminal()
            && old.is_some_and(|old| !old.is_terminal())
        {
            self.ended.entry(*state).or_default().increment(reason);
        }
        if let Some(old) = old {
            self.remove(old);
        }
        if let Some(new) = new {
            self.add(new);
        }
    }

    /// Counts these objects.
    pub(crate) fn count(all: impl Iterator<Item = CountedObject>) -> Self {
        let mut counts = Self::default();
        all.for_each(|one| counts.add(&one));
        counts
    }

    /// Replaces the counts with a full recount, after changes were missed. Ended runs cannot be
    /// recounted, so those counters are kept.
    pub(crate) fn replace(&mut self, counted: Self) {
        *self = Self {
            ended: mem::take(&mut self.ended),
            ..counted
        };
    }

    fn add(&mut self, object: &CountedObject) {
        match object {
            CountedObject::Agent { phase, problems } => {
                self.phases.increment(phase);
                for condition in problems {
                    self.agent_problems.increment(condition);
                }
            }
            CountedObject::Task {
                state,
                reason,
                waits_since_s,
            } => {
                *self.states.entry(*state).or_default() += 1;
                if *state == TaskState::Pending {
                    self.waiting.increment(reason);
                }
                if let Some(since) = waits_since_s {
                    *self.waiting_since.entry(*since).or_default() += 1;
                }
            }
        }
    }

    fn remove(&mut self, object: &CountedObject) {
        match object {
            CountedObject::Agent { phase, problems } => {
                self.phases.decrement(phase);
                for condition in problems {
                    self.agent_problems.decrement(condition);
                }
            }
            CountedObject::Task {
                state,
                reason,
                waits_since_s,
            } => {
                let count = self.states.entry(*state).or_default();
                *count = count.saturating_sub(1);
                if *state == TaskState::Pending {
                    self.waiting.decrement(reason);
                }
                if let Some(since) = waits_since_s {
                    self.remove_waiting(*since);
                }
            }
        }
    }

    fn remove_waiting(&mut self, since_s: i64) {
        if let Some(count) = self.waiting_since.get_mut(&since_s) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.waiting_since.remove(&since_s);
            }
        }
    }

    /// Agents by phase. Stoa's own phases are always included.
    pub(crate) fn phases(&self) -> Vec<(Cow<'static, str>, u64)> {
        let count = |phase: &str| self.phases.0.get(phase).copied().unwrap_or(0);
        let known = PHASES.map(|phase| (Cow::Borrowed(phase), count(phase)));
        let others = self.phases.iter();
        let others = others.filter(|(phase, _)| !PHASES.contains(phase));
        let others = others.map(|(phase, count)| (Cow::Owned(phase.to_owned()), count));
        known.into_iter().chain(others).collect()
    }

    /// Agents whose disk is nearly full.
    pub(crate) fn disk_pressure(&self) -> u64 {
        self.agent_problems
            .0
            .get(DISK_PRESSURE)
            .copied()
            .unwrap_or(0)
    }

    /// Agents by the conditions that report a problem. Stoa's own are always included.
    pub(crate) fn agent_problems(&self) -> BTreeMap<String, u64> {
        let own = conditions::agent_problem_types().map(|name| (name.to_owned(), 0));
        own.chain(self.agent_problems.0.clone()).collect()
    }

    /// Tasks by state, all states.
    pub(crate) fn states(&self) -> impl Iterator<Item = (TaskState, u64)> {
        let states = &self.states;
        let count = move |state| (state, states.get(&state).copied().unwrap_or(0));
        TaskState::ALL.into_iter().map(count)
    }

    /// Pending tasks, by their main reason.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (&str, u64)> {
        self.waiting.iter()
    }

    /// Returns how long the oldest pending task has been waiting, in seconds; 0 if there is none.
    pub(crate) fn longest_wait_s(&self, now_s: i64) -> u64 {
        let since = self.waiting_since.keys().next().copied().unwrap_or(now_s);
        u64::try_from(now_s.saturating_sub(since)).unwrap_or(0)
    }

    /// Runs that ended, by state and reason.
    pub(crate) fn ended(&self) -> impl Iterator<Item = (TaskState, &str, u64)> {
        self.ended.iter().flat_map(|(state, reasons)| {
            let state = *state;
            let reasons = reasons.iter();
            reasons.map(move |(reason, count)| (state, reason, count))
        })
    }
}

#[cfg(test)]
mod tests;
