//! The syntax of `--seeds` and `STOA_SEEDS`.

use std::ops::Range;

/// Parses `FROM..TO`, which excludes `TO`. Returns `None` for other text and for an empty range.
#[must_use]
pub fn parse_seeds(text: &str) -> Option<Range<u64>> {
    let (from, to) = text.split_once("..")?;
    let seeds = from.parse().ok()?..to.parse().ok()?;
    (!seeds.is_empty()).then_some(seeds)
}
