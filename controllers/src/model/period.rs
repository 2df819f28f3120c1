//! `Period`: the time during which a reservation holds its resources.

use manifests::resources::Resources;

/// A period in Unix milliseconds. It includes its start, but not its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    pub start_ms: u64,
    pub end_ms: u64,
}

impl Period {
    /// All time.
    pub(crate) const ALWAYS: Self = Self {
        start_ms: 0,
        end_ms: u64::MAX,
    };

    /// Returns the period of one millisecond.
    pub(crate) const fn instant(at_ms: u64) -> Self {
        Self {
            start_ms: at_ms,
            end_ms: at_ms.saturating_add(1),
        }
    }

    pub(crate) const fn overlaps(self, other: Self) -> bool {
        self.start_ms < other.end_ms && other.start_ms < self.end_ms
    }

    /// Returns a period of the same length with another start.
    pub(crate) const fn starting_at(self, start_ms: u64) -> Self {
        let end_ms = match self.end_ms {
            u64::MAX => u64::MAX,
            end_ms => start_ms.saturating_add(end_ms.saturating_sub(self.start_ms)),
        };
        Self { start_ms, end_ms }
    }

    /// Returns the most of each resource that the amounts add up to at any time in this period.
    pub(crate) fn peak<'a>(
        self,
        amounts: impl IntoIterator<Item = (Self, &'a Resources)>,
    ) -> Resources {
        let within = amounts
            .into_iter()
            .filter(|(period, _)| period.overlaps(self));
        let mut changes: Vec<(u64, bool, &Resources)> = within
            .flat_map(|(period, amount)| {
                [
                    (period.start_ms, true, amount),
                    (period.end_ms, false, amount),
                ]
            })
            .collect();
        // What ends at a time is gone before anything starts then.
        changes.sort_by_key(|(at_ms, is_start, _)| (*at_ms, *is_start));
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
    use manifests::resources::{CPUS, Milli};

    use super::*;

    #[test]
    fn only_what_is_held_at_the_same_time_adds_up() {
        let period = |start_ms, end_ms| Period { start_ms, end_ms };
        let cpus = |count| Resources::new([(CPUS, Milli::from_units(count).unwrap())]);
        let held = [(0, 10, 1), (10, 20, 2), (15, 30, 4)];
        let held = held.map(|(start, end, count)| (period(start, end), cpus(count)));
        for (start, end, expected) in [(0, 10, 1), (5, 15, 2), (0, 99, 6), (20, 99, 4), (30, 99, 0)]
        {
            let amounts = held.iter().map(|(period, amount)| (*period, amount));
            assert_eq!(period(start, end).peak(amounts), cpus(expected), "{start}");
        }
    }
}
