//! The cluster's overview: its sections, and the message that carries them. Each section has a file
//! that computes it. `apiserver/console/static/types/views.js` describes the fields.

pub(crate) mod agents;
pub(crate) mod events;
pub(crate) mod pools;
pub(crate) mod tasks;

use std::collections::BTreeMap;

use serde::Serialize;
use stoa_manifests::lifecycle::TaskState;

use crate::members::ReplicaLag;
use agents::AgentChanges;
use events::RecentEvent;
use pools::PoolShare;
use tasks::WaitingGroup;

/// The overview, or those of its sections that have changed.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct Overview {
    /// The reason for each section that the caller may not see. Only in the first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) withheld: Option<BTreeMap<&'static str, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) agents: Option<AgentChanges>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pools: Option<Vec<PoolShare>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tasks: Option<BTreeMap<TaskState, usize>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waiting: Option<Vec<WaitingGroup>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replicas: Option<Vec<ReplicaLag>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) events: Option<Vec<RecentEvent>>,
}

impl Overview {
    /// Removes the sections that equal those in `sent`, and copies the others there.
    pub(crate) fn keep_changed(&mut self, sent: &mut Self) {
        fn keep<T: Clone + PartialEq>(section: &mut Option<T>, sent: &mut Option<T>) {
            section.take_if(|new| sent.as_ref() == Some(new));
            if section.is_some() {
                sent.clone_from(section);
            }
        }
        keep(&mut self.pools, &mut sent.pools);
        keep(&mut self.tasks, &mut sent.tasks);
        keep(&mut self.waiting, &mut sent.waiting);
        keep(&mut self.replicas, &mut sent.replicas);
        keep(&mut self.events, &mut sent.events);
    }
}

#[cfg(test)]
mod tests;
