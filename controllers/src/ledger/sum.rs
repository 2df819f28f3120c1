//! `ClusterTotal`: the sum of scalar resources over many agents, updated incrementally.

use stoa_manifests::resources::{Milli, REVOCABLE_CPUS, Resources, ScalarMap};

/// The sum of scalar resources over many agents.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterTotal {
    /// The exact sum per resource. It uses a wider type than `Milli`, because a large cluster's
    /// total in bytes would saturate `Milli` and make later subtractions wrong.
    exact: ScalarMap<i128>,
    saturated: Resources,
}

impl ClusterTotal {
    /// Returns the sum, with each scalar saturated at its maximum.
    pub(super) fn saturated(&self) -> &Resources {
        &self.saturated
    }

    /// Replaces one agent's contribution `old` with `new`.
    pub(super) fn replace(&mut self, old: &Resources, new: &Resources) {
        for (name, before) in old.scalars() {
            self.adjust(
                name,
                i128::from(new.get(name).get()) - i128::from(before.get()),
            );
        }
        let added = new.scalars().filter(|(name, _)| old.get(name).is_zero());
        for (name, amount) in added {
            self.adjust(name, i128::from(amount.get()));
        }
    }

    fn adjust(&mut self, name: &str, by: i128) {
        if by == 0 || name == REVOCABLE_CPUS {
            return;
        }
        let sum = self.exact.get(name) + by;
        self.exact.set(name, sum);
        let saturated = i64::try_from(sum).ok().and_then(Milli::new);
        self.saturated.set(name, saturated.unwrap_or(Milli::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtraction_is_exact_after_saturation() {
        let half = Resources::new([("mem", Milli::new(i64::MAX / 2 + 9).unwrap())]);
        let none = Resources::default();
        let mut sum = ClusterTotal::default();
        for _ in 0..4 {
            sum.replace(&none, &half);
        }
        assert_eq!(sum.saturated().get("mem"), Milli::MAX);
        for _ in 0..3 {
            sum.replace(&half, &none);
        }
        assert_eq!(*sum.saturated(), half);
        sum.replace(&half, &none);
        assert!(sum.saturated().is_zero() && sum.exact.is_empty());
    }
}
