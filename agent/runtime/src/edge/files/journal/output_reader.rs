//! Reads a pilot's output file, block by block and in either direction.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::iter;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::OnceLock;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::frame::{BLOCK_BYTES, OutputFrame, block_end, block_start, frame_start};
use super::output_path;
use crate::edge::files::run::RunDir;

/// The output file of a pilot, which may not exist yet. All methods block.
#[derive(Debug)]
pub struct PilotOutput {
    path: PathBuf,
    file: OnceLock<File>,
}

/// What one read has found.
#[derive(Debug)]
pub struct OutputBlock {
    /// The whole frames, in the order in which they were written.
    pub frames: Vec<OutputFrame>,
    /// Whether output is missing between them and `next`.
    pub has_gap: bool,
    /// Where the next read starts.
    pub next: u64,
}

impl PilotOutput {
    /// Names the file. It has no output before [`Self::length`] has found it.
    #[must_use]
    pub fn new(dir: &RunDir) -> Self {
        Self {
            path: output_path(dir),
            file: OnceLock::new(),
        }
    }

    /// Returns the file's current length.
    pub fn length(&self) -> io::Result<u64> {
        let file = match self.file.get() {
            Some(file) => file,
            None => match File::open(&self.path) {
                Ok(file) => self.file.get_or_init(|| file),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
                Err(error) => return Err(error),
            },
        };
        Ok(file.metadata()?.len())
    }

    /// Returns an offset from which frames can be read, at or before `offset`. `start` is such an offset.
    #[must_use]
    pub fn read_start(start: u64, offset: u64) -> u64 {
        block_start(offset).max(start)
    }

    /// Reads the frames in the first block of `range`. Unless `is_final`, a frame that crosses the end
    /// of the range is still being written, and is no gap.
    pub fn read_block(&self, range: Range<u64>, is_final: bool) -> OutputBlock {
        let end = block_end(range.start).min(range.end);
        let bytes = self.read(range.start..end);
        let mut frames = Vec::new();
        let mut next = range.start;
        while let Some(frame) = OutputFrame::decode(&bytes[(next - range.start) as usize..], next) {
            next = frame.end();
            frames.push(frame);
        }

        let is_whole = next == end || frame_start(next) > next;
        let has_gap = !is_whole && (is_final || end == block_end(range.start));
        if is_whole {
            next = end;
        } else if has_gap {
            next = block_start(self.next_data(end).min(range.end)).max(end);
        }
        OutputBlock {
            frames,
            has_gap,
            next,
        }
    }

    /// Returns the frames in `range`, the newest first.
    pub fn frames_backwards(&self, range: Range<u64>) -> impl Iterator<Item = OutputFrame> {
        let mut end = range.end;
        let blocks = iter::from_fn(move || {
            if end <= range.start {
                return None;
            }
            let start = Self::read_start(range.start, end - 1);
            let frames = self.read_block(start..end, false).frames;
            end = if frames.is_empty() {
                self.hole_start(range.start..start)
            } else {
                start
            };
            Some(frames.into_iter().rev())
        });
        blocks.flatten()
    }

    /// What cannot be read is left out, and so becomes a gap.
    fn read(&self, range: Range<u64>) -> Vec<u8> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let count = self
            .file
            .get()
            .map(|file| file.read_at(&mut bytes, range.start));
        bytes.truncate(count.and_then(Result::ok).unwrap_or(0));
        bytes
    }

    /// Returns the first offset from `offset` on that is not in a hole. A hole can have terabytes.
    fn next_data(&self, offset: u64) -> u64 {
        match self
            .file
            .get()
            .map(|file| seek(file, SeekFrom::Data(offset)))
        {
            Some(Ok(data)) => data,
            Some(Err(Errno::NXIO)) | None => u64::MAX,
            Some(Err(_unknown)) => offset,
        }
    }

    /// Returns the first block from which the rest of `range` is a hole, or else the range's end. The
    /// kernel only seeks forwards, so this is a binary search.
    fn hole_start(&self, range: Range<u64>) -> u64 {
        let mut first = range.start / BLOCK_BYTES;
        let mut last = range.end.div_ceil(BLOCK_BYTES);
        while first < last {
            let middle = first.midpoint(last);
            if self.next_data(middle * BLOCK_BYTES) >= range.end {
                last = middle;
            } else {
                first = middle + 1;
            }
        }
        (first * BLOCK_BYTES).min(range.end)
    }
}
