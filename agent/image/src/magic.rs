//! Recognises compression and archives by their first bytes.

use std::io::Read;

use flate2::bufread::MultiGzDecoder;

/// The compression of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamCompression {
    /// Uncompressed.
    Plain,
    /// gzip.
    Gzip,
    /// bzip2.
    Bzip2,
    /// xz.
    Xz,
    /// Zstandard.
    Zstd,
}

impl StreamCompression {
    /// Detects the compression from a stream's magic bytes.
    pub(crate) fn detect(start: &[u8]) -> Self {
        match start {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second pattern matches a Zstandard skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [b'B', b'Z', b'h', ..] => Self::Bzip2,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Xz,
            _ => Self::Plain,
        }
    }
}

/// Whether a file with this start may be an image archive. It lets a client refuse others before it
/// uploads them. Inside the rarer compressions, only the agent looks.
#[must_use]
pub fn may_be_archive(start: &[u8]) -> bool {
    match StreamCompression::detect(start) {
        StreamCompression::Plain => has_tar_header(start),
        StreamCompression::Gzip => has_tar_header(MultiGzDecoder::new(start)),
        StreamCompression::Bzip2 | StreamCompression::Xz | StreamCompression::Zstd => true,
    }
}

fn has_tar_header(start: impl Read) -> bool {
    let mut archive = tar::Archive::new(start);
    let first = archive.entries().map(|entries| entries.raw(true).next());
    matches!(first, Ok(Some(Ok(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_is_detected_from_magic_bytes() {
        let table: [(&[u8], StreamCompression); 4] = [
            (&[0x1f, 0x8b, 8, 0], StreamCompression::Gzip),
            (&[0x28, 0xb5, 0x2f, 0xfd], StreamCompression::Zstd),
            (b"etc/", StreamCompression::Plain),
            (b"", StreamCompression::Plain),
        ];
        for (start, expected) in table {
            assert_eq!(StreamCompression::detect(start), expected, "{start:?}");
        }
    }

    #[test]
    fn only_a_tar_may_be_an_archive() {
        let gzip = |bytes: &[u8]| {
            let mut packed = Vec::new();
            let mut encoder = flate2::read::GzEncoder::new(bytes, flate2::Compression::fast());
            encoder.read_to_end(&mut packed).unwrap();
            packed
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(1 << 30);
        header.set_cksum();
        for (start, expected) in [
            (&header.as_bytes()[..], true),
            (&[0; 2048], false),
            (&[b'x'; 2048], false),
            (b"", false),
        ] {
            assert_eq!(may_be_archive(start), expected);
            assert_eq!(may_be_archive(&gzip(start)), expected);
        }
    }
}
