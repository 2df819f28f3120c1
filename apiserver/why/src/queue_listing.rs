//! `QueueListing`: the work that waits, in the order in which it is served.
//! `apiserver/console/static/types/queue.js` describes the same fields for the console.

pub(crate) mod builder;
mod items;
#[cfg(test)]
mod tests;
pub(crate) mod timeline;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::ResourcePool;
use stoa_manifests::resources::{ResourceList, Resources};

use self::timeline::AgentTimelines;

/// What to list.
#[derive(Clone, Debug, Default)]
pub struct QueueQuery {
    /// Without it, all namespaces in which the caller may list objects.
    pub namespace: Option<String>,
    /// Only the work of this pool and its descendants.
    pub pool: Option<String>,
    /// The maximum number of items. 0 is the default.
    pub limit: usize,
    /// If set, adds the timelines of the agents whose names contain this text.
    pub timeline: Option<String>,
}

/// The response of `GET /apis/stoa.dev/v1/queue`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename = "Queue", rename_all = "camelCase")]
pub struct QueueListing {
    api_version: String,
    /// The server's time.
    pub time: Time,
    /// Those with a position first, and then the others, oldest first.
    pub items: Vec<QueueItem>,
    /// The number of further items.
    pub omitted: usize,
    /// What was not read, and what the order therefore assumes.
    pub notes: Vec<String>,
    /// Only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeline: Option<AgentTimelines>,
}

/// One task, gang or other object that waits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QueueItem {
    /// Its place among the listed items, from 1. Unset while it does not compete for capacity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<usize>,
    /// Its namespace.
    pub namespace: String,
    /// `task`, `pod`, `taskgroup`, `gang`, `job`, `framework` or `reservation`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// For a group or gang: the first of its waiting tasks.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub first_task: String,
    /// Empty if it is not known, as for a Job without Pods.
    pub pool: String,
    /// Empty for a reservation, and for a Job without Pods.
    pub framework: String,
    /// The number of tasks, or of the agents that a reservation lacks.
    pub count: u32,
    /// What they request together.
    pub request: ResourceList,
    /// When it was submitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// Why it waits, in CamelCase.
    pub cause: String,
    /// The same in a sentence.
    pub message: String,
    /// Set only if declared durations, limits or a confirmed reservation back it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected_start: Option<Time>,
    /// The agents on which capacity is held for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub held_agents: Vec<String>,
    /// What its tasks bid together, as far as that counts.
    #[serde(skip)]
    bid: Option<f64>,
}

/// The queues that compete for capacity, and what decides between them.
#[derive(Debug)]
pub struct CompetingQueues {
    /// The pools that the caller may read, each with the weight that applies now.
    pub pools: Vec<ResourcePool>,
    /// The resources of all agents. Empty if the caller may not list them.
    pub total: Resources,
    /// One for each framework or reservation that waits.
    pub queues: Vec<CompetingQueue>,
}

/// What one framework or reservation waits for.
#[derive(Debug)]
pub struct CompetingQueue {
    /// The pool that is charged.
    pub pool: String,
    /// What it holds.
    pub used: Resources,
    /// Its requests in order, each with the time of its submission in Unix microseconds, and its bid.
    pub requests: Vec<(Resources, i64, Option<f64>)>,
}

/// Returns, for each of at most that many turns, the index of the queue whose next request is served.
/// The binary passes the allocator's own order, which this crate does not link.
pub type ServingOrderFn<'a> = &'a dyn Fn(CompetingQueues, usize) -> Vec<usize>;
