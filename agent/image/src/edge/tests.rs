//! Pull tests against a small local registry, and with local directories and archives.
//!
//! Only root can chown the files. For any other user, the tests check the error message instead.

mod load;
mod registries;
mod stored;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use rustix::process::geteuid;
use serde_json::{Value, json};
use stoa_runtime::RunSpec;
use tar::{Builder, Header};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::digest::Digest;

/// An HTTP response: status, CRLF-terminated headers and body.
type RegistryTestResponse = (&'static str, String, Vec<u8>);

/// The heads of all requests that a server received.
type RegistryRequestLog = Arc<Mutex<Vec<String>>>;

/// Starts a server that computes each response from the request's path and head, then closes the
/// connection.
async fn server(
    response: impl Fn(&str, &str) -> RegistryTestResponse + Send + Sync + 'static,
) -> (String, RegistryRequestLog) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (received, response) = (RegistryRequestLog::default(), Arc::new(response));
    let reported = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (reported, response) = (Arc::clone(&reported), Arc::clone(&response));
            tokio::spawn(respond(stream, move |path, head| {
                reported.lock().unwrap().push(head.to_owned());
                response(path, head)
            }));
        }
    });
    (address, received)
}

/// Responds to one request, and closes the connection.
async fn respond(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    response: impl FnOnce(&str, &str) -> RegistryTestResponse,
) -> io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let path = head.split(' ').nth(1).unwrap_or_default();
    let (status, headers, content) = response(path, &head);
    let length = content.len();
    let reply = format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n"
    );
    stream.write_all(reply.as_bytes()).await?;
    if !head.starts_with("HEAD") {
        stream.write_all(&content).await?;
    }
    stream.shutdown().await
}

/// Returns a compressed layer with one file, and its uncompressed digest.
fn layer(path: &str, content: &str) -> (Vec<u8>, Digest) {
    let mut archive = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    let added = archive.append_data(&mut header, path, content.as_bytes());
    added.unwrap();
    let plain = archive.into_inner().unwrap();
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(&plain).unwrap();
    (packed.finish().unwrap(), Digest::compute(&plain))
}

/// Returns a descriptor. The agent infers the type of content from the content.
fn descriptor(digest: &str, size: usize) -> Value {
    json!({"mediaType": "application/octet-stream", "digest": digest, "size": size})
}

/// A two-layer image: its blobs by digest, and its manifest.
struct TestImage {
    parts: BTreeMap<String, Vec<u8>>,
    manifest: Vec<u8>,
    id: Digest,
}

impl TestImage {
    fn new(content: &str) -> Self {
        let layers = [layer("etc/base", "base"), layer("app", content)];
        let contents = layers.each_ref().map(|(_, content)| content.to_string());
        let config = json!({
            "rootfs": {"type": "layers", "diff_ids": contents},
            "config": {"Cmd": ["/app"]},
        });
        let config = config.to_string().into_bytes();
        let id = Digest::compute(&config);
        let mut parts = BTreeMap::new();
        let mut part = |bytes: Vec<u8>| {
            let digest = Digest::compute(&bytes).to_string();
            let named = descriptor(&digest, bytes.len());
            parts.insert(digest, bytes);
            named
        };
        let config = part(config);
        let layers: Vec<Value> = layers.into_iter().map(|(packed, _)| part(packed)).collect();
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers});
        Self {
            parts,
            manifest: manifest.to_string().into_bytes(),
            id,
        }
    }

    /// Returns the registry's response for one of the image's manifests or blobs.
    fn response(&self, path: &str) -> RegistryTestResponse {
        let version = Digest::compute(&self.manifest);
        let name = path.rsplit('/').next().unwrap_or_default();
        if path.contains("/manifests/") && (name == "1" || name == version.to_string()) {
            let header = format!("Docker-Content-Digest: {version}\r\n");
            return ("200 OK", header, self.manifest.clone());
        }
        match self.parts.get(name) {
            Some(bytes) => ("200 OK", String::new(), bytes.clone()),
            None => ("404 Not Found", String::new(), Vec::new()),
        }
    }
}

struct ImageFixture {
    root: tempfile::TempDir,
    data_dir: Arc<AgentDataDir>,
    store: ImageManager,
}

impl ImageFixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(&root.path().join("home")).unwrap());
        let store = Self::open(&data_dir);
        Self {
            root,
            data_dir,
            store,
        }
    }

    fn open(data_dir: &Arc<AgentDataDir>) -> ImageManager {
        let store = ImageManager::open(Arc::clone(data_dir)).unwrap();
        let timeouts = DownloadTimeouts {
            stall: Duration::from_secs(60),
            retry_delays: vec![Duration::from_millis(1); 2],
        };
        ImageManager { timeouts, ..store }
    }

    async fn pull(
        &self,
        run: &str,
        name: &str,
        secret: Option<Value>,
    ) -> Result<UnpackedImage, String> {
        let secret = secret.map(|secret| PullSecret::parse("s", secret.to_string().as_bytes()));
        let pulled = self
            .pull_with(run, name, secret.into_iter().collect())
            .await;
        pulled.map_err(|error| error.to_string())
    }

    async fn pull_with(
        &self,
        run: &str,
        name: &str,
        credentials: Vec<PullSecret>,
    ) -> Result<UnpackedImage, ImageError> {
        let wanted = ImageRequest {
            name: name.to_owned(),
            policy: PullPolicy::for_image(None, name),
            credentials,
        };
        let run = RunId::new(run, 0).unwrap();
        if !self.data_dir.run(&run).path().exists() {
            self.data_dir.run(&run).create(&RunSpec::default()).unwrap();
        }
        let stop = CancellationToken::new();
        self.store.pull(&wanted, &run, &|_| {}, &stop).await
    }

    fn layer_count(&self) -> usize {
        fs::read_dir(self.data_dir.images().join("layers"))
            .unwrap()
            .count()
    }
}

#[test]
fn a_pull_without_root_is_refused_with_the_reason() {
    // User ids belong to a thread, so the other tests keep theirs.
    let unprivileged = std::thread::spawn(|| {
        if geteuid().is_root() {
            let nobody = rustix::process::Uid::from_raw(65_534);
            rustix::thread::set_thread_uid(nobody).unwrap();
        }
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let pull = async {
            ImageFixture::new()
                .pull("r", "127.0.0.1:1/app:1", None)
                .await
        };
        runtime.enable_all().build().unwrap().block_on(pull)
    });
    let error = unprivileged.join().unwrap().unwrap_err();
    assert!(error.contains("does not run as root"), "{error}");
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_concurrent_pulls_download_once_and_check_credentials() {
    let pushed = Arc::new(TestImage::new("one"));
    let stored = Arc::clone(&pushed);
    let (storage, lent) = server(move |path, _| stored.response(path)).await;
    let user = format!("Basic {}", STANDARD.encode("u:p"));
    let digest = Digest::compute(&pushed.manifest);
    let (host, received) = server(move |path, head| {
        let own = head.to_lowercase();
        let own = own
            .lines()
            .find_map(|line| line.strip_prefix("host: "))
            .unwrap();
        if path.starts_with("/token") {
            assert!(
                path.ends_with("?service=s&scope=repository:team/app:pull"),
                "{path}"
            );
            return if head.contains(&user) {
                ("200 OK", String::new(), br#"{"token": "T"}"#.to_vec())
            } else {
                ("401 Unauthorized", String::new(), vec![])
            };
        }
        if !head.contains("Bearer T\r\n") {
            let wanted =
                format!("WWW-Authenticate: Bearer realm=\"http://{own}/token\",service=\"s\"\r\n");
            return ("401 Unauthorized", wanted, vec![]);
        }
        if path.contains("/blobs/") {
            (
                "307 Temporary Redirect",
                format!("Location: http://{storage}{path}\r\n"),
                vec![],
            )
        } else {
            pushed.response(path)
        }
    })
    .await;
    let fixture = ImageFixture::new();
    let name = format!("{host}/team/app:1");
    let secret = || Some(json!({"auths": {host.clone(): {"username": "u", "password": "p"}}}));
    let (first, second, third) = tokio::join!(
        fixture.pull("r1", &name, secret()),
        fixture.pull("r2", &name, secret()),
        fixture.pull("r3", &name, secret())
    );
    let image = first.unwrap();
    assert_eq!((&image, &image), (&second.unwrap(), &third.unwrap()));
    assert_eq!(
        (image.id, image.config.cmd),
        (format!("{host}/team/app@{digest}"), vec!["/app".to_owned()])
    );
    let read = |index: usize, path: &str| fs::read_to_string(image.layers[index].join(path));
    assert_eq!(
        (read(0, "app").unwrap(), read(1, "etc/base").unwrap()),
        ("one".to_owned(), "base".to_owned())
    );
    // The config and both layers were fetched once each, and no token was sent to the blob storage.
    let lent = lent.lock().unwrap().clone();
    assert_eq!(lent.len(), 3, "{lent:?}");
    assert!(
        !lent
            .iter()
            .any(|head| head.to_lowercase().contains("authorization"))
    );
    let requests = received.lock().unwrap().len();
    fixture.pull("r4", &name, secret()).await.unwrap();
    assert_eq!(received.lock().unwrap().len(), requests);
    // The image is cached, but only for tasks with the same credentials.
    let reason = fixture.pull("r5", &name, None).await.unwrap_err();
    assert!(
        reason.contains("denies it (401 Unauthorized)") && reason.contains("imagePullSecrets"),
        "{reason}"
    );
    for run in ["r1", "r2", "r3"] {
        fixture.store.release(&RunId::new(run, 0).unwrap());
    }
    fixture.store.collect_garbage(ImageGcPressure::Disk);
    assert_eq!(fixture.layer_count(), 2, "r4 uses it");
    fixture.store.release(&RunId::new("r4", 0).unwrap());
    fixture.store.collect_garbage(ImageGcPressure::None);
    assert_eq!(fixture.layer_count(), 2, "it was of use just now");
    fixture.store.collect_garbage(ImageGcPressure::Disk);
    assert_eq!(fixture.layer_count(), 0);
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_failed_pull_reports_its_cause() {
    let pushed = TestImage::new("one");
    let (host, received) = server(move |path, _| match path {
        path if path.contains("/busy/") => ("503 Service Unavailable", String::new(), vec![]),
        path if path.contains("/many/") => ("429 Too Many Requests", String::new(), vec![]),
        path if path.contains("/forged/blobs/") => ("200 OK", String::new(), b"{}".to_vec()),
        path if path.contains("/other/") => {
            let platform = json!({"os": "linux", "architecture": "pdp11"});
            let mut entry = descriptor(&Digest::compute(b"").to_string(), 0);
            entry["platform"] = platform;
            let index = json!({"manifests": [entry]});
            ("200 OK", String::new(), index.to_string().into_bytes())
        }
        path if path.contains("/page/") => ("200 OK", String::new(), b"<html>".to_vec()),
        path if path.ends_with("/v2/") => ("200 OK", String::new(), vec![]),
        path if path.contains("/app/") || path.contains("/forged/") => pushed.response(path),
        _ => ("404 Not Found", String::new(), vec![]),
    })
    .await;
    let gone = tokio::net::TcpSocket::new_v4().unwrap();
    gone.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = gone.local_addr().unwrap().to_string();
    let pinned = format!("{host}/app@{}", Digest::compute(b"other"));
    for (name, tries, part) in [
        (format!("{host}/none:1"), 1, "has no such image"),
        (format!("{host}/app:2"), 1, "has no such image"),
        (pinned, 1, "has no such image"),
        (format!("{host}/busy:1"), 3, "503 Service Unavailable"),
        (format!("{host}/many:1"), 3, "is rate limiting requests"),
        (
            format!("{host}/forged:1"),
            2,
            "its configuration has the digest",
        ),
        (format!("{host}/other:1"), 1, "is for linux/pdp11"),
        (format!("{host}/page:1"), 1, "its manifest cannot be read"),
        (
            format!("{closed}/app:1"),
            0,
            "cannot pull it from 127.0.0.1",
        ),
        ("App".to_owned(), 0, "is not a valid image name"),
    ] {
        let before = received.lock().unwrap().len();
        let pulled = ImageFixture::new().pull("r", &name, None).await;
        let reason = pulled.unwrap_err();
        assert!(reason.contains(part), "{name}: {reason}");
        // The agent first checks whether the registry uses plain HTTP.
        let greeting = usize::from(tries > 0);
        assert_eq!(
            received.lock().unwrap().len() - before,
            tries + greeting,
            "{name}"
        );
    }
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_pulls_from_local_directories_and_archives() {
    let (fixture, pushed) = (ImageFixture::new(), TestImage::new("one"));
    let dir = fixture.root.path().join("layout");
    let blobs = dir.join("blobs/sha256");
    fs::create_dir_all(&blobs).unwrap();
    let digest = Digest::compute(&pushed.manifest);
    let manifest = (digest.to_string(), pushed.manifest.clone());
    for (name, bytes) in pushed.parts.clone().into_iter().chain([manifest]) {
        fs::write(blobs.join(name.trim_start_matches("sha256:")), bytes).unwrap();
    }
    let mut entry = descriptor(&digest.to_string(), pushed.manifest.len());
    entry["annotations"] = json!({"org.opencontainers.image.ref.name": "bb"});
    let index = json!({"manifests": [entry]});
    fs::write(dir.join("index.json"), index.to_string()).unwrap();
    let manifest: Value = serde_json::from_slice(&pushed.manifest).unwrap();
    let file = |part: &Value| {
        let digest = part["digest"].as_str().unwrap();
        digest.replace("sha256:", "blobs/sha256/")
    };
    let layers: Vec<String> = manifest["layers"]
        .as_array()
        .unwrap()
        .iter()
        .map(file)
        .collect();
    let saved =
        json!([{"Config": file(&manifest["config"]), "RepoTags": ["t/bb:1"], "Layers": layers}]);
    fs::write(dir.join("manifest.json"), saved.to_string()).unwrap();
    let archive = fixture.root.path().join("image.tar");
    let mut tar = Command::new("tar");
    let packed = tar
        .arg("-C")
        .arg(&dir)
        .arg("-cf")
        .arg(&archive)
        .arg(".")
        .status();
    assert!(packed.unwrap().success());
    let (dir, archive) = (dir.display(), archive.display());
    let mut found = Vec::new();
    for name in [
        format!("oci:{dir}"),
        format!("oci:{dir}:bb"),
        format!("oci-archive:{archive}:bb"),
        format!("docker-archive:{archive}"),
        format!("docker-archive:{archive}:t/bb:1"),
    ] {
        let pulled = fixture.pull("r", &name, None).await;
        let image = pulled.unwrap();
        assert_eq!(image.id, pushed.id.to_string(), "{name}");
        found.push(image.layers);
    }
    found.dedup();
    assert_eq!(
        (found.len(), fixture.layer_count()),
        (1, 2),
        "all of them share their layers"
    );
    for (name, part) in [
        (format!("oci:{dir}:other"), "has no such image"),
        (format!("oci:{archive}"), "is not a directory"),
        (format!("oci-archive:{dir}"), "is not a file"),
        ("oci:/nowhere".to_owned(), "/nowhere has no such image"),
    ] {
        let reason = fixture.pull("r", &name, None).await.unwrap_err();
        assert!(reason.contains(part), "{name}: {reason}");
    }
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_restarted_agent_keeps_used_images_and_removes_partial_ones() {
    let pushed = TestImage::new("one");
    let (host, _received) = server(move |path, _| pushed.response(path)).await;
    let (fixture, name) = (ImageFixture::new(), format!("{host}/app:1"));
    for run in ["lives", "gone"] {
        let pulled = fixture.pull(run, &name, None).await;
        pulled.unwrap();
    }
    let images = fixture.data_dir.images();
    fs::create_dir_all(images.join("drafts/7/etc")).unwrap();
    fs::remove_dir_all(fixture.data_dir.run(&RunId::new("gone", 0).unwrap()).path()).unwrap();
    let count = |path: &Path| fs::read_dir(path).unwrap().count();
    let store = ImageFixture::open(&fixture.data_dir);
    assert_eq!(
        (count(&images.join("drafts")), count(&images.join("runs"))),
        (0, 1)
    );
    store.collect_garbage(ImageGcPressure::Disk);
    assert_eq!(fixture.layer_count(), 2);
    // The config of an image in use is corrupt. Its layers are unknown, so no layer is collected.
    let config = fs::read_dir(images.join("configs"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    fs::write(config.path(), "{").unwrap();
    store.collect_garbage(ImageGcPressure::Disk);
    assert_eq!(fixture.layer_count(), 2);
    // Pulling it again repairs it.
    let again = fixture.pull("lives", &name, None).await.unwrap();
    assert_eq!(again.layers.len(), 2);
    // The run has finished, but its images were never released.
    let run = fixture.data_dir.run(&RunId::new("lives", 0).unwrap());
    fs::remove_dir_all(run.path()).unwrap();
    store.collect_garbage(ImageGcPressure::Disk);
    assert_eq!(fixture.layer_count(), 0);
}

#[tokio::test]
#[ignore = "system tier: needs root"]
async fn as_root_a_cancelled_pull_returns_at_once() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fixture = ImageFixture::new();
    let wanted = ImageRequest {
        name: format!("{}/app:1", silent.local_addr().unwrap()),
        ..ImageRequest::default()
    };
    let (run, stop) = (RunId::new("r", 0).unwrap(), CancellationToken::new());
    // The pull is cancelled after it has started.
    let reported = |_: String| stop.cancel();
    let pulled = fixture.store.pull(&wanted, &run, &reported, &stop).await;
    let error = pulled.unwrap_err();
    assert!(error.is_cancelled(), "{error}");
}
