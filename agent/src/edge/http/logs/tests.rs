//! Tests of reading logs: from one segment, across segments, and while they are written.

use std::fs;
use std::io::Write;

use futures::StreamExt;
use stoa_runtime::LogRotation;
use stoa_runtime::edge::files::output::LogWriter;
use stoa_runtime::edge::files::output::pump::LogPump;
use stoa_runtime::edge::files::segments::MAIN_PROCESS;

use super::*;

const SECOND_US: i64 = 1_000_000;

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
        since_us: since_s.map(|second| second * SECOND_US),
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
        output.append(line(n).as_bytes(), (1_000 + i64::from(n)) * SECOND_US);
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
        output.append(line.as_bytes(), second * SECOND_US);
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
async fn a_gap_is_reported_beside_the_output() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path());
    output.append(b"one\n", 1_000);
    let wanted = LogReadOptions {
        follow: true,
        ..stdout(None, None)
    };
    let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
    let mut stream = Box::pin(log.into_parts());
    assert_eq!(stream.next().await.unwrap().unwrap().bytes, "one\n");
    for line in ["a longer line\n", "another of these\n", "and the last\n"] {
        output.append(line.as_bytes(), 1_000);
    }
    let segments = LogSegments::new(dir.path(), dir.path(), "stdout");
    for full in [1, 2, 3] {
        assert!(segments.remove(full).unwrap());
    }
    fs::write(dir.path().join("exit"), "{}").unwrap();
    let rest: Vec<_> = stream.map(Result::unwrap).collect().await;
    let mut gaps = rest.iter().flat_map(|part| &part.gaps);
    assert!(gaps.any(|gap| gap.contains("was removed before it could be sent")));
    assert!(rest.iter().all(|part| !part.bytes.contains(&b'[')));

    for (wanted, is_missing) in [(stdout(None, None), true), (stdout(Some(0), None), false)] {
        assert_eq!(
            gaps_of(dir.path(), wanted)
                .await
                .concat()
                .contains("the beginning"),
            is_missing
        );
    }
}

async fn gaps_of(dir: &Path, wanted: LogReadOptions) -> Vec<String> {
    let log = LogStream::open(dir, dir, MAIN_PROCESS, wanted).unwrap();
    log.into_parts()
        .map(|part| part.unwrap().gaps)
        .concat()
        .await
}

#[tokio::test]
async fn a_log_that_its_command_has_deleted_is_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    output(dir.path()).append(b"one\n", 1_000);
    fs::remove_file(dir.path().join("stdout")).unwrap();
    let gaps = gaps_of(dir.path(), stdout(None, None)).await;
    assert_eq!(gaps, ["a part of stdout is missing: its file was deleted"]);
}

#[tokio::test]
async fn dropped_output_is_a_gap_for_readers_that_pass_it() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("stdout"), "one\ntwo\nthree\n").unwrap();
    let segments = LogSegments::new(dir.path(), dir.path(), "stdout");
    segments.mark_dropped((1, 4)).unwrap();
    let expected = "a part of stdout is missing: the agent's disk was full or failed";
    assert_eq!(gaps_of(dir.path(), stdout(None, None)).await, [expected]);
    assert!(gaps_of(dir.path(), stdout(Some(1), None)).await.is_empty());
}

#[tokio::test]
async fn lines_are_prefixed_with_timestamps() {
    let dir = tempfile::tempdir().unwrap();
    let mut output = output(dir.path());
    output.append(b"one\ntwo\n", 1_800_000_000 * SECOND_US + 7);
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

/// The supervisor's side of one container's log.
struct PumpedLog {
    dir: tempfile::TempDir,
    pump: LogPump,
    pipes: [fs::File; 2],
}

impl PumpedLog {
    fn new(file_bytes: u64) -> Self {
        let (dir, mut pump) = (tempfile::tempdir().unwrap(), LogPump::default());
        let outputs = LogSegments::for_process(dir.path(), dir.path(), "app");
        let files = 1_000;
        pump.open(outputs, LogRotation { file_bytes, files })
            .unwrap();
        let pipes = pump.write_ends(0).unwrap().map(fs::File::from);
        Self { dir, pump, pipes }
    }

    /// Writes texts without waking the supervisor. Those that start with `!` go to stderr.
    fn write(&mut self, texts: &[&str]) {
        for text in texts {
            let pipe = &mut self.pipes[usize::from(text.starts_with('!'))];
            pipe.write_all(text.as_bytes()).unwrap();
        }
    }

    fn write_and_copy(&mut self, texts: &[&str]) {
        self.write(texts);
        self.pump.wait(&[], None);
    }

    fn instances(&self) -> LogInstances {
        LogInstances::new(self.dir.path(), "app")
    }

    fn start(&mut self) -> Option<LogInstance> {
        let start = self.pump.flush(0);
        self.instances().record_start(start).unwrap();
        self.instances().read().unwrap().pop()
    }

    fn exit(&mut self) -> Option<LogInstance> {
        let end = self.pump.flush(0);
        self.instances().record_end(end).unwrap();
        self.instances().read().unwrap().pop()
    }

    fn open(&self, options: LogReadOptions) -> LogStream {
        LogStream::open(self.dir.path(), self.dir.path(), "app", options).unwrap()
    }
}

#[tokio::test]
async fn streams_are_interleaved_in_the_order_written() {
    for file_bytes in [30, 1 << 20] {
        let mut log = PumpedLog::new(file_bytes);
        log.write_and_copy(&["!1\n", "2\n"]);
        log.write_and_copy(&["3\n", "!4\n"]);
        log.write_and_copy(&["5 starts", "!6\n"]);
        log.write_and_copy(&[" and ends\n", "7\n"]);
        let lines = ["!1", "2", "3", "!4", "5 starts and ends", "!6", "7"];
        for tail in [None, Some(0), Some(1), Some(2), Some(4), Some(6), Some(99)] {
            let first = lines.len().saturating_sub(tail.unwrap_or(99));
            let expected: String = lines[first..].iter().flat_map(|l| [*l, "\n"]).collect();
            let tail = tail.map(|lines| lines as u64);
            let found = text(log.open(read_options(LogStreamSelector::All, tail, None))).await;
            assert_eq!(found, expected, "{tail:?} of segments of {file_bytes}");
        }
    }
}

#[tokio::test]
async fn order_is_kept_across_many_index_entries() {
    let (mut log, mut expected) = (PumpedLog::new(1 << 20), String::new());
    for n in 0..1_000 {
        let pair = [format!("{n}\n"), format!("!{n}\n")];
        log.write_and_copy(&[&pair[0], &pair[1]]);
        expected.extend(pair);
    }
    assert!(text(log.open(LogReadOptions::default())).await == expected);
}

#[tokio::test]
async fn each_instance_of_a_container_has_its_own_log() {
    let mut log = PumpedLog::new(40);
    log.start();
    log.write(&["first\n", "!crash"]);
    let first = log.exit();
    log.start();
    let silent = log.exit();
    let running = log.start();
    log.write_and_copy(&["!third\n", "still running\n"]);
    for (instance, tail_lines, expected) in [
        (first, None, "first\n!crash"),
        (first, Some(1), "!crash"),
        (silent, Some(5), ""),
        (running, None, "!third\nstill running\n"),
        (running, Some(5), "!third\nstill running\n"),
    ] {
        let options = LogReadOptions {
            instance,
            tail_lines,
            ..LogReadOptions::default()
        };
        assert_eq!(text(log.open(options)).await, expected, "{options:?}");
    }
}

#[tokio::test]
async fn following_an_instance_ends_when_it_exits() {
    let mut log = PumpedLog::new(1 << 20);
    let options = LogReadOptions {
        instance: log.start(),
        follow: true,
        ..LogReadOptions::default()
    };
    let (mut stream, slow) = (Box::pin(log.open(options).into_stream()), log.open(options));
    log.write_and_copy(&["one\n"]);
    assert_eq!(stream.next().await.unwrap().unwrap(), "one\n");
    let rest = tokio::spawn(stream.map(Result::unwrap).collect::<Vec<_>>());
    log.write(&["!last\n"]);
    log.exit();
    assert_eq!(rest.await.unwrap(), ["!last\n"]);
    log.start();
    log.write_and_copy(&["next instance\n"]);
    assert_eq!(text(slow).await, "one\n!last\n");
}

#[tokio::test]
async fn a_pod_has_the_kubelets_timestamps_and_they_count_towards_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    output(dir.path()).append(b"one\ntwo\n", 1_800_000_000 * SECOND_US + 70);
    let instances = LogInstances::new(dir.path(), MAIN_PROCESS);
    instances.record_start([(1, 0); 2]).unwrap();
    let wanted = LogReadOptions {
        instance: instances.read().unwrap().pop(),
        timestamps: true,
        limit_bytes: Some(39),
        ..LogReadOptions::default()
    };
    let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
    assert_eq!(text(log).await, "2027-01-15T08:00:00.000070000Z one\n2027");
}

#[tokio::test]
async fn each_line_has_its_own_time_wherever_the_reader_starts() {
    const START_US: i64 = 1_800_000_000 * SECOND_US + 99_999;
    let dir = tempfile::tempdir().unwrap();
    let rotation = LogRotation {
        file_bytes: 1 << 20,
        files: 2,
    };
    let segments = LogSegments::new(dir.path(), dir.path(), "stdout");
    let mut output = LogWriter::open(segments, rotation).unwrap();
    output.append(format!("{:2999}\nb\nc\n", "a").as_bytes(), START_US);
    let instances = LogInstances::new(dir.path(), MAIN_PROCESS);
    instances.record_start([(1, 0); 2]).unwrap();
    let fractions = async |tail_lines, since_us| {
        let wanted = LogReadOptions {
            instance: instances.read().unwrap().pop(),
            timestamps: true,
            tail_lines,
            since_us,
            ..LogReadOptions::default()
        };
        let log = LogStream::open(dir.path(), dir.path(), MAIN_PROCESS, wanted).unwrap();
        let lines = text(log).await;
        Vec::from_iter(lines.lines().map(|line| line[20..29].to_owned()))
    };
    let all = ["099999000", "100002000", "100002002", "100002003"];
    assert_eq!(fractions(Some(1), None).await, all[2..3]);
    assert_eq!(fractions(None, Some(START_US + 3)).await, all[..3]);
    output.append(b"d\n", START_US + 1);
    assert_eq!(fractions(None, None).await, all);
}
