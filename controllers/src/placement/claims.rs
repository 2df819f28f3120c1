//! Whether an agent can mount the claims of a request.

use std::collections::{BTreeMap, BTreeSet};

use super::PlacementObstacle;
use crate::ledger::AgentAccount;
use crate::model::{CachedAgent, ClaimLocation, ClaimRule, CsiClaim, TaskShape, VolumeCandidate};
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
    for ClaimRule { name, location, .. } in claims {
        let is_possible = match location {
            ClaimLocation::Volume(key) => account.has_volume(key),
            ClaimLocation::OneOf(candidates) => {
                let mut reached = candidates.iter().filter(is_reached);
                reached.any(|candidate| *taken.entry(&candidate.name).or_insert(name) == name)
            }
            ClaimLocation::Blocked(_) => false,
        };
        if !is_possible {
            return Err(match missing_driver(location, agent) {
                Some(driver) => PlacementObstacle::MissingCsiDriver(driver.to_owned()),
                None => PlacementObstacle::UnreachableClaim(name.clone()),
            });
        }
    }
    Ok(())
}

/// Checks that each CSI plugin can attach the volumes that the agent's tasks do not use yet.
pub(super) fn check_volume_limits(
    shapes: &[&TaskShape],
    agent: &CachedAgent,
    account: &AgentAccount,
) -> Result<(), PlacementObstacle> {
    for plugin in &agent.csi_plugins {
        let is_own = |claim: &&CsiClaim| *claim.driver == *plugin.driver;
        let wanted = shapes.iter().flat_map(|shape| shape.csi_claims());
        let mut wanted = wanted.filter(is_own).peekable();
        let Some(limit) = plugin.max_volumes else {
            continue;
        };
        if wanted.peek().is_none() {
            continue;
        }

        let used = account.device_users.claims().filter(is_own);
        let mut volumes: BTreeSet<_> = used.map(|claim| &claim.key).collect();
        // An agent that is above its maximum still takes a task that adds no volume.
        let allowed = volumes.len().max(limit.try_into().unwrap_or(0));
        volumes.extend(wanted.map(|claim| &claim.key));
        if volumes.len() > allowed {
            return Err(PlacementObstacle::CsiVolumeLimit(
                plugin.driver.clone(),
                limit,
            ));
        }
    }
    Ok(())
}

/// Returns the CSI driver that the best volume for a claim needs, if the agent lacks it.
fn missing_driver<'a>(location: &'a ClaimLocation, agent: &CachedAgent) -> Option<&'a str> {
    let ClaimLocation::OneOf(candidates) = location else {
        return None;
    };
    let required = candidates
        .first()?
        .terms
        .as_ref()?
        .first()?
        .match_expressions
        .as_ref()?;
    let mut missing = required
        .iter()
        .filter(|requirement| !agent.attributes.contains_key(&requirement.key));
    missing.find_map(|requirement| {
        requirement
            .key
            .strip_prefix(&stoa_manifests::csi::driver_label(""))
    })
}
