//! `PeerEffect`: what a task changes for equal tasks in its topology domain.

use super::{SKEW_WEIGHT, TopologyCounts, TopologyRule};
use crate::model::CachedAgent;
use crate::select::{TaskSelector, domain};

/// The effect of a rule that selects its own task.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PeerEffect {
    /// They must be in the same domain.
    Confines,
    /// They must be in other domains.
    Excludes,
    /// The domain's penalty changes by this much.
    Penalty(i64),
}

impl PeerEffect {
    /// The penalty for a required rule that only the check of the whole accept can decide. It outweighs all preferences.
    pub(crate) const REQUIRED_WEIGHT: i64 = 10_000;
}

impl TopologyCounts {
    /// Returns the selector, the agent's domain as `key=value`, and the effect of each such rule.
    pub(crate) fn peer_effects<'a>(
        &'a self,
        agent: &'a CachedAgent,
    ) -> impl Iterator<Item = (&'a TaskSelector, String, PeerEffect)> {
        let own = self.rules.iter().filter(|counts| counts.matches_self);
        own.filter_map(|counts| {
            let effect = match counts.rule {
                TopologyRule::Affinity => PeerEffect::Confines,
                TopologyRule::AntiAffinity => PeerEffect::Excludes,
                TopologyRule::Preferred(weight) => PeerEffect::Penalty(-weight),
                TopologyRule::HardSpread { .. } => PeerEffect::Penalty(PeerEffect::REQUIRED_WEIGHT),
                TopologyRule::SoftSpread(_) => PeerEffect::Penalty(SKEW_WEIGHT),
            };
            let value = domain(agent, &counts.key)?;
            Some((&counts.selector, format!("{}={value}", counts.key), effect))
        })
    }
}
