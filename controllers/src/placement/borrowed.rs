//! What an agent of another cluster does not take, even if the task tolerates its taint.

use stoa_manifests::kinds::ConstraintOperator;
use stoa_manifests::kinds::agent_group::GROUP_LABEL;

use super::{PlacementObstacle, PlacementRequest};
use crate::model::CachedAgent;

/// Keeps claims at home, since the lender may take the agent back, and a gang in one cluster.
/// Also keeps at home what others must reach through the cluster network.
pub(super) fn check(
    agent: &CachedAgent,
    request: &PlacementRequest<'_>,
) -> Result<(), PlacementObstacle> {
    if !agent.is_borrowed() {
        return Ok(());
    }
    if request
        .shapes
        .iter()
        .any(|shape| shape.claims().next().is_some())
    {
        return Err(PlacementObstacle::Borrowed(
            "is borrowed from another cluster, and mounts no claims",
        ));
    }
    let mut rules = request.shapes.iter().flat_map(|shape| &shape.rules);
    if rules.any(|rules| rules.is_behind_service) {
        return Err(PlacementObstacle::Borrowed(
            "is borrowed and outside the cluster network, so it takes nothing that a Service selects",
        ));
    }
    // The bridges of all borrowed agents have the same addresses, and no routes to each other.
    if request.is_in_gang && request.shapes.iter().any(|shape| shape.is_bridged) {
        return Err(PlacementObstacle::Borrowed(
            "is borrowed and outside the cluster network, so the members of a gang could not reach each other",
        ));
    }
    let names_group = || {
        let mut all = request.constraints();
        all.any(|constraint| {
            constraint.attribute == GROUP_LABEL
                && constraint.operator == ConstraintOperator::In
                && constraint.values.len() == 1
        })
    };
    if request.is_in_gang && !names_group() {
        return Err(PlacementObstacle::Borrowed(
            "is borrowed from another cluster, and takes only gangs that select its group by stoa.dev/agent-group",
        ));
    }
    Ok(())
}
