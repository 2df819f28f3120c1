//! `ScenarioRng`: the random numbers of generated scenarios.

/// A `SplitMix64` generator: small, and identical on every platform.
#[derive(Debug)]
pub(crate) struct ScenarioRng(pub(crate) u64);

impl ScenarioRng {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }

    /// Picks one of several words separated by `|`.
    pub(crate) fn pick<'a>(&mut self, words: &'a str) -> &'a str {
        let count = words.split('|').count();
        let chosen = self.below(u64::try_from(count).unwrap_or(1));
        let mut words = words.split('|');
        words
            .nth(usize::try_from(chosen).unwrap_or(0))
            .unwrap_or("")
    }

    /// Returns a number from `min` to `max`, both included.
    pub(crate) fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max.saturating_sub(min) + 1)
    }

    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Picks an item of a list that is not empty.
    pub(crate) fn one_of<T: Clone>(&mut self, items: &[T]) -> T {
        items[usize::try_from(self.below(items.len() as u64)).unwrap_or_default()].clone()
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        items.sort_by_cached_key(|_| self.below(u64::MAX));
    }
}
