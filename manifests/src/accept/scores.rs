//! `PlacementScores`: where the allocator would allow and prefer a framework's pending tasks (decision 072).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::AcceptRefusal;
use crate::kinds::OfferSpec;
use crate::resources::ResourceList;

/// The response to `GET .../frameworks/NAME/scores`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlacementScores {
    /// The tasks and gangs that can start now, in the order of the queue. Of a long queue, the first of each class.
    pub units: Vec<Vec<ScoredTask>>,
    /// For each class of equal tasks, the agents of the framework's offers, and those of `capacity` on which
    /// the class can run.
    pub classes: Vec<BTreeMap<String, AgentScore>>,
    /// With `?agents=all`: what the framework can choose, in the form of offers. It includes its own
    /// offers, and those of others that would be rescinded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Vec<FreeCapacity>>,
    /// With `?agents=all`: what limits and guarantees leave for its choices, by pool.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headroom: BTreeMap<String, PoolHeadroom>,
}

/// The free resources of one agent, pool and reservation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FreeCapacity {
    /// The offer that the allocator would make of them.
    pub offer: OfferSpec,
    /// The largest fraction of any of the agent's resources that tasks have requested, from 0 to 1.
    pub load: f64,
}

/// How much more a framework can start in a pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolHeadroom {
    /// The number of tasks, under a `maxRunning`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tasks: Option<usize>,
    /// The unreserved resources. One that is not listed is not limited.
    #[serde(skip_serializing_if = "ResourceList::is_empty")]
    pub resources: ResourceList,
}

/// A pending task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoredTask {
    /// Its name.
    pub name: String,
    /// Its index in [`PlacementScores::classes`], unless there were too many classes to score.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<usize>,
}

/// How well an agent suits a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentScore {
    /// Why an accept would be refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<AcceptRefusal>,
    /// The built-in scheduler chooses the lowest.
    pub cost: f64,
    /// The tasks of a gang that have a domain must all have the same one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// What a launch changes for further tasks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<CostStep>,
}

/// A counter that a scheduler keeps while it uses one response, such as for an agent's load or for the replicas
/// in a rack. It adds to the cost of every score that names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CostStep {
    /// Identifies the counter.
    pub counter: usize,
    /// What a launch adds to it.
    pub cost: f64,
    /// Whether the task is refused once another launch has used the counter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub exclusive: bool,
}
