//! Streams a run's log, with support for the `tail`, `since` and `follow` options.

pub(crate) mod export;
mod frame_reader;
mod index_logs;
mod merge;
mod pending;
mod pilot_log;
mod reader;
pub(crate) mod tails;

use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;
use futures::future::ready;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use stoa_client::channel::STDOUT;
use stoa_client::pipe::{PipeChunk, PipeMessage};
use stoa_runtime::edge::files::journal;
use stoa_runtime::edge::files::output::instances::{LogInstance, LogInstances};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::segments::LogSegments;
use stoa_runtime::edge::kernel::inotify::FileWatcher;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

use self::index_logs::IndexLogs;
pub(crate) use self::index_logs::IndexSelector;
use self::merge::LogMerger;
use self::pilot_log::PilotLog;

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

/// What a log stream reads.
#[derive(Debug)]
enum LogSource {
    /// The log files of one process.
    Segments(LogMerger),
    /// All output of a pilot.
    Pilot(PilotLog),
    /// Runs of a pilot's indexes, each under its headers.
    Indexes(Box<IndexLogs>),
}

/// An open log stream.
#[derive(Debug)]
pub(crate) struct LogStream {
    source: LogSource,
    /// Set only when following the log: the file watcher and the run's record directory. That
    /// directory shows whether the run has exited.
    watcher: Option<(FileWatcher, RunDir)>,
    /// Whether the watcher has a pilot's journal and output file.
    is_pilot_watched: bool,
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
        let dir = RunDir::new(run_dir.to_path_buf());
        let source = if is_pilot(&dir) {
            LogSource::Pilot(PilotLog::of_all_runs(&dir, has_exited(&dir)?, options)?)
        } else {
            let outputs = LogSegments::for_process(sandbox, run_dir, process);
            let instances = LogInstances::new(run_dir, process);
            LogSource::Segments(LogMerger::open(&outputs, instances, options)?)
        };
        Self::new(source, dir, options)
    }

    /// Opens the logs of a pilot's indexes. The stream's bytes are `IndexLogHeader`s and their payloads.
    pub(crate) fn open_indexes(
        dir: RunDir,
        selector: &IndexSelector,
        options: LogReadOptions,
    ) -> io::Result<Self> {
        let logs = IndexLogs::open(&dir, selector, has_exited(&dir)?, options)?;
        Self::new(LogSource::Indexes(Box::new(logs)), dir, options)
    }

    fn new(source: LogSource, dir: RunDir, options: LogReadOptions) -> io::Result<Self> {
        let watcher = if options.follow {
            let watcher = FileWatcher::new();
            watcher.add_dir(dir.path())?;
            Some((watcher, dir))
        } else {
            None
        };
        Ok(Self {
            source,
            watcher,
            is_pilot_watched: false,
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
            let (chunk, _) = self.read()?;
            if chunk.is_empty() {
                return Ok((end, is_cut || !self.take_gaps().is_empty()));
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
            let gaps = log.take_gaps();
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
        match &mut self.source {
            LogSource::Segments(merger) => {
                let is_over = has_exited || merger.is_complete()?;
                Ok((merger.read()?, is_over))
            }
            LogSource::Pilot(log) => {
                if followed.is_some() {
                    log.extend(None, has_exited)?;
                }
                Ok((log.merger.read()?, has_exited || log.merger.is_at_limit()))
            }
            LogSource::Indexes(logs) => logs.read(has_exited),
        }
    }

    fn take_gaps(&mut self) -> Vec<String> {
        match &mut self.source {
            LogSource::Segments(merger) => merger.take_gaps(),
            LogSource::Pilot(log) => log.merger.take_gaps(),
            // They are among its headers.
            LogSource::Indexes(_) => Vec::new(),
        }
    }

    /// Watches the active segment of each output stream for changes. Returns true if a watch was
    /// added.
    fn watch(&mut self) -> io::Result<bool> {
        let Some((changes, dir)) = &self.watcher else {
            return Ok(false);
        };
        let LogSource::Segments(merger) = &mut self.source else {
            if self.is_pilot_watched {
                return Ok(false);
            }
            self.is_pilot_watched = watch_pilot(changes, dir)?;
            return Ok(self.is_pilot_watched);
        };
        let mut is_new = false;
        for output in &mut merger.readers {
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

/// Returns false if the supervisor has not created the files yet. The watch of their directory shows when
/// it has.
fn watch_pilot(changes: &FileWatcher, dir: &RunDir) -> io::Result<bool> {
    for path in [journal::journal_path(dir), journal::output_path(dir)] {
        match changes.add_file(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(false),
            added => added?,
        }
    }
    Ok(true)
}

/// A pilot has no journal before its supervisor starts, and a power cut can take its spec.
fn is_pilot(dir: &RunDir) -> bool {
    journal::journal_path(dir).exists() || matches!(dir.spec(), Ok(Some(spec)) if spec.is_pilot())
}

/// Returns true if the run has exited. A missing run directory counts as exited, because it may be
/// deleted before a slow client has read the whole log.
fn has_exited(run: &RunDir) -> io::Result<bool> {
    Ok(run.has_exit()? || !run.path().exists())
}

#[cfg(test)]
mod tests;
