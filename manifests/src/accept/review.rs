//! The messages with which a server has the leader's allocator check the accepts of one request.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde::{Deserialize, Serialize};

use super::AcceptRefusal;
use crate::kinds::{RunTerms, Task};
use crate::resources::ResourceList;

/// What one request would launch, all or nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LaunchReview {
    /// One for each accept that has tasks.
    pub launches: Vec<OfferLaunch>,
    /// The claims of the tasks, before their binding. The allocator may not have observed them yet.
    pub claims: Vec<PersistentVolumeClaim>,
    /// Whether nothing will be committed.
    pub dry_run: bool,
}

/// The tasks of one accept.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OfferLaunch {
    /// The namespace of the offers and the tasks.
    pub namespace: String,
    /// The names of the offers. The first one will list the tasks.
    pub offers: Vec<String>,
    /// The resourceVersion of the offers' Agent, which guards the commit. 0 if it is deleted.
    pub agent_version: u64,
    /// What the offers leave for the tasks, after their conversions.
    pub resources: ResourceList,
    /// The tasks' Volumes that the same request writes on this agent.
    pub new_volumes: Vec<String>,
    /// The tasks, in the order of the request.
    pub tasks: Vec<ReviewedTask>,
}

/// A task that an accept would bind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReviewedTask {
    /// The task before its binding. It has a uid.
    pub task: Task,
    /// The host ports that it would be charged, if any.
    pub ports: Option<String>,
    /// What each reservation (`namespace/name`) would provide.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved: BTreeMap<String, ResourceList>,
}

/// The allocator's response to a [`LaunchReview`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LaunchVerdict {
    /// The tasks break no rule. They count as placed until they are observed, or their offer ends.
    Allowed {
        /// The leadership epoch in which that holds.
        epoch: u64,
        /// The terms of the runs that have a price or use held capacity, by the task's uid.
        terms: BTreeMap<String, RunTerms>,
    },
    /// Some tasks or offers are refused. The others are allowed without them.
    Refused(Vec<LaunchRefusal>),
    /// The allocator does not run yet, or has not observed what the server has read.
    Unavailable,
}

/// Why one task or offer is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchRefusal {
    /// The index in [`LaunchReview::launches`].
    pub launch: usize,
    /// The rule. Its field is a path in the body of the accept.
    pub refusal: AcceptRefusal,
}

impl LaunchRefusal {
    /// Locates the refusal of the task with this index.
    #[must_use]
    pub fn of_task(launch: usize, task: usize, refusal: AcceptRefusal) -> Self {
        let field = match refusal.field.as_str() {
            "" => format!("tasks[{task}]"),
            own => format!("tasks[{task}].{own}"),
        };
        let refusal = refusal.at(field);
        Self { launch, refusal }
    }
}
