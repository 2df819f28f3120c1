//! Archive formats, detected by file extension as in Mesos.

use crate::magic::StreamCompression;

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
