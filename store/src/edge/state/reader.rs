//! Reads one state file block by block.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use crate::archive::{
    ArchiveBlockHeader, ArchiveCorruption, ArchiveDefect, DecodedBlock, HEADER_BYTES,
    PROLOGUE_BYTES, Scan, Trailer, check_prologue,
};
use crate::faults::{Faults, Point};

/// Buffer size for block headers. Payloads mostly bypass the buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// A file that is being read. Everything it returns is checked. Only the end shows that the file is
/// complete.
#[derive(Debug)]
pub(super) struct StateFileReader<'a> {
    path: PathBuf,
    file: BufReader<File>,
    remaining: u64,
    scan: Scan,
    /// Reused for each block.
    payload: Vec<u8>,
    faults: &'a Faults,
}

impl<'a> StateFileReader<'a> {
    pub(super) fn open(path: &Path, faults: &'a Faults) -> Result<Self, ArchiveCorruption> {
        let at_start = |flaw| ArchiveCorruption {
            file: path.to_owned(),
            offset: 0,
            block: 0,
            flaw,
        };
        let opened = File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let (remaining, file) = opened.map_err(|error| at_start(unreadable(&error)))?;
        let mut reader = Self {
            path: path.to_owned(),
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            remaining,
            scan: Scan::new(),
            payload: Vec::new(),
            faults,
        };
        let mut prologue = [0; PROLOGUE_BYTES];
        reader
            .read_exact(&mut prologue)
            .and_then(|()| check_prologue(&prologue))
            .map_err(at_start)?;
        Ok(reader)
    }

    /// Passes every block but the last to `visit`. Returns the last once the file is complete.
    pub(super) fn for_each_block(
        mut self,
        mut visit: impl FnMut(DecodedBlock) -> Result<(), ArchiveDefect>,
    ) -> Result<Trailer, ArchiveCorruption> {
        loop {
            let offset = self.scan.offset();
            let block = self.scan.ordinal();
            let found = self.next().and_then(|found| match found {
                DecodedBlock::End(trailer) => self.check_end(*trailer).map(Some),
                other @ (DecodedBlock::Items(_)
                | DecodedBlock::Deleted(_)
                | DecodedBlock::Requests(_)) => visit(other).map(|()| None),
            });
            match found {
                Ok(Some(trailer)) => return Ok(trailer),
                Ok(None) => {}
                Err(flaw) => {
                    return Err(ArchiveCorruption {
                        file: self.path,
                        offset,
                        block,
                        flaw,
                    });
                }
            }
        }
    }

    fn next(&mut self) -> Result<DecodedBlock, ArchiveDefect> {
        self.faults
            .hit(Point::CheckpointRead)
            .map_err(|error| unreadable(&error))?;
        let mut raw = [0; HEADER_BYTES];
        self.read_exact(&mut raw)?;
        let head = ArchiveBlockHeader::new(raw);
        // A damaged length must not allocate gigabytes.
        if u64::from(head.len()) > self.remaining {
            return Err(ArchiveDefect::Truncated);
        }
        let mut payload = std::mem::take(&mut self.payload);
        payload.resize(head.len() as usize, 0);
        self.read_exact(&mut payload)?;
        let block = self.scan.decode_block(head, &payload);
        self.payload = payload;
        block
    }

    fn check_end(&self, trailer: Trailer) -> Result<Trailer, ArchiveDefect> {
        if self.remaining == 0 {
            Ok(trailer)
        } else {
            Err(ArchiveDefect::Trailing)
        }
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), ArchiveDefect> {
        self.remaining = self
            .remaining
            .checked_sub(bytes.len() as u64)
            .ok_or(ArchiveDefect::Truncated)?;
        self.file.read_exact(bytes).map_err(|error| {
            if error.kind() == io::ErrorKind::UnexpectedEof {
                ArchiveDefect::Truncated
            } else {
                unreadable(&error)
            }
        })
    }
}

fn unreadable(error: &io::Error) -> ArchiveDefect {
    ArchiveDefect::Unreadable(error.to_string())
}
