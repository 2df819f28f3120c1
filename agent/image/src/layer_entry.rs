//! Interprets the entry names of an image layer: regular files and whiteouts.
//!
//! <https://github.com/opencontainers/image-spec/blob/main/layer.md>, section "Whiteouts".

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// The meaning of one entry in a layer's archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LayerEntry {
    /// A file or directory, by its path relative to the root. The root itself is the empty path.
    File(PathBuf),
    /// A whiteout: hides this path in lower layers.
    Whiteout(PathBuf),
    /// An opaque whiteout: hides the contents of this directory in lower layers.
    Opaque(PathBuf),
    /// AUFS metadata, which is ignored.
    Ignored,
}

impl LayerEntry {
    /// Classifies an entry by its path.
    ///
    /// # Errors
    /// The reason why the path is not allowed in an image.
    pub(crate) fn from_path(path: &Path) -> Result<Self, &'static str> {
        let path = normalize_path(path)?;
        let Some(dir) = path.parent() else {
            return Ok(Self::File(path));
        };
        let Some(name) = path.file_name() else {
            return Ok(Self::File(path));
        };
        let Some(hidden) = name.as_bytes().strip_prefix(b".wh.") else {
            return Ok(Self::File(path));
        };
        Ok(match hidden {
            b".wh..opq" => Self::Opaque(dir.to_path_buf()),
            b"" | b"." | b".." => return Err("is a whiteout without a valid name"),
            hidden if hidden.starts_with(b".wh.") => Self::Ignored,
            hidden => Self::Whiteout(dir.join(OsStr::from_bytes(hidden))),
        })
    }
}

/// Normalises an archive path, which may have a leading slash or dots, to a path relative to the
/// image root.
///
/// # Errors
/// The path escapes the root.
pub(crate) fn normalize_path(path: &Path) -> Result<PathBuf, &'static str> {
    let mut found = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => found.push(name),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
            Component::ParentDir => {
                if !found.pop() {
                    return Err("leads out of the image");
                }
            }
        }
    }
    Ok(found)
}

/// The extended attribute with a directory's default ACL.
pub(crate) const DEFAULT_ACL: &str = "system.posix_acl_default";

/// Whether an image may set this extended attribute. The rejected attributes include those that
/// control overlayfs, which would let an image read files outside itself, and the SELinux label,
/// which belongs to the host that built the image.
pub(crate) fn is_allowed_xattr(attribute: &str) -> bool {
    (attribute.starts_with("user.") && !attribute.starts_with("user.overlay."))
        || (attribute.starts_with("security.") && attribute != "security.selinux")
        || matches!(attribute, "system.posix_acl_access" | DEFAULT_ACL)
}

/// Parses a PAX timestamp such as `1700000000.25`, which may be negative, into Unix seconds and
/// nanoseconds.
pub(crate) fn parse_pax_time(text: &str) -> Option<(i64, i64)> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    let digits: String = part.chars().chain("000000000".chars()).take(9).collect();
    let nanos: i64 = digits.parse().ok()?;
    if whole.starts_with('-') && nanos > 0 {
        Some((seconds.checked_sub(1)?, 1_000_000_000 - nanos))
    } else {
        Some((seconds, nanos))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_classified_by_name() {
        let there = |path: &str| Ok(LayerEntry::File(path.into()));
        let gone = |path: &str| Ok(LayerEntry::Whiteout(path.into()));
        for (path, expected) in [
            ("./", there("")),
            ("/etc/./passwd", there("etc/passwd")),
            ("a/../b", there("b")),
            ("stdout", there("stdout")),
            ("a/.wh.b", gone("a/b")),
            (".wh.b/", gone("b")),
            ("a/.wh..wh..opq", Ok(LayerEntry::Opaque("a".into()))),
            (".wh..wh.plnk", Ok(LayerEntry::Ignored)),
            ("a/.wh...", Err("is a whiteout without a valid name")),
            ("../a", Err("leads out of the image")),
            ("a/../../b", Err("leads out of the image")),
        ] {
            assert_eq!(LayerEntry::from_path(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn fractional_timestamps_are_parsed() {
        for (text, expected) in [
            ("17", Some((17, 0))),
            ("17.25", Some((17, 250_000_000))),
            ("-1.25", Some((-2, 750_000_000))),
            ("x", None),
            ("1.x", None),
        ] {
            assert_eq!(parse_pax_time(text), expected, "{text}");
        }
    }
}
