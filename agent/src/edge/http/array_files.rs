//! `/v1/array-files`: one path of many successful runs, of any number of pilots, as tar entries in one
//! stream. A run whose files cannot be read is reported, and the others follow.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::PathBuf;
use std::thread;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use stoa_image::edge::volume_archive::pack_copy_below;
use stoa_manifests::codec;
use stoa_manifests::wire::{ArrayFilesFrame, ArrayFilesRequest, PilotRuns, UnreadIndexes};
use stoa_manifests::workload::IndexSet;
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::pilot::IndexRunId;
use tokio::sync::mpsc;

use super::index_files::IndexFilesError;
use super::sandbox_archive::{self, CHUNK_BYTES};
use super::{LogApiState, check_namespace};
use crate::edge::executor::scope::SandboxScope;

pub(super) async fn handle(
    State(state): State<LogApiState>,
    body: Bytes,
) -> Result<Response, (StatusCode, String)> {
    let request: ArrayFilesRequest =
        codec::from_slice(&body).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let permit = state.acquire(sandbox_archive::STREAMS)?;
    let (sender, chunks) = mpsc::channel(1);
    // A slow client would keep a thread of the pool from starting tasks.
    let started = thread::Builder::new().spawn(move || {
        let _held = permit;
        let packer = ArrayPacker {
            data_dir: &state.data_dir,
            request: &request,
            out: BufWriter::with_capacity(CHUNK_BYTES, FrameSender(sender)),
        };
        let _server_has_gone = packer.send_all();
    });
    started.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(Response::new(sandbox_archive::body(chunks)))
}

/// Its methods fail only if the server has closed the connection.
struct ArrayPacker<'a> {
    data_dir: &'a AgentDataDir,
    request: &'a ArrayFilesRequest,
    out: BufWriter<FrameSender>,
}

impl ArrayPacker<'_> {
    fn send_all(mut self) -> io::Result<()> {
        let request = self.request;
        // What is known to be missing comes first, so that the server can still refuse its client.
        let mut readable = Vec::new();
        for runs in &request.runs {
            let indexes = IndexSet::parse(Some(&runs.indexes), i32::MAX);
            match RunId::new(&runs.uid, runs.attempt) {
                Some(id) => readable.push((self.check(&id, runs, &indexes)?, id, runs)),
                None => self.report(&indexes, "invalid task uid")?,
            }
        }
        for (indexes, id, runs) in readable {
            self.send_pilot(&id, runs, &indexes)?;
        }
        self.out.flush()?;
        self.out.get_ref().send(&ArrayFilesFrame::End, &[])
    }

    /// Reports the indexes whose files are gone, and returns the others.
    fn check(&self, id: &RunId, runs: &PilotRuns, indexes: &IndexSet) -> io::Result<IndexSet> {
        let _pin = self.data_dir.readers.pin(id.clone());
        let dir = self.data_dir.run(id);
        let removed = match check_namespace(&dir, Some(&self.request.namespace)) {
            Ok(()) => dir.removed_index_files().map_err(|error| error.to_string()),
            Err((_, message)) => Err(message),
        };
        let removed = match removed {
            Ok(removed) => removed.into_iter().filter(|id| id.run == runs.run),
            Err(message) => {
                self.report(indexes, message.trim())?;
                return Ok(IndexSet::default());
            }
        };
        let removed = removed.map(|id| id.index);
        let removed = IndexSet::default().with(removed.filter(|index| indexes.contains(*index)));
        self.report(&removed, &IndexFilesError::Removed.to_string())?;
        Ok(indexes.without(&removed))
    }

    fn send_pilot(&mut self, id: &RunId, runs: &PilotRuns, indexes: &IndexSet) -> io::Result<()> {
        let _pin = self.data_dir.readers.pin(id.clone());
        let dir = self.data_dir.run(id);
        for index in indexes.iter() {
            let run = runs.run;
            match self.pack(index, dir.index_files(IndexRunId { index, run })) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Err(error),
                Err(error) => {
                    let index = IndexSet::default().with([index].into_iter());
                    self.report(&index, &error.to_string())?;
                }
            }
        }
        // Files that were removed meanwhile have looked like files that a run never had.
        self.check(id, runs, indexes).map(drop)
    }

    /// `files` does not exist if the run has left none.
    fn pack(&mut self, index: i32, files: PathBuf) -> io::Result<()> {
        let path = &self.request.path;
        let scope = SandboxScope::Listed([("/".into(), files)].into());
        let source = match sandbox_archive::open_parent(&scope, path) {
            Ok(source) => Some(source),
            Err(error) if is_absent(&error) => None,
            // The scope's own message has a path of the host.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied
                    && error.raw_os_error().is_none() =>
            {
                return Err(io::Error::other(format!("{path} leads out of the sandbox")));
            }
            Err(error) => return Err(error),
        };
        let source = source.as_ref().map(|(dir, name)| (dir, name.as_c_str()));
        let now_s = clock::now_us().unsigned_abs() / 1_000_000;
        pack_copy_below(&index.to_string(), now_s, source, &mut self.out)
    }

    fn report(&self, indexes: &IndexSet, message: &str) -> io::Result<()> {
        if indexes.is_empty() {
            return Ok(());
        }
        let unread = ArrayFilesFrame::Unread(UnreadIndexes {
            indexes: indexes.to_string(),
            message: message.to_owned(),
        });
        self.out.get_ref().send(&unread, &[])
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// What is written to it becomes [`ArrayFilesFrame::Entries`].
struct FrameSender(mpsc::Sender<Bytes>);

impl FrameSender {
    fn send(&self, frame: &ArrayFilesFrame, content: &[u8]) -> io::Result<()> {
        let line = serde_json::to_vec(frame)?;
        let bytes = [line.as_slice(), b"\n", content].concat();
        let sent = self.0.blocking_send(bytes.into());
        sent.map_err(|_closed| ErrorKind::BrokenPipe.into())
    }
}

impl Write for FrameSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_BYTES);
        self.send(&ArrayFilesFrame::Entries(length as u32), &bytes[..length])?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
