//! Generations are written, continued, merged, interrupted and damaged.

mod measured;

use std::io;

use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::dedupe::{DedupeRecord, RememberedOutcome};
use crate::faults::FailpointAction;
use crate::raft::log_id;
use crate::txn::{Txn, TxnOp};

const CLUSTER: u128 = 9;

struct GenerationFixture {
    dir: TempDir,
    faults: Faults,
    state: StateDir,
    image: StateImage,
    changed: DirtyKeys,
}

impl GenerationFixture {
    fn new() -> Self {
        Self::with_budget(u64::MAX)
    }

    /// Keeps up to this many bytes of values in memory.
    fn with_budget(bytes_max: u64) -> Self {
        let (dir, faults) = (TempDir::new().unwrap(), Faults::default());
        let held = ValueMemoryPolicy {
            bytes_max,
            ..ValueMemoryPolicy::default()
        };
        Self {
            state: StateDir::new(dir.path().join("state-a"), CLUSTER, faults.clone(), held),
            dir,
            faults,
            image: StateImage::default(),
            changed: DirtyKeys::new(),
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("state-a")
    }

    fn apply(&mut self, ops: Vec<TxnOp>) {
        let index = self.image.applied_index().unwrap_or(0) + 1;
        let txn = Txn {
            request_id: u128::from(index),
            stamp_ms: index,
            guards: vec![],
            ops,
        };
        let steps = self.image.state.apply_logged(&txn);
        self.image.applied = Some(log_id(1, index));
        let keys = steps.iter().map(|step| step.key().into());
        self.changed.extend(keys);
    }

    fn put(&mut self, key: &str, value: impl Into<Bytes>) {
        self.apply(vec![TxnOp::Put {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: value.into(),
        }]);
    }

    fn delete(&mut self, key: &str) {
        self.apply(vec![TxnOp::Delete {
            key: Bytes::copy_from_slice(key.as_bytes()),
        }]);
    }

    fn write_full(&mut self) -> io::Result<()> {
        self.state
            .write(&self.image, None)
            .map(|()| self.changed.clear())
    }

    fn write_delta(&mut self) -> io::Result<()> {
        self.state
            .write(&self.image, Some(&self.changed))
            .map(|()| self.changed.clear())
    }

    fn loaded(&self) -> Result<Option<StateImage>, GenerationError> {
        self.state.load()
    }

    fn assert_holds(&self, image: &StateImage) {
        let held = self.loaded().unwrap().unwrap();
        assert_eq!(held.header(CLUSTER), image.header(CLUSTER));
        assert!(
            held.state
                .view()
                .prefix(b"")
                .eq(image.state.view().prefix(b""))
        );
        assert!(
            held.state
                .dedupe()
                .requests()
                .eq(image.state.dedupe().requests())
        );
        let peeked = self.state.peek().unwrap().unwrap();
        assert_eq!(peeked, image.header(CLUSTER));
    }

    /// Checks that no more than this is in memory.
    fn assert_resident_within(&self, bytes_max: u64) {
        let (state, slots) = (&self.image.state, self.image.state.view().iter());
        let resident: u64 = slots.map(crate::slot::ItemSlot::resident_bytes).sum();
        assert_eq!(state.resident().bytes(), resident);
        assert!(resident <= bytes_max, "{resident} of {bytes_max}");
    }

    /// Number of values that are read from this file.
    fn read_from(&self, name: &str) -> usize {
        let path = self.path().join(name).display().to_string();
        let file = format!("ValueFile({path:?})");
        let slots = self.image.state.view().iter();
        slots.filter(|slot| slot.file() == file).count()
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path()).unwrap();
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }
}

#[test]
fn an_unwritten_generation_is_empty() {
    let place = GenerationFixture::new();
    assert!(place.loaded().unwrap().is_none());
    assert!(place.state.peek().unwrap().is_none());
}

#[test]
fn values_of_all_sizes_survive_full_and_delta() {
    let mut place = GenerationFixture::new();
    for (key, size) in [
        ("none", 0),
        ("part", 250_000),
        ("large", 5 << 20),
        ("small", 9),
    ] {
        place.put(key, vec![7; size]);
    }
    place.write_full().unwrap();
    place.assert_holds(&place.image);
    place.put("small", vec![8; 5 << 20]);
    place.put("large", "");
    place.put("first", vec![1; 250_000]);
    place.put("zlast", vec![1; 250_000]);
    place.delete("none");
    place.delete("never");
    place.write_delta().unwrap();
    place.assert_holds(&place.image);
    assert_eq!(place.files(), ["base.1", "delta.2", "manifest"]);
}

#[test]
fn heavy_deltas_are_merged_into_a_new_base() {
    let mut place = GenerationFixture::new();
    place.put("base", vec![0; 10_000]);
    place.write_full().unwrap();
    for n in 0..3_u8 {
        place.put(&format!("k{n}"), vec![n; 2_000]);
        place.write_delta().unwrap();
        place.assert_holds(&place.image);
    }
    assert_eq!(
        place.files(),
        ["base.1", "delta.2", "delta.3", "delta.4", "manifest"]
    );
    place.put("more", "x");
    place.write_delta().unwrap();
    assert_eq!(place.files(), ["base.5", "manifest"]);
    place.assert_holds(&place.image);
}

#[test]
fn many_deltas_are_merged_into_a_new_base() {
    let mut place = GenerationFixture::new();
    place.put("base", vec![0; 1 << 20]);
    place.write_full().unwrap();
    for n in 0..64 {
        place.put("k", format!("{n}"));
        place.write_delta().unwrap();
    }
    assert_eq!(place.files().len(), 66);
    place.assert_holds(&place.image);
    place.put("k", "merged");
    place.write_delta().unwrap();
    assert_eq!(place.files(), ["base.66", "manifest"]);
}

#[test]
fn a_failed_write_keeps_the_previous_image() {
    let full = FailpointAction::Fail(io::ErrorKind::StorageFull);
    for point in [
        Point::CheckpointWrite,
        Point::CheckpointSync,
        Point::CheckpointCommit,
    ] {
        let mut place = GenerationFixture::new();
        place.put("a", "1");
        place.put("large", vec![3; 600_000]);
        place.write_full().unwrap();
        place.put("b", "2");
        place.write_delta().unwrap();
        let (before, files) = (place.image.clone(), place.files());
        for whole in [true, false] {
            place.put("a", vec![1; 300_000]);
            place.delete("b");
            place.faults.arm(point, full, Some(1));
            let failed = if whole {
                place.write_full()
            } else {
                place.write_delta()
            };
            assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
            place.assert_holds(&before);
            assert_eq!(place.files(), files, "{point}: the partial file is gone");
        }
        place.write_delta().unwrap();
        place.assert_holds(&place.image);
    }
}

#[test]
fn leftovers_of_a_crash_do_not_matter() {
    let mut place = GenerationFixture::new();
    place.put("a", "1");
    place.write_full().unwrap();
    for leftover in ["delta.2", "base.9", "manifest.new"] {
        fs::write(place.path().join(leftover), "half a file").unwrap();
    }
    place.assert_holds(&place.image);
    place.put("a", "2");
    place.write_delta().unwrap();
    place.assert_holds(&place.image);
    assert_eq!(place.files(), ["base.1", "delta.2", "manifest"]);
}

#[test]
fn corruption_gives_an_error_and_never_a_wrong_image() {
    let mut place = GenerationFixture::new();
    for n in 0..40_u8 {
        place.put(&format!("key-{n}"), vec![n; 100]);
    }
    place.write_full().unwrap();
    place.put("key-3", "changed");
    place.delete("key-4");
    place.write_delta().unwrap();
    for name in ["base.1", "delta.2", "manifest"] {
        let path = place.path().join(name);
        let whole = fs::read(&path).unwrap();
        for at in (0..whole.len()).step_by(53) {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (at % 8);
            fs::write(&path, &bytes).unwrap();
            assert!(place.loaded().is_err(), "{name}: byte {at}");
        }
        for len in (0..whole.len()).step_by(97) {
            fs::write(&path, &whole[..len]).unwrap();
            assert!(place.loaded().is_err(), "{name}: cut to {len}");
        }
        fs::write(&path, [&whole[..], b"x"].concat()).unwrap();
        assert!(place.loaded().is_err(), "{name}: extended");
        if name != "manifest" {
            fs::remove_file(&path).unwrap();
            assert!(place.loaded().is_err(), "{name}: gone");
        }
        fs::write(&path, &whole).unwrap();
        place.assert_holds(&place.image);
    }
}

#[test]
fn swapped_files_are_detected() {
    let [one, other] = ["1", "2"].map(|value| {
        let mut place = GenerationFixture::new();
        place.put("base", vec![0; 10_000]);
        place.write_full().unwrap();
        place.put("k", value);
        place.write_delta().unwrap();
        place
    });
    let [here, there] = [&one, &other].map(|place| place.path().join("delta.2"));
    let [mine, foreign] = [&here, &there].map(|path| fs::read(path).unwrap());
    assert_eq!(mine.len(), foreign.len());
    fs::write(&here, foreign).unwrap();
    let error = one.loaded().unwrap_err().to_string();
    assert!(error.contains("not the file its manifest names"), "{error}");
}

#[test]
fn corruption_is_reported_and_set_aside_by_the_next_write() {
    let mut place = GenerationFixture::new();
    place.put("a", vec![5; 400_000]);
    place.put("b", vec![6; 400_000]);
    place.write_full().unwrap();
    let path = place.path().join("base.1");
    let mut bytes = fs::read(&path).unwrap();
    bytes[500_000] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = place.loaded().unwrap_err().to_string();
    assert!(error.contains("base.1 is damaged at byte 4000"), "{error}");
    assert!(error.contains("(block 1)"), "{error}");
    fs::write(place.path().join("manifest"), "garbage").unwrap();
    place.write_delta().unwrap();
    place.assert_holds(&place.image);
    assert!(place.dir.path().join("state-a.bad-1").exists());
}

#[test]
fn failed_reads_are_errors() {
    let mut place = GenerationFixture::new();
    place.put("a", "1");
    place.write_full().unwrap();
    let broken = FailpointAction::Fail(io::ErrorKind::Other);
    place.faults.arm(Point::CheckpointRead, broken, Some(1));
    assert!(place.loaded().is_err());
    place.assert_holds(&place.image);
}

#[test]
fn another_clusters_directory_is_rejected() {
    let mut place = GenerationFixture::new();
    place.put("a", "1");
    place.write_full().unwrap();
    let (faults, held) = (Faults::default(), ValueMemoryPolicy::default());
    let foreign = StateDir::new(place.path(), CLUSTER + 1, faults, held);
    assert!(foreign.peek().is_err());
    assert!(foreign.load().is_err());
}

/// Random changes, deletions, checkpoints, failures and reloads must give what a plain run gives.
#[test]
fn random_histories_round_trip() {
    for (seed, bytes_max) in [(1, 0), (2, 0), (3, 4_000), (4, 600_000), (5, u64::MAX)] {
        let mut random = XorShiftRng(seed);
        let mut place = GenerationFixture::with_budget(bytes_max);
        let mut held: Option<StateImage> = None;
        for step in 0..300 {
            let key = format!("key-{}", random.below(40));
            match random.below(12) {
                0..=5 => {
                    let size = [0, 3, 100, 5_000, 300_000][random.below(5)];
                    place.put(&key, vec![step as u8; size]);
                }
                6..=7 => place.delete(&key),
                8 => place.image.state.restore_request(DedupeRecord {
                    id: u128::from(random.next()),
                    stamp_ms: 1,
                    outcome: RememberedOutcome::Refused {
                        guard: 1,
                        revision: 1,
                    },
                }),
                9 => {
                    place.write_delta().unwrap();
                    held = Some(place.image.clone());
                }
                10 if random.below(6) == 0 => {
                    place.write_full().unwrap();
                    held = Some(place.image.clone());
                }
                10 => {
                    let fail = FailpointAction::Fail(io::ErrorKind::StorageFull);
                    place.faults.arm(Point::CheckpointWrite, fail, Some(1));
                    place.write_delta().unwrap_err();
                }
                _ => match &held {
                    Some(held) => place.assert_holds(held),
                    None => assert!(place.loaded().unwrap().is_none(), "seed {seed}"),
                },
            }
        }
        place.write_delta().unwrap();
        place.assert_holds(&place.image);
        place.assert_resident_within(bytes_max);
    }
}

#[test]
fn values_over_the_budget_are_read_from_the_files() {
    let mut place = GenerationFixture::with_budget(1_300);
    for n in 0..10 {
        place.put(&format!("key-{n}"), vec![n; 100]);
    }
    let before = place.image.clone();
    place.write_full().unwrap();
    place.assert_resident_within(400);
    assert_eq!(place.read_from("base.1"), 8);
    place.put("key-0", "new");
    place.put("key-9", vec![9; 120]);
    place.delete("key-1");
    place.write_delta().unwrap();
    place.assert_resident_within(400);
    assert_eq!(place.read_from("base.1"), 6, "without those that changed");
    place.assert_holds(&place.image);
    // An earlier view still shows its values.
    let earlier = before.state.view().prefix(b"");
    let expected = (0..10).map(|n| Bytes::from(vec![n; 100]));
    assert!(earlier.map(|item| item.value).eq(expected));
    // All values in files move to the new base, and the old files go.
    place.write_full().unwrap();
    place.assert_holds(&place.image);
    assert_eq!(place.files(), ["base.3", "manifest"]);
    let left = place.read_from("base.1") + place.read_from("delta.2");
    assert_eq!((left, place.read_from("base.3")), (0, 7));
    assert!(
        !place
            .state
            .value_files
            .is_in_use(&place.path().join("base.1"))
    );
}

/// Values of a state that is no longer the latest, after a peer's snapshot for example.
#[test]
fn a_file_in_use_is_not_truncated() {
    let mut place = GenerationFixture::with_budget(0);
    place.put("key", vec![1; 9 << 20]);
    place.write_full().unwrap();
    let before = std::mem::take(&mut place.image);
    place.put("other", "value");
    place.write_full().unwrap();
    assert_eq!(place.files(), ["base.2", "manifest"]);
    let item = before.state.view().get(b"key").unwrap();
    assert_eq!(item.value, vec![1; 9 << 20]);
}

#[test]
fn cold_values_leave_memory_within_the_budget() {
    let policy = ValueMemoryPolicy {
        cold_prefixes: &[b"cold/"],
        ..ValueMemoryPolicy::default()
    };
    let mut place = GenerationFixture::new();
    place.state = StateDir::new(place.path(), CLUSTER, place.faults.clone(), policy);
    place.put("cold/a", vec![1; 9_000]);
    place.put("warm", vec![2; 100]);
    place.write_full().unwrap();
    assert_eq!(place.read_from("base.1"), 1);
    place.assert_resident_within(1_000);

    place.image = place.state.load().unwrap().unwrap();
    assert_eq!(place.read_from("base.1"), 1);
    place.assert_resident_within(1_000);
}

#[test]
fn values_move_to_the_other_generation() {
    let mut place = GenerationFixture::with_budget(0);
    let held = ValueMemoryPolicy {
        bytes_max: 0,
        ..ValueMemoryPolicy::default()
    };
    let path = place.dir.path().join("state-b");
    let other = StateDir::new(path, CLUSTER, Faults::default(), held);
    place.put("both", vec![1; 100]);
    place.put("changed", "old");
    place.write_full().unwrap();
    other.write(&place.image, None).unwrap();
    place.put("changed", "new");
    let changed = DirtyKeys::from([b"changed"[..].into()]);
    other.write(&place.image, Some(&changed)).unwrap();
    assert_eq!(place.read_from("base.1"), 1);
    other.adopt(&place.image, place.state.owner()).unwrap();
    assert_eq!(place.read_from("base.1"), 0);
    place.state.clear().unwrap();
    let values: Vec<Bytes> = place
        .image
        .state
        .view()
        .prefix(b"")
        .map(|item| item.value)
        .collect();
    assert_eq!(values, [Bytes::from(vec![1; 100]), "new".into()]);
    // A value that the other generation lacks cannot move there.
    place.put("only", "here");
    place.write_full().unwrap();
    other.adopt(&place.image, place.state.owner()).unwrap_err();
}

#[test]
fn a_corrupt_value_is_reported() {
    let reported = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    let teller = std::sync::Arc::clone(&reported);
    let held = ValueMemoryPolicy {
        bytes_max: 0,
        on_read_error: std::sync::Arc::new(move |unread| {
            teller.lock().unwrap().push(unread.to_string());
        }),
        ..ValueMemoryPolicy::default()
    };
    let mut place = GenerationFixture::new();
    place.state = StateDir::new(place.path(), CLUSTER, place.faults.clone(), held);
    place.put("a", vec![1; 1000]);
    place.put("b", vec![2; 1000]);
    place.write_full().unwrap();
    let path = place.path().join("base.1");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(9).position(|nine| nine == [2; 9]).unwrap();
    bytes[at + 500] ^= 4;
    // Damages the open file itself, not a new one in its place.
    fs::write(&path, bytes).unwrap();
    let view = place.image.state.view().clone();
    let slot = |key: &[u8]| view.slot(key).unwrap().clone();
    assert_eq!(slot(b"a").item().unwrap().value, vec![1; 1000]);
    assert!(reported.lock().unwrap().is_empty());
    slot(b"b").item().unwrap_err();
    let text = reported.lock().unwrap().concat();
    assert!(
        text.contains(&format!("byte {at} of {}", path.display())),
        "{text}"
    );
    // Nor is the value copied into another file.
    place.write_full().unwrap_err();
    assert_eq!(place.files(), ["base.1", "manifest"]);
    place.faults.arm(
        Point::ValueRead,
        FailpointAction::Fail(io::ErrorKind::Other),
        Some(1),
    );
    slot(b"a").item().unwrap_err();
}

/// xorshift: the same seed gives the same numbers.
struct XorShiftRng(u64);

impl XorShiftRng {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }
}
