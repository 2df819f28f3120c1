//! `Sum`: amounts by resource that are added and taken back exactly, however many there are. `Resources` stop at the
//! largest amount that an object may name, and what was added beyond it could not be taken back.

use manifests::resources::{Milli, Resources, position};

use crate::model::Name;

/// Thousandths by resource, in the order of their names. No entry is zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum(Vec<(Name, u128)>);

impl Sum {
    /// The scalars. Ports of different agents are different things, which no sum keeps.
    pub(super) fn of(resources: &Resources) -> Self {
        let scalars = resources.scalars();
        Self(scalars.map(|(name, n)| (name.into(), n.wide())).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, resource: &str) -> u128 {
        let entry = self.find(resource).ok().and_then(|at| self.0.get(at));
        entry.map_or(0, |(_, amount)| *amount)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Name, u128)> {
        self.0.iter().map(|(resource, amount)| (resource, *amount))
    }

    /// More of everything in `other`.
    pub(super) fn grow(&mut self, other: &Self) {
        for (resource, more) in other.iter() {
            self.set(resource, self.get(resource).saturating_add(more));
        }
    }

    /// Less of everything in `other`; nothing where that is more.
    pub(super) fn shrink(&mut self, other: &Self) {
        for (resource, less) in other.iter() {
            self.set(resource, self.get(resource).saturating_sub(less));
        }
    }

    /// Grows, or shrinks.
    pub(super) fn shift(&mut self, by: &Self, grows: bool) {
        if grows {
            self.grow(by);
        } else {
            self.shrink(by);
        }
    }

    /// What is left without `other`.
    pub(super) fn less(&self, other: &Self) -> Self {
        let mut left = self.clone();
        left.shrink(other);
        left
    }

    /// Of each the larger amount.
    pub(super) fn max(mut self, other: &Self) -> Self {
        for (resource, amount) in other.iter() {
            self.set(resource, self.get(resource).max(amount));
        }
        self
    }

    /// Of each the smaller amount.
    pub(super) fn min(mut self, other: &Self) -> Self {
        self.0.retain_mut(|(resource, amount)| {
            *amount = other.get(resource).min(*amount);
            *amount > 0
        });
        self
    }

    /// As resources, each stopping at its largest.
    pub(super) fn resources(&self) -> Resources {
        let scalars = self.iter();
        Resources::new(scalars.map(|(name, amount)| (&**name, milli(amount))))
    }

    fn set(&mut self, resource: &Name, amount: u128) {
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

/// So many thousandths, or the most that can be told.
pub(super) fn milli(amount: u128) -> Milli {
    let amount = i64::try_from(amount).ok();
    amount.and_then(Milli::new).unwrap_or(Milli::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_added_can_be_taken_back() {
        let most = Sum::of(&Resources::new([("cpus", Milli::MAX)]));
        let two = Sum::of(&Resources::new([("a", milli(2)), ("cpus", milli(5))]));
        let mut sum = Sum::default();
        sum.grow(&most);
        sum.grow(&two);
        sum.grow(&most);
        assert_eq!(sum.resources().get("cpus"), Milli::MAX);
        sum.shrink(&most);
        sum.shrink(&most);
        assert_eq!(sum, two);
        assert_eq!(
            two.clone().min(&most),
            Sum::of(&Resources::new([("cpus", milli(5))]))
        );
        assert_eq!(two.clone().max(&most).get("cpus"), Milli::MAX.wide());
        sum.shrink(&two);
        assert!(sum.is_empty());
    }
}
