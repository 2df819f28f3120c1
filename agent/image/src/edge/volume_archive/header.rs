//! Encodes the headers of one entry: its PAX records and its ustar header.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use tar::{EntryType, Header};

use crate::edge::tar_reader::BLOCK_BYTES;

/// The headers of an entry that is being described.
pub(super) struct PaxHeader {
    ustar: Header,
    records: Vec<u8>,
}

impl PaxHeader {
    pub(super) fn new(found: &Metadata) -> Self {
        let mut ustar = Header::new_ustar();
        ustar.set_mode(found.mode() & 0o7777);
        ustar.set_uid(found.uid().into());
        ustar.set_gid(found.gid().into());
        ustar.set_mtime(u64::try_from(found.mtime()).unwrap_or(0));
        if let Some(fields) = ustar.as_ustar_mut() {
            fields.set_device_major(0);
            fields.set_device_minor(0);
        }
        let records = Vec::new();
        let mut header = Self { ustar, records };
        let modified = match (found.mtime(), found.mtime_nsec()) {
            (seconds @ ..0, nanos @ 1..) => {
                format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - nanos)
            }
            (seconds, nanos) => format!("{seconds}.{nanos:09}"),
        };
        header.record("mtime", modified);
        header
    }

    pub(super) fn record(&mut self, key: &str, value: impl AsRef<[u8]>) {
        // The length includes its own digits.
        let rest = key.len() + value.as_ref().len() + " =\n".len();
        let digits = |number: usize| number.ilog10() as usize + 1;
        let length = rest + digits(rest + digits(rest));
        self.records
            .extend_from_slice(format!("{length} {key}=").as_bytes());
        self.records.extend_from_slice(value.as_ref());
        self.records.push(b'\n');
    }

    pub(super) fn set_link(&mut self, target: &[u8]) {
        if !fill(&mut self.ustar.as_old_mut().linkname, target) {
            self.record("linkpath", target);
        }
    }

    /// Returns the blocks that precede `size` bytes of content.
    pub(super) fn encode(mut self, path: &[u8], kind: EntryType, size: u64) -> Vec<u8> {
        let mut extension = self.ustar.clone();
        if !fill(&mut self.ustar.as_old_mut().name, path) {
            self.record("path", path);
        }
        fill(&mut extension.as_old_mut().name, b"./PaxHeaders/entry");
        let length = self.records.len() as u64;
        for (header, kind, size) in [
            (&mut extension, EntryType::XHeader, length),
            (&mut self.ustar, kind, size),
        ] {
            header.set_entry_type(kind);
            header.set_size(size);
            header.set_cksum();
        }
        [
            extension.as_bytes(),
            self.records.as_slice(),
            padding(length),
            self.ustar.as_bytes(),
        ]
        .concat()
    }
}

/// Returns the zeros that complete the last block of `size` bytes.
pub(super) fn padding(size: u64) -> &'static [u8] {
    &[0; BLOCK_BYTES][..(size.wrapping_neg() % BLOCK_BYTES as u64) as usize]
}

/// Copies the text into the field. Returns false if it was cut.
fn fill(field: &mut [u8], text: &[u8]) -> bool {
    let length = text.len().min(field.len());
    field[..length].copy_from_slice(&text[..length]);
    length == text.len()
}
