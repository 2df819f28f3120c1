//! Streaming decompression (gzip, bzip2, xz, zstd) with bounded memory for any input.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::rc::Rc;

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use xz4rust::{XzDecoder, XzNextBlockResult};

use crate::magic::StreamCompression;

/// Maximum size of the decompression window, in bytes. It is twice the window of `xz -9`.
const WINDOW_MAX: u32 = 128 << 20;

/// Read buffer size, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// Returns a reader of the decompressed contents of `file`.
pub(crate) fn decompressed<'a>(
    compression: StreamCompression,
    file: impl Read + 'a,
) -> Box<dyn Read + 'a> {
    let file = BufReader::with_capacity(BUFFER_BYTES, file);
    match compression {
        StreamCompression::Plain => Box::new(file),
        StreamCompression::Gzip => Box::new(MultiGzDecoder::new(file)),
        StreamCompression::Bzip2 => Box::new(MultiBzDecoder::new(file)),
        StreamCompression::Xz => Box::new(XzReader::new(file)),
        StreamCompression::Zstd => Box::new(ZstdReader::new(file)),
    }
}

/// Maximum size of the headers between two archive entries. The headers contain file names and
/// attributes and are held in memory.
pub(crate) const HEADER_BYTES_MAX: u64 = 1 << 20;

/// An archive reader that limits how many header bytes may be read between the content of one entry
/// and the next.
pub(crate) struct HeaderLimitReader<R> {
    pub(crate) inner: R,
    /// Number of header bytes that may still be read. `None` while an entry's content is being
    /// read.
    pub(crate) remaining: Rc<Cell<Option<u64>>>,
}

impl<R: Read> Read for HeaderLimitReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let Some(left) = self.remaining.get() else {
            return self.inner.read(to);
        };
        if left == 0 {
            let reason = "the name and attributes of one entry exceed 1 MiB";
            return Err(io::Error::other(reason));
        }
        let max = usize::try_from(left).unwrap_or(usize::MAX).min(to.len());
        let count = self.inner.read(&mut to[..max])?;
        self.remaining.set(Some(left - count as u64));
        Ok(count)
    }
}

impl<R: Seek> Seek for HeaderLimitReader<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }
}

/// Decodes one or more concatenated xz streams.
struct XzReader<R> {
    inner: R,
    decoder: Box<XzDecoder<'static>>,
    /// True between the end of one stream and the start of the next.
    is_between_streams: bool,
}

impl<R: BufRead> XzReader<R> {
    fn new(inner: R) -> Self {
        Self {
            inner,
            decoder: XzDecoder::in_heap_with_alloc_dict_size(0, WINDOW_MAX as usize),
            is_between_streams: false,
        }
    }
}

impl<R: BufRead> Read for XzReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if to.is_empty() {
            return Ok(0);
        }
        loop {
            let from = self.inner.fill_buf()?;
            match from.first() {
                None if self.is_between_streams => return Ok(0),
                None => return Err(ErrorKind::UnexpectedEof.into()),
                // Streams may be separated by zero padding.
                Some(0) if self.is_between_streams => {
                    self.inner.consume(1);
                    continue;
                }
                Some(_) if self.is_between_streams => {
                    self.decoder.reset();
                    self.is_between_streams = false;
                }
                Some(_) => {}
            }
            let (read, written) = match self.decoder.decode(from, to).map_err(corrupt)? {
                XzNextBlockResult::NeedMoreData(read, written) => (read, written),
                XzNextBlockResult::EndOfStream(read, written) => {
                    self.is_between_streams = true;
                    (read, written)
                }
            };
            self.inner.consume(read);
            if written > 0 {
                return Ok(written);
            }
        }
    }
}

/// Decodes one or more concatenated Zstandard frames.
struct ZstdReader<R> {
    inner: R,
    frame: FrameDecoder,
}

impl<R: BufRead> ZstdReader<R> {
    fn new(inner: R) -> Self {
        let mut frame = FrameDecoder::new();
        frame.set_max_window_size(WINDOW_MAX.into());
        Self { inner, frame }
    }

    /// Starts the next frame, or skips a skippable frame.
    fn next_frame(&mut self) -> io::Result<()> {
        use FrameDecoderError::ReadFrameHeaderError as Head;
        match self.frame.reset(&mut self.inner) {
            Err(Head(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                let mut other = self.inner.by_ref().take(length.into());
                io::copy(&mut other, &mut io::sink()).map(|_length| ())
            }
            started => started.map_err(corrupt),
        }
    }

    /// Verifies the checksum of a finished frame.
    fn verify_checksum(&self) -> io::Result<()> {
        let expected = self.frame.get_checksum_from_data();
        if expected.is_some() && expected != self.frame.get_calculated_checksum() {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "its checksum is wrong",
            ));
        }
        Ok(())
    }
}

impl<R: BufRead> Read for ZstdReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 && !to.is_empty() {
            if !self.frame.is_finished() {
                let next = BlockDecodingStrategy::UptoBlocks(1);
                let decoded = self.frame.decode_blocks(&mut self.inner, next);
                decoded.map_err(corrupt)?;
                continue;
            }
            self.verify_checksum()?;
            if self.inner.fill_buf()?.is_empty() {
                return Ok(0);
            }
            self.next_frame()?;
        }
        self.frame.read(to)
    }
}

fn corrupt(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
