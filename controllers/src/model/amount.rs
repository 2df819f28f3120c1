//! Amounts of resources. Addition saturates, because a cluster total may exceed the largest amount
//! that one object may specify.

use stoa_manifests::resources::{CPUS, MEM, Milli, ResourceList, Resources};

/// Returns the sum of the scalars. Ports are dropped, since they cannot be summed across agents.
pub(crate) fn sum_scalars<'a>(parts: impl IntoIterator<Item = &'a Resources>) -> Resources {
    parts.into_iter().fold(Resources::default(), |sum, part| {
        sum.saturating_add(&part.without_ports())
    })
}

/// Returns these CPUs, and the same fraction of the memory of `whole` in whole mebibytes.
#[must_use]
pub(crate) fn with_cpus(whole: &Resources, cpus: Milli) -> Resources {
    const MEBIBYTE: u128 = 1_000 << 20;
    let mem = (whole.get(MEM).as_u128() * cpus.as_u128()).checked_div(whole.get(CPUS).as_u128());
    let mem = mem.and_then(|mem| Milli::new(i64::try_from(mem / MEBIBYTE * MEBIBYTE).ok()?));
    Resources::new([(CPUS, cpus), (MEM, mem.unwrap_or_default())])
}

pub(super) fn exact_resources(list: &ResourceList) -> Resources {
    list.exact().unwrap_or_default()
}
