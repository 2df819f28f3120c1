//! Unpacks the archive of an array into one directory for each index.
//!
//! The runs control the names and links in it. So the staging directory has one index at a time, which
//! is moved to the target once it is whole: no link can lead to another index, or out.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use stoa_manifests::codec;
use stoa_manifests::wire::UnreadIndexes;
use stoa_manifests::workload::IndexSet;

use super::{CopyStagingDir, move_into_place, require_end_marker};
use crate::exit::CliError;

/// What has become of the indexes in an archive.
#[derive(Debug, Default)]
pub(super) struct UnpackedIndexes {
    pub(super) copied: IndexSet,
    /// Their runs lack the path.
    pub(super) empty: IndexSet,
    /// Those that are missing or incomplete, with the cause.
    pub(super) failures: Vec<(IndexSet, String)>,
    /// The target has files of theirs that their runs lack. Those may be the user's own, so they stay.
    pub(super) stale: IndexSet,
    pub(super) stale_example: Option<PathBuf>,
}

impl UnpackedIndexes {
    /// Returns the indexes for which the server knows a success.
    pub(super) fn answered(&self) -> IndexSet {
        let failed = self.failures.iter().map(|(indexes, _)| indexes);
        IndexSet::union_of(failed.chain([&self.copied, &self.empty]))
    }
}

/// `name` is the last component of the requested path. After an error, the indexes before it are in place.
pub(super) fn unpack(
    archive: impl Read,
    name: &str,
    target: &Path,
) -> (UnpackedIndexes, io::Result<()>) {
    let mut results = IndexResults::default();
    let unpacked = CopyStagingDir::create(target).and_then(|staging| {
        let mut unpacker = IndexUnpacker {
            staging,
            name,
            target,
            results: &mut results,
        };
        unpacker.unpack_all(archive)
    });
    (results.into_sets(), unpacked)
}

#[derive(Default)]
struct IndexResults {
    copied: Vec<i32>,
    empty: Vec<i32>,
    stale: Vec<i32>,
    stale_example: Option<PathBuf>,
    unwritten: Vec<i32>,
    first_write_error: Option<io::Error>,
    unread: Vec<UnreadIndexes>,
}

impl IndexResults {
    fn into_sets(self) -> UnpackedIndexes {
        let set = |indexes: Vec<i32>| IndexSet::default().with(indexes.into_iter());
        let mut failures = Vec::new();
        for UnreadIndexes { indexes, message } in self.unread {
            failures.push((IndexSet::parse(Some(&indexes), i32::MAX), message));
        }
        // An agent may notice a failure after it has sent some of an index's entries.
        let unread = IndexSet::union_of(failures.iter().map(|(indexes, _)| indexes));
        if let Some(error) = self.first_write_error {
            let cause = CliError::new(format!("cannot write index {}", self.unwritten[0]));
            failures.push((set(self.unwritten), cause.with_cause(error).text()));
        }
        UnpackedIndexes {
            copied: set(self.copied).without(&unread),
            empty: set(self.empty).without(&unread),
            failures,
            stale: set(self.stale),
            stale_example: self.stale_example,
        }
    }
}

/// The index whose entries are arriving.
struct StagedIndex {
    index: i32,
    has_files: bool,
    written: io::Result<()>,
}

struct IndexUnpacker<'a> {
    staging: CopyStagingDir,
    name: &'a str,
    target: &'a Path,
    results: &'a mut IndexResults,
}

impl IndexUnpacker<'_> {
    fn unpack_all(&mut self, mut input: impl Read) -> io::Result<()> {
        let mut staged: Option<StagedIndex> = None;
        for entry in tar::Archive::new(&mut input).entries()? {
            let mut entry = entry?;
            let path = entry.path()?.into_owned();
            if path == Path::new(UnreadIndexes::ENTRY) {
                let mut json = Vec::new();
                entry.read_to_end(&mut json)?;
                self.results.unread = codec::from_slice(&json).map_err(io::Error::other)?;
                return self.finish(staged);
            }

            let index = index_of(&path)?;
            self.finish(staged.take_if(|staged| staged.index != index))?;
            let staged = staged.get_or_insert(StagedIndex {
                index,
                has_files: false,
                written: Ok(()),
            });
            if staged.written.is_ok() && path.iter().count() > 1 {
                staged.written = self.write(&mut entry, &path, staged);
                staged.has_files = true;
            }
        }
        require_end_marker(&mut input)?;
        self.finish(staged)
    }

    fn write(
        &self,
        entry: &mut tar::Entry<'_, impl Read>,
        path: &Path,
        staged: &StagedIndex,
    ) -> io::Result<()> {
        if !staged.has_files {
            // This fails if a link of an earlier index has created it.
            fs::create_dir(self.staging.0.join(staged.index.to_string()))?;
        }
        if !entry.unpack_in(&self.staging.0)? {
            return Err(invalid_name(path));
        }
        // Its entries are still to come, and a later copy replaces them.
        let mode = entry.header().mode()? & 0o777;
        if entry.header().entry_type().is_dir() && mode & 0o700 != 0o700 {
            let writable = fs::Permissions::from_mode(mode | 0o700);
            fs::set_permissions(self.staging.0.join(path), writable)?;
        }
        Ok(())
    }

    /// Moves an index to the target. Only a full disk keeps the next one from being copied.
    fn finish(&mut self, staged: Option<StagedIndex>) -> io::Result<()> {
        let Some(StagedIndex {
            index,
            has_files,
            written,
        }) = staged
        else {
            return Ok(());
        };
        let from = self.staging.0.join(index.to_string());
        let to = self.target.join(index.to_string());
        let stale = first_missing(&from.join(self.name), &to.join(self.name));
        let mut moved = written;
        if has_files {
            moved = moved.and_then(|()| move_into_place(&from, &to));
            let _moved_away = fs::remove_dir_all(&from);
        }

        let results = &mut *self.results;
        match moved {
            Ok(()) if has_files => results.copied.push(index),
            Ok(()) => results.empty.push(index),
            Err(error) if error.kind() == ErrorKind::StorageFull => return Err(error),
            Err(error) => {
                results.unwritten.push(index);
                results.first_write_error.get_or_insert(error);
                return Ok(());
            }
        }
        if let Some(path) = stale {
            results.stale.push(index);
            results.stale_example.get_or_insert(path);
        }
        Ok(())
    }
}

fn index_of(path: &Path) -> io::Result<i32> {
    let first = path.iter().next().and_then(|first| first.to_str());
    let first = first.unwrap_or_default();
    match first.parse::<i32>() {
        // Another spelling, such as `07`, would be a directory that is not checked.
        Ok(index) if (0..i32::MAX).contains(&index) && index.to_string() == first => Ok(index),
        Ok(_) | Err(_) => Err(invalid_name(path)),
    }
}

fn invalid_name(path: &Path) -> io::Error {
    io::Error::other(format!("the archive has the invalid name {path:?}"))
}

/// Returns a file at or below `old` that has no counterpart in `new`.
fn first_missing(new: &Path, old: &Path) -> Option<PathBuf> {
    if !old.symlink_metadata().ok()?.is_dir() {
        let is_missing = new.symlink_metadata().is_err();
        return is_missing.then(|| old.components().collect());
    }
    let mut entries = fs::read_dir(old).ok()?.flatten();
    entries.find_map(|entry| first_missing(&new.join(entry.file_name()), &entry.path()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tar::EntryType;

    use super::*;

    /// Each entry is `DIR/`, `FILE=CONTENT`, `SYMLINK->TARGET` or `HARDLINK~TARGET`.
    fn archive(entries: &[&str]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for &entry in entries {
            let separators = [
                ("->", EntryType::Symlink),
                ("~", EntryType::Link),
                ("=", EntryType::Regular),
            ];
            let split = |(separator, kind): (&str, _)| Some((entry.split_once(separator)?, kind));
            let found = separators.into_iter().find_map(split);
            let ((path, rest), kind) = found.unwrap_or(((entry, ""), EntryType::Directory));
            let (link, content) = if kind.is_file() {
                ("", rest)
            } else {
                (rest, "")
            };

            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.set_link_name_literal(link).unwrap();
            header.set_entry_type(kind);
            header.set_mode(0o555);
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, content.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn copy(entries: &[&str], target: &Path) -> UnpackedIndexes {
        let (unpacked, result) = unpack(archive(entries).as_slice(), "out", target);
        result.unwrap();
        unpacked
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
        let mut names =
            Vec::from_iter(entries.map(|entry| entry.file_name().display().to_string()));
        names.sort();
        names
    }

    #[test]
    fn a_second_copy_replaces_files_and_reports_those_that_are_left() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path();
        let first = [
            "1/",
            "1/out/",
            "1/out/a=old",
            "1/out/b=old",
            "2/",
            "2/out=old",
            "3/",
            "4/",
            "4/out=old",
        ];
        let unpacked = copy(&first, target);
        assert_eq!(unpacked.copied.to_string(), "1,2,4");
        assert_eq!(unpacked.empty.to_string(), "3");
        assert_eq!(names(target), ["1", "2", "4"]);

        fs::write(target.join("4/notes"), "").unwrap();
        let second = ["1/", "1/out/", "1/out/a=new", "2/", "4/", "4/out=new"];
        let unpacked = copy(&second, target);
        assert_eq!(unpacked.stale.to_string(), "1,2");
        assert_eq!(unpacked.stale_example, Some(target.join("1/out/b")));
        assert_eq!(fs::read_to_string(target.join("1/out/a")).unwrap(), "new");
    }

    #[test]
    fn no_link_or_name_leads_out_of_an_index() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path().join("results");
        let private = root.path().join("private");
        fs::create_dir(&private).unwrap();
        copy(&["1/out=first"], &target);
        symlink(&private, target.join("6")).unwrap();

        let outside = format!("2/out->{}", private.display());
        let entries = [
            outside.as_str(),
            "2/out/x=bad",
            "3/out->../../1",
            "3/out/out=bad",
            "4/../1/out=bad",
            "5/out~../1/out",
            "6/out=bad",
            "7/up->..",
            "7/up/8/",
            "7/up/8/x=bad",
            "8/out=good",
            "9/out=good",
        ];
        let unpacked = copy(&entries, &target);
        assert_eq!(unpacked.failures[0].0.to_string(), "2-6,8");
        assert_eq!(names(&target), ["1", "6", "7", "9"]);
        assert_eq!(fs::read_to_string(target.join("1/out")).unwrap(), "first");
        assert!(names(&private).is_empty());
    }

    #[test]
    fn an_index_that_may_be_cut_short_is_not_copied() {
        let root = tempfile::tempdir().unwrap();
        let whole = archive(&["1/out=a", "2/out=b"]);
        let (unpacked, result) = unpack(&whole[..whole.len() - 1_024], "out", root.path());
        assert!(result.unwrap_err().to_string().contains("ended early"));
        assert_eq!(unpacked.copied.to_string(), "1");
        assert_eq!(names(root.path()), ["1"]);
    }

    #[test]
    fn unread_indexes_do_not_count_as_copied() {
        let root = tempfile::tempdir().unwrap();
        let failed = r#"FAILED=[{"indexes":"2,3","message":"gone"}]"#;
        let unpacked = copy(&["1/out=a", "2/out=b", failed], root.path());
        assert_eq!(unpacked.copied.to_string(), "1");
        assert_eq!(unpacked.answered().to_string(), "1-3");
    }
}
