//! Merges the output streams of a process line by line, in the order of their times.

use std::io;

use bytes::Bytes;
use jiff::Timestamp;
use stoa_runtime::edge::files::output::instances::{LogInstance, LogInstances};
use stoa_runtime::edge::files::segments::LogSegments;

use super::pending::StreamReader;
use super::reader::SegmentReader;
use super::{CHUNK_BYTES, LogReadOptions, LogStreamSelector};

/// A time that is this much before the previous line's comes from a step of the clock, and is kept.
const CLOCK_STEP_MIN_NS: i64 = 1_000_000_000;

/// Reads the selected output streams of one process as a single log. All methods block.
#[derive(Debug)]
pub(super) struct LogMerger<Reader = SegmentReader> {
    pub(super) readers: Vec<Reader>,
    options: LogReadOptions,
    /// A pilot has none.
    instances: Option<LogInstances>,
    /// The reader whose last line is incomplete.
    in_line: Option<usize>,
    /// Lines to skip, because each reader starts at its own last `tailLines` lines.
    surplus_lines: u64,
    bytes_left: u64,
    /// The time of the previous line, in Unix nanoseconds.
    last_ns: i64,
}

impl LogMerger {
    pub(super) fn open(
        outputs: &[LogSegments; 2],
        instances: LogInstances,
        options: LogReadOptions,
    ) -> io::Result<Self> {
        let readers = streams(options.stream).iter().map(|&stream| {
            let range = options.instance.map_or(((0, 0), None), |instance| {
                (instance.start[stream], instance.end.map(|end| end[stream]))
            });
            SegmentReader::open(outputs[stream].clone(), options, range)
        });
        Self::new(
            readers.collect::<io::Result<_>>()?,
            Some(instances),
            options,
        )
    }
}

impl<Reader: StreamReader> LogMerger<Reader> {
    /// Merges readers that are at their start positions, one for each selected stream.
    pub(super) fn new(
        readers: Vec<Reader>,
        instances: Option<LogInstances>,
        options: LogReadOptions,
    ) -> io::Result<Self> {
        let mut merger = Self {
            readers,
            options,
            instances,
            in_line: None,
            surplus_lines: 0,
            last_ns: i64::MIN,
            bytes_left: options.limit_bytes.unwrap_or(u64::MAX),
        };
        let is_merged = options.stream == LogStreamSelector::All;
        if let Some(wanted) = options.tail_lines.filter(|lines| is_merged && *lines > 0) {
            merger.surplus_lines = merger.count_lines()?.saturating_sub(wanted);
        }
        Ok(merger)
    }

    /// Counts the lines from the start position on.
    fn count_lines(&self) -> io::Result<u64> {
        let mut copy = Self {
            readers: self.readers.iter().map(Reader::duplicate).collect(),
            instances: self.instances.clone(),
            ..*self
        };
        // The bound ends the count even if the process writes faster than this reads.
        let max = self.options.tail_lines.unwrap_or(0).saturating_mul(2);
        let mut count = 0;
        while count < max
            && let Some((line_time, _)) = copy.next_text()?
        {
            count += u64::from(line_time.is_some());
        }
        Ok(count)
    }

    /// Returns true if the log has no more than what [`Self::read`] returns from now on.
    pub(super) fn is_complete(&mut self) -> io::Result<bool> {
        self.update_end()?;
        let has_end = |reader: &mut Reader| reader.pending().end.is_some();
        Ok(self.is_at_limit() || self.readers.iter_mut().all(has_end))
    }

    /// Returns what the readers have found to be missing since the last call.
    pub(super) fn take_gaps(&mut self) -> Vec<String> {
        let readers = self.readers.iter_mut();
        readers
            .flat_map(|reader| reader.pending().gaps.drain(..))
            .collect()
    }

    pub(super) const fn is_at_limit(&self) -> bool {
        self.bytes_left == 0
    }

    /// Returns the next chunk of the response. It is empty if there is no more output yet.
    pub(super) fn read(&mut self) -> io::Result<Bytes> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES && !self.is_at_limit() {
            let Some((line_time, text)) = self.next_text()? else {
                break;
            };
            if self.surplus_lines > 0 {
                self.surplus_lines -= u64::from(text.ends_with(b"\n"));
                continue;
            }
            if self.options.timestamps
                && let Some(time) = line_time
            {
                // A Pod's log has the kubelet's format, and its limit counts the timestamps.
                if self.options.instance.is_some() {
                    self.append(&mut chunk, format!("{time:.9} ").as_bytes());
                } else {
                    let time = Timestamp::from_second(time.as_second()).unwrap_or_default();
                    chunk.extend_from_slice(format!("{time} ").as_bytes());
                }
            }
            self.append(&mut chunk, &text);
        }
        Ok(chunk.into())
    }

    /// Appends as much of `text` as the byte limit allows.
    fn append(&mut self, chunk: &mut Vec<u8>, text: &[u8]) {
        let length = usize::try_from(self.bytes_left).map_or(text.len(), |max| max.min(text.len()));
        chunk.extend_from_slice(&text[..length]);
        self.bytes_left -= length as u64;
    }

    /// Returns the next line or part of a line, with its time if it starts a line. A line is
    /// completed before the other stream continues, if its rest has been written.
    fn next_text(&mut self) -> io::Result<Option<(Option<Timestamp>, Bytes)>> {
        let starts_line = self.in_line.is_none();
        Ok(self
            .next_part()?
            .map(|(time, _, text)| (starts_line.then_some(time), text)))
    }

    /// Like [`Self::next_text`], always with the time, and with the index of the reader.
    pub(super) fn next_part(&mut self) -> io::Result<Option<(Timestamp, usize, Bytes)>> {
        self.fill()?;
        let pending = self.readers.iter_mut().enumerate();
        let pending =
            pending.filter_map(|(index, reader)| Some((reader.pending().next_time_us()?, index)));
        let next = pending.min_by_key(|&(time_us, index)| (Some(index) != self.in_line, time_us));
        Ok(next.and_then(|(_, index)| {
            let (time_ns, text) = self.readers[index].pending().take_line()?;
            self.in_line = (!text.ends_with(b"\n")).then_some(index);
            Some((self.distinct_time(time_ns), index, text))
        }))
    }

    /// Returns a time after the previous line's, also where the times of two entries overlap. Clients
    /// such as Dagster join or drop lines whose times do not increase.
    fn distinct_time(&mut self, time_ns: i64) -> Timestamp {
        let overlaps = (0..CLOCK_STEP_MIN_NS).contains(&self.last_ns.saturating_sub(time_ns));
        self.last_ns = if overlaps {
            self.last_ns.saturating_add(1)
        } else {
            time_ns
        };
        Timestamp::from_nanosecond(self.last_ns.into()).unwrap_or_default()
    }

    /// Reads more output if a reader has run out. An idle stream is only read after the other one
    /// was, and not for every line.
    fn fill(&mut self) -> io::Result<()> {
        let has_output = |reader: &mut Reader| reader.pending().next_time_us().is_some();
        let ran_out = |reader: &mut Reader| reader.pending().ran_out();
        if self.readers.iter_mut().any(has_output) && !self.readers.iter_mut().any(ran_out) {
            return Ok(());
        }
        // Repeat until no reader finds more. Otherwise one could have output that is newer than
        // output which the other has just missed.
        let mut has_read = false;
        while self
            .readers
            .iter_mut()
            .try_fold(false, |any, reader| reader.fill().map(|read| any || read))?
        {
            has_read = true;
        }
        if has_read {
            // What was read may already belong to the container's next instance.
            self.update_end()?;
        }
        Ok(())
    }

    /// Sets the end of each reader once the selected instance has exited.
    fn update_end(&mut self) -> io::Result<()> {
        let Some(own) = self
            .options
            .instance
            .as_mut()
            .filter(|own| own.end.is_none())
        else {
            return Ok(());
        };
        let Some(instances) = &self.instances else {
            return Ok(());
        };
        let all = instances.read()?;
        let is_own = |instance: &&LogInstance| instance.number == own.number;
        own.end = all
            .iter()
            .find(is_own)
            .map_or(Some(own.start), |now| now.end);
        for (reader, &stream) in self.readers.iter_mut().zip(streams(self.options.stream)) {
            reader.pending().end = own.end.map(|end| end[stream]);
        }
        Ok(())
    }
}

/// Returns the indexes of the selected streams in a pair of stdout and stderr.
pub(super) const fn streams(selector: LogStreamSelector) -> &'static [usize] {
    match selector {
        LogStreamSelector::Stdout => &[0],
        LogStreamSelector::Stderr => &[1],
        LogStreamSelector::All => &[0, 1],
    }
}
