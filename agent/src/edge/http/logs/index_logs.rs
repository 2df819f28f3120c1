//! The logs of some of a pilot's indexes in one response, each run under its `IndexLogHeader`s.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use stoa_manifests::wire::IndexLogHeader;
use stoa_manifests::workload::IndexSet;
use stoa_runtime::edge::files::journal::{JournaledRun, JournaledRuns, PilotOutput};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::pilot::IndexRunId;

use super::pilot_log::PilotLog;
use super::{CHUNK_BYTES, LogReadOptions};

/// Selects runs of a pilot.
#[derive(Clone, Debug)]
pub(crate) struct IndexSelector {
    indexes: IndexSet,
    /// The number of earlier runs. `None` selects every run of the indexes.
    run: Option<u32>,
}

/// Why the parameter `indexes` is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IndexSelectorError {
    #[error("indexes: {0:?} is not an index or a range such as 3-5")]
    Invalid(String),
    #[error("follow needs a single index")]
    FollowsSeveral,
}

/// Reads the selected runs in the order of their index and number. All methods block.
#[derive(Debug)]
pub(super) struct IndexLogs {
    journal: JournaledRuns,
    output: Arc<PilotOutput>,
    options: LogReadOptions,
    /// Whether the pilot had exited when the runs were listed.
    had_exited: bool,
    waiting: vec::IntoIter<JournaledRun>,
    current: Option<RunLog>,
    is_over: bool,
}

/// The run that is being sent.
#[derive(Debug)]
struct RunLog {
    run: JournaledRun,
    log: PilotLog,
    /// Whether more output may come, and the client waits for it.
    is_followed: bool,
    has_header: bool,
}

impl IndexSelector {
    pub(crate) fn parse(
        indexes: &str,
        run: Option<u32>,
        follow: bool,
    ) -> Result<Self, IndexSelectorError> {
        let parse = |text| IndexSet::parse(Some(text), i32::MAX);
        if let Some(invalid) = indexes.split(',').find(|range| parse(range).is_empty()) {
            return Err(IndexSelectorError::Invalid(invalid.to_owned()));
        }
        let indexes = parse(indexes);
        if follow && indexes.count() > 1 {
            return Err(IndexSelectorError::FollowsSeveral);
        }
        Ok(Self { indexes, run })
    }

    fn selects(&self, id: IndexRunId) -> bool {
        self.indexes.contains(id.index) && self.run.is_none_or(|run| run == id.run)
    }
}

impl IndexLogs {
    /// `has_exited` is whether the pilot had exited before this call.
    ///
    /// # Errors
    /// `NotFound` if the run has no journal.
    pub(super) fn open(
        dir: &RunDir,
        selector: &IndexSelector,
        has_exited: bool,
        options: LogReadOptions,
    ) -> io::Result<Self> {
        let no_journal = || io::Error::new(ErrorKind::NotFound, "the run has no record of indexes");
        let mut journal = JournaledRuns::open(dir)?.ok_or_else(no_journal)?;
        let mut runs = Vec::new();
        let mut add = |run: JournaledRun| {
            if selector.selects(run.id) {
                runs.push(run);
            }
        };
        if let Some(running) = journal.read(&mut add)? {
            add(running);
        }
        runs.sort_by_key(|run| run.id);

        let output = Arc::new(PilotOutput::new(dir));
        output.length()?;
        Ok(Self {
            journal,
            output,
            options,
            had_exited: has_exited,
            waiting: runs.into_iter(),
            current: None,
            is_over: false,
        })
    }

    /// Returns the next chunk of the response, and whether the response ends if that chunk is empty.
    /// `has_exited` is whether the pilot had exited before this call.
    pub(super) fn read(&mut self, has_exited: bool) -> io::Result<(Bytes, bool)> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES && !self.is_over {
            let Some(mut current) = self.take_current()? else {
                write_header(&mut chunk, &IndexLogHeader::End)?;
                self.is_over = true;
                break;
            };
            if current.is_followed {
                current.follow(&mut self.journal, has_exited)?;
            }

            if current.write_next(&mut chunk)? {
                self.current = Some(current);
            } else if current.is_followed && !current.log.merger.is_at_limit() {
                self.current = Some(current);
                break;
            }
        }
        Ok((chunk.into(), self.is_over))
    }

    fn take_current(&mut self) -> io::Result<Option<RunLog>> {
        if let Some(current) = self.current.take() {
            return Ok(Some(current));
        }
        let Some(run) = self.waiting.next() else {
            return Ok(None);
        };
        Ok(Some(RunLog {
            run,
            log: PilotLog::of_run(self.output.clone(), run, self.had_exited, self.options)?,
            is_followed: self.options.follow && run.output_end.is_none(),
            has_header: false,
        }))
    }
}

impl RunLog {
    /// Extends the log by what has been written since.
    fn follow(&mut self, journal: &mut JournaledRuns, has_exited: bool) -> io::Result<()> {
        let ordinal = self.run.ordinal;
        let mut end = None;
        let running = journal.read(|ended| {
            if ended.ordinal == ordinal {
                end = ended.output_end;
            }
        })?;
        self.is_followed = !has_exited && running.is_some_and(|run| run.ordinal == ordinal);
        self.log.extend(end, !self.is_followed)
    }

    /// Appends the next output with its headers. Returns false if there was none.
    fn write_next(&mut self, chunk: &mut Vec<u8>) -> io::Result<bool> {
        let IndexRunId { index, run } = self.run.id;
        let output = self.log.merger.read()?;
        for message in self.log.merger.take_gaps() {
            write_header(
                chunk,
                &IndexLogHeader::Gap {
                    index,
                    run,
                    message,
                },
            )?;
            self.has_header = true;
        }
        if !output.is_empty() || !self.has_header {
            let bytes = u32::try_from(output.len()).map_err(io::Error::other)?;
            write_header(chunk, &IndexLogHeader::Output { index, run, bytes })?;
            chunk.extend_from_slice(&output);
            self.has_header = true;
        }
        Ok(!output.is_empty())
    }
}

fn write_header(chunk: &mut Vec<u8>, header: &IndexLogHeader) -> io::Result<()> {
    serde_json::to_writer(&mut *chunk, header)?;
    chunk.push(b'\n');
    Ok(())
}
