//! Decides which index a pilot starts next, and which of its ranges it has closed.

use std::collections::VecDeque;

use stoa_manifests::kinds::PilotSpec;
use stoa_manifests::workload::IndexSet;

use super::IndexRunId;

/// A pilot's position in its ranges. It only moves forward, so no index starts twice, however the
/// ranges shrink and however often a version of them arrives.
#[derive(Debug, Default)]
pub(crate) struct PilotCursor {
    /// The ranges that have an index left to start, in order.
    open: VecDeque<OpenRange>,
    /// The serial number of the range of the last index that has started, and that index.
    last_started: Option<(u32, i32)>,
    closed_serial: u32,
    last_serial: u32,
    cancelled: IndexSet,
    is_ending: bool,
}

#[derive(Debug)]
struct OpenRange {
    serial: u32,
    run: u32,
    indexes: VecDeque<i32>,
}

impl PilotCursor {
    /// Takes the newest version of what the pilot is to run.
    pub(crate) fn update(&mut self, spec: &PilotSpec) {
        self.last_serial = self.last_serial.max(spec.last_serial);
        self.cancelled = IndexSet::parse(Some(&spec.cancelled), i32::MAX);
        self.is_ending = spec.is_ending;

        self.open.clear();
        let closed_serial = self.closed_serial.max(spec.withdrawn_serial);
        for range in &spec.ranges {
            if range.serial <= closed_serial {
                continue;
            }
            let wanted = IndexSet::parse(Some(&range.indexes), i32::MAX).without(&self.cancelled);
            let is_ahead = |index: &i32| Some((range.serial, *index)) > self.last_started;
            let indexes: VecDeque<i32> = wanted.iter().filter(is_ahead).collect();
            if !indexes.is_empty() {
                self.open.push_back(OpenRange {
                    serial: range.serial,
                    run: range.run,
                    indexes,
                });
            }
        }
        self.close_exhausted_ranges();
    }

    /// Moves to the next run, which the caller must start.
    pub(crate) fn advance(&mut self) -> Option<IndexRunId> {
        let range = self.open.front_mut()?;
        let id = IndexRunId {
            index: range.indexes.pop_front()?,
            run: range.run,
        };
        self.last_started = Some((range.serial, id.index));

        if range.indexes.is_empty() {
            self.open.pop_front();
            self.close_exhausted_ranges();
        }
        Some(id)
    }

    fn close_exhausted_ranges(&mut self) {
        let first_open = self.open.front();
        let exhausted = first_open.map_or(self.last_serial, |range| range.serial - 1);
        self.closed_serial = self.closed_serial.max(exhausted);
    }

    /// Returns the serial number up to which no further index starts.
    pub(crate) const fn closed_serial(&self) -> u32 {
        self.closed_serial
    }

    /// Whether an index is left to start.
    pub(crate) fn has_next(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether no index is left to start, and none will come.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_ending && !self.has_next()
    }

    /// Whether a run of this index must stop.
    pub(crate) fn is_cancelled(&self, index: i32) -> bool {
        self.cancelled.contains(index)
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::PilotRange;

    use super::*;

    fn spec(ranges: &[(u32, &str)]) -> PilotSpec {
        let range = |&(serial, indexes): &(u32, &str)| PilotRange {
            serial,
            indexes: indexes.to_owned(),
            run: 0,
        };
        PilotSpec {
            ranges: ranges.iter().map(range).collect(),
            last_serial: ranges.last().map_or(0, |range| range.0),
            ..PilotSpec::default()
        }
    }

    /// Returns the next index, and the closed serial number at its start.
    fn start(cursor: &mut PilotCursor) -> Option<(i32, u32)> {
        let id = cursor.advance()?;
        Some((id.index, cursor.closed_serial()))
    }

    #[test]
    fn a_range_closes_when_its_last_index_starts() {
        let mut cursor = PilotCursor::default();
        cursor.update(&spec(&[(1, "7,9"), (2, "0")]));
        assert_eq!(start(&mut cursor), Some((7, 0)));
        assert_eq!(start(&mut cursor), Some((9, 1)));
        assert_eq!(start(&mut cursor), Some((0, 2)));
        assert_eq!(start(&mut cursor), None);
        assert!(!cursor.is_finished());

        cursor.update(&PilotSpec {
            is_ending: true,
            ..spec(&[(2, "0")])
        });
        assert!(cursor.is_finished());
    }

    #[test]
    fn repeated_and_shrunk_ranges_start_nothing_twice() {
        let mut cursor = PilotCursor::default();
        cursor.update(&spec(&[(1, "1-5")]));
        assert_eq!(start(&mut cursor), Some((1, 0)));
        cursor.update(&spec(&[(1, "1-5")]));
        assert_eq!(start(&mut cursor), Some((2, 0)));
        cursor.update(&spec(&[(1, "2"), (3, "1")]));
        assert_eq!(cursor.closed_serial(), 2);
        assert_eq!(start(&mut cursor), Some((1, 3)));
        cursor.update(&spec(&[(1, "1-5"), (3, "1")]));
        assert_eq!(start(&mut cursor), None);
    }

    #[test]
    fn withdrawn_and_cancelled_indexes_do_not_start() {
        let mut cursor = PilotCursor::default();
        let both = spec(&[(1, "1-5"), (2, "6-8")]);
        cursor.update(&both);
        assert_eq!(start(&mut cursor), Some((1, 0)));
        cursor.update(&PilotSpec {
            withdrawn_serial: 1,
            cancelled: "6,8".to_owned(),
            ..both.clone()
        });
        assert!(cursor.is_cancelled(6) && !cursor.is_cancelled(1));
        assert_eq!(cursor.closed_serial(), 1);
        assert_eq!(start(&mut cursor), Some((7, 2)));

        cursor.update(&PilotSpec {
            withdrawn_serial: 9,
            ..both
        });
        assert_eq!(cursor.closed_serial(), 2);
    }
}
