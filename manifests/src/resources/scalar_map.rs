//! `ScalarMap`: a number for each resource name.

use smol_str::SmolStr;

use super::{CPUS, DISK, GPUS, MEM};

/// The resources that have a fixed index, sorted.
static STANDARD: [SmolStr; 4] = [
    SmolStr::new_inline(CPUS),
    SmolStr::new_inline(DISK),
    SmolStr::new_inline(GPUS),
    SmolStr::new_inline(MEM),
];

/// A number for each resource name. An absent name has zero, which is `T::default()`. Arithmetic on
/// the standard resources neither compares names nor allocates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ScalarMap<T> {
    standard: [T; 4],
    /// Sorted by name, and without zeros, so that equal maps compare equal.
    custom: Vec<(SmolStr, T)>,
}

#[inline]
fn standard_index(name: &str) -> Option<usize> {
    match name {
        CPUS => Some(0),
        DISK => Some(1),
        GPUS => Some(2),
        MEM => Some(3),
        _ => None,
    }
}

impl<T: Copy + Default + PartialEq> ScalarMap<T> {
    /// Returns the number of a resource.
    #[must_use]
    pub fn get(&self, name: &str) -> T {
        match standard_index(name) {
            Some(index) => self.standard[index],
            None => self.find(name).map_or(T::default(), |at| self.custom[at].1),
        }
    }

    /// Sets the number of a resource.
    pub fn set(&mut self, name: &str, value: T) {
        if let Some(index) = standard_index(name) {
            self.standard[index] = value;
            return;
        }
        match (self.find(name), value == T::default()) {
            (Ok(at), true) => _ = self.custom.remove(at),
            (Ok(at), false) => self.custom[at].1 = value,
            (Err(_), true) => {}
            (Err(at), false) => self.custom.insert(at, (name.into(), value)),
        }
    }

    /// Returns true if all numbers are zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.standard == [T::default(); 4] && self.custom.is_empty()
    }

    /// Returns the entries that are not zero, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&SmolStr, T)> {
        let mut index = 0;
        let mut custom = self.custom.as_slice();
        std::iter::from_fn(move || {
            while self.standard.get(index) == Some(&T::default()) {
                index += 1;
            }
            let standard = STANDARD.get(index);
            if let [(name, value), rest @ ..] = custom
                && standard.is_none_or(|standard| name < standard)
            {
                custom = rest;
                return Some((name, *value));
            }
            index += 1;
            Some((standard?, self.standard[index - 1]))
        })
    }

    /// Applies `combine` to the two numbers of each resource. For two zeros it must return zero.
    #[must_use]
    pub fn zip_with<U: Copy + Default + PartialEq>(
        &self,
        other: &ScalarMap<U>,
        mut combine: impl FnMut(T, U) -> T,
    ) -> Self {
        let standard =
            std::array::from_fn(|index| combine(self.standard[index], other.standard[index]));
        let mut combined = Self {
            standard,
            custom: Vec::new(),
        };
        for (name, value) in &self.custom {
            combined.set(name, combine(*value, other.get(name)));
        }
        for (name, value) in &other.custom {
            if self.find(name).is_err() {
                combined.set(name, combine(T::default(), *value));
            }
        }
        combined
    }

    /// Returns true if `holds` is true for the two numbers of each resource. For two zeros it must
    /// return true.
    pub fn all_with(&self, other: &Self, holds: impl Fn(T, T) -> bool) -> bool {
        let mut standard = self.standard.iter().zip(&other.standard);
        let mut custom = self.custom.iter().chain(&other.custom);
        standard.all(|(own, theirs)| holds(*own, *theirs))
            && custom.all(|(name, _)| holds(self.get(name), other.get(name)))
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        self.custom
            .binary_search_by(|(known, _)| known.as_str().cmp(name))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const NAMES: [&str; 8] = [
        "a",
        CPUS,
        "cpusx",
        DISK,
        "fpga",
        GPUS,
        MEM,
        "nvidia.com/gpu",
    ];

    proptest! {
        #[test]
        fn agrees_with_an_ordered_map(
            writes in prop::collection::vec((0..2_usize, 0..NAMES.len(), 0..3_u8), 0..24),
        ) {
            let mut maps = [ScalarMap::default(), ScalarMap::default()];
            let mut model = BTreeMap::<&str, [u8; 2]>::new();
            for (side, name, value) in writes {
                maps[side].set(NAMES[name], value);
                model.entry(NAMES[name]).or_default()[side] = value;
            }
            let expected = model.iter().map(|(name, [a, b])| (*name, a.abs_diff(*b)));
            let expected: Vec<_> = expected.filter(|(_, value)| *value > 0).collect();
            let combined = maps[0].zip_with(&maps[1], u8::abs_diff);
            let found = combined.iter().map(|(name, value)| (name.as_str(), value));
            prop_assert_eq!(&found.collect::<Vec<_>>(), &expected);
            prop_assert_eq!(combined.is_empty(), expected.is_empty());
            prop_assert_eq!(maps[0] == maps[1], expected.is_empty());
            let is_larger = model.values().all(|[a, b]| a >= b);
            prop_assert_eq!(maps[0].all_with(&maps[1], |a, b| a >= b), is_larger);
        }
    }
}
