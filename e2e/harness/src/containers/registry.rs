//! A read-only image registry on loopback. It serves OCI layout directories at `GET /v2/NAME/...`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::TestResult;

/// Layers are sent in chunks with a delay after each, like on a slow network, so that a test can
/// catch an agent in the middle of a pull.
const CHUNK_BYTES: usize = 128 << 10;
const CHUNK_DELAY: Duration = Duration::from_millis(20);

/// The digest header and the manifest media type.
const DIGEST_HEADER: &str = "docker-content-digest";
const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

type RegistryBody = UnsyncBoxBody<Bytes, Infallible>;

/// Number of requests per image.
type RequestCounts = Arc<Mutex<BTreeMap<String, usize>>>;

/// The registry. It serves until dropped.
#[derive(Debug)]
pub(super) struct TestRegistry {
    address: SocketAddr,
    counts: RequestCounts,
    #[expect(dead_code, reason = "dropping it stops the server")]
    server: JoinSet<()>,
}

impl TestRegistry {
    /// Serves the layouts in this directory, including later ones. The layout `web` is the image
    /// `web:latest`.
    ///
    /// # Errors
    /// Fails if no port can be bound.
    pub(super) async fn start(dir: PathBuf) -> TestResult<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, counts) = (listener.local_addr()?, RequestCounts::default());
        let mut server = JoinSet::new();
        server.spawn(serve(listener, dir.into(), Arc::clone(&counts)));
        Ok(Self {
            address,
            counts,
            server,
        })
    }

    /// Returns the image reference for task specs.
    pub(super) fn reference(&self, image: &str) -> String {
        format!("{}/{image}:latest", self.address)
    }

    /// Returns the number of requests for an image.
    pub(super) fn request_count(&self, image: &str) -> usize {
        let counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.get(image).copied().unwrap_or_default()
    }
}

async fn serve(listener: TcpListener, dir: Arc<Path>, counts: RequestCounts) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _peer)) = listener.accept().await {
        connections.spawn(serve_connection(
            stream,
            Arc::clone(&dir),
            Arc::clone(&counts),
        ));
        // Reap finished connections.
        while connections.try_join_next().is_some() {}
    }
}

async fn serve_connection(stream: TcpStream, dir: Arc<Path>, counts: RequestCounts) {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = respond(&dir, &counts, request.method(), request.uri().path());
        std::future::ready(response)
    });
    let served = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    // Connection errors are expected when an agent is killed.
    drop(served.await);
}

fn respond(
    dir: &Path,
    counts: &RequestCounts,
    method: &Method,
    path: &str,
) -> http::Result<Response<RegistryBody>> {
    let words: Vec<_> = path.trim_matches('/').split('/').collect();
    let found = match words[..] {
        ["v2"] => Some((Vec::new(), String::new(), "application/json")),
        ["v2", image, kind, reference] => {
            let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
            *counts.entry(image.to_owned()).or_default() += 1;
            read_blob(&dir.join(image), kind, reference)
        }
        _ => None,
    };
    let Some((bytes, digest, media)) = found else {
        let none = Full::new(Bytes::from_static(
            br#"{"errors":[{"code":"MANIFEST_UNKNOWN"}]}"#,
        ));
        let response = Response::builder().status(StatusCode::NOT_FOUND);
        return response.body(none.boxed_unsync());
    };
    let response = Response::builder()
        .header(CONTENT_TYPE, media)
        .header(http::header::CONTENT_LENGTH, bytes.len())
        .header(DIGEST_HEADER, digest);
    if method == Method::HEAD {
        return response.body(Full::<Bytes>::default().boxed_unsync());
    }
    response.body(throttled_body(bytes))
}

/// Reads a file of a layout and returns it with its digest and media type.
fn read_blob(
    layout: &Path,
    kind: &str,
    reference: &str,
) -> Option<(Vec<u8>, String, &'static str)> {
    let (digest, media) = match kind {
        "manifests" if reference.contains(':') => (reference.to_owned(), MANIFEST_MEDIA_TYPE),
        "manifests" => (digest_for_tag(layout, reference)?, MANIFEST_MEDIA_TYPE),
        "blobs" => (reference.to_owned(), "application/octet-stream"),
        _ => return None,
    };
    let digits = digest.strip_prefix("sha256:")?;
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let bytes = fs::read(layout.join("blobs/sha256").join(digits)).ok();
    bytes
        .filter(|_| is_plain)
        .map(|bytes| (bytes, digest, media))
}

/// Returns the digest of the manifest with this tag.
fn digest_for_tag(layout: &Path, tag: &str) -> Option<String> {
    let index: Value = serde_json::from_slice(&fs::read(layout.join("index.json")).ok()?).ok()?;
    let named = index["manifests"].as_array()?.iter().find(|manifest| {
        manifest["annotations"]["org.opencontainers.image.ref.name"].as_str() == Some(tag)
    });
    named?["digest"].as_str().map(str::to_owned)
}

fn throttled_body(bytes: Vec<u8>) -> RegistryBody {
    let pieces = stream::unfold(Bytes::from(bytes), |mut rest: Bytes| async move {
        if rest.is_empty() {
            return None;
        }
        let piece = rest.split_to(CHUNK_BYTES.min(rest.len()));
        if !rest.is_empty() {
            tokio::time::sleep(CHUNK_DELAY).await;
        }
        Some((Ok::<_, Infallible>(Frame::data(piece)), rest))
    });
    StreamBody::new(pieces).boxed_unsync()
}
