//! Sandbox file access for Mesos tools and the servers: the `/files` endpoints and the LIST_FILES
//! and READ_FILE calls.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use http::{HeaderValue, StatusCode};
use serde_json::{Map, Value, json};
use stoa_manifests::url::GoUrl;
use stoa_mesos_listener::{MesosResponse, RecordStreamLimits, record_stream, text};
use tokio::task::spawn_blocking;
use tracing::debug;

use super::endpoints::json_response;
use super::scope::SandboxScope;

/// Maximum bytes per `read` response: 16 memory pages, as in Mesos.
const READ_MAX: u64 = 16 * 4_096;

/// Chunk size of downloads, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Handles `/files/NAME`.
pub(crate) async fn handle(scope: SandboxScope, name: &str, query: Option<&str>) -> MesosResponse {
    let value = |name: &str| query_value(query, name);
    let number = |name: &str| value(name).and_then(|text| text.parse::<i64>().ok());
    if name == "debug" {
        return blocking(move || attached_paths(&scope))
            .await
            .map_or_else(|e| e, |value| json_response(&value));
    }
    let Some(path) = value("path") else {
        return text(
            StatusCode::BAD_REQUEST,
            "Expecting 'path=value' in query.\n",
        );
    };
    match name {
        "browse" => {
            let limit = number("limit").and_then(|limit| usize::try_from(limit).ok());
            let found = blocking(move || list_dir(&scope, &path, limit)).await;
            let shown = |found: Vec<(String, Metadata)>| {
                let entries = found
                    .iter()
                    .map(|(path, metadata)| entry_json(path, metadata));
                json_response(&entries.collect::<Vec<Value>>().into())
            };
            found.map_or_else(|refused| refused, shown)
        }
        "read" => {
            let offset = number("offset");
            let length = number("length");
            let read = blocking(move || read_range(&scope, &path, offset, length)).await;
            read.map_or_else(
                |refused| refused,
                |part| {
                    let data = String::from_utf8_lossy(&part.bytes);
                    json_response(&json!({"data": data, "offset": part.offset}))
                },
            )
        }
        "download" => {
            let opened = blocking(move || Ok((open(&scope, &path)?, path)));
            let opened = opened.await;
            opened.map_or_else(
                |refused| refused,
                |(file, path)| download(file, Path::new(&path)),
            )
        }
        other => text(
            StatusCode::NOT_FOUND,
            format!("unknown endpoint /files/{other}"),
        ),
    }
}

/// Returns a query parameter.
pub(crate) fn query_value(query: Option<&str>, name: &str) -> Option<String> {
    let query = GoUrl {
        query: query.unwrap_or_default().to_owned(),
        ..GoUrl::default()
    };
    let found = query.query_pairs().find(|(own, _)| own == name);
    found.map(|(_, value)| value)
}

/// Handles LIST_FILES.
pub(crate) async fn list(scope: SandboxScope, call: &Value) -> Result<Value, MesosResponse> {
    let path = path_field(call, "/list_files/path")?;
    let found = blocking(move || list_dir(&scope, &path, None)).await?;
    let infos = found.iter().map(|(path, metadata)| {
        let seconds = metadata.mtime();
        json!({
            "path": path, "nlink": metadata.nlink(), "size": metadata.size(), "mode": metadata.mode(),
            "mtime": {"nanoseconds": seconds.saturating_mul(1_000_000_000)},
            "uid": owner_name(metadata.uid()), "gid": owner_name(metadata.gid()),
        })
    });
    let infos: Vec<Value> = infos.collect();
    Ok(json!({"type": "LIST_FILES", "list_files": {"file_infos": infos}}))
}

/// Handles READ_FILE.
pub(crate) async fn read(scope: SandboxScope, call: &Value) -> Result<Value, MesosResponse> {
    let path = path_field(call, "/read_file/path")?;
    let number = |path: &str| call.pointer(path).and_then(Value::as_i64);
    let offset = number("/read_file/offset").unwrap_or(0);
    let length = number("/read_file/length");
    let part = blocking(move || read_range(&scope, &path, Some(offset), length)).await?;
    let data = STANDARD.encode(&part.bytes);
    Ok(json!({"type": "READ_FILE", "read_file": {"size": part.size, "data": data}}))
}

fn path_field(call: &Value, at: &str) -> Result<String, MesosResponse> {
    let path = call.pointer(at).and_then(Value::as_str);
    path.map(str::to_owned)
        .ok_or_else(|| text(StatusCode::BAD_REQUEST, "Expecting 'path' to be present"))
}

/// Runs file I/O on a blocking thread and maps its errors to HTTP responses.
pub(crate) async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, MesosResponse> {
    let done = spawn_blocking(job)
        .await
        .map_err(io::Error::other)
        .flatten();
    done.map_err(|error| {
        let codes = [
            (ErrorKind::NotFound, StatusCode::NOT_FOUND),
            (ErrorKind::NotADirectory, StatusCode::BAD_REQUEST),
            (ErrorKind::InvalidInput, StatusCode::BAD_REQUEST),
            (ErrorKind::InvalidFilename, StatusCode::BAD_REQUEST),
            (ErrorKind::PermissionDenied, StatusCode::FORBIDDEN),
        ];
        let code = codes.iter().find(|(kind, _)| *kind == error.kind());
        let code = code.map_or(StatusCode::INTERNAL_SERVER_ERROR, |(_, code)| *code);
        text(code, format!("{error}\n"))
    })
}

/// Opens a regular file. Opening any other file type could block forever.
fn open(scope: &SandboxScope, path: &str) -> io::Result<File> {
    let pinned = scope.resolve(path)?;
    if fs::metadata(pinned.path())?.is_file() {
        File::open(pinned.path())
    } else {
        let reason = format!("{path} is not a regular file");
        Err(io::Error::new(ErrorKind::InvalidInput, reason))
    }
}

/// Returns the body of `/files/debug`, which maps each sandbox path to itself.
fn attached_paths(scope: &SandboxScope) -> io::Result<Value> {
    let mut all = Map::new();
    for sandbox in scope.sandboxes()? {
        let path = sandbox.display().to_string();
        all.insert(path.clone(), path.into());
    }
    Ok(Value::Object(all))
}

/// Lists a directory, or any `limit` of its entries, sorted by name. Skips files that are deleted
/// during the listing.
fn list_dir(
    scope: &SandboxScope,
    path: &str,
    limit: Option<usize>,
) -> io::Result<Vec<(String, Metadata)>> {
    let directory = scope.resolve(path)?;
    let mut found = Vec::new();
    for entry in fs::read_dir(directory.path())?.take(limit.unwrap_or(usize::MAX)) {
        let entry = entry?;
        if let Ok(metadata) = entry.metadata() {
            let shown = Path::new(path).join(entry.file_name());
            found.push((shown.display().to_string(), metadata));
        }
    }
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found)
}

/// Formats one entry of the `/files/browse` response.
fn entry_json(path: &str, metadata: &Metadata) -> Value {
    json!({
        "path": path, "nlink": metadata.nlink(), "size": metadata.size(), "mtime": metadata.mtime(),
        "mode": mode_string(metadata.mode()), "uid": owner_name(metadata.uid()), "gid": owner_name(metadata.gid()),
    })
}

fn owner_name(id: u32) -> String {
    if id == 0 {
        "root".to_owned()
    } else {
        id.to_string()
    }
}

/// Formats a file mode like `ls -l`.
fn mode_string(mode: u32) -> String {
    let kind = match mode & 0o170_000 {
        0o040_000 => 'd',
        0o120_000 => 'l',
        0o100_000 => '-',
        _ => '?',
    };
    let bit = |n: u32| {
        let letter = ['x', 'w', 'r'][(n % 3) as usize];
        if (mode >> n) & 1 == 1 { letter } else { '-' }
    };
    [kind].into_iter().chain((0..9).rev().map(bit)).collect()
}

/// A byte range read from a file.
struct FileRange {
    offset: u64,
    bytes: Vec<u8>,
    size: u64,
}

/// Reads a byte range of a file, starting at `offset`. If `offset` is absent or -1, returns only
/// the file size, so that a tool can start tailing the file.
fn read_range(
    scope: &SandboxScope,
    path: &str,
    offset: Option<i64>,
    length: Option<i64>,
) -> io::Result<FileRange> {
    let file = open(scope, path)?;
    let size = file.metadata()?.len();
    let Some(offset) = offset.and_then(|offset| u64::try_from(offset).ok()) else {
        let bytes = Vec::new();
        return Ok(FileRange {
            offset: size,
            bytes,
            size,
        });
    };
    let requested = length.and_then(|length| u64::try_from(length).ok());
    let length = requested
        .unwrap_or(READ_MAX)
        .min(READ_MAX)
        .min(size.saturating_sub(offset));
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    let mut read = 0;
    while read < bytes.len() {
        let count = file.read_at(&mut bytes[read..], offset + read as u64)?;
        if count == 0 {
            break;
        }
        read += count;
    }
    bytes.truncate(read);
    Ok(FileRange {
        offset,
        bytes,
        size,
    })
}

/// Streams a file in chunks, at the rate the client reads them.
fn download(mut file: File, path: &Path) -> MesosResponse {
    let (sender, body) = record_stream(RecordStreamLimits::default());
    tokio::spawn(async move {
        loop {
            let next = spawn_blocking(move || {
                let mut chunk = vec![0; CHUNK_BYTES];
                let count = file.read(&mut chunk)?;
                chunk.truncate(count);
                Ok::<_, io::Error>((chunk, file))
            });
            match next.await.map_err(io::Error::other).flatten() {
                Ok((chunk, rest)) if !chunk.is_empty() => {
                    if sender.send(Bytes::from(chunk)).is_err() {
                        return;
                    }
                    sender.drained().await;
                    file = rest;
                }
                Ok(_) => return,
                Err(error) => {
                    debug!(%error, "sandbox file download failed");
                    return;
                }
            }
        }
    });
    let mut response = MesosResponse::new(body);
    let kind = HeaderValue::from_static("application/octet-stream");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = format!(
        "attachment; filename=\"{}\"",
        name.replace(['"', '\\'], "_")
    );
    if let Ok(name) = HeaderValue::from_str(&name) {
        response.headers_mut().insert(CONTENT_DISPOSITION, name);
    }
    response
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn paths_outside_the_sandboxes_are_rejected() {
        let root = tempfile::tempdir().unwrap();
        let boxes = root.path().join("sandboxes");
        let secret = root.path().join("secret");
        fs::create_dir_all(boxes.join("u.0")).unwrap();
        fs::write(&secret, "secret").unwrap();
        fs::write(boxes.join("u.0/stdout"), "hello").unwrap();
        symlink(&secret, boxes.join("u.0/link")).unwrap();
        let scope = SandboxScope::All(boxes.clone());
        let path = |name: &str| boxes.join(name).display().to_string();
        for (name, kind) in [
            ("u.0/link", ErrorKind::PermissionDenied),
            ("../secret", ErrorKind::PermissionDenied),
            ("u.0/none", ErrorKind::NotFound),
            ("u.0", ErrorKind::InvalidInput),
        ] {
            let refused = read_range(&scope, &path(name), Some(0), None)
                .err()
                .unwrap();
            assert_eq!(refused.kind(), kind, "{name}");
        }
        let read = read_range(&scope, &path("u.0/stdout"), Some(1), Some(3)).unwrap();
        assert_eq!((&read.bytes[..], read.size), (&b"ell"[..], 5));
        let end = read_range(&scope, &path("u.0/stdout"), Some(-1), None).unwrap();
        assert_eq!((end.bytes.len(), end.offset), (0, 5));
        let past = read_range(&scope, &path("u.0/stdout"), Some(99), None).unwrap();
        assert!(past.bytes.is_empty());
        let names: Vec<String> = list_dir(&scope, &path("u.0"), None)
            .unwrap()
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert_eq!(names, [path("u.0/link"), path("u.0/stdout")]);
    }

    #[test]
    fn modes_are_formatted_like_ls() {
        assert_eq!(mode_string(0o100_644), "-rw-r--r--");
        assert_eq!(mode_string(0o040_750), "drwxr-x---");
    }
}
