//! `Period`: the time during which a reservation holds its resources.

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use crate::time::UnixMillis;

/// A period. It includes its start, but not its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    pub start: UnixMillis,
    pub end: UnixMillis,
}

impl Period {
    /// All time.
    pub(crate) const ALWAYS: Self = Self {
        start: UnixMillis::EPOCH,
        end: UnixMillis::NEVER,
    };

    /// Returns the period of one millisecond.
    pub(crate) const fn instant(at: UnixMillis) -> Self {
        Self {
            start: at,
            end: at.saturating_add(Span::from_ms(1)),
        }
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.start < other.end && other.start < self.end
    }

    /// Returns a period of the same length with another start.
    pub(crate) const fn starting_at(self, start: UnixMillis) -> Self {
        let end = match self.end {
            UnixMillis::NEVER => UnixMillis::NEVER,
            end => start.saturating_add(end.saturating_since(self.start)),
        };
        Self { start, end }
    }

    /// Returns the most of each resource that the amounts add up to at any time in this period.
    pub(crate) fn peak<'a>(
        self,
        amounts: impl IntoIterator<Item = (Self, &'a Resources)>,
    ) -> Resources {
        let within = amounts
            .into_iter()
            .filter(|(period, _)| period.overlaps(self));
        let mut changes: Vec<(UnixMillis, bool, &Resources)> = within
            .flat_map(|(period, amount)| {
                [(period.start, true, amount), (period.end, false, amount)]
            })
            .collect();
        // What ends at a time is gone before anything starts then.
        changes.sort_by_key(|(at, is_start, _)| (*at, *is_start));
        let mut peak = Resources::default();
        let mut sum = Resources::default();
        for (_, is_start, amount) in changes {
            sum = if is_start {
                sum.saturating_add(amount)
            } else {
                sum.saturating_sub(amount)
            };
            peak = Resources::max(&peak, &sum);
        }
        peak
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::resources::{CPUS, Milli};

    use super::*;

    #[test]
    fn only_what_is_held_at_the_same_time_adds_up() {
        let period = |start, end| Period { start, end };
        let cpus = |count| Resources::new([(CPUS, Milli::from_units(count).unwrap())]);
        let held = [(0, 10, 1), (10, 20, 2), (15, 30, 4)];
        let held = held.map(|(start, end, count)| {
            (
                period(UnixMillis::from_ms(start), UnixMillis::from_ms(end)),
                cpus(count),
            )
        });
        for (start, end, expected) in [(0, 10, 1), (5, 15, 2), (0, 99, 6), (20, 99, 4), (30, 99, 0)]
        {
            let amounts = held.iter().map(|(period, amount)| (*period, amount));
            assert_eq!(
                period(UnixMillis::from_ms(start), UnixMillis::from_ms(end)).peak(amounts),
                cpus(expected),
                "{start}"
            );
        }
    }
}
