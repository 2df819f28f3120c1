//! Tests that a later checkpoint writes whatever a failed one did not.

use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::edge::tests::log_in;
use crate::faults::{FailpointAction, Point};
use crate::raft::log_id;
use crate::txn::{Txn, TxnOp};

/// Applies one put as the state machine does.
fn put(checkpointer: &Checkpointer, image: &mut StateImage, key: &'static str) {
    let index = image.applied_index().unwrap_or(0) + 1;
    put_value(checkpointer, image, key, index.to_string().into());
}

fn put_value(checkpointer: &Checkpointer, image: &mut StateImage, key: &'static str, value: Bytes) {
    let index = image.applied_index().unwrap_or(0) + 1;
    let txn = Txn {
        request_id: 0,
        stamp_ms: 1,
        guards: vec![],
        ops: vec![TxnOp::Put {
            key: key.into(),
            value,
        }],
    };
    let steps = image.state.apply_logged(&txn);
    image.applied = Some(log_id(1, index));
    checkpointer.record_applied(image, &steps, 1, 10);
}

#[tokio::test]
async fn the_next_checkpoint_writes_the_changes_of_a_failed_one() {
    for action in [
        FailpointAction::Fail(io::ErrorKind::Other),
        FailpointAction::Panic,
    ] {
        let dir = TempDir::new().unwrap();
        let faults = Faults::default();
        let checkpointer =
            Checkpointer::in_dir(dir.path(), 1, &faults, &ValueMemoryPolicy::default());
        let mut image = StateImage::default();
        for key in ["a", "b", "c", "d"] {
            put(&checkpointer, &mut image, key);
            checkpointer.checkpoint(image.clone()).await.unwrap();
        }
        assert_eq!(checkpointer.purgeable_index(), Some(3));
        let before = image.clone();
        put(&checkpointer, &mut image, "owed");
        faults.arm(Point::CheckpointCommit, action, Some(1));
        checkpointer.checkpoint(image.clone()).await.unwrap_err();
        assert_eq!(checkpointer.pending(), (1, 10), "still to be written");
        assert_eq!(checkpointer.purgeable_index(), Some(3));
        let held =
            Checkpointer::in_dir(dir.path(), 1, &faults, &ValueMemoryPolicy::default()).load(None);
        assert_eq!(held.unwrap().unwrap().header(1), before.header(1));

        put(&checkpointer, &mut image, "after");
        checkpointer.checkpoint(image.clone()).await.unwrap();
        assert_eq!(checkpointer.pending(), (0, 0));
        let held =
            Checkpointer::in_dir(dir.path(), 1, &faults, &ValueMemoryPolicy::default()).load(None);
        assert_eq!(held.unwrap().unwrap().header(1), image.header(1));
    }
}

/// Both generations catch up to the purge point, even if there are no new changes for the second.
#[tokio::test]
async fn the_older_generation_catches_up_without_new_changes() {
    let dir = TempDir::new().unwrap();
    let checkpointer = Checkpointer::in_dir(
        dir.path(),
        1,
        &Faults::default(),
        &ValueMemoryPolicy::default(),
    );
    let mut image = StateImage::default();
    put(&checkpointer, &mut image, "a");
    for (purgeable, lags) in [(None, true), (Some(1), false), (Some(1), false)] {
        checkpointer.checkpoint(image.clone()).await.unwrap();
        assert_eq!(checkpointer.purgeable_index(), purgeable);
        assert_eq!(checkpointer.has_lagging_generation(), lags);
    }
}

#[tokio::test]
async fn a_compaction_frees_the_space_of_old_values_in_both_generations() {
    let dir = TempDir::new().unwrap();
    let policy = ValueMemoryPolicy::default();
    let open = || Checkpointer::in_dir(dir.path(), 1, &Faults::default(), &policy);
    let checkpointer = open();
    let write_both = async |image: &StateImage| {
        for _ in GENERATIONS {
            checkpointer.checkpoint(image.clone()).await.unwrap();
        }
        let generations = checkpointer.generations.each_ref();
        generations.map(|one| one.bytes() >> 20)
    };
    let mut image = StateImage::default();
    put_value(&checkpointer, &mut image, "a", vec![1; 2 << 20].into());
    write_both(&image).await;
    assert!(!checkpointer.request_compaction());
    put(&checkpointer, &mut image, "a");
    assert_eq!(write_both(&image).await, [2, 2]);
    assert!(checkpointer.request_compaction());
    assert_eq!(write_both(&image).await, [0, 0]);
    assert!(!checkpointer.request_compaction());
    let loaded = open().load(None).unwrap().unwrap();
    assert_eq!(loaded.header(1), image.header(1));
}

/// A checkpoint is tried normally, then with the reserve, then by deleting the older generation if
/// the other is reliable. Here every attempt but the last fails.
#[tokio::test]
async fn space_is_freed_for_a_checkpoint() {
    struct FullDiskCase {
        written_before: usize,
        refusals: u64,
        reserve: bool,
        succeeds: bool,
        /// The index up to which the log may then be purged.
        purgeable: Option<u64>,
    }
    let case = |written_before, refusals, reserve, succeeds, purgeable| FullDiskCase {
        written_before,
        refusals,
        reserve,
        succeeds,
        purgeable,
    };
    let table = [
        case(0, 1, false, false, None),
        case(0, 1, true, true, None),
        // Only the first generation is written, so nothing can be deleted.
        case(1, 1, false, false, None),
        case(4, 1, false, true, Some(4)),
        case(4, 1, true, true, Some(4)),
        case(4, 2, false, false, None),
        case(4, 2, true, true, Some(4)),
        case(4, 3, true, false, None),
    ];
    for (n, case) in table.into_iter().enumerate() {
        let dir = TempDir::new().unwrap();
        let faults = Faults::default();
        let log = log_in(dir.path());
        let reserve = DiskReserve::new(dir.path(), u64::from(case.reserve) << 20, log.clone());
        let checkpointer =
            Checkpointer::in_dir(dir.path(), 1, &faults, &ValueMemoryPolicy::default())
                .with_reserve(reserve);
        checkpointer.allocate_reserve();
        let mut image = StateImage::default();
        for _ in 0..case.written_before {
            put(&checkpointer, &mut image, "before");
            checkpointer.checkpoint(image.clone()).await.unwrap();
        }
        let before = image.clone();
        put(&checkpointer, &mut image, "after");
        let full = FailpointAction::Fail(io::ErrorKind::StorageFull);
        faults.arm(Point::CheckpointCommit, full, Some(case.refusals));
        let written = checkpointer.checkpoint(image.clone()).await;
        assert_eq!(written.is_ok(), case.succeeds, "{n}: {written:?}");
        assert_eq!(checkpointer.purgeable_index(), case.purgeable, "{n}");
        assert_eq!(checkpointer.is_reserve_missing(), case.reserve, "{n}");

        // Whatever was tried, the disk holds the latest acknowledged image.
        let promised = if case.succeeds { &image } else { &before };
        let held =
            Checkpointer::in_dir(dir.path(), 1, &faults, &ValueMemoryPolicy::default()).load(None);
        let header = held.unwrap().map(|held| held.header(1));
        let expected = promised.applied.map(|_| promised.header(1));
        assert_eq!(header, expected, "{n}");

        faults.disarm(Point::CheckpointCommit);
        for key in ["on", "and", "on"] {
            put(&checkpointer, &mut image, key);
            checkpointer.checkpoint(image.clone()).await.unwrap();
        }
        let held =
            Checkpointer::in_dir(dir.path(), 1, &faults, &ValueMemoryPolicy::default()).load(None);
        assert_eq!(held.unwrap().unwrap().header(1), image.header(1), "{n}");
        let last = image.applied_index();
        assert_eq!(
            checkpointer.purgeable_index(),
            last.map(|last| last - 1),
            "{n}"
        );
        log.close();
        log.closed().await;
    }
}

/// On a full disk, a snapshot replaces the older generation. No handle on the old files may remain,
/// so readers of the pre-snapshot state use the other generation's files.
#[tokio::test]
async fn the_pre_snapshot_state_pins_no_disk_space() {
    let dir = TempDir::new().unwrap();
    let faults = Faults::default();
    let held = ValueMemoryPolicy {
        bytes_max: 0,
        ..ValueMemoryPolicy::default()
    };
    let checkpointer = Checkpointer::in_dir(dir.path(), 1, &faults, &held);
    let mut image = StateImage::default();
    for key in ["a", "b", "c"] {
        put(&checkpointer, &mut image, key);
        checkpointer.checkpoint(image.clone()).await.unwrap();
    }
    let before = image.state.view().clone();
    let files = |view: &crate::snapshot::StoreView| -> Vec<bool> {
        let older = |slot: &crate::slot::ItemSlot| slot.file().contains(GENERATIONS[1]);
        view.iter().map(older).collect()
    };
    assert_eq!(files(&before), [true, false, false]);
    let mut snapshot = StateImage {
        applied: Some(log_id(2, 9)),
        ..StateImage::default()
    };
    snapshot.state.restore_item(&before.get(b"b").unwrap());
    let full = FailpointAction::Fail(io::ErrorKind::StorageFull);
    faults.arm(Point::CheckpointCommit, full, Some(1));
    checkpointer.replace(snapshot).await.unwrap();
    assert_eq!(files(&before), [false; 3]);
    let values = before.prefix(b"").map(|item| item.value);
    assert!(values.eq(["1", "2", "3"].map(Bytes::from)));
}
