//! Where records go.

use bytes::Bytes;

use super::sim::{SimulatedDisk, content, flush};
use crate::wal::record::{HEADER_BYTES, STATE_BYTES, WalRecord, WalRecordDefect};
use crate::wal::writer::{AppendError, WalBatch, WalChunk, entry_max};
use crate::wal::{self, WalState, WalVote};

const SEGMENT: usize = 8192;

fn bytes(len: usize) -> Bytes {
    vec![0xab; len].into()
}

#[test]
fn records_are_valid_only_where_they_belong() {
    let vote = WalVote {
        term: 7,
        committed: true,
        node: 3,
    };
    let state = WalState {
        vote: Some(vote),
        committed: None,
        purged: Some((1, 2)),
        last: Some((7, u64::MAX)),
    };
    let records = [
        WalRecord::Entry((1, 2), b""),
        WalRecord::Entry((3, 4), b"seven b"),
        WalRecord::Vote(vote),
        WalRecord::Committed((5, 6)),
        WalRecord::Truncate(None),
        WalRecord::Truncate(Some((0, 0))),
        WalRecord::Purge((8, 9)),
        WalRecord::State(1 << 20, state),
        WalRecord::State(4096, WalState::default()),
        WalRecord::Seal,
        WalRecord::Mark,
    ];
    for record in records {
        let mut encoded = Vec::new();
        record.encode(5, 64, &mut encoded);
        assert_eq!(encoded.len(), record.size());
        assert_eq!(WalRecord::decode(5, 64, &encoded), Ok(record));
        for (seq, offset) in [(6, 64), (5, 72)] {
            let moved = WalRecord::decode(seq, offset, &encoded);
            assert_eq!(moved, Err(WalRecordDefect::Checksum), "{record:?}");
        }
        for at in 0..encoded.len() * 8 {
            let mut flipped = encoded.clone();
            flipped[at / 8] ^= 1 << (at % 8);
            assert!(
                WalRecord::decode(5, 64, &flipped).is_err(),
                "{record:?}, bit {at}"
            );
        }
        for len in 0..encoded.len() {
            assert!(WalRecord::decode(5, 64, &encoded[..len]).is_err());
        }
    }
    assert_eq!(
        WalRecord::decode(1, 0, &[0; 64]),
        Err(WalRecordDefect::Zeros)
    );
}

#[test]
fn names_are_numbers() {
    for seq in [0, 1, u64::MAX] {
        assert_eq!(wal::seq(&wal::name(seq)), Some(seq));
    }
    for other in [
        "lock",
        "1.seg",
        "spare-0000000000000001",
        "000000000000000g.seg",
    ] {
        assert_eq!(wal::seq(other), None, "{other}");
    }
}

/// The log uses a segment to its last byte, and not beyond.
#[test]
fn segments_are_filled_exactly() {
    let first = STATE_BYTES + HEADER_BYTES;
    // Less than, exactly, and more than what leaves space for a seal and a mark.
    for (short, rolls) in [(8, false), (0, false), (-8, true)] {
        let mut sim = SimulatedDisk::new(SEGMENT);
        let mut writer = sim.open();
        let space = SEGMENT - first - HEADER_BYTES - 2 * HEADER_BYTES;
        let len = space.checked_add_signed(-short).unwrap();
        writer.append(&[((1, 0), bytes(len))]).unwrap();
        assert_eq!(writer.end().0, if rolls { 2 } else { 1 }, "{short}");
        flush(&mut writer, &mut sim).unwrap();
        writer.append(&[((1, 1), bytes(0))]).unwrap();
        let mut batch = WalBatch::default();
        writer.take_batch(&mut batch);
        let seal = WalChunk {
            seq: 1,
            offset: (SEGMENT - HEADER_BYTES) as u64,
            len: HEADER_BYTES,
            seals: true,
        };
        assert_eq!(
            batch.chunks.contains(&seal),
            short == 0,
            "{:?}",
            batch.chunks
        );
        writer = sim.open();
        for index in 1..40 {
            writer
                .append(&[((1, index), bytes(index as usize * 8))])
                .unwrap();
            flush(&mut writer, &mut sim).unwrap();
        }
        assert_eq!(content(&sim).unwrap().1.len(), 40, "{short}");
    }
}

#[test]
fn one_batch_may_fill_many_segments() {
    let mut sim = SimulatedDisk::new(SEGMENT);
    let mut writer = sim.open();
    let max = usize::try_from(entry_max(SEGMENT as u64)).unwrap();
    let entries: Vec<_> = (0..5).map(|index| ((1, index), bytes(max))).collect();
    writer.append(&entries).unwrap();
    writer.vote(WalVote {
        term: 2,
        committed: false,
        node: 1,
    });
    flush(&mut writer, &mut sim).unwrap();
    assert_eq!(sim.current.len(), 6 + 1);
    let (state, read) = content(&sim).unwrap();
    assert_eq!((state.last, read.len()), (Some((1, 4)), 5));
    let large = [((1, 5), bytes(1)), ((1, 6), bytes(max + 1))];
    let refused = AppendError::TooLarge {
        bytes: max + 1,
        max: max as u64,
    };
    assert_eq!(writer.append(&large), Err(refused));
    // No record was taken.
    assert!(writer.is_idle());
    assert!(writer.append(&[((1, 7), bytes(1))]).is_err());
    assert!(writer.append(&[((0, 5), bytes(1))]).is_err());
}

#[test]
fn the_next_batch_writes_only_the_latest_commit() {
    let mut sim = SimulatedDisk::new(SEGMENT);
    let mut writer = sim.open();
    let entries: Vec<_> = (0..9).map(|index| ((1, index), bytes(8))).collect();
    writer.append(&entries).unwrap();
    flush(&mut writer, &mut sim).unwrap();
    for index in [3, 5, 4, 99] {
        writer.commit((1, index));
    }
    assert!(writer.is_idle());
    assert_eq!(writer.state().committed, Some((1, 5)));
    writer.append(&[((1, 9), bytes(8))]).unwrap();
    let before = writer.end().1;
    flush(&mut writer, &mut sim).unwrap();
    assert_eq!(writer.end().1 - before, 2 * HEADER_BYTES as u64);
    assert_eq!(content(&sim).unwrap().0.committed, Some((1, 5)));
}
