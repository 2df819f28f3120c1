//! The demand of an external framework: as it is declared, and as the allocator reports it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::explain::Explanation;
use crate::resources::ResourceList;

/// Tasks of one size that an external framework wants to run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskDemand {
    /// What one task needs on an agent, including its executor.
    pub size: ResourceList,
    /// The number of tasks. If unset, the framework wants more until it declines an offer that fits
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
}

/// What an external framework waits for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DemandStatus {
    /// The size of its next task. Empty if it is not taken to want one.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub size: ResourceList,
    /// How the allocator knows the size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<DemandSource>,
    /// The number of tasks of that size that wait, and that no outstanding offer fits. At most 64.
    #[serde(default)]
    pub count: u32,
    /// What blocks an offer for the next task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Explanation>,
    /// The latest offers that have ended, oldest first. At most three, updated every ten seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_offers: Vec<PastOffer>,
    /// How often in a row it has left capacity unused that was freed or held for it.
    #[serde(default)]
    pub wasted: u32,
    /// Until then, no task is preempted for the framework, because it has left such capacity unused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_until: Option<Time>,
}

/// How the allocator knows the size of an external framework's next task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DemandSource {
    /// The framework has pending Tasks or Pods.
    Pending,
    /// The framework's `demand.requested`.
    Requested,
    /// The framework's `demand.tasks`, or its pool's `frameworkDemand`.
    Declared,
    /// The size of the task that it launched last.
    Launched,
    /// A guess: what its pool's guarantee or fair share leaves, up to one agent.
    Share,
    /// A guess, if it has declined its share or has none left: all that can become free on one agent.
    /// No task is preempted for it.
    Agent,
}

/// An offer that has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PastOffer {
    /// When it ended.
    pub at: Time,
    /// The agent whose resources were offered.
    pub agent: String,
    /// The offered resources, without ports.
    pub resources: ResourceList,
    /// How it ended.
    pub outcome: OfferOutcome,
}

/// How an offer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OfferOutcome {
    /// The framework launched tasks or reserved resources with it.
    Accepted,
    /// The framework declined it, or accepted it without using it.
    Declined,
    /// The framework did not respond in time.
    Expired,
    /// The allocator withdrew it.
    Rescinded,
}
