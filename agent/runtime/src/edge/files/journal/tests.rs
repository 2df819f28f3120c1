//! Tests of the journal and the output file on a real file system.

use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use tempfile::TempDir;

use super::frame::BLOCK_BYTES;
use super::header::HEADER_BYTES;
use super::output_writer::OutputWriter;
use super::*;
use crate::pilot::{IndexExit, IndexRunId, JournalUpdate};
use crate::{ExitCause, LogRotation, RunExit, RunSpec};

fn create(limits: LogRotation) -> (TempDir, RunDir, JournalWriter) {
    let root = tempfile::tempdir().unwrap();
    let dir = RunDir::new(root.path().to_owned());
    assert!(JournalReader::open(&dir).unwrap().is_none());
    let writer = JournalWriter::create(&dir, limits).unwrap();
    (root, dir, writer)
}

const fn id(index: i32) -> IndexRunId {
    IndexRunId { index, run: 0 }
}

fn exit(index: i32) -> IndexExit {
    let cause = ExitCause::Exited {
        code: index % 3,
        out_of_memory: false,
    };
    IndexExit {
        id: id(index),
        exit: RunExit::new(cause, Some(1), 2),
        killed: None,
    }
}

fn run(writer: &mut JournalWriter, index: i32, output: &[u8]) {
    writer.begin(id(index), 1, 0).unwrap();
    writer.append_output(0, output, 1);
    writer.end(&exit(index)).unwrap();
}

fn open(dir: &RunDir) -> JournalReader {
    JournalReader::open(dir).unwrap().unwrap()
}

fn read(reader: &mut JournalReader) -> JournalUpdate {
    reader.read_durably(&RunSpec::default()).unwrap()
}

fn after_reboot(dir: &RunDir) -> JournalUpdate {
    JournalReader::read_after_reboot(dir).unwrap()
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(bytes, offset).unwrap();
}

/// Returns all output, with `|` for each gap.
fn all_output(dir: &RunDir) -> String {
    let output = PilotOutput::new(dir);
    let length = output.length().unwrap();
    let mut text = Vec::new();
    let mut offset = 0;
    while offset < length {
        let block = output.read_block(offset..length, true);
        text.extend(block.frames.into_iter().flat_map(|frame| frame.bytes));
        if block.has_gap && !text.ends_with(b"|") {
            text.push(b'|');
        }
        offset = block.next;
    }

    let mut backwards = Vec::from_iter(output.frames_backwards(0..length).map(|frame| frame.bytes));
    backwards.reverse();
    let text = String::from_utf8(text).unwrap();
    assert!(backwards.concat() == text.replace('|', "").into_bytes());
    text
}

#[test]
fn each_end_is_read_once_and_in_order() {
    let (_root, dir, mut writer) = create(LogRotation::default());
    let mut reader = open(&dir);
    assert_eq!(read(&mut reader), JournalUpdate::default());
    run(&mut writer, 0, b"");
    assert_eq!(fs::metadata(journal_path(&dir)).unwrap().len(), 4_096);
    assert_eq!(output_bytes(&dir), 0);
    assert_eq!(read(&mut reader).ended, [exit(0)]);

    for index in 1..3_000 {
        run(&mut writer, index, b"text\n");
    }
    writer.begin(id(3_000), 7, 4).unwrap();
    let expected = JournalUpdate {
        ended: (1..3_000).map(exit).collect(),
        running: Some((id(3_000), 7)),
        closed_serial: 4,
    };
    assert_eq!(read(&mut reader), expected);
    assert!(writer.begin(id(3_001), 8, 4).is_err());
    assert!(writer.end(&exit(3_001)).is_err());

    writer.abandon().unwrap();
    writer.close_ranges(5).unwrap();
    let expected = JournalUpdate {
        closed_serial: 5,
        ..JournalUpdate::default()
    };
    assert_eq!(read(&mut reader), expected);
    assert_eq!(all_output(&dir), "text\n".repeat(2_999));
}

#[test]
fn only_marked_ends_count_after_a_reboot() {
    let (_root, dir, mut writer) = create(LogRotation::default());
    run(&mut writer, 0, b"a");
    read(&mut open(&dir));
    run(&mut writer, 1, b"b");
    writer.close_ranges(1).unwrap();
    run(&mut writer, 2, b"c");
    let expected = JournalUpdate {
        ended: vec![exit(0)],
        running: Some((id(1), 1)),
        closed_serial: 0,
    };
    assert_eq!(after_reboot(&dir), expected);

    // The hash of the boot ID.
    overwrite(&journal_path(&dir), 4, b"past");
    assert_eq!(read(&mut open(&dir)), expected);
    assert_eq!(after_reboot(&dir), expected);

    writer.sync(&RunSpec::default()).unwrap();
    assert_eq!(after_reboot(&dir).ended, [0, 1, 2].map(exit));
}

#[test]
fn a_cut_or_damaged_journal_gives_a_prefix_of_its_ends() {
    let (_root, dir, mut writer) = create(LogRotation::default());
    for index in 0..3 {
        run(&mut writer, index, b"a");
    }
    writer.sync(&RunSpec::default()).unwrap();
    let all = [0, 1, 2].map(exit);
    let path = journal_path(&dir);
    let whole = fs::read(&path).unwrap();
    let used = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for at in 0..used {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x40;
        for bytes in [&whole[..at], &damaged[..]] {
            fs::write(&path, bytes).unwrap();
            let ended = after_reboot(&dir).ended;
            assert!(all.starts_with(&ended), "{at}");
            assert!(at < HEADER_BYTES || ended.len() < all.len(), "{at}");
        }
    }
}

/// Returns true if a file's first page has been written to the disk. The kernel counts a thread's
/// `write_bytes` when it makes a clean page dirty, so this leaves the page dirty.
fn is_written_back(path: &Path) -> bool {
    let count = || {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
        let line = counters
            .lines()
            .find(|line| line.starts_with("write_bytes"));
        line.map(str::to_owned)
    };
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut first = [0];
    file.read_exact_at(&mut first, 0).unwrap();
    let before = count();
    file.write_all_at(&first, 0).unwrap();
    count() != before
}

#[test]
fn an_end_is_on_the_disk_with_its_output_before_it_is_returned() {
    let (root, dir, mut writer) = create(LogRotation::default());
    let probe = root.path().join("probe");
    fs::write(&probe, "a").unwrap();
    File::open(&probe).unwrap().sync_data().unwrap();
    if !is_written_back(&probe) {
        // A tmpfs has no disk, and a kernel may count no I/O.
        return;
    }

    let paths = [output_path(&dir), journal_path(&dir)];
    let mut reader = open(&dir);
    for index in 0..2 {
        run(&mut writer, index, b"a");
        assert_eq!(read(&mut reader).ended, [exit(index)]);
        assert!(paths.iter().all(|path| is_written_back(path)));
    }
    run(&mut writer, 2, b"a");
    writer.sync(&RunSpec::default()).unwrap();
    assert!(paths.iter().all(|path| is_written_back(path)));
}

#[test]
fn an_end_whose_output_cannot_be_synced_is_never_returned_or_trusted() {
    let (_root, dir, mut writer) = create(LogRotation::default());
    let path = output_path(&dir);
    fs::remove_file(&path).unwrap();
    symlink("/dev/null", &path).unwrap();
    let mut reader = open(&dir);
    writer.begin(id(0), 1, 0).unwrap();
    assert_eq!(read(&mut reader).running, Some((id(0), 1)));

    writer.end(&exit(0)).unwrap();
    assert!(reader.read_durably(&RunSpec::default()).is_err());
    fs::remove_file(&path).unwrap();
    fs::write(&path, "").unwrap();
    assert!(open(&dir).read_durably(&RunSpec::default()).is_err());
    assert!(writer.sync(&RunSpec::default()).is_err());
    assert!(after_reboot(&dir).ended.is_empty());
}

#[test]
fn a_run_loses_only_its_own_oldest_output() {
    let limits = LogRotation {
        file_bytes: BLOCK_BYTES,
        files: 4,
    };
    let (_root, dir, mut writer) = create(limits);
    run(&mut writer, 0, b"before\n");
    writer.begin(id(1), 1, 0).unwrap();
    for _ in 0..100 {
        writer.append_output(0, &[b'x'; 10_000], 1);
    }
    writer.append_output(1, b"newest\n", 1);
    writer.end(&exit(1)).unwrap();
    run(&mut writer, 2, b"after\n");

    let text = all_output(&dir);
    let (head, tail) = text.split_once('|').unwrap();
    assert!(head.starts_with("before\nx") && tail.ends_with("xnewest\nafter\n"));
    assert!((2 * BLOCK_BYTES..=4 * BLOCK_BYTES).contains(&(tail.len() as u64)));
    assert!(output_bytes(&dir) <= 7 * BLOCK_BYTES);
    assert_eq!(read(&mut open(&dir)).ended, [0, 1, 2].map(exit));

    remove_output(&dir).unwrap();
    assert_eq!(all_output(&dir), "|");
    assert_eq!(output_bytes(&dir), 0);
}

#[test]
fn each_run_counts_what_a_full_disk_loses_and_gets_one_gap() {
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut output = OutputWriter::new(full, LogRotation::default());
    for ordinal in 0..2 {
        output.begin_run(ordinal);
        output.append(0, b"one", 1);
        output.append(1, b"two", 1);
        assert_eq!(output.lost_bytes(), 6);
        assert_eq!(output.length(), u64::from(ordinal + 1) * BLOCK_BYTES);
    }
}

#[test]
fn a_frame_that_is_being_written_is_no_gap() {
    let (_root, dir, mut writer) = create(LogRotation::default());
    run(&mut writer, 0, b"text");
    let output = PilotOutput::new(&dir);
    for length in 1..output.length().unwrap() {
        let block = output.read_block(0..length, false);
        assert!(block.frames.is_empty() && !block.has_gap && block.next == 0);
        assert!(output.read_block(0..length, true).has_gap);
    }
}
