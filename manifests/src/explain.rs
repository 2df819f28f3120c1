//! Why a task is pending, as structured data. The scheduler computes it and `stoa why` prints it.

use std::hash::{DefaultHasher, Hash, Hasher};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Why a task is pending.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    /// A one-sentence summary.
    pub summary: String,
    /// What must happen for the task to be placed, in one sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// Agents that were rejected, grouped by reason. The group with the agent that comes closest
    /// is first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<Refused>,
    /// Further facts, one sentence each: who borrowed the pool's guarantee, who is served first,
    /// and why no task is preempted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// When the task is expected to start, after the work ahead of it, in RFC 3339. Only the first
    /// waiters have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earliest_start: Option<String>,
    /// Where it is then expected to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned: Option<PlannedRun>,
    /// The capacity that is held for this task, or for the first of the tasks like it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<HeldCapacity>,
}

/// The run that a waiting task is expected to get.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct PlannedRun {
    /// The agent.
    pub agent: String,
    /// When the run would end, in RFC 3339, if the task has a duration or a time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
}

/// Capacity that is held for a task or gang as it frees up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct HeldCapacity {
    /// The task, or the first of the gang.
    pub task: String,
    /// The agents. Empty if only a part of the pool's limit is held.
    #[serde(default)]
    pub agents: Vec<String>,
}

impl Explanation {
    /// Returns a hash of the explanation. With 100,000 pending tasks, callers store this instead of
    /// the text to detect changes.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// A group of agents that were rejected for the same reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Refused {
    /// Number of agents.
    pub agents: u32,
    /// Up to three of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<String>,
    /// The category of the reason.
    pub cause: Cause,
    /// Details, e.g. `needs 4 cpus, 1.5 free`.
    pub detail: String,
}

/// Categories of reasons why a task cannot be placed on an agent.
// Do not add variants: a server of the previous release could not decode a task with an unknown
// cause. Use the closest cause for a new reason, and put the rest in the detail text.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    PartialOrd,
    Ord,
)]
pub enum Cause {
    /// The framework or its pool does not exist.
    #[default]
    NoFramework,
    /// There are no agents.
    NoAgents,
    /// The agent is not ready.
    AgentNotReady,
    /// The agent is cordoned.
    Cordoned,
    /// The agent's disk is nearly full.
    DiskPressure,
    /// A constraint is not satisfied.
    Constraint,
    /// The task exceeds the agent's total capacity.
    TooLarge,
    /// The resources are in use by other tasks.
    Insufficient,
    /// The resources are reserved for another pool.
    Reserved,
    /// The resources are held back for another pool's guarantee.
    Guaranteed,
    /// The pool has reached its limit.
    QuotaLimit,
    /// Other pools come first under fair sharing.
    FairShare,
    /// The task is waiting for its retry backoff.
    Backoff,
    /// Other tasks of the group do not fit.
    Group,
    /// A claim is not bound, or the agent that has a volume cannot take the task.
    Volume,
}
