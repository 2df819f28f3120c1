//! The bound on the sum of a framework's offers: its `demand.total`.

use stoa_manifests::resources::Resources;

use super::OfferIndex;
use crate::model::CachedFramework;

/// Returns the framework's remaining total demand, or `None` if it is unbounded.
pub(crate) fn remaining_demand(
    offers: &OfferIndex,
    framework: &CachedFramework,
) -> Option<Resources> {
    let total = framework.demand.requirements.total.as_ref()?;
    let outstanding = offers
        .for_framework(&framework.key)
        .filter(|entry| entry.may_be_accepted());
    let left = outstanding.fold(total.clone(), |left, entry| {
        left.saturating_sub(&entry.resources)
    });
    Some(left.without_ports())
}

/// Caps `amount` at what the framework's `demand.total` leaves beside its outstanding offers.
pub(crate) fn cap_to_total(
    offers: &OfferIndex,
    framework: &CachedFramework,
    amount: &Resources,
) -> Resources {
    let both = framework
        .demand
        .requirements
        .total
        .as_ref()
        .zip(remaining_demand(offers, framework));
    both.map_or_else(
        || amount.clone(),
        |(total, wanted)| cap_to_demand(total, &wanted, amount),
    )
}

/// Whether the framework's `demand.total` allows a further offer of this size.
#[must_use]
pub(crate) fn is_within_demand(
    offers: &OfferIndex,
    framework: &CachedFramework,
    size: &Resources,
) -> bool {
    cap_to_total(offers, framework, size) == *size
}

/// Caps `amount` at the remaining demand `wanted`. Resources that the demand does not list are not
/// capped. Returns nothing if the CPU or memory demand is exhausted, since one is unusable without
/// the other.
pub(crate) fn cap_to_demand(
    demand: &Resources,
    wanted: &Resources,
    amount: &Resources,
) -> Resources {
    let mut cap = amount.clone();
    for (name, _) in demand.scalars() {
        cap.set(name, wanted.get(name).min(amount.get(name)));
    }
    let is_used_up = |name| cap.get(name).is_zero() && !amount.get(name).is_zero();
    if is_used_up("cpus") || is_used_up("mem") {
        return Resources::default();
    }
    cap
}

#[cfg(test)]
mod tests {
    use stoa_manifests::resources::ResourceList;

    use super::*;

    #[test]
    fn demand_caps_only_the_resources_it_lists() {
        let resources = |text: &str| text.parse::<ResourceList>().unwrap().exact().unwrap();
        let free = resources("cpus=8;mem=4096;gpus=2");
        for (demand, wanted, expected) in [
            ("cpus=4", "cpus=2", "cpus=2;mem=4096;gpus=2"),
            ("cpus=4;gpus=1", "cpus=2", "cpus=2;mem=4096"),
            ("cpus=4;mem=8192", "mem=1024", ""),
            (
                "cpus=4;mem=8192",
                "cpus=4;mem=1024",
                "cpus=4;mem=1024;gpus=2",
            ),
        ] {
            let capped = cap_to_demand(&resources(demand), &resources(wanted), &free);
            assert_eq!(capped, resources(expected), "{wanted} of {demand}");
        }
    }
}
