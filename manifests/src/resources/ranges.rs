//! `Ranges`: a set of ports as sorted, disjoint, inclusive ranges.

use std::fmt;
use std::str::FromStr;

/// A set of ports as sorted, disjoint, non-adjacent, inclusive ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ranges(Vec<(u16, u16)>);

/// The error for an invalid port list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a list of ports: {reason}; write for example \"31000-31005,32000\"")]
pub struct RangeError {
    text: String,
    reason: &'static str,
}

impl Ranges {
    /// Creates a set from inclusive ranges, which may overlap and be in any order.
    #[must_use]
    pub fn new(ranges: impl IntoIterator<Item = (u16, u16)>) -> Self {
        let mut sorted: Vec<_> = ranges
            .into_iter()
            .filter(|(first, last)| first <= last)
            .collect();
        sorted.sort_unstable();
        sorted.dedup_by(|next, before| {
            let is_adjacent = next.0 <= before.1.saturating_add(1);
            if is_adjacent {
                before.1 = before.1.max(next.1);
            }
            is_adjacent
        });
        Self(sorted)
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of ports.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.0
            .iter()
            .map(|(first, last)| u32::from(*last) - u32::from(*first) + 1)
            .sum()
    }

    /// Returns the ranges in ascending order.
    #[must_use]
    pub fn as_slice(&self) -> &[(u16, u16)] {
        &self.0
    }

    /// Iterates over all ports in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.iter().flat_map(|(first, last)| *first..=*last)
    }

    /// Returns the lowest `count` ports, or all if there are fewer.
    #[must_use]
    pub fn lowest(&self, count: u32) -> Self {
        let mut left = count;
        let mut some = Vec::new();
        for (first, last) in self.0.iter().copied() {
            let Some(further) = left.checked_sub(1) else {
                break;
            };
            let end = u16::try_from(u32::from(first) + further).map_or(last, |end| end.min(last));
            left -= u32::from(end - first) + 1;
            some.push((first, end));
        }
        Self(some)
    }

    /// Returns the ports that are in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        match (self.as_slice(), other.as_slice()) {
            (only, []) | ([], only) => Self(only.to_vec()),
            (own, others) => Self::new(own.iter().chain(others).copied()),
        }
    }

    /// Returns the ports that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        if self.is_empty() || other.is_empty() {
            return Self::default();
        }
        let overlap = |a: &(u16, u16), b: &(u16, u16)| (a.0.max(b.0), a.1.min(b.1));
        Self::new(
            self.0
                .iter()
                .flat_map(|a| other.0.iter().map(move |b| overlap(a, b))),
        )
    }

    /// Returns the ports that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        if self == other {
            return Self::default();
        }
        let mut left = self.0.clone();
        for (first, last) in &other.0 {
            left = left
                .into_iter()
                .flat_map(|range| subtract_range(range, (*first, *last)))
                .collect();
        }
        Self(left)
    }

    /// Returns true if this set includes every port of `other`.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        let held = |b: &(u16, u16)| self.0.iter().any(|a| a.0 <= b.0 && b.1 <= a.1);
        other.0.iter().all(held)
    }
}

/// Returns the parts of `range` below and above `hole`.
fn subtract_range(range: (u16, u16), hole: (u16, u16)) -> impl Iterator<Item = (u16, u16)> {
    let below = hole.0.checked_sub(1).map(|end| (range.0, range.1.min(end)));
    let above = hole
        .1
        .checked_add(1)
        .map(|start| (range.0.max(start), range.1));
    [below, above]
        .into_iter()
        .flatten()
        .filter(|(first, last)| first <= last)
}

impl FromStr for Ranges {
    type Err = RangeError;

    /// Parses `31000-31005,32000`, with optional brackets.
    fn from_str(text: &str) -> Result<Self, RangeError> {
        let wrong = |reason| RangeError {
            text: text.to_owned(),
            reason,
        };
        let trimmed = text.trim();
        let inner = match (trimmed.strip_prefix('['), trimmed.strip_suffix(']')) {
            (Some(open), Some(_)) => &open[..open.len() - 1],
            (None, None) => trimmed,
            (Some(_), None) | (None, Some(_)) => return Err(wrong("a bracket is unmatched")),
        };
        if inner.trim().is_empty() {
            return Ok(Self::default());
        }
        inner
            .split(',')
            .map(parse_range)
            .collect::<Result<Vec<_>, _>>()
            .map(Self::new)
            .map_err(wrong)
    }
}

fn parse_range(text: &str) -> Result<(u16, u16), &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = parse_port(first)?;
    let last = parse_port(last)?;
    if first > last {
        return Err("a range must go from the lower port to the higher");
    }
    Ok((first, last))
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    let text = text.trim();
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        return Err("a port must be a number");
    }
    match text.parse() {
        Ok(0) | Err(_) => Err("a port must be between 1 and 65535"),
        Ok(port) => Ok(port),
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (first, last)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            if first == last {
                write!(f, "{comma}{first}")?;
            } else {
                write!(f, "{comma}{first}-{last}")?;
            }
        }
        Ok(())
    }
}
