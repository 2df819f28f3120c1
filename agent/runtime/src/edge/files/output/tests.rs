//! Tests that log rotation loses no output and respects its size limits.

use std::process::{Command, Stdio};
use std::time::Duration;

use super::pump::LogPump;
use super::*;

const NOW_US: i64 = 1_000_000_000;

fn segments(dir: &Path) -> LogSegments {
    LogSegments::new(dir, dir, "stdout")
}

fn output(dir: &Path, file_bytes: u64, files: u32) -> LogWriter {
    LogWriter::open(segments(dir), LogRotation { file_bytes, files }).unwrap()
}

/// Returns the content of each segment, in order.
fn contents(dir: &Path) -> Vec<String> {
    let chunks = segments(dir);
    let numbers = chunks.numbers().unwrap().into_iter();
    let read = |number| io::read_to_string(chunks.open(number).unwrap().unwrap()).unwrap();
    numbers.map(read).collect()
}

#[test]
fn segments_end_at_line_boundaries_if_possible() {
    let long = "x".repeat(50);
    let cut = ["x".repeat(40), "x".repeat(10)];
    // Segments are 40 bytes. A time index entry takes 12 of them, but is not yet counted for the
    // first write.
    let table: [(&[&str], &[&str]); 5] = [
        (&["short\n"], &["short\n"]),
        (
            &["one\n", "two\n", "a line of its own 1\n"],
            &["one\ntwo\na line of its own 1\n"],
        ),
        (
            &["one\n", "a line that is longer than the rest\n"],
            &["one\n", "a line that is longer than the rest\n"],
        ),
        (
            &["one\ntwo and more than fits in here\nthree\n"],
            &["one\ntwo and more than fits in here\n", "three\n"],
        ),
        (&[&long], &[&cut[0], &cut[1]]),
    ];
    for (written, expected) in table {
        let dir = tempfile::tempdir().unwrap();
        let mut output = output(dir.path(), 40, 99);
        written
            .iter()
            .for_each(|text| output.append(text.as_bytes(), NOW_US));
        let found = contents(dir.path());
        assert_eq!(found.concat(), written.concat());
        assert_eq!(found, expected);
    }
}

#[test]
fn old_segments_are_deleted_to_keep_the_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path(), 100, 3);
    for n in 0..1_000 {
        output.append(format!("line {n}\n").as_bytes(), NOW_US + n * 1_000_000);
    }
    let found = contents(dir.path());
    assert_eq!(found.len(), 3);
    assert!(found.concat().ends_with("line 998\nline 999\n"));
    let files = fs::read_dir(dir.path()).unwrap();
    let sizes = files.map(|file| file.unwrap().metadata().unwrap().len());
    assert!(sizes.sum::<u64>() <= 3 * (100 + 12));
}

#[test]
fn only_a_log_with_output_has_a_time_index() {
    let dir = tempfile::tempdir().unwrap();
    let index = segments(dir.path()).time_index_path(1);
    let mut output = output(dir.path(), 40, 3);
    assert!(!index.exists());
    output.append(b"first\n", NOW_US);
    let entries = super::super::time_index::read_entries(&index, 0, 9).unwrap();
    assert_eq!(entries.len(), 1);
    assert_eq!(entries[0].time_us, NOW_US);
}

#[test]
fn a_command_may_remove_its_own_output() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path(), 40, 3);
    output.append(b"lost with its file\n", NOW_US);
    fs::remove_file(dir.path().join("stdout")).unwrap();
    output.append(b"the next piece is there\n", NOW_US);
    let found = fs::read_to_string(dir.path().join("stdout")).unwrap();
    assert_eq!(found, "the next piece is there\n");
}

#[test]
fn output_dropped_on_full_disk_is_counted_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path(), 1_000, 3);
    output.append(b"before", NOW_US);
    let full = File::options().write(true).open("/dev/full").unwrap();
    let file = std::mem::replace(&mut output.file, full);
    output.append(b"dropped", NOW_US);
    output.file = file;
    output.append(b"after\n", NOW_US);
    assert_eq!(contents(dir.path()), ["beforeafter\n"]);
    assert_eq!(output.dropped_bytes, 7);
    assert!(segments(dir.path()).dropped_at(1).is_some());
}

#[test]
fn pump_copies_all_output_and_stops_with_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let kept = LogRotation {
        file_bytes: 100_000,
        files: 99,
    };
    let mut pump = LogPump::default();
    let outputs = LogSegments::for_process(dir.path(), dir.path(), "main");
    pump.open(outputs, kept).unwrap();
    let [out, err] = pump.write_ends(0).unwrap();
    let mut command = Command::new("sh");
    // The run's last process writes more than the pipe capacity just before it exits.
    command.args(["-c", "echo oops >&2; exec 2>&-; seq 100000"]);
    command.stdin(Stdio::null()).stdout(out).stderr(err);
    let mut child = command.spawn().unwrap();
    while child.try_wait().unwrap().is_none() {
        pump.wait(&[], Some(Duration::from_millis(10)));
    }
    assert!(child.wait().unwrap().success());
    // A process outside the run still holds the pipe: this test, because the `Command` has not been
    // dropped.
    assert_eq!(pump.finish(), 0);
    let expected: String = (1..=100_000).map(|n| format!("{n}\n")).collect();
    let found = contents(dir.path());
    assert!(found.concat() == expected, "a gap or a repeated line");
    assert!(found.len() > 5);
    assert_eq!(
        fs::read_to_string(dir.path().join("stderr")).unwrap(),
        "oops\n"
    );
}
