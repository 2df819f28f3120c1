//! Replays the log segment by segment, and distinguishes a torn write from corruption.

use super::index::{IllegalLogChange, WalIndex};
use super::record::{self, WalRecord, WalRecordDefect};
use super::{WalLocation, name};

/// Bytes of a segment that show whether it was ever used.
pub(crate) const PEEK_BYTES: usize = 4096;

/// Why a log must not be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WalCorruption {
    #[error("there is no segment")]
    Empty,
    #[error("{} is missing", name(*seq))]
    Missing { seq: u64 },
    #[error("{} has {found} bytes, it must have {expected}", name(*seq))]
    Length { seq: u64, found: u64, expected: u64 },
    #[error("{}, byte {offset}: {flaw}; {} shows at byte {proof} that this was synced once", name(*seq), name(*by))]
    Record {
        seq: u64,
        offset: u64,
        flaw: WalRecordDefect,
        by: u64,
        proof: u64,
    },
    #[error("{}, byte 0: {flaw}; it is the first segment", name(*seq))]
    First { seq: u64, flaw: WalRecordDefect },
    #[error("{}, byte {offset}: {illegal}", name(*seq))]
    Illegal {
        seq: u64,
        offset: u64,
        illegal: IllegalLogChange,
    },
    #[error("{}, byte {offset}: a record that must not be there", name(*seq))]
    Misplaced { seq: u64, offset: u64 },
    #[error("{}, byte 0: its state record contradicts the preceding segments", name(*seq))]
    State { seq: u64 },
    #[error("entries {from} to {to} are missing: segments before {} are gone", name(*first))]
    Entries { from: u64, to: u64, first: u64 },
}

/// A replayed log, and the position at which it continues.
#[derive(Debug)]
pub(crate) struct RecoveredWal {
    pub(crate) index: WalIndex,
    pub(crate) segment_bytes: u64,
    pub(crate) seq: u64,
    /// 0: the segment has no records yet.
    pub(crate) offset: u64,
    /// True when only zeros follow the end.
    pub(crate) rest_is_zero: bool,
    /// True when the last record is a mark.
    pub(crate) marked: bool,
}

/// Reads the segments in order.
#[derive(Debug)]
pub(crate) struct WalReplay {
    index: WalIndex,
    segment_bytes: u64,
    first: u64,
    phase: WalReplayPhase,
}

#[derive(Clone, Copy, Debug)]
enum WalReplayPhase {
    /// Before the first segment.
    Start,
    /// The last segment was full, so this one must follow.
    Sealed { next: u64 },
    /// The log ended there. Only unused segments may follow.
    Ended { end: WalEnd, next: u64 },
}

#[derive(Clone, Copy, Debug)]
struct WalEnd {
    seq: u64,
    offset: u64,
    flaw: WalRecordDefect,
    rest_is_zero: bool,
    marked: bool,
}

impl WalReplay {
    pub(crate) fn new() -> Self {
        Self {
            index: WalIndex::default(),
            segment_bytes: 0,
            first: 0,
            phase: WalReplayPhase::Start,
        }
    }

    /// True once the end was found. `PEEK_BYTES` of each further segment are then enough.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, WalReplayPhase::Ended { .. })
    }

    /// Reads the next segment: its number, its file's length, and its content.
    pub(crate) fn add_segment(
        &mut self,
        seq: u64,
        len: u64,
        bytes: &[u8],
    ) -> Result<(), WalCorruption> {
        match self.phase {
            WalReplayPhase::Start => self.begin(seq, bytes)?,
            WalReplayPhase::Sealed { next } | WalReplayPhase::Ended { next, .. } if seq != next => {
                return Err(WalCorruption::Missing { seq: next });
            }
            WalReplayPhase::Sealed { .. } | WalReplayPhase::Ended { .. } => {}
        }
        if len != self.segment_bytes {
            return Err(WalCorruption::Length {
                seq,
                found: len,
                expected: self.segment_bytes,
            });
        }
        let next = seq + 1;
        self.phase = match self.phase {
            WalReplayPhase::Start | WalReplayPhase::Sealed { .. } => {
                match self.replay(seq, bytes)? {
                    Some(end) => WalReplayPhase::Ended { end, next },
                    None => WalReplayPhase::Sealed { next },
                }
            }
            WalReplayPhase::Ended { end, .. } if WalRecord::decode(seq, 0, bytes).is_ok() => {
                return Err(end.corruption(seq, 0));
            }
            WalReplayPhase::Ended { end, .. } => WalReplayPhase::Ended { end, next },
        };
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<RecoveredWal, WalCorruption> {
        let end = match self.phase {
            WalReplayPhase::Start => return Err(WalCorruption::Empty),
            WalReplayPhase::Sealed { next } => return Err(WalCorruption::Missing { seq: next }),
            WalReplayPhase::Ended { end, .. } => end,
        };
        if let Some((from, to)) = self.index.missing() {
            let first = self.first;
            return Err(WalCorruption::Entries { from, to, first });
        }
        Ok(RecoveredWal {
            index: self.index,
            segment_bytes: self.segment_bytes,
            seq: end.seq,
            offset: end.offset,
            rest_is_zero: end.rest_is_zero,
            marked: end.marked,
        })
    }

    /// Reads the state record of the first segment. It is all that is left of purged ones.
    fn begin(&mut self, seq: u64, bytes: &[u8]) -> Result<(), WalCorruption> {
        match WalRecord::decode(seq, 0, bytes) {
            Ok(WalRecord::State(segment_bytes, state)) => {
                self.segment_bytes = segment_bytes;
                self.index = WalIndex::from_state(state);
                self.first = seq;
                Ok(())
            }
            Ok(_) => Err(WalCorruption::Misplaced { seq, offset: 0 }),
            Err(flaw) => Err(WalCorruption::First { seq, flaw }),
        }
    }

    /// Reads the records of a segment. None when the segment is sealed.
    fn replay(&mut self, seq: u64, bytes: &[u8]) -> Result<Option<WalEnd>, WalCorruption> {
        let mut at = 0;
        let mut marked = false;
        loop {
            let offset = at as u64;
            let record = match WalRecord::decode(seq, offset, &bytes[at..]) {
                Ok(WalRecord::Seal) => return Ok(None),
                Ok(record) => record,
                Err(flaw) => return WalEnd::new(seq, at, flaw, bytes, marked).map(Some),
            };
            self.apply(seq, offset, record)?;
            marked = record == WalRecord::Mark;
            at += record.size();
        }
    }

    fn apply(&mut self, seq: u64, offset: u64, record: WalRecord<'_>) -> Result<(), WalCorruption> {
        if (offset == 0) != matches!(record, WalRecord::State(..)) {
            return Err(WalCorruption::Misplaced { seq, offset });
        }
        let index = &mut self.index;
        let applied = match record {
            WalRecord::Entry(at, body) => {
                let location = WalLocation {
                    seq,
                    offset: offset as u32,
                    len: body.len() as u32,
                };
                index.append(at, location)
            }
            WalRecord::Truncate(to) => index.truncate(to),
            WalRecord::Purge(upto) => index.purge(upto),
            WalRecord::Vote(vote) => {
                index.vote(vote);
                Ok(())
            }
            WalRecord::Committed(at) => {
                index.restore_commit(at);
                Ok(())
            }
            WalRecord::State(segment_bytes, state) => {
                // Only the latest of several commits is written, so this may be the first record to
                // name it.
                if let Some(at) = state.committed {
                    index.restore_commit(at);
                }
                let same = segment_bytes == self.segment_bytes && index.state() == state;
                return same.then_some(()).ok_or(WalCorruption::State { seq });
            }
            WalRecord::Seal | WalRecord::Mark => Ok(()),
        };
        applied.map_err(|illegal| WalCorruption::Illegal {
            seq,
            offset,
            illegal,
        })
    }
}

impl WalEnd {
    /// Returns the end of the log, or an error if a later mark proves that the log continued.
    fn new(
        seq: u64,
        at: usize,
        flaw: WalRecordDefect,
        bytes: &[u8],
        marked: bool,
    ) -> Result<Self, WalCorruption> {
        let end = Self {
            seq,
            offset: at as u64,
            flaw,
            rest_is_zero: is_zero(&bytes[at..]),
            marked,
        };
        if end.rest_is_zero {
            return Ok(end);
        }
        match record::find_mark(seq, bytes, at) {
            Some(mark) => Err(end.corruption(seq, mark as u64)),
            None => Ok(end),
        }
    }

    fn corruption(&self, by: u64, proof: u64) -> WalCorruption {
        WalCorruption::Record {
            seq: self.seq,
            offset: self.offset,
            flaw: self.flaw,
            by,
            proof,
        }
    }
}

/// Returns whether all bytes are zero. It compares whole pages, because the unused part of a segment
/// is megabytes long.
fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes
        .chunks(ZEROS.len())
        .all(|page| page == &ZEROS[..page.len()])
}
