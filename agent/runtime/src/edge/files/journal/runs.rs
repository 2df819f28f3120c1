//! Lists the runs in a journal with the places of their output, for those who read logs and files.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;

use super::header::{self, HEADER_BYTES};
use super::reader::scan;
use super::record::JournalRecord;
use crate::edge::files::run::RunDir;
use crate::pilot::IndexRunId;

/// A run that a pilot has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournaledRun {
    /// The run.
    pub id: IndexRunId,
    /// The number of runs that the pilot has begun before it.
    pub ordinal: u32,
    /// Where its output starts in the output file.
    pub output_start: u64,
    /// Where its output ends. `None` if the journal has no end of the run.
    pub output_end: Option<u64>,
}

/// A read position in a journal. All methods block.
#[derive(Debug)]
pub struct JournaledRuns {
    journal: File,
    offset: u64,
    begun_count: u32,
    running: Option<JournaledRun>,
}

impl JournaledRuns {
    /// Returns `None` if there is no journal.
    pub fn open(dir: &RunDir) -> io::Result<Option<Self>> {
        Ok(header::open(dir)?.map(|(journal, _)| Self {
            journal,
            offset: HEADER_BYTES as u64,
            begun_count: 0,
            running: None,
        }))
    }

    /// Passes each run that has ended since the last call to `ended`. Returns the run that has begun and
    /// not ended.
    pub fn read(
        &mut self,
        mut ended: impl FnMut(JournaledRun),
    ) -> io::Result<Option<JournaledRun>> {
        self.offset = scan(&self.journal, self.offset, |record, _| {
            match record {
                JournalRecord::Begin {
                    id, output_offset, ..
                } => {
                    self.running = Some(JournaledRun {
                        id,
                        ordinal: self.begun_count,
                        output_start: output_offset,
                        output_end: None,
                    });
                    self.begun_count += 1;
                }
                JournalRecord::Abandon => self.running = None,
                JournalRecord::End(end) => {
                    if let Some(mut run) = self.running.take() {
                        run.output_end = Some(end.output_offset);
                        ended(run);
                    }
                }
                JournalRecord::Close(_) => {}
            }
            ControlFlow::Continue(())
        })?;
        Ok(self.running)
    }
}
