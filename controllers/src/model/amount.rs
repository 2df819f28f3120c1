//! Saturating addition of resources. A cluster total may exceed the largest amount that one object
//! may specify.

use manifests::resources::Resources;

/// Returns the sum of the scalars. Ports are dropped, since they cannot be summed across agents.
pub(crate) fn sum_scalars<'a>(parts: impl IntoIterator<Item = &'a Resources>) -> Resources {
    parts.into_iter().fold(Resources::default(), |sum, part| {
        sum.saturating_add(&part.without_ports())
    })
}
