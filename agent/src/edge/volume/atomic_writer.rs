//! Updates the files of a volume atomically, like the kubelet's AtomicWriter: a reader sees either
//! all old or all new files.
//!
//! The files are in a uniquely named directory that the symlink `..data` points to. An update
//! writes a new directory and replaces the symlink. Each top-level name in the volume is a symlink
//! through `..data`.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::fs::{self, File as Handle};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::fs::{
    AtFlags, Dir, Gid, Mode, OFlags, Uid, fchmod, fchown, mkdirat, open, openat, readlinkat,
    renameat, symlinkat, unlinkat,
};
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use stoa_runtime::edge::files::tree;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::kernel::id_map::file_owner;

use crate::volume::{VolumeFile, VolumeFiles};

/// The symlink to the current files.
const DATA_LINK: &str = "..data";

/// The temporary name of the new symlink, before it is renamed to `..data`.
const TEMP_LINK: &str = "..data_tmp";

const DIR_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Mode of directories (0755).
const DIR_MODE: Mode = Mode::RWXU
    .union(Mode::RGRP)
    .union(Mode::XGRP)
    .union(Mode::ROTH)
    .union(Mode::XOTH);

/// Updates a volume's files. Does nothing if they are unchanged, so that programs watching them do
/// not reload.
///
/// If `group` is set, the files belong to that group and are readable by it.
pub(super) fn write_files(dir: &Path, files: &VolumeFiles, group: Option<u32>) -> io::Result<()> {
    let sum = checksum(files, group);
    let checksum_file = checksum_path(dir);
    let is_there = dir.join(DATA_LINK).exists();
    if is_there && fs::read_to_string(&checksum_file).is_ok_and(|noted| noted == sum) {
        return Ok(());
    }
    let root = open(dir, DIR_FLAGS, Mode::empty())?;
    let name = create_data_dir(&root)?;
    let data = openat(&root, &name, DIR_FLAGS, Mode::empty())?;
    fchmod(&data, DIR_MODE)?;
    for (path, file) in files {
        write_file(&data, path, file, group)?;
    }
    unlink_if_exists(&root, TEMP_LINK)?;
    symlinkat(&name, &root, TEMP_LINK)?;
    renameat(&root, TEMP_LINK, &root, DATA_LINK)?;
    let shown = files.keys().filter_map(|path| path.split('/').next());
    let shown: BTreeSet<&str> = shown.collect();
    for name in &shown {
        link_root_level(&root, name)?;
    }
    remove_stale(&root, dir, &name, &shown)?;
    fs::write(checksum_file, sum)
}

/// Makes the next update rewrite each volume in `parent`. After a power cut, a checksum may be on
/// disk without the files that it describes.
pub(super) fn remove_checksums(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent).into_iter().flatten() {
        let path = entry?.path();
        if path == checksum_path(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Returns the path of a volume's checksum file. The file is next to the volume's directory, not
/// inside it, so that tasks cannot see it.
fn checksum_path(dir: &Path) -> PathBuf {
    dir.with_extension("sum")
}

fn checksum(files: &VolumeFiles, group: Option<u32>) -> String {
    let mut sum = Sha256::new();
    sum.update(format!("{group:?}"));
    for (path, file) in files {
        let head = format!("\0{path}\0{:o}\0{}\0", file.mode, file.bytes.len());
        sum.update(head);
        sum.update(&file.bytes);
    }
    STANDARD.encode(sum.finalize())
}

/// Creates a new, uniquely named data directory.
fn create_data_dir(root: &OwnedFd) -> io::Result<String> {
    let mut timestamp = clock::now_us();
    loop {
        let name = format!("..{timestamp}");
        match mkdirat(root, &name, Mode::RWXU) {
            Err(Errno::EXIST) => timestamp += 1,
            Err(error) => return Err(error.into()),
            Ok(()) => return Ok(name),
        }
    }
}

fn write_file(data: &OwnedFd, path: &str, file: &VolumeFile, group: Option<u32>) -> io::Result<()> {
    let (dirs, name) = path.rsplit_once('/').unwrap_or(("", path));
    let mut here = data.try_clone()?;
    for part in dirs.split('/').filter(|part| !part.is_empty()) {
        match mkdirat(&here, part, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        here = openat(&here, part, DIR_FLAGS, Mode::empty())?;
        fchmod(&here, DIR_MODE)?;
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut output = Handle::from(openat(&here, name, flags, Mode::RUSR | Mode::WUSR)?);
    output.write_all(&file.bytes)?;
    let mut mode = Mode::from_raw_mode(file.mode);
    if let Some(owner) = file.owner {
        fchown(&output, Some(Uid::from_raw(file_owner(owner)?)), None)?;
    }
    if let Some(group) = group {
        fchown(&output, None, Some(Gid::from_raw(file_owner(group)?)))?;
        mode |= Mode::RUSR | Mode::RGRP;
    }
    Ok(fchmod(&output, mode)?)
}

/// Creates the top-level symlink for `name`.
fn link_root_level(root: &OwnedFd, name: &str) -> io::Result<()> {
    let target = format!("{DATA_LINK}/{name}");
    if readlinkat(root, name, Vec::new()).is_ok_and(|found| found.to_bytes() == target.as_bytes()) {
        return Ok(());
    }
    unlink_if_exists(root, name)?;
    Ok(symlinkat(&target, root, name)?)
}

/// Removes old data directories and the symlinks of deleted files.
fn remove_stale(
    root: &OwnedFd,
    dir: &Path,
    current: &str,
    visible: &BTreeSet<&str>,
) -> io::Result<()> {
    let mut names: Vec<CString> = Vec::new();
    for entry in Dir::read_from(root)? {
        names.push(entry?.file_name().to_owned());
    }
    for name in &names {
        let Ok(text) = name.to_str() else { continue };
        if matches!(text, "." | ".." | DATA_LINK) || text == current || visible.contains(text) {
            continue;
        }
        if text.starts_with("..") {
            tree::remove(&dir.join(text))?;
        } else if is_data_link(root, name) {
            unlink_if_exists(root, text)?;
        }
    }
    Ok(())
}

fn is_data_link(root: &OwnedFd, name: &CStr) -> bool {
    let target = readlinkat(root, name, Vec::new());
    target.is_ok_and(|target| target.to_bytes().starts_with(b"..data/"))
}

/// Removes a file or symlink, if it exists.
fn unlink_if_exists(root: &OwnedFd, name: &str) -> io::Result<()> {
    match unlinkat(root, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn files(all: &[(&str, u32, &str)]) -> VolumeFiles {
        let one = |(path, mode, text): &(&str, u32, &str)| {
            let bytes = text.as_bytes().to_vec();
            (
                (*path).to_owned(),
                VolumeFile {
                    mode: *mode,
                    owner: None,
                    bytes,
                },
            )
        };
        all.iter().map(one).collect()
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names
            .filter(|name| name == DATA_LINK || !name.starts_with(".."))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn all_files_change_at_once() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("volume");
        fs::create_dir(&dir).unwrap();
        let first = files(&[("a", 0o644, "1"), ("deep/b", 0o400, "2")]);
        write_files(&dir, &first, None).unwrap();
        assert_eq!(names(&dir), ["..data", "a", "deep"]);
        let read = |path: &str| fs::read_to_string(dir.join(path)).unwrap();
        assert_eq!((read("a"), read("deep/b")), ("1".into(), "2".into()));
        let found = fs::metadata(dir.join("deep/b")).unwrap().permissions();
        assert_eq!(found.mode() & 0o777, 0o400);
        let before = fs::read_link(dir.join(DATA_LINK)).unwrap();
        // A reader still has an old file or its directory open.
        let held = fs::File::open(dir.join("a")).unwrap();

        write_files(&dir, &first, None).unwrap();
        assert_eq!(fs::read_link(dir.join(DATA_LINK)).unwrap(), before);

        write_files(&dir, &files(&[("a", 0o644, "3"), ("c", 0o600, "")]), None).unwrap();
        assert_eq!(names(&dir), ["..data", "a", "c"]);
        assert_eq!((read("a"), read("c")), ("3".into(), String::new()));
        assert_eq!(io::read_to_string(held).unwrap(), "1");
        assert!(!dir.join(before).exists());

        write_files(&dir, &VolumeFiles::new(), None).unwrap();
        assert_eq!(names(&dir), ["..data"]);
    }

    #[test]
    fn interrupted_update_is_repaired_without_following_symlinks() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("volume");
        let beside = root.path().join("beside");
        for path in [&dir.join("..1/x"), &beside] {
            fs::create_dir_all(path).unwrap();
        }
        fs::write(beside.join("file"), "kept").unwrap();
        symlink("..1", dir.join(TEMP_LINK)).unwrap();
        symlink(&beside, dir.join("own")).unwrap();
        symlink(&beside, dir.join("a")).unwrap();
        write_files(&dir, &files(&[("a", 0o644, "1")]), None).unwrap();
        assert_eq!(names(&dir), ["..data", "a", "own"]);
        assert!(!dir.join("..1").exists());
        assert_eq!(fs::read_to_string(beside.join("file")).unwrap(), "kept");
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "1");
    }
}
