//! `AgentContention`: the agents on which built-in tasks keep displacing offers.
//!
//! A slow scheduler would lose every offer there before it could accept it. So offers on a
//! contended agent are smaller (`round/offer_sizes.rs`). An offer that was made for pending tasks
//! is also not displaced there while it is protected (`round/displace.rs`).

use std::collections::{BTreeMap, VecDeque};

use stoa_manifests::duration::Span;

use crate::model::ObjectName;
use crate::time::UnixMillis;

/// An agent is *contended* for this long after built-in tasks have displaced its offers twice within it.
const CONTENDED_FOR: Span = Span::from_secs(30);

/// The recent displacements of offers.
#[derive(Debug, Default)]
pub(super) struct AgentContention {
    /// When each recent displacement of offers stops counting, and its agent; oldest first.
    displacements: VecDeque<(UnixMillis, ObjectName)>,
    /// For each of those agents, the end of its last one, and whether it is contended.
    displaced_on: BTreeMap<ObjectName, (UnixMillis, bool)>,
}

impl AgentContention {
    /// Records that a built-in task has displaced offers on the agent.
    pub(super) fn record_displacement(&mut self, agent: &ObjectName, now: UnixMillis) {
        let until = now + CONTENDED_FOR;
        let is_repeated = self.displaced_on.contains_key(agent);
        self.displaced_on
            .insert(agent.clone(), (until, is_repeated));
        self.displacements.push_back((until, agent.clone()));
    }

    /// On a contended agent, built-in tasks fit beside the smaller offers and displace nothing. So
    /// their bindings extend the period too. Otherwise the agent would be offered whole again, and
    /// the next task would displace that offer.
    pub(super) fn record_binding(&mut self, agent: &ObjectName, now: UnixMillis) {
        // Renew only after half of the period, so that a burst of bindings adds one entry to the
        // queue.
        if let Some((until, true)) = self.displaced_on.get(agent)
            && *until < now + CONTENDED_FOR / 2
        {
            self.record_displacement(agent, now);
        }
    }

    /// Whether built-in tasks keep displacing the agent's offers.
    pub(super) fn is_contended(&self, agent: &ObjectName) -> bool {
        self.displaced_on
            .get(agent)
            .is_some_and(|(_, is_contended)| *is_contended)
    }

    /// Returns the agents that are no longer contended.
    pub(super) fn expire(&mut self, now: UnixMillis) -> Vec<ObjectName> {
        let mut ended = Vec::new();
        while let Some((_, agent)) = self.displacements.pop_front_if(|(until, _)| *until <= now) {
            // A later displacement may have extended the agent's period. That one has its own
            // entry.
            if self
                .displaced_on
                .get(&agent)
                .is_some_and(|(until, _)| *until <= now)
            {
                if self.is_contended(&agent) {
                    ended.push(agent.clone());
                }
                self.displaced_on.remove(&agent);
            }
        }
        ended
    }

    /// Returns when the oldest displacement stops counting.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.displacements.front().map(|(until, _)| *until)
    }
}
