//! Tests of the requests for the logs and files of a pilot's indexes.

use std::fs;
use std::os::unix::fs::{FileExt, symlink};

use axum::http::Request;
use http_body_util::BodyExt;
use stoa_manifests::wire::{ArrayFilesFrame, IndexLogHeader};
use stoa_runtime::edge::files::journal::{self, JournalWriter};
use stoa_runtime::pilot::{IndexExit, IndexRunId};
use stoa_runtime::{ExitCause, LogRotation, RunExit, RunSpec};
use tempfile::TempDir;
use tower::ServiceExt;

use super::*;

struct TestPilot {
    _root: TempDir,
    data_dir: Arc<AgentDataDir>,
    id: RunId,
    dir: RunDir,
    writer: JournalWriter,
}

impl TestPilot {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let id = RunId::new("u", 0).unwrap();
        let dir = data_dir.run(&id);
        let spec = RunSpec {
            namespace: "team".to_owned(),
            ..RunSpec::default()
        };
        dir.create(&spec).unwrap();
        fs::create_dir(data_dir.sandbox(&id)).unwrap();
        let limits = LogRotation {
            file_bytes: 64 << 10,
            files: 2,
        };
        Self {
            writer: JournalWriter::create(&dir, limits).unwrap(),
            _root: root,
            data_dir,
            id,
            dir,
        }
    }

    /// The writes are to a stream, one second apart from the first second of 1970.
    fn begin(&mut self, index: i32, run: u32, writes: &[(usize, &str)]) {
        self.writer.begin(IndexRunId { index, run }, 1, 0).unwrap();
        for (second, (stream, text)) in (1..).zip(writes) {
            self.writer
                .append_output(*stream, text.as_bytes(), second * 1_000_000);
        }
    }

    fn end(&mut self, index: i32, run: u32) {
        let cause = ExitCause::Exited {
            code: 0,
            out_of_memory: false,
        };
        let exit = IndexExit {
            id: IndexRunId { index, run },
            exit: RunExit::new(cause, Some(1), 2),
            killed: None,
        };
        self.writer.end(&exit).unwrap();
    }

    fn run(&mut self, index: i32, run: u32, writes: &[(usize, &str)]) {
        self.begin(index, run, writes);
        self.end(index, run);
    }

    async fn get(&self, page: &str) -> Response {
        let request = Request::get(format!("/v1/tasks/u/0/{page}")).body(Body::empty());
        let response = router(self.data_dir.clone()).oneshot(request.unwrap());
        response.await.unwrap()
    }

    async fn logs(&self, query: &str) -> String {
        render(&body(self.get(&format!("log?{query}")).await).await)
    }

    async fn archive(&self, query: &str) -> Vec<String> {
        let bytes = body(self.get(&format!("files/archive?{query}")).await).await;
        let mut archive = tar::Archive::new(&bytes[..]);
        let entries = archive.entries().unwrap();
        let paths = entries.map(|entry| entry.unwrap().path().unwrap().into_owned());
        let names = paths.map(|path| path.file_name().unwrap_or_default().display().to_string());
        names.collect()
    }
}

async fn body(response: Response) -> Vec<u8> {
    assert_eq!(response.status(), StatusCode::OK);
    let collected = response.into_body().collect().await.unwrap();
    collected.to_bytes().to_vec()
}

/// Shows each run as `[INDEX.RUN]` and its output, a gap as `|`, and the end as `$`.
fn render(mut rest: &[u8]) -> String {
    let mut text = String::new();
    let mut last = None;
    while let Some(newline) = rest.iter().position(|byte| *byte == b'\n') {
        let header: IndexLogHeader = serde_json::from_slice(&rest[..newline]).unwrap();
        rest = &rest[newline + 1..];
        let (id, shown) = match header {
            IndexLogHeader::Output { index, run, bytes } => {
                let output = rest.split_off(..bytes as usize).unwrap();
                (Some((index, run)), str::from_utf8(output).unwrap())
            }
            IndexLogHeader::Gap { index, run, .. } => (Some((index, run)), "|"),
            IndexLogHeader::End => (None, "$"),
        };
        if let Some((index, run)) = id.filter(|_| id != last) {
            text += &format!("[{index}.{run}]");
        }
        last = id;
        text += shown;
    }
    text
}

#[tokio::test]
async fn runs_come_in_order_and_options_apply_to_each() {
    let mut pilot = TestPilot::new();
    pilot.run(7, 0, &[(0, "a\nb"), (1, "oops\n"), (0, "c\n"), (0, "d\n")]);
    pilot.run(2, 0, &[]);
    pilot.begin(3, 0, &[]);
    pilot.writer.abandon().unwrap();
    pilot.run(7, 1, &[(1, "again")]);
    pilot.begin(5, 0, &[(0, "e\nf\n")]);
    for (query, expected) in [
        (
            "indexes=0-9",
            "[2.0][5.0]e\nf\n[7.0]a\nbc\noops\nd\n[7.1]again$",
        ),
        ("indexes=3,4", "$"),
        ("indexes=7&run=1&namespace=team", "[7.1]again$"),
        ("indexes=5,7&tailLines=1", "[5.0]f\n[7.0]d\n[7.1]again$"),
        ("indexes=7&run=0&tailLines=3", "[7.0]bc\noops\nd\n$"),
        ("indexes=5&tailLines=0", "[5.0]$"),
        ("indexes=5,7&stream=Stderr", "[5.0][7.0]oops\n[7.1]again$"),
        ("indexes=7&sinceTime=1970-01-01T00:00:04Z", "[7.0]d\n[7.1]$"),
        (
            "indexes=7&run=1&timestamps=true",
            "[7.1]1970-01-01T00:00:01Z again$",
        ),
        ("indexes=7&run=1&follow=true", "[7.1]again$"),
    ] {
        assert_eq!(pilot.logs(query).await, expected, "{query}");
    }
    assert_eq!(
        body(pilot.get("log?stream=Stdout").await).await,
        b"a\nbc\nd\ne\nf\n"
    );
}

#[tokio::test]
async fn invalid_requests_and_other_namespaces_are_refused() {
    let mut pilot = TestPilot::new();
    pilot.run(1, 0, &[(0, "secret")]);
    for (page, status) in [
        ("log?indexes=", StatusCode::BAD_REQUEST),
        ("log?indexes=1,x", StatusCode::BAD_REQUEST),
        ("log?indexes=1-2&follow=true", StatusCode::BAD_REQUEST),
        ("log?run=0", StatusCode::BAD_REQUEST),
        ("log?indexes=1&namespace=other", StatusCode::NOT_FOUND),
        ("log?namespace=", StatusCode::NOT_FOUND),
        ("files/archive?path=/&index=1", StatusCode::BAD_REQUEST),
        ("files/browse?path=/&index=1", StatusCode::BAD_REQUEST),
        (
            "files/archive?path=/&namespace=other",
            StatusCode::NOT_FOUND,
        ),
        ("files/archive?path=/&index=2&run=0", StatusCode::NOT_FOUND),
        ("files/archive?path=/a&index=1&run=0", StatusCode::NOT_FOUND),
    ] {
        assert_eq!(pilot.get(page).await.status(), status, "{page}");
    }
}

#[tokio::test]
async fn missing_output_is_a_gap_for_those_who_ask_for_it() {
    let mut pilot = TestPilot::new();
    let long_line = "x".repeat(50_000);
    let mut writes = vec![(1, long_line.as_str()); 10];
    writes.push((1, "\nlast\n"));
    pilot.run(0, 0, &writes);
    pilot.run(1, 0, &[]);
    pilot.run(2, 0, &[(0, "whole\n")]);
    let all = pilot.logs("indexes=0-2").await;
    assert_eq!(all.matches('|').count(), 1);
    assert!(all.ends_with("x\nlast\n[1.0][2.0]whole\n$"));
    assert_eq!(pilot.logs("indexes=0&tailLines=1").await, "[0.0]last\n$");

    journal::remove_output(&pilot.dir).unwrap();
    assert_eq!(pilot.logs("indexes=0-2").await, "[0.0]|[1.0][2.0]|$");
}

#[tokio::test]
async fn a_run_whose_end_a_power_cut_has_taken_has_only_its_own_output() {
    let mut pilot = TestPilot::new();
    let path = journal::journal_path(&pilot.dir);
    pilot.begin(0, 0, &[(0, "own\n")]);
    let early = fs::read(&path).unwrap();
    pilot.end(0, 0);
    pilot.run(1, 0, &[(0, "other\n")]);
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&early, 0).unwrap();
    for query in ["indexes=0,1", "indexes=0,1&tailLines=1"] {
        assert_eq!(pilot.logs(query).await, "[0.0]own\n$");
    }
}

#[tokio::test]
async fn a_follower_ends_with_its_run_or_with_the_pilot() {
    let mut pilot = TestPilot::new();
    pilot.begin(0, 0, &[(0, "one\n")]);
    let of_run = tokio::spawn(body(pilot.get("log?indexes=0&follow=true").await));
    let of_pilot = tokio::spawn(body(pilot.get("log?follow=true").await));
    tokio::task::yield_now().await;
    pilot.writer.append_output(0, b"two\n", 2_000_000);
    pilot.end(0, 0);
    pilot.begin(1, 0, &[(0, "three\n")]);
    assert_eq!(render(&of_run.await.unwrap()), "[0.0]one\ntwo\n$");

    let of_next = tokio::spawn(body(pilot.get("log?indexes=1&follow=true").await));
    let exit = RunExit::new(ExitCause::SupervisorLost, Some(1), 2);
    pilot.dir.write_exit(&exit).unwrap();
    assert_eq!(render(&of_next.await.unwrap()), "[1.0]three\n$");
    assert_eq!(of_pilot.await.unwrap(), b"one\ntwo\nthree\n");
}

#[tokio::test]
async fn an_archive_has_the_files_of_one_run() {
    let mut pilot = TestPilot::new();
    pilot.run(0, 0, &[]);
    pilot.run(1, 0, &[]);
    pilot.begin(2, 0, &[]);
    let moved = pilot.dir.index_files(IndexRunId { index: 1, run: 0 });
    fs::create_dir_all(&moved).unwrap();
    symlink("../..", moved.join("up")).unwrap();
    fs::write(pilot.data_dir.sandbox(&pilot.id).join("draft"), "").unwrap();
    assert_eq!(pilot.archive("path=/&index=0&run=0").await, [""]);
    assert_eq!(pilot.archive("path=/&index=1&run=0").await, ["", "up"]);
    assert_eq!(pilot.archive("path=/&index=2&run=0").await, ["", "draft"]);
    let outside = pilot
        .get("files/archive?path=/up/journal&index=1&run=0")
        .await;
    assert_eq!(outside.status(), StatusCode::FORBIDDEN);

    let ids = [IndexRunId { index: 1, run: 0 }];
    pilot.dir.remove_index_files(&ids).unwrap();
    let removed = pilot.get("files/archive?path=/&index=1&run=0").await;
    assert_eq!(removed.status(), StatusCode::GONE);
    assert_eq!(pilot.archive("path=/&index=0&run=0").await, [""]);
}

/// Returns the names of the entries, and what cannot be read.
async fn array_files(pilot: &TestPilot, namespace: &str) -> (Vec<String>, Vec<String>) {
    let runs = serde_json::json!([{"uid": "u", "attempt": 0, "run": 0, "indexes": "1-6"}]);
    let request = serde_json::json!({"namespace": namespace, "path": "/out/in", "runs": runs});
    let request = Request::post(ArrayFilesRequest::PATH).body(Body::from(request.to_string()));
    let response = router(pilot.data_dir.clone()).oneshot(request.unwrap());
    let bytes = body(response.await.unwrap()).await;

    let mut rest = bytes.as_slice();
    let mut entries = Vec::new();
    let mut unread = Vec::new();
    loop {
        let length = rest.iter().position(|byte| *byte == b'\n').unwrap();
        match serde_json::from_slice(rest.split_off(..=length).unwrap()).unwrap() {
            ArrayFilesFrame::Entries(length) => {
                entries.extend_from_slice(rest.split_off(..length as usize).unwrap());
            }
            ArrayFilesFrame::Unread(cause) => {
                unread.push(format!("{}: {}", cause.indexes, cause.message));
            }
            ArrayFilesFrame::End => break,
        }
    }
    let mut archive = tar::Archive::new(entries.as_slice());
    let entries = archive.entries().unwrap().map(Result::unwrap);
    let names = entries.map(|entry| entry.path().unwrap().display().to_string());
    (names.collect(), unread)
}

#[tokio::test]
async fn an_arrays_archive_goes_on_after_a_run_that_cannot_be_read() {
    let pilot = TestPilot::new();
    let id = |index| IndexRunId { index, run: 0 };
    let files = |index| pilot.dir.index_files(id(index));
    for index in [1, 3, 4, 5] {
        fs::create_dir_all(files(index)).unwrap();
    }
    fs::write(files(1).join("out"), "").unwrap();
    pilot.dir.remove_index_files(&[id(3)]).unwrap();
    symlink("../6.0/out", files(4).join("out")).unwrap();
    fs::create_dir_all(files(6).join("out/in")).unwrap();
    symlink("/etc", files(6).join("out/in/link")).unwrap();

    let (names, unread) = array_files(&pilot, "team").await;
    assert_eq!(names, ["1/", "2/", "5/", "6/", "6/in/", "6/in/link"]);
    let expected = [
        "3: the agent has removed the run's files for lack of disk space",
        "4: /out/in leads out of the sandbox",
    ];
    assert_eq!(unread, expected);

    let (names, unread) = array_files(&pilot, "other").await;
    assert!(names.is_empty());
    assert!(unread[0].starts_with("1-6: this agent has no such run"));
}
