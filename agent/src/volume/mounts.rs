//! Finds the mounts under a directory, so that cleaning up the directory never deletes files on a
//! mounted file system.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Returns the mount points at or below `dir`, the deepest first. `table` is the content of
/// `/proc/self/mountinfo`.
pub(crate) fn mounts_below(table: &[u8], dir: &Path) -> Vec<PathBuf> {
    let lines = table.split(|&byte| byte == b'\n');
    // The fifth field is the mount point (proc_pid_mountinfo(5)).
    let points = lines.filter_map(|line| line.split(|&byte| byte == b' ').nth(4));
    let points = points.map(|point| PathBuf::from(OsString::from_vec(unescape(point))));
    let mut found: Vec<PathBuf> = points.filter(|point| point.starts_with(dir)).collect();
    // Of two mounts at the same path, the later one is on top.
    found.reverse();
    found.sort_by_key(|point| std::cmp::Reverse(point.components().count()));
    found
}

/// Returns the mount points below `dir` of the device `MAJOR:MINOR`.
pub(crate) fn mounts_of_device(table: &[u8], device: &str, dir: &Path) -> Vec<PathBuf> {
    let lines = table.split(|&byte| byte == b'\n');
    let own =
        lines.filter(|line| line.split(|&byte| byte == b' ').nth(2) == Some(device.as_bytes()));
    own.flat_map(|line| mounts_below(line, dir)).collect()
}

/// Whether mounts below `dir` propagate to other mount namespaces.
pub(crate) fn is_shared(table: &[u8], dir: &Path) -> bool {
    let mounts = table.split(|&byte| byte == b'\n').filter_map(|line| {
        let mut fields = line.split(|&byte| byte == b' ');
        let point = PathBuf::from(OsString::from_vec(unescape(fields.nth(4)?)));
        let mut tags = fields.take_while(|field| *field != b"-");
        dir.starts_with(&point).then(|| {
            (
                point.components().count(),
                tags.any(|tag| tag.starts_with(b"shared:")),
            )
        })
    });
    mounts
        .max_by_key(|(depth, _)| *depth)
        .is_some_and(|(_, is_shared)| is_shared)
}

/// Decodes a field's octal escapes, such as `\040` for a space.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, after)) = rest.split_first() {
        if first == b'\\'
            && let Some(digits) = after.get(..3)
            && let Ok(digits) = std::str::from_utf8(digits)
            && let Ok(byte) = u8::from_str_radix(digits, 8)
        {
            out.push(byte);
            rest = &after[3..];
        } else {
            out.push(first);
            rest = after;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_under_the_directory_count() {
        let table = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            30 22 0:5 / /data/volumes/r rw shared:1 - tmpfs tmpfs rw\n\
            31 30 0:6 / /data/volumes/r/in\\040side rw - tmpfs tmpfs rw\n\
            32 22 0:7 / /data/volumes/run rw - tmpfs tmpfs rw\n\n";
        let found = mounts_below(table, Path::new("/data/volumes/r"));
        let expected = ["/data/volumes/r/in side", "/data/volumes/r"];
        assert_eq!(found, expected.map(PathBuf::from));
        assert!(mounts_below(b"", Path::new("/")).is_empty());
        let paths = ["/data", "/data/volumes/r/a", "/data/volumes/run"];
        assert_eq!(
            paths.map(|path| is_shared(table, Path::new(path))),
            [false, true, false]
        );
    }
}
