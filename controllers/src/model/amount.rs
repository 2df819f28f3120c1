//! Saturating addition of resources. A cluster total may exceed the largest amount that one object
//! may specify.

use manifests::resources::{Milli, Resources};

/// Returns the sum: scalars saturate and ports are merged.
///
/// Only totals over many objects can saturate, and those are only used in comparisons.
pub fn saturating_add(a: &Resources, b: &Resources) -> Resources {
    if let Ok(sum) = a.checked_add(b) {
        return sum;
    }
    let mut sum = a.clone();
    for (name, amount) in b.scalars() {
        sum.set(
            name,
            sum.get(name).checked_add(amount).unwrap_or(Milli::MAX),
        );
    }
    sum.set_ports(a.ports().union(b.ports()));
    sum
}

/// Returns the sum of the scalars. Ports are dropped, since they cannot be summed across agents.
pub(crate) fn sum_scalars<'a>(parts: impl IntoIterator<Item = &'a Resources>) -> Resources {
    parts.into_iter().fold(Resources::default(), |sum, part| {
        saturating_add(&sum, &part.without_ports())
    })
}
