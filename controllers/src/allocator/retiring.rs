//! Closes the agents that their groups are about to remove.
//!
//! This needs no write: only this leader binds tasks and makes offers, and an offer can be accepted
//! only until it is deleted.

use std::collections::BTreeSet;

use super::Allocator;
use crate::effect::QueuedWrite;
use crate::model::ObjectName;
use crate::object_cache::ObjectCache;

impl Allocator {
    /// Whether the agent is closed because its group is about to remove it.
    pub(crate) fn is_retiring(&self, agent: &str) -> bool {
        self.retiring.contains(agent)
    }

    /// Closes exactly these agents. Returns the writes that rescind their offers.
    pub(crate) fn set_retiring(
        &mut self,
        cache: &ObjectCache,
        agents: BTreeSet<ObjectName>,
    ) -> Vec<QueuedWrite> {
        let before = std::mem::replace(&mut self.retiring, agents);
        let changed: Vec<ObjectName> = before
            .symmetric_difference(&self.retiring)
            .cloned()
            .collect();
        changed
            .iter()
            .for_each(|agent| self.update_agent_open(cache, agent));
        let offers = self
            .retiring
            .iter()
            .flat_map(|agent| self.offers.on_agent(agent));
        self.rescind_all(offers.map(|offer| offer.key.clone()).collect())
    }
}
