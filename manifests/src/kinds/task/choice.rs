//! The agent that an external scheduler has chosen for a pending task.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The agent that an external scheduler has chosen for a pending task. The task waits in the queue for
/// that agent, and the allocator binds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AgentChoice {
    /// The agent.
    pub agent: String,
    /// The pool to charge. If unset, the allocator chooses among the framework's pools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// If true, the task may preempt others on the agent, as a built-in task would. Otherwise it takes
    /// only free capacity and unused offers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_preempt: bool,
    /// If true, the allocator does not bind the task, but offers the agent to its framework. It is for a
    /// launch that also creates objects, so Volumes and a Reservation that the task names need not exist yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_offer: bool,
}

/// The body of `POST .../tasks/NAME/choice`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ChoiceRequest {
    /// Replaces the task's choice. If unset, the choice is withdrawn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choice: Option<AgentChoice>,
    /// If set, the request is refused unless the task has this uid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// If set, the request is refused unless the task has this `status.attempt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
}
