//! Says why a task that may have revocable CPUs does not get them.

use stoa_manifests::resources::{CPUS, REVOCABLE_CPUS};

use super::agent_scan::ScanRequest;
use super::context::ExplainContext;
use crate::object_cache::VictimRank;

/// Returns the note, if any agent has revocable CPUs. `work` is increased by the agents examined.
pub(super) fn note(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    work: &mut usize,
) -> Option<String> {
    let ledger = view.allocator.ledger();
    let task = request.unit.tasks.get(request.task)?;
    let wanted = task.shape.resources.get(CPUS);
    let has_opted_in = request.pool.is_revocable || !VictimRank::from_task(task).non_revocable;
    if !ledger.has_revocable() || !has_opted_in || wanted.is_zero() {
        return None;
    }
    let open = ledger
        .iter()
        .inspect(|_| *work += 1)
        .filter(|(_, account)| account.is_open());
    let (most, agent) = open
        .map(|(agent, account)| (account.free(&None).get(REVOCABLE_CPUS), agent))
        .max()?;
    let rest = task.shape.resources.clone().into_revocable();
    let lacks = rest
        .fits_in(&ledger.account(agent).free(&None))
        .err()
        .unwrap_or_default();
    let others: Vec<String> = lacks
        .iter()
        .filter(|shortage| shortage.resource != REVOCABLE_CPUS)
        .map(ToString::to_string)
        .collect();
    let but =
        (most >= wanted && !others.is_empty()).then(|| format!(", where it {}", others.join("; ")));
    Some(format!(
        "it may also use {wanted} revocable cpus; the most that are free is {most}, on agent {agent}{}",
        but.unwrap_or_default()
    ))
}
