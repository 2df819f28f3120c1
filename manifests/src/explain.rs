//! Why a task is pending, as structured data. The scheduler computes it and `stoa why` prints it.

mod cause;

use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

pub use self::cause::Cause;
use crate::duration::Span;

/// How long after its `expectedDuration` a task is still taken to be about to end. Without it, a task
/// that is a second late would open a hold to long tasks, and make the next start unknown.
pub const LATE_END: Span = Span::from_mins(1);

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
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "StoredRefusal", into = "StoredRefusal")]
pub struct Refused {
    /// Number of agents.
    pub agents: u32,
    /// Up to three of their names.
    pub examples: Vec<String>,
    /// The reason.
    pub cause: Cause,
    /// Details, e.g. `needs 4 cpus, 1.5 free`.
    pub detail: String,
}

/// A group of agents that were rejected for the same reason.
// Clients decide by `cause`, and some cannot decode a value that they do not know. So it holds the
// category, whose values are fixed, and a new reason only adds a value of `exactCause`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct StoredRefusal {
    /// Number of agents.
    agents: u32,
    /// Up to three of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    examples: Vec<String>,
    /// The category of the reason.
    #[schemars(with = "String")]
    cause: Cause,
    /// The reason, if it is more specific than its category.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    exact_cause: Option<Cause>,
    /// Details, e.g. `needs 4 cpus, 1.5 free`.
    detail: String,
}

impl From<Refused> for StoredRefusal {
    fn from(refused: Refused) -> Self {
        let category = refused.cause.category();
        Self {
            agents: refused.agents,
            examples: refused.examples,
            cause: category,
            exact_cause: (refused.cause != category).then_some(refused.cause),
            detail: refused.detail,
        }
    }
}

impl From<StoredRefusal> for Refused {
    fn from(stored: StoredRefusal) -> Self {
        let known = stored.exact_cause.filter(|cause| *cause != Cause::Unknown);
        Self {
            agents: stored.agents,
            examples: stored.examples,
            cause: known.unwrap_or(stored.cause),
            detail: stored.detail,
        }
    }
}

impl JsonSchema for Refused {
    fn schema_name() -> Cow<'static, str> {
        "Refused".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        StoredRefusal::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::codec;

    #[test]
    fn an_exact_cause_is_stored_beside_its_category() {
        let stored =
            json!({"agents": 1, "cause": "Constraint", "exactCause": "Taint", "detail": "d"});
        let refused: Refused = codec::from_value(&stored).unwrap();
        assert_eq!(refused.cause, Cause::Taint);
        assert_eq!(json!(refused), stored);
    }

    #[test]
    fn an_unknown_cause_does_not_hide_the_explanation() {
        for (category, expected) in [("Volume", Cause::Volume), ("Tide", Cause::Unknown)] {
            let stored =
                json!({"agents": 1, "cause": category, "exactCause": "Ebb", "detail": "d"});
            let refused: Refused = codec::from_value(&stored).unwrap();
            assert_eq!(refused.cause, expected);
        }
    }
}
