//! Whether an agent can mount the claims of a request.

use std::collections::BTreeMap;

use super::PlacementObstacle;
use crate::ledger::AgentAccount;
use crate::model::{CachedAgent, ClaimLocation, ClaimRule, VolumeCandidate};
use crate::select::matches_agent;

/// Gives each claim the first PersistentVolume that the agent reaches and no earlier claim has taken,
/// as the server does when it binds them.
pub(super) fn check<'a>(
    claims: impl Iterator<Item = &'a ClaimRule>,
    agent: &CachedAgent,
    account: &AgentAccount,
) -> Result<(), PlacementObstacle> {
    let is_reached = |candidate: &&VolumeCandidate| {
        let terms = candidate.terms.as_ref();
        terms.is_none_or(|terms| terms.iter().any(|term| matches_agent(term, agent)))
    };
    let mut taken = BTreeMap::new();
    for ClaimRule { name, location } in claims {
        let is_possible = match location {
            ClaimLocation::Volume(key) => account.volumes().any(|here| here == key),
            ClaimLocation::OneOf(candidates) => {
                let mut reached = candidates.iter().filter(is_reached);
                reached.any(|candidate| *taken.entry(&candidate.name).or_insert(name) == name)
            }
            ClaimLocation::Blocked(_) => false,
        };
        if !is_possible {
            return Err(PlacementObstacle::UnreachableClaim(name.clone()));
        }
    }
    Ok(())
}
