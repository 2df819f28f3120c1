//! A pilot's output as a log: that of one run, or all of it.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use stoa_runtime::edge::files::journal::{JournaledRun, PilotOutput};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::segments::LogPosition;

use super::LogReadOptions;
use super::frame_reader::{FrameReader, OutputPart};
use super::merge::{LogMerger, streams};

/// Reads the selected streams up to the length that the file had when it was opened or last extended.
/// All methods block.
#[derive(Debug)]
pub(super) struct PilotLog {
    pub(super) merger: LogMerger<FrameReader>,
}

impl PilotLog {
    /// `has_exited` is whether the pilot had exited before this call.
    pub(super) fn of_all_runs(
        dir: &RunDir,
        has_exited: bool,
        options: LogReadOptions,
    ) -> io::Result<Self> {
        Self::open(&all_output(dir, has_exited)?, options)
    }

    /// Like [`Self::of_all_runs`], but from these positions in stdout and stderr.
    pub(super) fn resume(
        dir: &RunDir,
        has_exited: bool,
        positions: [LogPosition; 2],
    ) -> io::Result<Self> {
        let part = all_output(dir, has_exited)?;
        let mut readers =
            [0, 1].map(|stream| FrameReader::at(part.clone(), stream, positions[stream].1));
        readers[0].reports_gaps = true;
        let merger = LogMerger::new(readers.into(), None, LogReadOptions::default())?;
        Ok(Self { merger })
    }

    /// `has_exited` is whether the pilot had exited before this call.
    pub(super) fn of_run(
        file: Arc<PilotOutput>,
        run: JournaledRun,
        has_exited: bool,
        options: LogReadOptions,
    ) -> io::Result<Self> {
        let end = run.output_end.map_or_else(|| file.length(), Ok)?;
        let part = OutputPart {
            file,
            range: run.output_start..end,
            is_final: has_exited || run.output_end.is_some(),
            ordinal: Some(run.ordinal),
        };
        Self::open(&part, options)
    }

    fn open(part: &OutputPart, options: LogReadOptions) -> io::Result<Self> {
        let open = |stream: &usize| FrameReader::open(part.clone(), *stream, options);
        let mut readers = Vec::from_iter(streams(options.stream).iter().map(open));
        // The last lines of both streams start no earlier than those of either. A gap before the later
        // start is not among them.
        if let Some(latest) = readers
            .iter_mut()
            .min_by_key(|reader| Reverse(reader.begin))
        {
            latest.reports_gaps = true;
        }
        let merger = LogMerger::new(readers, None, options)?;
        Ok(Self { merger })
    }

    /// Lets the log go on to `end`, or else to the file's current length.
    pub(super) fn extend(&mut self, mut end: Option<u64>, is_final: bool) -> io::Result<()> {
        for reader in &mut self.merger.readers {
            let known = end.map_or_else(|| reader.part.file.length(), Ok)?;
            end = Some(known);
            reader.part.range.end = known;
            reader.part.is_final = is_final;
        }
        Ok(())
    }
}

fn all_output(dir: &RunDir, has_exited: bool) -> io::Result<OutputPart> {
    let file = Arc::new(PilotOutput::new(dir));
    Ok(OutputPart {
        range: 0..file.length()?,
        file,
        is_final: has_exited,
        ordinal: None,
    })
}
