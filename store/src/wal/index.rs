//! Which entries the log holds and where, and the rules for changing that. Writing and replaying a
//! record use the same functions.

use std::collections::VecDeque;

use super::{Position, WalLocation, WalState, WalVote};

/// Changes that a valid log never contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IllegalLogChange {
    #[error("entry {found} where entry {expected} must be")]
    Gap { expected: u64, found: u64 },
    #[error("an entry of term {found} after one of term {last}")]
    TermBack { last: u64, found: u64 },
    #[error("a truncation after {after:?}, where the log has {here:?}")]
    Truncate {
        after: Option<Position>,
        here: Option<Position>,
    },
    #[error("a purge up to {upto:?} after one up to {purged:?}")]
    PurgeBack {
        upto: Position,
        purged: Option<Position>,
    },
}

#[derive(Clone, Copy, Debug)]
struct WalIndexEntry {
    term: u64,
    location: WalLocation,
}

/// The present entries: from the one after the last purged entry to the last.
#[derive(Debug, Default)]
pub(crate) struct WalIndex {
    state: WalState,
    slots: VecDeque<WalIndexEntry>,
    /// Segments that are gone held entries up to this one. A later record must purge or truncate
    /// them.
    lost: Option<u64>,
}

impl WalIndex {
    /// The index at the first segment that is left. Earlier segments held the entries that `state`
    /// names.
    pub(crate) fn from_state(state: WalState) -> Self {
        Self {
            state,
            slots: VecDeque::new(),
            lost: state
                .last
                .map(|(_, last)| last)
                .filter(|last| *last >= next_index(state.purged)),
        }
    }

    pub(crate) fn state(&self) -> WalState {
        self.state
    }

    /// The index of the next entry.
    pub(crate) fn next(&self) -> u64 {
        next_index(self.state.last)
    }

    /// The index of the first present entry.
    pub(crate) fn first(&self) -> u64 {
        self.next() - self.slots.len() as u64
    }

    /// Entries that should be present and are not.
    pub(crate) fn missing(&self) -> Option<(u64, u64)> {
        self.lost.map(|to| (next_index(self.state.purged), to))
    }

    pub(crate) fn get(&self, index: u64) -> Option<(Position, WalLocation)> {
        let at = usize::try_from(index.checked_sub(self.first())?).ok()?;
        let slot = self.slots.get(at)?;
        Some(((slot.term, index), slot.location))
    }

    /// The segment with the first present entry.
    pub(crate) fn oldest_segment(&self) -> Option<u64> {
        self.slots.front().map(|slot| slot.location.seq)
    }

    /// The last entry with more than `bytes` of log between it and the entry `at`; none when there
    /// is no such entry.
    pub(crate) fn index_bytes_before(
        &self,
        at: u64,
        bytes: u64,
        segment_bytes: u64,
    ) -> Option<u64> {
        let start =
            |location: WalLocation| location.seq * segment_bytes + u64::from(location.offset);
        let (_, location) = self.get(at)?;
        let limit = start(location).checked_sub(bytes)?;
        let far =
            |slot: &WalIndexEntry| start(slot.location) + u64::from(slot.location.len) < limit;
        let count = self.slots.partition_point(far) as u64;
        if count == 0 {
            return None;
        }
        Some(self.first() + count - 1)
    }

    /// The number of present entries.
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn check_append(
        last: Option<Position>,
        at: Position,
    ) -> Result<(), IllegalLogChange> {
        // An empty log may start at any index.
        let expected = last.map_or(at.1, |(_, last)| last + 1);
        let term = last.map_or(0, |(term, _)| term);
        if at.1 != expected {
            return Err(IllegalLogChange::Gap {
                expected,
                found: at.1,
            });
        }
        if at.0 < term {
            return Err(IllegalLogChange::TermBack {
                last: term,
                found: at.0,
            });
        }
        Ok(())
    }

    pub(crate) fn append(
        &mut self,
        at: Position,
        location: WalLocation,
    ) -> Result<(), IllegalLogChange> {
        Self::check_append(self.state.last, at)?;
        self.slots.push_back(WalIndexEntry {
            term: at.0,
            location,
        });
        self.state.last = Some(at);
        Ok(())
    }

    /// The last entry that a truncation from this index keeps; none when it changes nothing.
    pub(crate) fn truncation(&self, from: u64) -> Option<Option<Position>> {
        let from = from.max(next_index(self.state.purged));
        if from >= self.next() {
            return None;
        }
        Some(self.position_before(from))
    }

    fn position_before(&self, index: u64) -> Option<Position> {
        let before = index.checked_sub(1)?;
        let here = self.get(before).map(|(position, _)| position);
        here.or(self.state.purged.filter(|(_, purged)| *purged == before))
    }

    pub(crate) fn truncate(&mut self, to: Option<Position>) -> Result<(), IllegalLogChange> {
        let from = next_index(to);
        let here = self.position_before(from);
        // An entry of a missing segment cannot be compared.
        let known = from > self.first() || from <= next_index(self.state.purged);
        let shorter = from < self.next() && to >= self.state.purged;
        if !shorter || (known && here != to) {
            return Err(IllegalLogChange::Truncate { after: to, here });
        }
        let kept = from.saturating_sub(self.first());
        self.slots
            .truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        self.state.last = to;
        self.lost = if to > self.state.purged {
            self.lost.map(|lost| lost.min(from.saturating_sub(1)))
        } else {
            None
        };
        Ok(())
    }

    /// Forgets entries up to and including this position, even if it lies beyond the end.
    pub(crate) fn purge(&mut self, upto: Position) -> Result<(), IllegalLogChange> {
        let purged = self.state.purged;
        if purged >= Some(upto) {
            return Err(IllegalLogChange::PurgeBack { upto, purged });
        }
        let gone = (upto.1 + 1).saturating_sub(self.first());
        let gone = usize::try_from(gone).unwrap_or(usize::MAX);
        self.slots.drain(..gone.min(self.slots.len()));
        self.state.purged = Some(upto);
        self.lost = self.lost.filter(|lost| *lost > upto.1);
        if self.state.last.is_none_or(|(_, last)| last <= upto.1) {
            self.state.last = Some(upto);
        }
        Ok(())
    }

    pub(crate) fn vote(&mut self, vote: WalVote) {
        self.state.vote = Some(vote);
    }

    /// Notes the commit. False when it is not new. After a snapshot, the commit may lie beyond the
    /// log; then the checkpoint remembers it.
    pub(crate) fn commit(&mut self, at: Position) -> bool {
        let is_new = self.state.committed < Some(at) && Some(at) <= self.state.last;
        if is_new {
            self.state.committed = Some(at);
        }
        is_new
    }

    /// Restores the commit position from a record, wherever the log ended when it was written.
    pub(crate) fn restore_commit(&mut self, at: Position) {
        self.state.committed = self.state.committed.max(Some(at));
    }
}

fn next_index(position: Option<Position>) -> u64 {
    position.map_or(0, |(_, index)| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_distance_between_entries_comes_from_their_locations() {
        let mut index = WalIndex::default();
        // Segments of 1,000 bytes; entries of 100 and more.
        let locations = [(0, 100, 100), (0, 300, 600), (1, 50, 100), (1, 200, 100)];
        for (at, (seq, offset, len)) in (1..).zip(locations) {
            index
                .append((1, at), WalLocation { seq, offset, len })
                .unwrap();
        }
        let table = [
            (4, 0, Some(3)),
            (4, 49, Some(3)),
            (4, 50, Some(2)),
            (4, 299, Some(2)),
            (4, 300, Some(1)),
            (4, 999, Some(1)),
            (4, 1_000, None),
            (4, u64::MAX, None),
            (3, 0, Some(2)),
            (1, 0, None),
            (5, 0, None),
            (0, 0, None),
        ];
        for (at, bytes, expected) in table {
            assert_eq!(
                index.index_bytes_before(at, bytes, 1_000),
                expected,
                "{at}, {bytes}"
            );
        }
        index.purge((1, 2)).unwrap();
        assert_eq!(index.index_bytes_before(4, 0, 1_000), Some(3));
        assert_eq!(index.index_bytes_before(4, 50, 1_000), None);
    }
}
