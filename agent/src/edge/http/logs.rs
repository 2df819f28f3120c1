//! Streams a run's log, with support for the `tail`, `since` and `follow` options.

pub(crate) mod export;
mod merge;
mod reader;
pub(crate) mod tails;

use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;
use client::channel::STDOUT;
use client::pipe::{PipeChunk, PipeMessage};
use futures::future::ready;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use runtime::edge::files::output::instances::{LogInstance, LogInstances};
use runtime::edge::files::run::RunDir;
use runtime::edge::files::segments::LogSegments;
use runtime::edge::kernel::inotify::FileWatcher;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

use self::merge::LogMerger;

/// Selects the output streams of a log request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
pub(crate) enum LogStreamSelector {
    /// Only standard output.
    Stdout,
    /// Only standard error.
    Stderr,
    /// Both streams: interleaved in the order in which they were written.
    #[default]
    All,
}

/// The options of a log request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogReadOptions {
    pub(crate) stream: LogStreamSelector,
    /// Only the output of this instance of a Pod's container.
    pub(crate) instance: Option<LogInstance>,
    /// Keep streaming until the run or the instance has exited and all output is sent.
    pub(crate) follow: bool,
    /// Only the last N lines.
    pub(crate) tail_lines: Option<u64>,
    /// Send only the output written at or after this Unix time, in microseconds.
    pub(crate) since_us: Option<i64>,
    /// Maximum number of bytes to send.
    pub(crate) limit_bytes: Option<u64>,
    /// Prefix each line with its timestamp.
    pub(crate) timestamps: bool,
}

/// Read size in bytes. It is small, so that a slow client holds little memory.
const CHUNK_BYTES: usize = 16 * 1024;

/// The next output of a log, and what is missing before it.
#[derive(Debug)]
pub(crate) struct LogPart {
    pub(crate) gaps: Vec<String>,
    pub(crate) bytes: Bytes,
}

/// An open log stream.
#[derive(Debug)]
pub(crate) struct LogStream {
    merger: LogMerger,
    /// Set only when following the log: the file watcher and the run's record directory. That
    /// directory shows whether the run has exited.
    watcher: Option<(FileWatcher, RunDir)>,
    /// The permit that counts this stream against the agent's limit on concurrent log streams.
    _permit: Option<OwnedSemaphorePermit>,
}

impl LogStream {
    /// Opens the log of one of a run's processes.
    pub(crate) fn open(
        sandbox: &Path,
        run_dir: &Path,
        process: &str,
        options: LogReadOptions,
    ) -> io::Result<Self> {
        let outputs = LogSegments::for_process(sandbox, run_dir, process);
        let merger = LogMerger::open(&outputs, LogInstances::new(run_dir, process), options)?;
        let watcher = if options.follow {
            let watcher = FileWatcher::new();
            watcher.add_dir(run_dir)?;
            Some((watcher, RunDir::new(run_dir.to_path_buf())))
        } else {
            None
        };
        Ok(Self {
            merger,
            watcher,
            _permit: None,
        })
    }

    /// Keeps `permit` until the stream is dropped.
    pub(crate) fn with_permit(self, permit: OwnedSemaphorePermit) -> Self {
        Self {
            _permit: Some(permit),
            ..self
        }
    }

    /// Returns at most the last `bytes_max` bytes of a log with timestamps. A line that is cut keeps
    /// its timestamp. Also returns whether anything was left out. Blocks.
    fn read_end(mut self, bytes_max: usize) -> io::Result<(Vec<u8>, bool)> {
        let mut end = Vec::new();
        let mut is_cut = false;
        loop {
            let chunk = self.merger.read()?;
            if chunk.is_empty() {
                return Ok((end, is_cut || !self.merger.take_gaps().is_empty()));
            }
            end.extend_from_slice(&chunk);
            while let Some(excess @ 1..) = end.len().checked_sub(bytes_max) {
                is_cut = true;
                let after = |byte| {
                    end.iter()
                        .position(|it| *it == byte)
                        .map_or(end.len(), |at| at + 1)
                };
                let text = after(b' ')..after(b'\n');
                end.drain(if excess < text.len() {
                    text.start..text.start + excess
                } else {
                    0..text.end
                });
            }
        }
    }

    /// Converts the log into a stream of chunks. As under a kubelet, nothing shows a gap.
    pub(crate) fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> {
        let chunks = self.into_parts().map_ok(|part| part.bytes);
        chunks.try_filter(|chunk| ready(!chunk.is_empty()))
    }

    /// Converts the log into framed messages, which also show each gap and the end.
    pub(crate) fn into_frames(self) -> impl Stream<Item = io::Result<Bytes>> {
        let parts = self
            .into_parts()
            .map_ok(Some)
            .chain(stream::iter([Ok(None)]));
        let mut offset = 0;
        parts.map_ok(move |part| {
            let Some(LogPart { gaps, bytes }) = part else {
                return PipeMessage::End(offset).encode_framed();
            };
            let chunk = PipeChunk {
                channel: STDOUT,
                offset,
                bytes,
            };
            offset += chunk.bytes.len() as u64;
            let gaps = gaps.into_iter().map(PipeMessage::Gap);
            let messages = gaps.chain([PipeMessage::Data(chunk)]);
            let frames: Vec<_> = messages.map(|message| message.encode_framed()).collect();
            frames.concat().into()
        })
    }

    pub(crate) fn into_parts(self) -> impl Stream<Item = io::Result<LogPart>> {
        stream::try_unfold(self, Self::next)
    }

    async fn next(mut self) -> io::Result<Option<(LogPart, Self)>> {
        loop {
            let read = spawn_blocking(move || self.read().map(|read| (read, self))).await;
            let ((bytes, is_over), mut log) = read.map_err(io::Error::other)??;
            let gaps = log.merger.take_gaps();
            if !bytes.is_empty() || !gaps.is_empty() {
                return Ok(Some((LogPart { gaps, bytes }, log)));
            }
            // After adding a watch, read again: the log segment may have grown between the last
            // read and the start of the watch.
            let has_new_watch = log.watch()?;
            match &log.watcher {
                Some(_) if has_new_watch => {}
                Some((changes, _)) if !is_over => changes.wait().await,
                Some(_) | None => return Ok(None),
            }
            self = log;
        }
    }

    /// Returns the next chunk, and whether the log ends if that chunk is empty.
    fn read(&mut self) -> io::Result<(Bytes, bool)> {
        // Check for the exit before reading, so that the last read comes after the last write.
        let followed = self.watcher.as_ref();
        let has_exited = followed.map_or(Ok(true), |(_, run)| has_exited(run))?;
        let is_over = has_exited || self.merger.is_complete()?;
        Ok((self.merger.read()?, is_over))
    }

    /// Watches the active segment of each output stream for changes. Returns true if a watch was
    /// added.
    fn watch(&mut self) -> io::Result<bool> {
        let Some((changes, _)) = &self.watcher else {
            return Ok(false);
        };
        let mut is_new = false;
        for output in &mut self.merger.readers {
            if output.is_watched {
                continue;
            }
            match changes.add_file(&output.segments.active()) {
                // The command deleted its own log file.
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                added => added?,
            }
            output.is_watched = true;
            is_new = true;
        }
        Ok(is_new)
    }
}

/// Returns true if the run has exited. A missing run directory counts as exited, because it may be
/// deleted before a slow client has read the whole log.
fn has_exited(run: &RunDir) -> io::Result<bool> {
    Ok(run.has_exit()? || !run.path().exists())
}

#[cfg(test)]
mod tests;
