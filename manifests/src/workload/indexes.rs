//! Sets of a Job's completion indexes, such as `1,3-5,7`.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The annotation with the indexes that an Indexed Job runs, if not all below `spec.completions`.
pub const INDEXES_ANNOTATION: &str = "stoa.dev/indexes";

/// Returns how many Pods of a Job with this metadata and `spec.completions` must succeed.
#[must_use]
pub fn required_completions(job: &ObjectMeta, completions: Option<i32>) -> Option<i32> {
    completions.map(|all| all - IndexSet::skipped_by(job, all).count())
}

/// Indexes as sorted ranges that neither overlap nor touch. The end of a range is exclusive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexSet(Vec<(i32, i32)>);

impl IndexSet {
    /// Parses a set, leaving out what is invalid or not below `completions`.
    #[must_use]
    pub fn parse(text: Option<&str>, completions: i32) -> Self {
        let ranges = text.unwrap_or_default().split(',').filter_map(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let end = last.parse::<i32>().ok()?.saturating_add(1);
            Some((first.parse().ok()?, end.min(completions)))
        });
        Self::from_ranges(ranges.collect())
    }

    /// Returns the indexes that a Job with this metadata runs.
    #[must_use]
    pub fn run_by(job: &ObjectMeta, completions: i32) -> Self {
        let annotations = job.annotations.as_ref();
        match annotations.and_then(|all| all.get(INDEXES_ANNOTATION)) {
            Some(text) => Self::parse(Some(text), completions),
            None => Self::from_ranges(vec![(0, completions)]),
        }
    }

    /// Returns the indexes that a Job with this metadata does not run.
    #[must_use]
    pub fn skipped_by(job: &ObjectMeta, completions: i32) -> Self {
        Self::from_ranges(Self::run_by(job, completions).gaps(completions).collect())
    }

    fn from_ranges(mut ranges: Vec<(i32, i32)>) -> Self {
        ranges.retain(|(start, end)| start < end);
        // The stable sort merges sorted runs in linear time.
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1;
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        Self(ranges)
    }

    /// Adds indexes, which must be less than `i32::MAX`.
    #[must_use]
    pub fn with(&self, indexes: impl Iterator<Item = i32>) -> Self {
        let added = indexes.map(|index| (index, index + 1));
        Self::from_ranges(self.0.iter().copied().chain(added).collect())
    }

    /// Returns the indexes that either set has.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        Self::from_ranges([&self.0[..], &other.0[..]].concat())
    }

    /// Returns the indexes that any of the sets has.
    #[must_use]
    pub fn union_of<'a>(sets: impl IntoIterator<Item = &'a Self>) -> Self {
        let ranges = sets.into_iter().flat_map(|set| &set.0);
        Self::from_ranges(ranges.copied().collect())
    }

    /// Returns the indexes that `other` lacks. For a small set that is cheap, however large `other` is.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut kept = Vec::new();
        for &(mut start, end) in &self.0 {
            let first = other.0.partition_point(|removed| removed.1 <= start);
            let overlapping = other.0[first..].iter();
            for removed in overlapping.take_while(|removed| removed.0 < end) {
                kept.push((start, removed.0));
                start = removed.1;
            }
            kept.push((start, end));
        }
        Self::from_ranges(kept)
    }

    /// Returns the indexes that both sets have.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    /// Whether the set has no index.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of indexes.
    #[must_use]
    pub fn count(&self) -> i32 {
        self.0.iter().map(|(start, end)| end - start).sum()
    }

    /// Returns the number of indexes that both sets have.
    #[must_use]
    pub fn count_shared(&self, other: &Self) -> i32 {
        self.count() - (self.union(other).count() - other.count())
    }

    /// Returns the indexes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = i32> {
        self.0.iter().flat_map(|(start, end)| *start..*end)
    }

    /// Whether the set has the index.
    #[must_use]
    pub fn contains(&self, index: i32) -> bool {
        let at = self.0.partition_point(|(_, end)| *end <= index);
        self.0.get(at).is_some_and(|(start, _)| *start <= index)
    }

    /// Returns the indexes below `completions` that the set lacks, in order.
    pub fn missing(&self, completions: i32) -> impl Iterator<Item = i32> {
        self.gaps(completions).flat_map(|(start, end)| start..end)
    }

    /// Returns the set for a message. A long one is cut, and followed by its size.
    #[must_use]
    pub fn abbreviated(&self) -> String {
        const BYTES_MAX: usize = 200;
        let list = self.to_string();
        match list.get(..BYTES_MAX).and_then(|part| part.rsplit_once(',')) {
            Some((first, _)) => format!("{first},... ({} indexes)", self.count()),
            None => list,
        }
    }

    fn gaps(&self, completions: i32) -> impl Iterator<Item = (i32, i32)> {
        let starts = [0].into_iter().chain(self.0.iter().map(|range| range.1));
        let ends = self.0.iter().map(|range| range.0).chain([completions]);
        starts.zip(ends)
    }
}

impl fmt::Display for IndexSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.0.iter().map(|(start, end)| match end - start {
            1 => start.to_string(),
            2 => format!("{start},{}", end - 1),
            _ => format!("{start}-{}", end - 1),
        });
        f.write_str(&ranges.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_merged_and_cut_at_the_completions() {
        let set = IndexSet::parse(Some("7,1,3-4,x,9-2147483647"), 11);
        assert_eq!(set.to_string(), "1,3,4,7,9,10");
        assert_eq!(set.missing(12).collect::<Vec<_>>(), [0, 2, 5, 6, 8, 11]);
        let more = set.with([2, 8, 8].into_iter());
        assert_eq!((more.to_string(), more.count()), ("1-4,7-10".into(), 8));
        assert!(more.contains(4) && !more.contains(5));
        assert_eq!(more.count_shared(&IndexSet::parse(Some("4-7"), 11)), 2);
    }

    #[test]
    fn differences_and_intersections_agree_with_bit_masks() {
        let set = |mask: u8| {
            let indexes = (0..6).filter(|index| mask & (1 << index) != 0);
            IndexSet::default().with(indexes)
        };
        for left in 0..64 {
            for right in 0..64 {
                assert_eq!(set(left).without(&set(right)), set(left & !right));
                assert_eq!(set(left).intersection(&set(right)), set(left & right));
            }
        }
    }
}
