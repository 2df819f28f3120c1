//! Streams a run's log, with support for the `tail`, `since` and `follow` options.

mod reader;
mod timestamps;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::Stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

use crate::edge::files::segments::LogSegments;
use crate::edge::kernel::inotify::FileWatcher;
use reader::SegmentReader;

/// Selects the output streams of a log request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
pub(crate) enum LogStreamSelector {
    /// Only standard output.
    Stdout,
    /// Only standard error.
    Stderr,
    /// Both streams: one after the other, or interleaved when following the log.
    #[default]
    All,
}

/// The options of a log request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogReadOptions {
    pub(crate) stream: LogStreamSelector,
    /// Keep streaming until the run has exited and all output is sent.
    pub(crate) follow: bool,
    /// Only the last N lines of each output stream.
    pub(crate) tail_lines: Option<u64>,
    /// Send only the output written at or after this Unix time, in seconds.
    pub(crate) since_s: Option<i64>,
    /// Maximum number of bytes to send.
    pub(crate) limit_bytes: Option<u64>,
    /// Prefix each line with its timestamp.
    pub(crate) timestamps: bool,
}

/// Read size in bytes. It is small, so that a slow client holds little memory.
const CHUNK_BYTES: usize = 16 * 1024;

/// An open log stream.
#[derive(Debug)]
pub(crate) struct LogStream {
    outputs: VecDeque<SegmentReader>,
    bytes_left: u64,
    timestamps: bool,
    /// Set only when following the log: the file watcher and the run's record directory. That
    /// directory shows whether the run has exited.
    watcher: Option<(FileWatcher, PathBuf)>,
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
        let [stdout, stderr] = LogSegments::for_process(sandbox, run_dir, process);
        let outputs = match options.stream {
            LogStreamSelector::Stdout => vec![stdout],
            LogStreamSelector::Stderr => vec![stderr],
            LogStreamSelector::All => vec![stdout, stderr],
        };
        let outputs = outputs
            .into_iter()
            .map(|segments| SegmentReader::open(segments, options));
        let outputs: VecDeque<SegmentReader> = outputs.collect::<io::Result<_>>()?;
        let watcher = if options.follow {
            let watcher = FileWatcher::new();
            watcher.add_dir(run_dir)?;
            Some((watcher, run_dir.to_path_buf()))
        } else {
            None
        };
        Ok(Self {
            outputs,
            bytes_left: options.limit_bytes.unwrap_or(u64::MAX),
            timestamps: options.timestamps,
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

    /// Converts the log into a stream of chunks.
    pub(crate) fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> {
        futures::stream::try_unfold(self, |mut log| async move {
            Ok(log.next().await?.map(|chunk| (chunk, log)))
        })
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            // Check whether the run has exited before reading, so that the last read comes after
            // the run's last write.
            let is_over = self.watcher.as_ref().is_none_or(|(_, run)| has_exited(run));
            if let Some(chunk) = self.read().await? {
                return Ok(Some(chunk));
            }
            // After adding a watch, read again: the log segment may have grown between the last
            // read and the start of the watch.
            let has_new_watch = self.watch()?;
            match &self.watcher {
                Some(_) if has_new_watch => {}
                Some((changes, _)) if !is_over && self.bytes_left > 0 => changes.wait().await,
                Some(_) | None => return Ok(None),
            }
        }
    }

    /// Watches the active segment of each output stream for changes. Returns true if a watch was
    /// added.
    fn watch(&mut self) -> io::Result<bool> {
        let Some((changes, _)) = &self.watcher else {
            return Ok(false);
        };
        let mut is_new = false;
        for output in &mut self.outputs {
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

    /// Reads the next available chunk. When following, alternates between the output streams.
    async fn read(&mut self) -> io::Result<Option<Bytes>> {
        for _ in 0..self.outputs.len() {
            let Some(mut output) = self.outputs.pop_front() else {
                break;
            };
            let max = usize::try_from(self.bytes_left)
                .unwrap_or(CHUNK_BYTES)
                .min(CHUNK_BYTES);
            let timestamps = self.timestamps;
            let (output, read) = spawn_blocking(move || {
                let read = output.read(max).and_then(|chunk| {
                    let length = chunk.len() as u64;
                    let timed = match timestamps {
                        true => output.with_timestamps(&chunk)?,
                        false => chunk,
                    };
                    Ok((timed, length))
                });
                (output, read)
            })
            .await
            .map_err(io::Error::other)?;
            let (chunk, length) = read?;
            if chunk.is_empty() || self.watcher.is_some() {
                self.outputs.push_back(output);
            } else {
                self.outputs.push_front(output);
            }
            if !chunk.is_empty() {
                self.bytes_left -= length;
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }
}

/// Returns true if the run has exited. A missing run directory counts as exited, because it may be
/// deleted before a slow client has read the whole log.
fn has_exited(run_dir: &Path) -> bool {
    run_dir.join("exit").exists() || !run_dir.exists()
}

#[cfg(test)]
mod tests;
