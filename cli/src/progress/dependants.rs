//! Decides which of the followed dependants that can no longer start are failures.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::dependency::WorkRef;
use stoa_why::UnmetDependency;

use super::FailedWorkload;

/// A task, group or Job with a dependency that can no longer be met.
#[derive(Clone, Debug)]
pub(super) struct BlockedDependant {
    pub(super) namespace: String,
    pub(super) own: WorkRef,
    /// Its name in a message.
    pub(super) subject: String,
    pub(super) dependency: UnmetDependency,
}

/// Returns one dependant for each cause: the others have the same dependency, or follow one of them.
pub(super) fn first_of_chains(blocked: &[BlockedDependant]) -> Vec<&BlockedDependant> {
    let names = BTreeSet::from_iter(blocked.iter().map(|one| (&one.namespace, &one.own)));
    let mut causes = BTreeSet::new();
    let first = blocked.iter().filter(|one| {
        let parent = (&one.namespace, &one.dependency.parent);
        !names.contains(&parent) && causes.insert((parent, one.dependency.is_unneeded()))
    });
    first.collect()
}

/// Returns the failures among them. The handler of a failure that did not happen is none, and neither
/// is what comes after that handler.
pub(super) fn failures(blocked: &[BlockedDependant]) -> Vec<FailedWorkload> {
    let by_name = blocked.iter().map(|one| ((&one.namespace, &one.own), one));
    let by_name: BTreeMap<_, _> = by_name.collect();
    let failed = blocked.iter().filter(|one| {
        let chain = std::iter::successors(Some(*one), |child| {
            let parent = (&child.namespace, &child.dependency.parent);
            by_name.get(&parent).copied()
        });
        // Statuses of different times may form a cycle.
        let mut chain = chain.take(blocked.len());
        !chain.any(|it| it.dependency.is_unneeded())
    });
    let failed = failed.map(|one| FailedWorkload {
        subject: one.subject.clone(),
        reason: format!("it {}", one.dependency),
        log: None,
    });
    failed.collect()
}
