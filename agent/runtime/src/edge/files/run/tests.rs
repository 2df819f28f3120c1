//! Tests of how a run's records are stored.

use std::collections::BTreeMap;
use std::thread;

use super::*;

fn create(root: &tempfile::TempDir) -> RunDir {
    let dir = RunDir::new(root.path().join("u.0"));
    let spec = RunSpec {
        container_spec: Some(RunContainers::default()),
        ..RunSpec::default()
    };
    dir.create(&spec).unwrap();
    dir
}

fn files(dir: &RunDir) -> BTreeMap<String, String> {
    let entries = fs::read_dir(dir.path()).unwrap().map(Result::unwrap);
    let read = |path| fs::read_to_string(path).unwrap();
    let name = |entry: &fs::DirEntry| entry.file_name().into_string().unwrap();
    entries
        .map(|entry| (name(&entry), read(entry.path())))
        .collect()
}

fn claim(pid: i32) -> RunClaim {
    RunClaim {
        pid,
        ticks: u64::MAX,
        forbids: true,
        is_released: true,
    }
}

#[test]
fn one_of_many_concurrent_claims_succeeds() {
    let root = tempfile::tempdir().unwrap();
    let dir = &create(&root);
    for _ in 0..20 {
        let winners: Vec<i32> = thread::scope(|scope| {
            let race = |pid| scope.spawn(move || dir.claim(&claim(pid)).unwrap().then_some(pid));
            let racers: Vec<_> = (1..=8).map(race).collect();
            racers
                .into_iter()
                .filter_map(|racer| racer.join().unwrap())
                .collect()
        });
        assert_eq!(winners, [dir.read_claim().unwrap().unwrap().pid]);
        dir.release_claim(false).unwrap();
    }
}

/// Supervisors outlive the release that started them, so these offsets must not change.
#[test]
fn records_have_fixed_offsets_in_one_file() {
    let root = tempfile::tempdir().unwrap();
    let dir = create(&root);
    let offsets = [
        (CLAIM, 0),
        (PID, 128),
        (KILL, 256),
        (REPORTED, 384),
        (EXIT, 512),
        (SPEC, 4_096),
        (PLANS, 12_288),
        (PREPARED, 20_480),
        ("members/web.json", 22_528),
    ];
    for (name, offset) in offsets {
        dir.write_record(name, &offset).unwrap();
    }
    let files = files(&dir);
    assert_eq!(Vec::from_iter(files.keys()), ["record"]);
    for (name, offset) in offsets {
        assert!(files["record"][offset..].starts_with(&format!("{name} {offset}\n\0")));
        assert_eq!(dir.read(name).unwrap(), Some(offset));
    }
}

#[test]
fn a_record_of_any_size_replaces_all_of_the_previous_one() {
    let root = tempfile::tempdir().unwrap();
    let dir = create(&root);
    for name in [EXIT, PLANS, PROBES] {
        let lengths = [9, 2_000, 10, 5_000, 11, 9_000, 12];
        for (letter, length) in ('A'..).zip(lengths) {
            let text = letter.to_string().repeat(length);
            dir.write_record(name, &text).unwrap();
            assert_eq!(dir.read(name).unwrap(), Some(text));
            let stored: String = files(&dir).into_values().collect();
            assert!(('A'..letter).all(|old| !stored.contains(&old.to_string().repeat(3))));
        }
        dir.remove(name).unwrap();
        assert!(!dir.has(name).unwrap());
    }
}

#[test]
fn records_beyond_the_shared_slots_get_their_own_files() {
    let root = tempfile::tempdir().unwrap();
    let dir = create(&root);
    // Each name is a prefix of the one before.
    let names = Vec::from_iter((1..=8).rev().map(|length| "a".repeat(length)));
    for name in &names {
        dir.write_record(name, name).unwrap();
    }
    assert_eq!(Vec::from_iter(files(&dir).keys()), ["a", "aa", "record"]);
    for name in &names {
        assert_eq!(dir.read::<String>(name).unwrap().as_ref(), Some(name));
    }
}

#[test]
fn a_removed_run_needs_no_report() {
    let root = tempfile::tempdir().unwrap();
    let dir = create(&root);
    fs::remove_dir_all(dir.path()).unwrap();
    dir.mark_reported().unwrap();
    assert!(!dir.path().exists());
}

#[test]
fn a_damaged_slot_affects_only_its_own_record() {
    let root = tempfile::tempdir().unwrap();
    let dir = create(&root);
    assert!(dir.claim(&claim(1)).unwrap());
    dir.mark_reported().unwrap();
    let damaged = files(&dir)["record"].replacen("claim", "xxxxx", 1);
    fs::write(dir.path().join("record"), damaged).unwrap();
    assert!(!dir.claim(&claim(2)).unwrap());
    assert!(dir.remove_corrupt_records().unwrap());
    assert_eq!(dir.read_claim().unwrap(), None);
    assert!(dir.is_reported().unwrap() && dir.has_spec().unwrap());
}

#[test]
fn a_run_that_has_lost_its_record_file_is_claimed_once() {
    let root = tempfile::tempdir().unwrap();
    let dir = create(&root);
    fs::remove_file(dir.path().join("record")).unwrap();
    assert!(dir.claim(&claim(1)).unwrap());
    assert!(!dir.claim(&claim(2)).unwrap());
}
