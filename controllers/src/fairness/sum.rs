//! `ExactSum`: per-resource totals that can be added and subtracted without loss. `Resources`
//! saturates at the largest amount that an object may specify, so a subtraction after saturation
//! would be wrong.

use stoa_manifests::resources::{Milli, Resources, ScalarMap};

use crate::model::ObjectName;

/// Amounts in thousandths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ExactSum(ScalarMap<u128>);

impl ExactSum {
    /// Takes the scalars of `resources`. Ports are dropped, since they cannot be summed across
    /// agents.
    pub(super) fn from_resources(resources: &Resources) -> Self {
        Self(ScalarMap::default().zip_with(resources.scalar_map(), |_, amount| amount.as_u128()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, resource: &str) -> u128 {
        self.0.get(resource)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ObjectName, u128)> {
        self.0.iter()
    }

    /// Adds `other`.
    pub(super) fn add_sum(&mut self, other: &Self) {
        self.0 = self.0.zip_with(&other.0, u128::saturating_add);
    }

    /// Subtracts `other`, saturating at zero.
    pub(super) fn sub_sum(&mut self, other: &Self) {
        *self = self.saturating_sub(other);
    }

    /// Adds `by` if `is_add`, otherwise subtracts it.
    pub(super) fn add_or_sub(&mut self, by: &Self, is_add: bool) {
        if is_add {
            self.add_sum(by);
        } else {
            self.sub_sum(by);
        }
    }

    /// Returns `self - other`, saturating at zero.
    pub(super) fn saturating_sub(&self, other: &Self) -> Self {
        Self(self.0.zip_with(&other.0, u128::saturating_sub))
    }

    /// Returns the per-resource maximum.
    pub(super) fn max(&self, other: &Self) -> Self {
        Self(self.0.zip_with(&other.0, u128::max))
    }

    /// Converts to `Resources`, saturating each amount.
    pub(super) fn to_resources(&self) -> Resources {
        let scalars = self.iter();
        Resources::new(scalars.map(|(name, amount)| (&**name, to_milli(amount))))
    }

    /// Sets the amount of one resource.
    pub(super) fn set(&mut self, resource: &str, amount: u128) {
        self.0.set(resource, amount);
    }
}

/// Converts thousandths to `Milli`, saturating at the maximum.
pub(super) fn to_milli(amount: u128) -> Milli {
    let amount = i64::try_from(amount).ok();
    amount.and_then(Milli::new).unwrap_or(Milli::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtraction_undoes_addition_exactly() {
        let max = ExactSum::from_resources(&Resources::new([("cpus", Milli::MAX)]));
        let two =
            ExactSum::from_resources(&Resources::new([("a", to_milli(2)), ("cpus", to_milli(5))]));
        let mut sum = ExactSum::default();
        sum.add_sum(&max);
        sum.add_sum(&two);
        sum.add_sum(&max);
        assert_eq!(sum.to_resources().get("cpus"), Milli::MAX);
        sum.sub_sum(&max);
        sum.sub_sum(&max);
        assert_eq!(sum, two);
        assert_eq!(two.clone().max(&max).get("cpus"), Milli::MAX.as_u128());
        sum.sub_sum(&two);
        assert!(sum.is_empty());
    }
}
