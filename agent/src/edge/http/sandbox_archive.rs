//! A file or directory of a sandbox as a tar archive. It needs no process of the run, so `stoa cp`
//! uses it for tasks that have ended.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;
use std::thread;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use stoa_image::edge::volume_archive::{COPY_DEPTH_MAX, pack_copy, pack_empty_copy};
use tokio::sync::mpsc;
use tracing::warn;

use crate::edge::executor::files;
use crate::edge::executor::scope::SandboxScope;

/// An archive counts as the log streams that would need as many descriptors, four each.
pub(super) const STREAMS: u32 = COPY_DEPTH_MAX as u32 / 4;

const MEDIA_TYPE: &str = "application/x-tar";

/// Small files share a chunk.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Streams the archive of the parameter `path`. After a failure, the archive has no end marker.
pub(super) async fn handle(scope: SandboxScope, query: Option<&str>) -> Response {
    let path = files::query_value(query, "path").unwrap_or_default();
    let (sender, chunks) = mpsc::channel(1);
    let started = files::blocking(move || {
        let (dir, name) = open_parent(&scope, &path)?;
        // A slow client would keep a thread of the pool from starting tasks.
        thread::Builder::new().spawn(move || {
            let mut out = BufWriter::with_capacity(CHUNK_BYTES, ArchiveChunks(sender));
            if let Err(error) = pack_copy(&dir, &name, &mut out)
                && error.kind() != ErrorKind::BrokenPipe
            {
                warn!(%error, ?path, "cannot archive the files of a sandbox");
            }
        })
    });
    if let Err(refused) = started.await {
        return refused.map(Body::new);
    }
    ([(CONTENT_TYPE, MEDIA_TYPE)], body(chunks)).into_response()
}

/// Returns a body of what a thread sends.
pub(super) fn body(mut chunks: mpsc::Receiver<Bytes>) -> Body {
    let chunks = stream::poll_fn(move |context| chunks.poll_recv(context));
    Body::from_stream(chunks.map(Ok::<_, Infallible>))
}

/// Answers as [`handle`] does for an empty sandbox, which gets the mode and the times of `like`.
pub(super) fn empty(like: &Path, query: Option<&str>) -> Result<Response, (StatusCode, String)> {
    let path = files::query_value(query, "path").unwrap_or_default();
    if !path.split('/').all(|part| matches!(part, "" | ".")) {
        let message = "the run has left no files\n";
        return Err((StatusCode::NOT_FOUND, message.to_owned()));
    }
    let mut archive = Vec::new();
    let packed = File::open(like).and_then(|dir| pack_empty_copy(&dir, &mut archive));
    packed.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?;
    Ok(([(CONTENT_TYPE, MEDIA_TYPE)], archive).into_response())
}

/// Returns the directory that has the path's last component, and that component.
pub(super) fn open_parent(scope: &SandboxScope, path: &str) -> io::Result<(File, CString)> {
    let (dir, name) = match path.rsplit_once('/') {
        // Only the scope may resolve `..`, which could lead out of the sandbox.
        Some((_, "" | "..")) | None => (path, "."),
        Some(("", name)) => ("/", name),
        Some(parts) => parts,
    };
    let dir = scope.resolve(dir)?;
    // This also fails if `dir` is a FIFO, which would block when it is opened.
    fs::symlink_metadata(dir.path().join(name))?;
    Ok((File::open(dir.path())?, CString::new(name)?))
}

struct ArchiveChunks(mpsc::Sender<Bytes>);

impl Write for ArchiveChunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map_err(|_closed| ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
