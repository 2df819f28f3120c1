//! Explains a task that waits for its external scheduler, and not for capacity.

use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::Scheduler;

use crate::model::CachedFramework;
use crate::object_cache::ObjectCache;
use crate::queue::{ClassDemand, SchedulingUnit};

/// The explanation has no refusals, because no agent refuses the task.
pub(super) fn explain_scheduler(
    framework: &CachedFramework,
    demand: ClassDemand,
) -> Option<Explanation> {
    if framework.scheduler != Scheduler::External {
        return None;
    }
    let (state, remedy) = if framework.has_ended() {
        ("has ended", "the Framework to be created again")
    } else if framework.has_no_scheduler() || !framework.can_receive_offers() {
        ("has no running scheduler", "a scheduler to start")
    } else if framework.unsuppressed_pools().next().is_none() {
        ("has suppressed offers", "its scheduler to revive offers")
    } else if matches!(demand, ClassDemand::Choosable(_)) {
        (
            "can choose free capacity that fits it, and has not launched it",
            "its scheduler to choose an agent",
        )
    } else if demand == ClassDemand::Offered {
        (
            "was offered capacity that fits it, and has not launched it",
            "its scheduler to accept an offer",
        )
    } else if matches!(demand, ClassDemand::Declined { .. }) {
        (
            "has left an offer unused that fits it",
            "a later offer, or its scheduler to revive offers",
        )
    } else {
        return None;
    };
    let name = &framework.key.name;
    let remedy = format!("{remedy}; see `stoa why framework/{name}`");
    Some(Explanation {
        summary: format!("framework {name} {state}"),
        waits_for: Some(remedy),
        ..Explanation::default()
    })
}

/// Explains a unit whose chosen agent does not exist.
pub(super) fn explain_choice(cache: &ObjectCache, unit: &SchedulingUnit) -> Option<Explanation> {
    let choices = unit.tasks.iter().filter_map(|task| task.choice.as_ref());
    let mut agents = choices.map(|choice| &choice.agent);
    let missing = agents.find(|agent| cache.agents.get(*agent).is_none())?;
    Some(Explanation {
        summary: format!("its scheduler has chosen agent {missing}, which does not exist"),
        waits_for: Some("that agent to register, or another choice".to_owned()),
        ..Explanation::default()
    })
}
