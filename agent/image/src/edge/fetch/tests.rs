//! Fetcher tests against small local HTTP servers.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Instant;

use serde_json::{Value, json};
use stoa_manifests::kinds::Uri;
use stoa_runtime::RunSpec;
use stoa_runtime::edge::files::run::RunClaim;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

/// The heads of all requests that a server received.
type FetchRequestLog = Arc<Mutex<Vec<String>>>;

/// Starts a server that computes each response from the request's head and index, then closes the
/// connection.
async fn server(
    response: impl Fn(&str, usize) -> String + Send + Sync + 'static,
) -> (String, FetchRequestLog) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let (received, response) = (FetchRequestLog::default(), Arc::new(response));
    let reported = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (reported, response) = (Arc::clone(&reported), Arc::clone(&response));
            tokio::spawn(async move {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await?);
                }
                let head = String::from_utf8_lossy(&head).to_lowercase();
                let number = {
                    let mut reported = reported.lock().unwrap();
                    reported.push(head.clone());
                    reported.len()
                };
                stream.write_all(response(&head, number).as_bytes()).await?;
                stream.shutdown().await
            });
        }
    });
    (address, received)
}

/// Builds an HTTP response. Each header in `headers` must end in CRLF.
fn reply(status: &str, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\nConnection: close\r\n{headers}\r\n{body}")
}

struct FetchFixture {
    _root: tempfile::TempDir,
    data_dir: Arc<AgentDataDir>,
    fetcher: Fetcher,
}

impl FetchFixture {
    fn new(stall: Duration) -> Self {
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let retry_delays = vec![Duration::from_millis(1); 2];
        let pace = DownloadTimeouts {
            stall,
            retry_delays,
        };
        let fetcher = Fetcher::new(
            Arc::clone(&data_dir),
            DiskThreshold {
                bytes: 0,
                inodes: 0,
            },
            pace,
        );
        Self {
            _root: root,
            data_dir,
            fetcher,
        }
    }

    /// Creates a run with these URIs.
    fn run(&self, uid: &str, uris: &Value) -> RunId {
        let id = RunId::new(uid, 0).unwrap();
        let uris: Vec<Uri> = serde_json::from_value(uris.clone()).unwrap();
        let files = FetchSpec {
            uris,
            bytes_max: Some(1_000),
            at_top: false,
        };
        let spec = RunSpec {
            files,
            ..RunSpec::default()
        };
        self.data_dir.run(&id).create(&spec).unwrap();
        fs::create_dir_all(self.data_dir.sandbox(&id)).unwrap();
        id
    }

    async fn fetch(&self, uid: &str, uris: &Value) -> FetchOutcome {
        let id = self.run(uid, uris);
        let stop = CancellationToken::new();
        self.fetcher.register(&id, &stop);
        self.fetcher.fetch(&id, stop, &|_| {}).await
    }

    fn read(&self, uid: &str, path: &str) -> String {
        let sandbox = self.data_dir.sandbox(&RunId::new(uid, 0).unwrap());
        fs::read_to_string(sandbox.join(path)).unwrap()
    }
}

/// A timeout that even a slow host does not reach.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn files_are_installed_at_their_destinations() {
    let (address, received) = server(|head, _| match head.split(' ').nth(1) {
        Some("/a?x=1") => reply("200 OK", "Content-Length: 1\r\n", "a"),
        Some("/b") => reply("302 Found", "Location: sub/c\r\n", ""),
        Some("/sub/c") => reply("200 OK", "", "c"),
        _ => reply("404 Not Found", "", ""),
    })
    .await;
    let fixture = FetchFixture::new(LONG_TIMEOUT);
    let local = fixture.data_dir.root().join("local");
    fs::write(&local, "local").unwrap();
    let with_user = address.replace("//", "//user:secret@");
    let uris = json!([
        {"value": format!("{address}/a?x=1")},
        {"value": format!("{with_user}/b"), "output": "lib/run", "executable": true},
        {"value": local},
        {"value": local, "output": "lib/again"},
    ]);
    assert_eq!(fixture.fetch("u", &uris).await, FetchOutcome::Fetched);
    for (path, content) in [
        ("a", "a"),
        ("lib/run", "c"),
        ("local", "local"),
        ("lib/again", "local"),
    ] {
        assert_eq!(fixture.read("u", path), content, "{path}");
    }
    let id = RunId::new("u", 0).unwrap();
    let mode = |path: &str| {
        let found = fs::metadata(fixture.data_dir.sandbox(&id).join(path)).unwrap();
        found.permissions().mode() & 0o7777
    };
    assert_eq!((mode("lib/run"), mode("a")), (0o755, 0o644));
    assert!(!fixture.fetcher.staging_dir(&id).exists());
    let received = received.lock().unwrap();
    let with_user = received
        .iter()
        .filter(|head| head.contains("authorization: basic"));
    assert_eq!((received.len(), with_user.count()), (3, 2));
}

#[tokio::test]
async fn interrupted_download_is_resumed() {
    let stamp = "ETag: \"v\"\r\nContent-Length: 10\r\n";
    for does_go_on in [true, false] {
        let (address, received) = server(move |_, number| match number {
            1 => reply("200 OK", stamp, "01234"),
            _ if does_go_on => {
                let range = "Content-Range: bytes 5-9/10\r\nContent-Length: 5\r\n";
                reply("206 Partial Content", range, "56789")
            }
            _ => reply("200 OK", stamp, "abcdefghij"),
        })
        .await;
        let fixture = FetchFixture::new(LONG_TIMEOUT);
        let uris = json!([{"value": format!("{address}/a")}]);
        assert_eq!(fixture.fetch("u", &uris).await, FetchOutcome::Fetched);
        let expected = if does_go_on {
            "0123456789"
        } else {
            "abcdefghij"
        };
        assert_eq!(fixture.read("u", "a"), expected);
        let received = received.lock().unwrap();
        let requested = ["range: bytes=5-\r\n", "if-range: \"v\"\r\n"];
        assert!(
            requested.iter().all(|part| received[1].contains(part)),
            "{received:?}"
        );
    }
}

#[tokio::test]
async fn failed_fetch_reports_the_cause() {
    let (address, received) = server(|head, _| match head.split(' ').nth(1) {
        Some("/round") => reply("301 Moved Permanently", "Location: /round\r\n", ""),
        Some("/busy") => reply("503 Service Unavailable", "", ""),
        Some("/short") => reply("200 OK", "Content-Length: 9\r\n", "x"),
        Some("/large") => reply("200 OK", "Content-Length: 1001\r\n", ""),
        Some("/endless") => reply("200 OK", "", &"x".repeat(1_001)),
        Some("/good" | "/a.tgz") => reply("200 OK", "", "good"),
        _ => reply("404 Not Found", "", ""),
    })
    .await;
    let digest = format!("sha256:{}", "0".repeat(64));
    for (number, (mut uri, tries, part)) in [
        (
            json!({"value": "/none?key=secret"}),
            1,
            "/none?...: the server returned 404 Not Found",
        ),
        (json!({"value": "/round"}), 11, "too many redirects"),
        (json!({"value": "/busy"}), 3, "503 Service Unavailable"),
        (
            json!({"value": "/short"}),
            3,
            "was interrupted after 1 bytes",
        ),
        (
            json!({"value": "/large"}),
            1,
            "more than the 1000 bytes of disk",
        ),
        (
            json!({"value": "/endless"}),
            1,
            "more than the 1000 bytes of disk",
        ),
        (
            json!({"value": "/good", "digest": digest}),
            1,
            "its digest is sha256:770e607624d6",
        ),
        (json!({"value": "/a.tgz"}), 1, "cannot be unpacked"),
    ]
    .into_iter()
    .enumerate()
    {
        let path = uri["value"].as_str().unwrap().to_owned();
        uri["value"] = json!(format!("{address}{path}"));
        let before = received.lock().unwrap().len();
        let outcome = FetchFixture::new(LONG_TIMEOUT)
            .fetch(&format!("u{number}"), &json!([uri]))
            .await;
        let FetchOutcome::Failed(reason) = outcome else {
            panic!("{path}: {outcome:?}");
        };
        assert!(
            reason.contains(part) && !reason.contains("secret"),
            "{path}: {reason}"
        );
        assert_eq!(received.lock().unwrap().len() - before, tries, "{path}");
    }
}

#[tokio::test]
async fn a_local_path_that_is_not_a_regular_file_is_refused() {
    let fixture = FetchFixture::new(LONG_TIMEOUT);
    for (value, part) in [
        ("/", "must name a file"),
        ("/proc", "it is a directory"),
        ("/dev/zero", "not a regular file"),
    ] {
        let outcome = fixture
            .fetch(&value.replace('/', "u"), &json!([{"value": value}]))
            .await;
        let reported = matches!(&outcome, FetchOutcome::Failed(reason) if reason.contains(part));
        assert!(reported, "{value}: {outcome:?}");
    }
}

/// Starts a server that accepts connections and never responds.
async fn unresponsive_server() -> (TcpListener, Value) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}/a", listener.local_addr().unwrap());
    (listener, json!([{"value": address}]))
}

#[tokio::test]
async fn stalled_download_times_out_or_is_cancelled() {
    let (_silent, uris) = unresponsive_server().await;
    let outcome = FetchFixture::new(Duration::from_millis(20))
        .fetch("u", &uris)
        .await;
    let reported =
        matches!(&outcome, FetchOutcome::Failed(reason) if reason.contains("no data received"));
    assert!(reported, "{outcome:?}");
    let (fixture, started) = (FetchFixture::new(LONG_TIMEOUT), Instant::now());
    let id = fixture.run("v", &uris);
    let stop = CancellationToken::new();
    fixture.fetcher.register(&id, &stop);
    let (messages, mut inbox) = tokio::sync::mpsc::channel(64);
    let report = |text| messages.try_send(text).unwrap();
    let stopping = async {
        let first = inbox.recv().await.unwrap();
        assert_eq!(first, "fetching a");
        fixture.fetcher.stop(&id);
    };
    let (outcome, ()) = tokio::join!(fixture.fetcher.fetch(&id, stop, &report), stopping);
    assert_eq!(outcome, FetchOutcome::Stopped);
    assert!(started.elapsed() < LONG_TIMEOUT && !fixture.fetcher.staging_dir(&id).exists());
}

#[tokio::test]
async fn concurrent_tasks_share_one_download_and_later_ones_revalidate() {
    let (address, received) = server(|head, _| {
        let stamp = "ETag: \"v\"\r\nContent-Length: 3\r\n";
        if head.contains("if-none-match: \"v\"") {
            reply("304 Not Modified", "ETag: \"v\"\r\n", "")
        } else {
            reply("200 OK", stamp, "abc")
        }
    })
    .await;
    let fixture = FetchFixture::new(LONG_TIMEOUT);
    let uris = json!([{"value": format!("{address}/a"), "cache": true}]);
    let digest = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let sure = json!([{"value": format!("{address}/a"), "cache": true, "digest": digest}]);
    let together = tokio::join!(
        fixture.fetch("t0", &uris),
        fixture.fetch("t1", &uris),
        fixture.fetch("t2", &uris)
    );
    assert_eq!(
        together,
        (
            FetchOutcome::Fetched,
            FetchOutcome::Fetched,
            FetchOutcome::Fetched
        )
    );
    let started = received.lock().unwrap().len();
    assert!(
        started <= 3
            && received.lock().unwrap()[1..]
                .iter()
                .all(|head| head.contains("if-none"))
    );
    // Each task gets its own copy of the file.
    let changed = fixture
        .data_dir
        .sandbox(&RunId::new("t0", 0).unwrap())
        .join("a");
    fs::write(changed, "changed").unwrap();
    for (uid, uris, requests) in [("t3", &uris, 1), ("t4", &sure, 2), ("t5", &sure, 2)] {
        assert_eq!(fixture.fetch(uid, uris).await, FetchOutcome::Fetched);
        assert_eq!(fixture.read(uid, "a"), "abc");
        assert_eq!(received.lock().unwrap().len() - started, requests, "{uid}");
    }
}

#[tokio::test]
async fn cached_file_is_used_without_retries_when_the_server_fails() {
    let (address, received) = server(|_, number| match number {
        1 => reply("200 OK", "ETag: \"v\"\r\nContent-Length: 3\r\n", "abc"),
        _ => reply("503 Service Unavailable", "", ""),
    })
    .await;
    let fixture = FetchFixture::new(LONG_TIMEOUT);
    let uris = json!([{"value": format!("{address}/a"), "cache": true}]);
    for (uid, requests) in [("t0", 1), ("t1", 2)] {
        assert_eq!(fixture.fetch(uid, &uris).await, FetchOutcome::Fetched);
        assert_eq!(fixture.read(uid, "a"), "abc");
        assert_eq!(received.lock().unwrap().len(), requests, "{uid}");
    }
}

#[tokio::test]
async fn restarted_agent_fetches_again_unless_the_command_has_started() {
    let fixture = FetchFixture::new(LONG_TIMEOUT);
    let local = fixture.data_dir.root().join("local");
    fs::write(&local, "new").unwrap();
    let uris = json!([{"value": local}]);
    for (uid, has_stagings, has_started) in [
        ("killed", true, false),
        ("stopped", false, false),
        ("begun", false, true),
    ] {
        let id = fixture.run(uid, &uris);
        let sandbox = fixture.data_dir.sandbox(&id);
        if has_stagings {
            fs::create_dir(fixture.fetcher.staging_dir(&id)).unwrap();
        }
        if has_started {
            let claim = RunClaim::for_current_process(false).unwrap();
            assert!(fixture.data_dir.run(&id).claim(&claim).unwrap());
        }
        for name in ["stdout", "half"] {
            fs::write(sandbox.join(name), "old").unwrap();
        }
        let stop = CancellationToken::new();
        let outcome = fixture.fetcher.fetch(&id, stop, &|_| {}).await;
        assert_eq!(outcome, FetchOutcome::Fetched, "{uid}");
        let is_there = |name: &str| sandbox.join(name).exists();
        let found = (is_there("stdout"), is_there("half"), is_there("local"));
        assert_eq!(found, (true, has_started, !has_started), "{uid}");
    }
}
