//! The fetch cache: keys and LRU eviction.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::response::HttpValidators;

/// The metadata stored next to a cached file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FetchCacheRecord {
    /// The size of the cached file, in bytes.
    pub(crate) size: u64,
    /// The HTTP validators that identify the version of the cached file.
    #[serde(default)]
    pub(crate) stamp: HttpValidators,
}

/// Returns a file's cache key. It is a hash, because a URL may be too long for a file name and may
/// contain a password.
pub(crate) fn key(address: &str, digest: Option<&str>) -> String {
    let digest = digest.unwrap_or_default();
    base16ct::lower::encode_string(&Sha256::digest(format!("{address}\n{digest}")))
}

/// A cached file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CachedFile {
    /// The file's cache key.
    pub(crate) key: String,
    /// The file's size in bytes.
    pub(crate) size: u64,
    /// When the file was last used, in Unix milliseconds.
    pub(crate) used_ms: u64,
}

/// Returns the keys to evict so that at most `bytes_max` bytes remain. The most recently used files
/// are kept first. A file that does not fit in the remaining space is evicted.
pub(crate) fn to_evict(mut files: Vec<CachedFile>, bytes_max: u64) -> Vec<String> {
    files.sort_by_key(|file| std::cmp::Reverse(file.used_ms));
    let mut left = bytes_max;
    files.retain(|file| match left.checked_sub(file.size) {
        Some(rest) => {
            left = rest;
            false
        }
        None => true,
    });
    files.into_iter().map(|file| file.key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_recently_used_files_are_kept() {
        let kept = |sizes: &[(u64, u64)]| {
            let file = |(used_ms, size): &(u64, u64)| CachedFile {
                key: used_ms.to_string(),
                size: *size,
                used_ms: *used_ms,
            };
            sizes.iter().map(file).collect::<Vec<CachedFile>>()
        };
        type Row = (&'static [(u64, u64)], u64, &'static [&'static str]);
        let table: &[Row] = &[
            (&[(1, 5), (3, 5), (2, 5)], 15, &[]),
            (&[(1, 5), (3, 5), (2, 5)], 14, &["1"]),
            (&[(1, 5), (3, 5), (2, 5)], 5, &["2", "1"]),
            (&[(1, 5), (2, 50)], 20, &["2"]),
            (&[], 0, &[]),
        ];
        for (sizes, max, expected) in table {
            assert_eq!(to_evict(kept(sizes), *max), *expected, "{sizes:?} {max}");
        }
    }

    #[test]
    fn the_digest_is_part_of_the_key() {
        let plain = key("http://h/a", None);
        assert_eq!(plain.len(), 64);
        assert_ne!(plain, key("http://h/a", Some("00")));
        assert_ne!(plain, key("http://h/b", None));
    }
}
