//! Tests of reading logs: from one segment, across segments, and while they are written.

use std::fs;
use std::io::Write;

use futures::StreamExt;

use super::*;
use crate::edge::files::output::LogWriter;
use crate::edge::files::segments::MAIN_PROCESS;
use crate::task::LogRotation;

async fn text(log: LogStream) -> String {
    let chunks: Vec<_> = log
        .into_stream()
        .map(|chunk| chunk.unwrap().to_vec())
        .collect()
        .await;
    String::from_utf8(chunks.concat()).unwrap()
}

fn read_options(
    stream: LogStreamSelector,
    tail_lines: Option<u64>,
    limit_bytes: Option<u64>,
) -> LogReadOptions {
    LogReadOptions {
        stream,
        tail_lines,
        limit_bytes,
        ..LogReadOptions::default()
    }
}

fn stdout(tail_lines: Option<u64>, since_s: Option<i64>) -> LogReadOptions {
    LogReadOptions {
        since_s,
        ..read_options(LogStreamSelector::Stdout, tail_lines, None)
    }
}

/// Creates a log with 10-byte segments that are never deleted.
fn output(dir: &Path) -> LogWriter {
    let kept = LogRotation {
        file_bytes: 10 + 12,
        files: 1_000,
    };
    LogWriter::open(LogSegments::new(dir, dir, "stdout"), kept).unwrap()
}

#[tokio::test]
async fn honours_tail_limit_and_stream_options() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("stdout"), "one\ntwo\nthree").unwrap();
    fs::write(dir.path().join("stderr"), "oops\n").unwrap();
    let table = [
        (
            read_options(LogStreamSelector::All, None, None),
            "one\ntwo\nthreeoops\n",
        ),
        (
            read_options(LogStreamSelector::Stdout, Some(2), None),
            "two\nthree",
        ),
        (read_options(LogStreamSelector::Stdout, Some(0), None), ""),
        (
            read_options(LogStreamSelector::Stdout, Some(99), None),
            "one\ntwo\nthree",
        ),
        (
            read_options(LogStreamSelector::Stderr, Some(1), None),
            "oops\n",
        ),
        (
            read_options(LogStreamSelector::All, None, Some(5)),
            "one\nt",
        ),
        (read_options(LogStreamSelector::All, None, Some(0)), ""),
    ];
    for (wanted, expected) in table {
        let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
        assert_eq!(text(log).await, expected, "{wanted:?}");
    }
}

#[tokio::test]
async fn tail_spans_several_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let lines: String = (0..10_000).map(|n| format!("line {n}\n")).collect();
    fs::write(dir.path().join("stdout"), &lines).unwrap();
    let log = LogStream::open(
        dir.path(),
        dir.path(),
        MAIN_PROCESS,
        stdout(Some(5_000), None),
    )
    .unwrap();
    let tail = text(log).await;
    assert!(tail.starts_with("line 5000\n") && tail.ends_with("line 9999\n"));
}

/// Each line has four bytes, so two fit in a segment, and each is written in a different second.
#[tokio::test]
async fn segments_are_read_as_one_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path());
    let line = |n: u32| format!("{n:03}\n");
    for n in 0..20 {
        output.append(line(n).as_bytes(), 1_000 + n);
    }
    assert!(dir.path().join("stdout.9").exists());
    let from = |n: u32| (n..20).map(line).collect::<String>();
    let table = [
        (stdout(None, None), 0),
        (stdout(Some(0), None), 20),
        (stdout(Some(1), None), 19),
        (stdout(Some(2), None), 18),
        (stdout(Some(7), None), 13),
        (stdout(Some(20), None), 0),
        (stdout(Some(99), None), 0),
        (stdout(None, Some(0)), 0),
        (stdout(None, Some(1_000)), 0),
        (stdout(None, Some(1_001)), 1),
        (stdout(None, Some(1_012)), 12),
        (stdout(None, Some(1_019)), 19),
        (stdout(None, Some(1_020)), 20),
        (stdout(Some(3), Some(1_012)), 17),
        (stdout(Some(12), Some(1_012)), 12),
    ];
    for (wanted, first) in table {
        let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
        assert_eq!(text(log).await, from(first), "{wanted:?}");
    }
}

/// The clock was initially two hours fast. Only output written after the correction counts.
#[tokio::test]
async fn since_handles_a_backward_clock_step() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path());
    for (second, line) in [(8_000, "aaa\n"), (1_000, "bbb\n"), (1_060, "ccc\n")] {
        output.append(line.as_bytes(), second);
    }
    for (since_s, expected) in [(1_050, "ccc\n"), (1_000, "aaa\nbbb\nccc\n")] {
        let log = LogStream::open(
            dir.path(),
            dir.path(),
            MAIN_PROCESS,
            stdout(None, Some(since_s)),
        )
        .unwrap();
        assert_eq!(text(log).await, expected, "{since_s}");
    }
}

#[tokio::test]
async fn following_ends_with_the_run_and_misses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("stdout");
    fs::write(&path, "first\n").unwrap();
    let wanted = LogReadOptions {
        follow: true,
        ..stdout(None, None)
    };
    let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
    let mut stream = Box::pin(log.into_stream());
    assert_eq!(stream.next().await.unwrap().unwrap(), "first\n");
    let mut file = fs::File::options().append(true).open(&path).unwrap();
    file.write_all(b"second\n").unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "second\n");
    // A command may truncate its own log file.
    file.set_len(0).unwrap();
    file.write_all(b"new\n").unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "new\n");
    file.write_all(b"last\n").unwrap();
    fs::write(dir.path().join("exit"), "{}").unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap(), "last\n");
    assert!(stream.next().await.is_none());
}

#[tokio::test]
async fn following_ends_when_the_files_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (sandbox, records) = (dir.path().join("sandbox"), dir.path().join("records"));
    fs::create_dir(&sandbox).unwrap();
    fs::create_dir(&records).unwrap();
    fs::write(sandbox.join("stdout"), "first\n").unwrap();
    let wanted = LogReadOptions {
        follow: true,
        ..stdout(None, None)
    };
    let log = LogStream::open(&sandbox, &records, MAIN_PROCESS, wanted).unwrap();
    let mut stream = Box::pin(log.into_stream());
    assert_eq!(stream.next().await.unwrap().unwrap(), "first\n");
    fs::remove_dir_all(&records).unwrap();
    fs::remove_dir_all(&sandbox).unwrap();
    let end = tokio::time::timeout(std::time::Duration::from_secs(60), stream.next());
    assert!(end.await.unwrap().is_none());
}

/// More followers than the per-user limit of inotify instances, while the log rotates constantly.
#[tokio::test]
async fn many_followers_survive_log_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().to_path_buf();
    let mut output = output(&root);
    let wanted = LogReadOptions {
        follow: true,
        ..stdout(None, None)
    };
    let followers = (0..300).map(|_| {
        tokio::spawn(text(
            LogStream::open(&root, &root, MAIN_PROCESS, wanted).unwrap(),
        ))
    });
    let followers: Vec<_> = followers.collect();
    let lines = (0..120).map(|n| format!("{n}\n"));
    let writer = spawn_blocking(move || {
        for line in lines.clone() {
            output.append(line.as_bytes(), 1_000);
        }
        fs::write(root.join("exit"), "{}").unwrap();
        lines.collect::<String>()
    });
    let written = writer.await.unwrap();
    for follower in followers {
        assert!(
            follower.await.unwrap() == written,
            "a gap or a repeated line"
        );
    }
}

#[tokio::test]
async fn slow_follower_gets_a_gap_marker() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path());
    output.append(b"one\n", 1_000);
    let wanted = LogReadOptions {
        follow: true,
        ..stdout(None, None)
    };
    let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
    let mut stream = Box::pin(log.into_stream());
    assert_eq!(stream.next().await.unwrap().unwrap(), "one\n");
    for line in ["a longer line\n", "another of these\n", "and the last\n"] {
        output.append(line.as_bytes(), 1_000);
    }
    let segments = LogSegments::new(dir.path(), dir.path(), "stdout");
    for full in [1, 2, 3] {
        assert!(segments.remove(full).unwrap());
    }
    fs::write(dir.path().join("exit"), "{}").unwrap();
    let rest: Vec<_> = stream.map(|chunk| chunk.unwrap().to_vec()).collect().await;
    let rest = String::from_utf8(rest.concat()).unwrap();
    assert!(
        rest.contains("was removed before it could be sent"),
        "{rest}"
    );
}

#[tokio::test]
async fn lines_are_prefixed_with_timestamps() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path());
    output.append(b"one\ntwo\n", 1_800_000_000);
    let wanted = LogReadOptions {
        timestamps: true,
        limit_bytes: Some(6),
        ..stdout(None, None)
    };
    let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
    // The limit counts the command's output, not the timestamps.
    assert_eq!(
        text(log).await,
        "2027-01-15T08:00:00Z one\n2027-01-15T08:00:00Z tw"
    );
}
