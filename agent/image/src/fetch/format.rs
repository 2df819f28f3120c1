//! Archive formats, detected by file extension as in Mesos.

/// How to extract a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveFormat {
    /// A tar archive with this compression.
    Tar(StreamCompression),
    /// A zip archive.
    Zip,
    /// A single gzip-compressed file.
    Gzip,
}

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

/// File extensions, longer ones first because `.tar.gz` also ends with `.gz`.
const EXTENSIONS: &[(&str, ArchiveFormat)] = &[
    (".tar", ArchiveFormat::Tar(StreamCompression::Plain)),
    (".tar.gz", ArchiveFormat::Tar(StreamCompression::Gzip)),
    (".tgz", ArchiveFormat::Tar(StreamCompression::Gzip)),
    (".tar.bz2", ArchiveFormat::Tar(StreamCompression::Bzip2)),
    (".tbz2", ArchiveFormat::Tar(StreamCompression::Bzip2)),
    (".tar.xz", ArchiveFormat::Tar(StreamCompression::Xz)),
    (".txz", ArchiveFormat::Tar(StreamCompression::Xz)),
    (".tar.zst", ArchiveFormat::Tar(StreamCompression::Zstd)),
    (".tzst", ArchiveFormat::Tar(StreamCompression::Zstd)),
    (".zip", ArchiveFormat::Zip),
    (".gz", ArchiveFormat::Gzip),
];

impl ArchiveFormat {
    /// Returns the format for a file name, or `None` if the file is not extracted.
    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let known = |(end, _): &&(&str, Self)| name.len() > end.len() && name.ends_with(end);
        EXTENSIONS.iter().find(known).map(|(_, format)| *format)
    }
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
    fn formats_are_detected_from_the_file_name() {
        for (name, expected) in [
            ("a.tar", Some(ArchiveFormat::Tar(StreamCompression::Plain))),
            (
                "a.tar.gz",
                Some(ArchiveFormat::Tar(StreamCompression::Gzip)),
            ),
            (
                "a-1.0.tgz",
                Some(ArchiveFormat::Tar(StreamCompression::Gzip)),
            ),
            ("a.tbz2", Some(ArchiveFormat::Tar(StreamCompression::Bzip2))),
            ("a.tar.xz", Some(ArchiveFormat::Tar(StreamCompression::Xz))),
            (
                "a.tar.zst",
                Some(ArchiveFormat::Tar(StreamCompression::Zstd)),
            ),
            ("a.zip", Some(ArchiveFormat::Zip)),
            ("a.csv.gz", Some(ArchiveFormat::Gzip)),
            (".gz", None),
            ("a.jar", None),
            ("tgz", None),
        ] {
            assert_eq!(ArchiveFormat::from_file_name(name), expected, "{name}");
        }
    }
}
