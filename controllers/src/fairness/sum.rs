//! `ExactSum`: per-resource totals that can be added and subtracted without loss. `Resources`
//! saturates at the largest amount that an object may specify, so a subtraction after saturation
//! would be wrong.

use manifests::resources::{Milli, Resources, position};

use crate::model::ObjectName;

/// Amounts in thousandths, sorted by resource name. No entry is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ExactSum(Vec<(ObjectName, u128)>);

impl ExactSum {
    /// Takes the scalars of `resources`. Ports are dropped, since they cannot be summed across
    /// agents.
    pub(super) fn from_resources(resources: &Resources) -> Self {
        let scalars = resources.scalars();
        Self(
            scalars
                .map(|(name, n)| (name.into(), n.as_u128()))
                .collect(),
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, resource: &str) -> u128 {
        let entry = self.find(resource).ok().and_then(|at| self.0.get(at));
        entry.map_or(0, |(_, amount)| *amount)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ObjectName, u128)> {
        self.0.iter().map(|(resource, amount)| (resource, *amount))
    }

    /// Adds `other`.
    pub(super) fn add_sum(&mut self, other: &Self) {
        if self.is_empty() {
            self.0.clone_from(&other.0);
            return;
        }
        for (resource, more) in other.iter() {
            self.set(resource, self.get(resource).saturating_add(more));
        }
    }

    /// Subtracts `other`, saturating at zero.
    pub(super) fn sub_sum(&mut self, other: &Self) {
        for (resource, less) in other.iter() {
            self.set(resource, self.get(resource).saturating_sub(less));
        }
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
        let mut left = self.clone();
        left.sub_sum(other);
        left
    }

    /// Returns the per-resource maximum.
    pub(super) fn max(mut self, other: &Self) -> Self {
        for (resource, amount) in other.iter() {
            self.set(resource, self.get(resource).max(amount));
        }
        self
    }

    /// Converts to `Resources`, saturating each amount.
    pub(super) fn to_resources(&self) -> Resources {
        let scalars = self.iter();
        Resources::new(scalars.map(|(name, amount)| (&**name, to_milli(amount))))
    }

    /// Sets the amount of one resource.
    pub(super) fn set(&mut self, resource: &ObjectName, amount: u128) {
        match (self.find(resource), amount) {
            (Ok(at), 0) => _ = self.0.remove(at),
            (Ok(at), _) => {
                if let Some((_, known)) = self.0.get_mut(at) {
                    *known = amount;
                }
            }
            (Err(_), 0) => {}
            (Err(at), _) => self.0.insert(at, (resource.clone(), amount)),
        }
    }

    fn find(&self, resource: &str) -> Result<usize, usize> {
        position(&self.0, resource)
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
