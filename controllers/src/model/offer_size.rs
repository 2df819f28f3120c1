//! The smallest offer that a framework takes.

use stoa_manifests::resources::{Milli, Resources};

use super::CachedFramework;

/// Mesos's minimum allocatable resources, `cpus:0.01|mem:32`. Resources may be offered if they
/// reach either minimum.
const CPUS_MIN_MILLI: i64 = 10;
const MEM_MIN_BYTES: i64 = 32 << 20;

/// Whether `amount` is large enough to offer to a framework with these alternative minimums.
pub(crate) fn is_offerable(amount: &Resources, minimums: &[Resources]) -> bool {
    if minimums.iter().all(Resources::is_zero) {
        amount.get("cpus").get() >= CPUS_MIN_MILLI
            || amount.get("mem").get() >= MEM_MIN_BYTES.saturating_mul(1_000)
    } else {
        minimums.iter().any(|minimum| amount.contains(minimum))
    }
}

/// Returns the smallest offer to the framework that contains `size`.
#[must_use]
pub(crate) fn offerable_size(
    framework: &CachedFramework,
    pool: &str,
    size: &Resources,
) -> Resources {
    let minimums = framework.demand.requirements.minimums(pool);
    if is_offerable(size, minimums) {
        return size.clone();
    }
    let least = || Resources::new([("cpus", Milli::new(CPUS_MIN_MILLI).unwrap_or_default())]);
    let minimum = minimums.iter().find(|minimum| !minimum.is_zero());
    Resources::max(size, &minimum.map_or_else(least, Resources::without_ports))
}
