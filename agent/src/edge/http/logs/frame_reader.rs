//! Reads stdout or stderr from a pilot's output file.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use stoa_runtime::edge::files::journal::{OutputFrame, PilotOutput};
use stoa_runtime::edge::files::segments::LogPosition;
use stoa_runtime::edge::files::time_index::LogTimeEntry;

use super::LogReadOptions;
use super::pending::{LinesBackwards, PendingOutput, StreamReader};

/// The file does not say which of these it was.
const GAP: &str = "a part of the output is missing: it was removed at the log's size limit or for disk space, or the agent's disk was full or failed";

/// The part of an output file that a log consists of.
#[derive(Clone, Debug)]
pub(super) struct OutputPart {
    pub(super) file: Arc<PilotOutput>,
    pub(super) range: Range<u64>,
    /// Whether the range grows no further.
    pub(super) is_final: bool,
    /// The ordinal of the run whose output it is. `None` stands for all runs.
    pub(super) ordinal: Option<u32>,
}

/// A read position in one stream of an [`OutputPart`].
#[derive(Debug)]
pub(super) struct FrameReader {
    pub(super) part: OutputPart,
    stream: usize,
    /// Output before this offset is left out.
    pub(super) begin: u64,
    /// Where the next read starts.
    offset: u64,
    /// Both streams pass the same gaps, so only one reader reports them.
    pub(super) reports_gaps: bool,
    is_in_gap: bool,
    /// Whether it has come to the output of a later run.
    is_past_run: bool,
    pending: PendingOutput,
}

impl OutputPart {
    fn has(&self, frame: &OutputFrame) -> bool {
        self.ordinal.is_none_or(|own| own == frame.origin.ordinal)
    }

    fn frames_backwards(&self) -> impl Iterator<Item = OutputFrame> {
        let frames = self.file.frames_backwards(self.range.clone());
        frames.filter(|frame| self.has(frame))
    }

    /// Returns the offset at which the last `lines` lines of a stream start.
    fn tail_offset(&self, stream: usize, lines: u64) -> u64 {
        if lines == 0 {
            return self.range.end;
        }
        let mut counter = LinesBackwards::new(lines);
        self.frames_backwards()
            .filter(|frame| frame.origin.stream == stream)
            .find_map(|frame| Some(frame.offset + counter.find_start(&frame.bytes)? as u64))
            .unwrap_or(self.range.start)
    }

    /// Returns the offset after the last output that was written before `from_us`.
    fn offset_since(&self, from_us: i64) -> u64 {
        let older = self
            .frames_backwards()
            .find(|frame| frame.origin.time_us < from_us);
        older.map_or(self.range.start, |frame| frame.end())
    }
}

impl FrameReader {
    /// Opens a stream at the requested start position.
    pub(super) fn open(part: OutputPart, stream: usize, options: LogReadOptions) -> Self {
        let tail = options
            .tail_lines
            .map(|lines| part.tail_offset(stream, lines));
        let since = options.since_us.map(|from_us| part.offset_since(from_us));
        let begin = tail.max(since).unwrap_or(part.range.start);
        Self::at(part, stream, begin)
    }

    pub(super) fn at(part: OutputPart, stream: usize, begin: u64) -> Self {
        Self {
            offset: PilotOutput::read_start(part.range.start, begin),
            part,
            stream,
            begin,
            reports_gaps: false,
            is_in_gap: false,
            is_past_run: false,
            pending: PendingOutput::default(),
        }
    }

    fn push(&mut self, frame: OutputFrame) {
        if frame.origin.stream != self.stream || frame.end() <= self.begin {
            return;
        }
        let entry = LogTimeEntry {
            time_us: frame.origin.time_us,
            offset: frame.offset,
        };
        let start = frame.offset.max(self.begin);
        let bytes = Bytes::from(frame.bytes).slice((start - frame.offset) as usize..);
        self.pending.push((0, start), entry, bytes);
    }
}

impl StreamReader for FrameReader {
    fn pending(&mut self) -> &mut PendingOutput {
        &mut self.pending
    }

    fn read_more(&mut self) -> io::Result<()> {
        while self.pending.is_empty() && !self.is_past_run && self.offset < self.part.range.end {
            let rest = self.offset..self.part.range.end;
            let block = self.part.file.read_block(rest, self.part.is_final);
            for frame in block.frames {
                if !self.part.has(&frame) {
                    self.is_past_run = true;
                    return Ok(());
                }
                self.is_in_gap = false;
                self.push(frame);
            }

            if block.has_gap && block.next > self.begin && !self.is_in_gap {
                self.is_in_gap = true;
                if self.reports_gaps {
                    self.pending.gaps.push(GAP.to_owned());
                }
            }
            if block.next == self.offset {
                // The supervisor is writing this frame.
                break;
            }
            self.offset = block.next;
        }
        Ok(())
    }

    fn position(&self) -> LogPosition {
        let unread = (0, self.offset.max(self.begin));
        self.pending.position().unwrap_or(unread)
    }

    fn duplicate(&self) -> Self {
        Self::at(self.part.clone(), self.stream, self.begin)
    }
}
