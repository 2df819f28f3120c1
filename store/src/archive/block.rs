//! Archive framing: the prologue, block headers and their checksums.

use crate::archive::ArchiveDefect;

pub(crate) const PROLOGUE_BYTES: usize = 16;
pub(crate) const HEADER_BYTES: usize = 16;

const MAGIC: &[u8; 8] = b"stoa-img";
const VERSION: u32 = 1;

/// The type of a block. Blocks appear in this order in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ArchiveBlockKind {
    Items = 1,
    Deleted = 2,
    Requests = 3,
    End = 4,
}

/// A block header. Its fields must not be trusted before `check`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArchiveBlockHeader {
    raw: [u8; HEADER_BYTES],
}

/// Returns the first bytes of every file.
pub(super) fn prologue() -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

pub(crate) fn check_prologue(bytes: &[u8; PROLOGUE_BYTES]) -> Result<(), ArchiveDefect> {
    if !bytes.starts_with(MAGIC) {
        return Err(ArchiveDefect::BadMagic);
    }
    if crc32fast::hash(&bytes[..12]) != read_u32(&bytes[12..]) {
        return Err(ArchiveDefect::Checksum);
    }
    match read_u32(&bytes[8..12]) {
        VERSION => Ok(()),
        other => Err(ArchiveDefect::Version(other)),
    }
}

/// Starts a block, with space for the header. `seal` fills it in when the payload is complete.
pub(super) fn new_block(payload_bytes: usize) -> Vec<u8> {
    let mut block = Vec::with_capacity(HEADER_BYTES + payload_bytes);
    block.resize(HEADER_BYTES, 0);
    block
}

/// Fills in the header of a block whose payload is complete.
pub(super) fn seal(block: &mut [u8], ordinal: u64, kind: ArchiveBlockKind, count: u32) {
    let (header, payload) = block.split_at_mut(HEADER_BYTES);
    // An item arrives in one log entry, and those are smaller by orders of magnitude.
    let len = u32::try_from(payload.len()).expect("a block is smaller than 4 GiB");
    header[4..8].copy_from_slice(&len.to_le_bytes());
    header[8..12].copy_from_slice(&count.to_le_bytes());
    header[12] = kind as u8;
    let crc = checksum(ordinal, &header[4..], payload);
    header[..4].copy_from_slice(&crc.to_le_bytes());
}

impl ArchiveBlockHeader {
    pub(crate) fn new(raw: [u8; HEADER_BYTES]) -> Self {
        Self { raw }
    }

    /// Length of the payload that follows.
    pub(crate) fn len(&self) -> u32 {
        read_u32(&self.raw[4..8])
    }

    pub(super) fn count(&self) -> u32 {
        read_u32(&self.raw[8..12])
    }

    /// Verifies the checksum for this ordinal, and returns the block's kind.
    pub(super) fn check(
        &self,
        ordinal: u64,
        payload: &[u8],
    ) -> Result<ArchiveBlockKind, ArchiveDefect> {
        if read_u32(&self.raw) != checksum(ordinal, &self.raw[4..], payload) {
            return Err(ArchiveDefect::Checksum);
        }
        let kinds = [
            ArchiveBlockKind::Items,
            ArchiveBlockKind::Deleted,
            ArchiveBlockKind::Requests,
            ArchiveBlockKind::End,
        ];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == self.raw[12]);
        kind.ok_or(ArchiveDefect::Undecodable)
    }
}

fn checksum(ordinal: u64, header: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&ordinal.to_le_bytes());
    hasher.update(header);
    hasher.update(payload);
    hasher.finalize()
}

/// Decodes the first four bytes as a little-endian `u32`.
fn read_u32(bytes: &[u8]) -> u32 {
    let four = bytes.first_chunk().expect("the caller gives four bytes");
    u32::from_le_bytes(*four)
}
