//! What a gang needs besides capacity.

use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::PodGang;

use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;
use crate::placement::{GangTopology, TopologyDomain};
use crate::queue::{SchedulingUnit, TaskClass};

/// Describes a class that has tasks, but no scheduling unit.
pub(super) fn describe_incomplete(cache: &ObjectCache, class: &TaskClass) -> String {
    let mut event = "be created";
    if let TaskClass::Gang(gang) = class {
        if let Some(text) = describe_pod_group(cache, gang) {
            return text;
        }
        if cache
            .groups
            .get(gang)
            .is_some_and(|group| group.has_started())
        {
            event = "stop, so that all start again together";
        }
    }
    format!("waiting for the other tasks of its group to {event}")
}

fn describe_pod_group(cache: &ObjectCache, gang: &ObjectKey) -> Option<String> {
    let pending: Vec<_> = cache
        .members_of(gang)
        .filter(|member| member.is_pending())
        .collect();
    let first = pending.first()?;
    let name = first.pod_group()?;
    let size = first.gang_size()?;
    let max = PodGang::SIZE_MAX as usize;
    Some(match cache.missing_in_gang(first) {
        None => format!("its PodGroup {name} does not exist"),
        Some(missing) if missing > max => format!(
            "its PodGroup {name} has minMember {size}, and at most {max} Pods start together"
        ),
        Some(missing) if missing <= pending.len() => {
            format!("the Pods of its PodGroup {name} start together only if they are in one pool")
        }
        Some(missing) => format!(
            "its PodGroup {name} has {} of the {size} Pods that minMember requires",
            size - missing + pending.len()
        ),
    })
}

/// Returns ` of one KEY` if the gang requires one domain, and otherwise nothing.
pub(super) fn describe_domain(unit: &SchedulingUnit) -> String {
    let members = unit.members(&unit.total()).unwrap_or_default();
    match GangTopology::of(&members)
        .unwrap_or_default()
        .required_keys()
    {
        [] => String::new(),
        keys => format!(" of one {}", keys.join(" and ")),
    }
}

/// Returns the domain to which the running members of its gang confine the unit, if any.
pub(super) fn confinement(cache: &ObjectCache, unit: &SchedulingUnit) -> Option<TopologyDomain> {
    TopologyDomain::of_gang(cache, unit.tasks.first()?)
}

/// Names that domain in the summary.
pub(super) fn add_confinement(domain: Option<TopologyDomain>, explanation: &mut Explanation) {
    if let Some(domain) = domain {
        let text = format!("; it is confined to {domain}, where the rest of its group runs");
        explanation.summary.push_str(&text);
    }
}
