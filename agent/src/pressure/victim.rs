//! Whom the agent acts on when a resource is short.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{PressureResource, RunPressureUsage};

/// The runs whose priorities may be compared, as in preemption. Tenants choose their own priorities.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PriorityScope {
    /// Critical Pods rank above every other run.
    pub(crate) is_critical: bool,
    /// Runs on revocable CPUs rank below every other run.
    pub(crate) is_revocable: bool,
    pub(crate) namespace: String,
    pub(crate) pool: Option<String>,
}

/// Returns the runs above their requests in the scope that is furthest above its requests in total:
/// the lowest priority first, then the largest excess. Many small runs thus count as one large one.
pub(super) fn offenders<'a>(
    resource: PressureResource,
    runs: impl Iterator<Item = &'a RunPressureUsage>,
) -> Vec<&'a RunPressureUsage> {
    let mut scopes: BTreeMap<_, (u64, Vec<_>)> = BTreeMap::new();
    for run in runs.filter(|run| !run.is_executor && run.excess(resource) > 0) {
        let (excess, all) = scopes.entry(&run.scope).or_default();
        *excess = excess.saturating_add(run.excess(resource));
        all.push(run);
    }
    let over = scopes
        .into_iter()
        .filter(|(_, (excess, _))| *excess > resource.tolerance());
    let worst =
        over.max_by_key(|(scope, (excess, _))| (scope.is_revocable, !scope.is_critical, *excess));
    let mut all = worst.map(|(_, (_, all))| all).unwrap_or_default();
    if all.iter().any(|run| !run.is_tolerated(resource)) {
        all.retain(|run| !run.is_tolerated(resource));
    }
    all.sort_by_key(|run| (run.priority, Reverse(run.excess(resource))));
    all
}

/// Returns the runs on revocable CPUs, the lowest priority first, if the other runs use nine tenths
/// of what they have requested.
pub(super) fn starved_revocable(
    runs: &[RunPressureUsage],
) -> impl Iterator<Item = &RunPressureUsage> {
    let (mut revocable, regular): (Vec<_>, Vec<_>) =
        runs.iter().partition(|run| run.scope.is_revocable);
    let used: u64 = regular.iter().map(|run| run.cpu.used).sum();
    let requested: u64 = regular.iter().map(|run| run.cpu.requested).sum();
    revocable.retain(|run| requested > 0 && used * 10 >= requested * 9 && !run.is_executor);
    revocable.sort_by_key(|run| run.priority);
    revocable.into_iter()
}
