//! The log's record format. A checksum ties each record to its location.
//!
//! The header is 32 bytes, little-endian: checksum (4), body length (4), kind (1), flag (1), zeros
//! (6), term (8), index (8). The body follows, zero-padded to 8 bytes. The checksum covers the
//! segment's number, the record's offset in it, and everything after the checksum, including
//! padding.

use std::fmt;

use super::{Position, WalState, WalVote};

/// Length of a header, and of a record without a body.
pub(crate) const HEADER_BYTES: usize = 32;
/// Every record begins at a multiple of this.
pub(crate) const ALIGN: usize = 8;
const STATE_BODY_BYTES: usize = 80;
/// Bytes of a state record.
pub(crate) const STATE_BYTES: usize = HEADER_BYTES + STATE_BODY_BYTES;

const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const COMMITTED: u8 = 3;
const TRUNCATE: u8 = 4;
const PURGE: u8 = 5;
const STATE_KIND: u8 = 6;
const SEAL: u8 = 7;
const MARK: u8 = 8;

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WalRecord<'a> {
    Entry(Position, &'a [u8]),
    Vote(WalVote),
    Committed(Position),
    /// Drops the entries after this one; none: all of them.
    Truncate(Option<Position>),
    /// Drops the entries up to this one.
    Purge(Position),
    /// Opens every segment. It holds the length of the log's segments, and all that must be known
    /// once earlier segments are gone.
    State(u64, WalState),
    /// Closes a full segment; the log goes on in the next.
    Seal,
    /// Everything before it was synced.
    Mark,
}

/// Why bytes are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WalRecordDefect {
    Zeros,
    Kind(u8),
    Length(u32),
    Checksum,
    /// The segment has no more records.
    End,
}

impl fmt::Display for WalRecordDefect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Zeros => f.write_str("zeros instead of a record"),
            Self::Kind(kind) => write!(f, "a record of unknown kind {kind}"),
            Self::Length(len) => write!(f, "a record with an impossible length of {len} bytes"),
            Self::Checksum => f.write_str("a record whose checksum does not match"),
            Self::End => f.write_str("the end of the segment instead of a record"),
        }
    }
}

/// The header fields that are not derived.
struct WalRecordHeader {
    kind: u8,
    flag: u8,
    term: u64,
    index: u64,
}

impl<'a> WalRecord<'a> {
    /// Bytes of the record in a segment.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Entry(_, body) => size(body.len()),
            Self::State(..) => STATE_BYTES,
            Self::Vote(_)
            | Self::Committed(_)
            | Self::Truncate(_)
            | Self::Purge(_)
            | Self::Seal
            | Self::Mark => HEADER_BYTES,
        }
    }

    /// Appends the record as it looks at this offset of this segment.
    pub(crate) fn encode(&self, seq: u64, offset: u64, out: &mut Vec<u8>) {
        let start = out.len();
        let header = self.header();
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(&[header.kind, header.flag, 0, 0, 0, 0, 0, 0]);
        out.extend_from_slice(&header.term.to_le_bytes());
        out.extend_from_slice(&header.index.to_le_bytes());
        match self {
            Self::Entry(_, body) => out.extend_from_slice(body),
            Self::State(segment_bytes, state) => encode_state(*segment_bytes, state, out),
            Self::Vote(_)
            | Self::Committed(_)
            | Self::Truncate(_)
            | Self::Purge(_)
            | Self::Seal
            | Self::Mark => {}
        }
        let len = out.len() - start - HEADER_BYTES;
        let len = u32::try_from(len).expect("a body is shorter than a segment");
        out.resize(out.len().next_multiple_of(ALIGN), 0);
        out[start + 4..start + 8].copy_from_slice(&len.to_le_bytes());
        let sum = checksum(seq, offset, &out[start + 4..]);
        out[start..start + 4].copy_from_slice(&sum.to_le_bytes());
    }

    fn header(&self) -> WalRecordHeader {
        let header = |kind, flag, (term, index)| WalRecordHeader {
            kind,
            flag,
            term,
            index,
        };
        match self {
            Self::Entry(at, _) => header(ENTRY, 0, *at),
            Self::Vote(vote) => header(VOTE, u8::from(vote.committed), (vote.term, vote.node)),
            Self::Committed(at) => header(COMMITTED, 0, *at),
            Self::Truncate(after) => {
                header(TRUNCATE, u8::from(after.is_some()), after.unwrap_or((0, 0)))
            }
            Self::Purge(upto) => header(PURGE, 0, *upto),
            Self::State(..) => header(STATE_KIND, 0, (0, 0)),
            Self::Seal => header(SEAL, 0, (0, 0)),
            Self::Mark => header(MARK, 0, (0, 0)),
        }
    }

    /// Decodes the record at the beginning of `bytes`: the segment from `offset` on, or as much of
    /// it as was read.
    pub(crate) fn decode(seq: u64, offset: u64, bytes: &'a [u8]) -> Result<Self, WalRecordDefect> {
        let header = bytes.get(..HEADER_BYTES).ok_or(WalRecordDefect::End)?;
        let kind = header[8];
        let flag = header[9];
        let len = u32_at(header, 4);
        let known = (ENTRY..=MARK).contains(&kind);
        match kind {
            0 if header.iter().all(|byte| *byte == 0) => return Err(WalRecordDefect::Zeros),
            _ if !known => return Err(WalRecordDefect::Kind(kind)),
            _ => {}
        }
        let fits = match kind {
            ENTRY => true,
            STATE_KIND => len as usize == STATE_BODY_BYTES,
            _ => len == 0,
        };
        if !fits {
            return Err(WalRecordDefect::Length(len));
        }
        let whole = bytes
            .get(..size(len as usize))
            .ok_or(WalRecordDefect::Length(len))?;
        if checksum(seq, offset, &whole[4..]) != u32_at(header, 0) {
            return Err(WalRecordDefect::Checksum);
        }
        let term = u64_at(header, 16);
        let index = u64_at(header, 24);
        let body = &whole[HEADER_BYTES..HEADER_BYTES + len as usize];
        Ok(match kind {
            ENTRY => Self::Entry((term, index), body),
            VOTE => Self::Vote(WalVote {
                term,
                committed: flag != 0,
                node: index,
            }),
            COMMITTED => Self::Committed((term, index)),
            TRUNCATE => Self::Truncate((flag != 0).then_some((term, index))),
            PURGE => Self::Purge((term, index)),
            STATE_KIND => {
                let (segment_bytes, state) = decode_state(body);
                Self::State(segment_bytes, state)
            }
            SEAL => Self::Seal,
            _ => Self::Mark,
        })
    }
}

/// Bytes of a record with a body of this length.
pub(crate) fn size(body: usize) -> usize {
    HEADER_BYTES + body.next_multiple_of(ALIGN)
}

/// The offset of the first valid mark at or after `from`.
pub(crate) fn find_mark(seq: u64, bytes: &[u8], from: usize) -> Option<usize> {
    let mut at = from.next_multiple_of(ALIGN);
    while let Some(header) = bytes.get(at..at + HEADER_BYTES) {
        // Almost nothing passes this check, so the scan computes few checksums.
        let plausible = header[8] == MARK && header[4..8] == [0; 4];
        if plausible && WalRecord::decode(seq, at as u64, header) == Ok(WalRecord::Mark) {
            return Some(at);
        }
        at += ALIGN;
    }
    None
}

fn checksum(seq: u64, offset: u64, rest: &[u8]) -> u32 {
    let mut place = [0; 16];
    place[..8].copy_from_slice(&seq.to_le_bytes());
    place[8..].copy_from_slice(&offset.to_le_bytes());
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&place);
    hasher.update(rest);
    hasher.finalize()
}

fn encode_state(segment_bytes: u64, state: &WalState, out: &mut Vec<u8>) {
    let vote = state.vote;
    let flags = [
        vote.is_some(),
        vote.is_some_and(|vote| vote.committed),
        state.committed.is_some(),
        state.purged.is_some(),
        state.last.is_some(),
    ];
    let flags = flags
        .iter()
        .rev()
        .fold(0, |all, flag| all << 1 | u64::from(*flag));
    let pairs = [
        vote.map(|vote| (vote.term, vote.node)),
        state.committed,
        state.purged,
        state.last,
    ];
    let pairs = pairs.map(Option::unwrap_or_default);
    let words = [segment_bytes, flags].into_iter();
    for word in words.chain(pairs.into_iter().flat_map(|(term, index)| [term, index])) {
        out.extend_from_slice(&word.to_le_bytes());
    }
}

fn decode_state(body: &[u8]) -> (u64, WalState) {
    let word = |n: usize| u64_at(body, n * 8);
    let flag = |n: u32| word(1) >> n & 1 == 1;
    let pair = |n: usize, there: bool| there.then(|| (word(n), word(n + 1)));
    let vote = pair(2, flag(0)).map(|(term, node)| WalVote {
        term,
        committed: flag(1),
        node,
    });
    let state = WalState {
        vote,
        committed: pair(4, flag(2)),
        purged: pair(6, flag(3)),
        last: pair(8, flag(4)),
    };
    (word(0), state)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let word = bytes[at..at + 4].try_into();
    u32::from_le_bytes(word.expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let word = bytes[at..at + 8].try_into();
    u64::from_le_bytes(word.expect("eight bytes"))
}
