//! File operations confined to a sandbox, safe against symlink traversal.
//!
//! An archive can contain a symlink to any host path, followed by a file whose path goes through
//! that symlink. Every path is therefore resolved beneath the sandbox with `openat2`, and an
//! existing symlink is replaced instead of written through.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, chownat, fchmod, linkat,
    mkdirat, open, openat, renameat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;
use stoa_runtime::edge::kernel;
use stoa_runtime::edge::kernel::id_map::file_owner;

use crate::fetch::sandbox_path::SandboxPath;

/// An open sandbox directory.
#[derive(Debug)]
pub struct Sandbox {
    root: OwnedFd,
    /// How symlinks that point outside the sandbox are resolved.
    resolve: ResolveFlags,
}

/// Flags for opening a directory only to resolve paths in it.
pub(crate) const DIR_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

impl Sandbox {
    /// Opens the directory to which all later paths are confined.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            root: open(path, DIR_FLAGS, Mode::empty())?,
            resolve: ResolveFlags::BENEATH,
        })
    }

    /// Opens a directory as a root file system: absolute symlinks resolve inside it.
    pub(crate) fn open_root(path: &Path) -> io::Result<Self> {
        let sandbox = Self::open(path)?;
        Ok(Self {
            resolve: ResolveFlags::IN_ROOT,
            ..sandbox
        })
    }

    /// Moves a file into the sandbox, replacing any existing file.
    pub(crate) fn move_in(&self, file: &Path, dest: &SandboxPath) -> io::Result<()> {
        let (dir, name) = self.open_parent(dest)?;
        Ok(renameat(CWD, file, &dir, name)?)
    }

    /// Creates an empty file with exactly this mode, replacing any existing file.
    pub fn create(&self, dest: &SandboxPath, mode: u32) -> io::Result<File> {
        let (dir, name) = self.open_parent(dest)?;
        unlink_if_exists(&dir, name)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(&dir, name, flags, Mode::RUSR | Mode::WUSR)?;
        fchmod(&file, Mode::from_raw_mode(mode))?;
        Ok(file.into())
    }

    /// Creates a symlink. Any target is allowed, because writes never follow a symlink out of the
    /// sandbox.
    pub(crate) fn symlink(&self, target: &Path, dest: &SandboxPath) -> io::Result<()> {
        let (dir, name) = self.open_parent(dest)?;
        unlink_if_exists(&dir, name)?;
        Ok(symlinkat(target, &dir, name)?)
    }

    /// Creates a hard link to a file in the sandbox.
    pub(crate) fn hard_link(&self, target: &SandboxPath, dest: &SandboxPath) -> io::Result<()> {
        if target == dest {
            return Ok(());
        }
        let (from, old) = self.open_parent(target)?;
        let (dir, name) = self.open_parent(dest)?;
        unlink_if_exists(&dir, name)?;
        Ok(linkat(&from, old, &dir, name, AtFlags::empty())?)
    }

    /// Creates a directory and any missing parents.
    pub fn create_dir_all(&self, dest: &SandboxPath) -> io::Result<()> {
        self.open_or_create_dir(dest.path()).map(|_dir| ())
    }

    /// Sets the mode of a directory.
    pub fn chmod_dir(&self, dir: &SandboxPath, mode: u32) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = self.open_beneath(dir.path(), flags)?;
        Ok(fchmod(&dir, Mode::from_raw_mode(mode))?)
    }

    /// Recursively sets the UID and GID of the sandbox's contents. Does not follow symlinks.
    pub fn chown_all(&self, uid: u32, gid: u32) -> io::Result<()> {
        let user = Some(Uid::from_raw(file_owner(uid)?));
        let group = Some(Gid::from_raw(file_owner(gid)?));
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut pending = vec![PathBuf::new()];
        while let Some(path) = pending.pop() {
            let directory = self.open_beneath(&path, flags)?;
            for entry in Dir::read_from(&directory)? {
                let entry = entry?;
                let name = OsStr::from_bytes(entry.file_name().to_bytes());
                if name == "." || name == ".." {
                    continue;
                }
                chownat(&directory, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
                let found = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
                if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
                    pending.push(path.join(name));
                }
            }
        }
        Ok(())
    }

    /// Returns a file's open parent directory and the file's name. Creates the directory if it is
    /// missing.
    fn open_parent<'a>(&self, dest: &'a SandboxPath) -> io::Result<(OwnedFd, &'a OsStr)> {
        let path = dest.path();
        let name = path.file_name().ok_or(ErrorKind::IsADirectory)?;
        let dir = path.parent().unwrap_or_else(|| Path::new(""));
        Ok((self.open_or_create_dir(dir)?, name))
    }

    fn open_or_create_dir(&self, dir: &Path) -> io::Result<OwnedFd> {
        match self.open_beneath(dir, DIR_FLAGS) {
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            found => return found,
        }
        // Use a loop instead of recursion, because an archive may nest directories 2,000 deep.
        let mut path = PathBuf::new();
        let mut here = self.open_beneath(Path::new(""), DIR_FLAGS)?;
        for part in dir.components() {
            path.push(part);
            here = match self.open_beneath(&path, DIR_FLAGS) {
                Err(e) if e.kind() == ErrorKind::NotFound => {
                    self.mkdir_and_open(&here, part, &path)?
                }
                found => found?,
            };
        }
        Ok(here)
    }

    fn mkdir_and_open(
        &self,
        parent: &OwnedFd,
        name: Component<'_>,
        path: &Path,
    ) -> io::Result<OwnedFd> {
        match mkdirat(parent, name.as_os_str(), Mode::from_raw_mode(0o755)) {
            // EEXIST: the directory was just created for another file of this run.
            Ok(()) | Err(Errno::EXIST) => self.open_beneath(path, DIR_FLAGS),
            Err(e) => Err(e.into()),
        }
    }

    /// Opens a directory in the sandbox. Follows symlinks that stay inside it.
    pub fn open_beneath(&self, dir: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let path = if dir.as_os_str().is_empty() {
            Path::new(".")
        } else {
            dir
        };
        let resolve = self.resolve | ResolveFlags::NO_MAGICLINKS;
        match kernel::resolve::open(&self.root, path, flags, resolve) {
            // Kernels before 5.6 lack `openat2`, and some container runtimes block it.
            Err(Errno::NOSYS | Errno::PERM | Errno::AGAIN) => self.open_by_components(path, flags),
            found => Ok(found?),
        }
    }

    /// Fallback for `open_beneath` when `openat2` is unavailable. Follows no symlinks at all.
    fn open_by_components(&self, dir: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::NOFOLLOW;
        let mut here = openat(&self.root, ".", flags, Mode::empty())?;
        for part in dir.components() {
            if let Component::Normal(name) = part {
                here = openat(&here, name, flags, Mode::empty())?;
            }
        }
        Ok(here)
    }
}

/// Unlinks an existing file or symlink. Does not remove directories.
fn unlink_if_exists(dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn sandbox_path(path: &str) -> SandboxPath {
        SandboxPath::parse(Path::new(path)).unwrap()
    }

    /// Creates a sandbox with symlinks to a sibling directory, to itself and to a missing path.
    fn fixture() -> (tempfile::TempDir, Sandbox) {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("sandbox");
        fs::create_dir_all(path.join("real")).unwrap();
        fs::create_dir(root.path().join("beside")).unwrap();
        fs::write(root.path().join("beside/file"), "old").unwrap();
        for (target, link) in [
            (root.path().join("beside").to_str().unwrap(), "full"),
            ("../beside", "upward"),
            ("../beside/file", "file"),
            ("real", "inside"),
            ("nowhere", "dangling"),
        ] {
            symlink(target, path.join(link)).unwrap();
        }
        let sandbox = Sandbox::open(&path).unwrap();
        (root, sandbox)
    }

    #[test]
    fn writes_do_not_follow_symlinks_out_of_the_sandbox() {
        let (root, sandbox) = fixture();
        for path in ["full/new", "upward/new", "full/a/b", "dangling/new"] {
            assert!(
                sandbox.create(&sandbox_path(path), 0o644).is_err(),
                "{path}"
            );
            assert!(
                sandbox
                    .symlink(Path::new("x"), &sandbox_path(path))
                    .is_err(),
                "{path}"
            );
            assert!(
                sandbox
                    .hard_link(&sandbox_path("file"), &sandbox_path(path))
                    .is_err(),
                "{path}"
            );
        }
        assert!(sandbox.chmod_dir(&sandbox_path("upward"), 0o700).is_err());
        assert!(sandbox.create_dir_all(&sandbox_path("full/a")).is_err());
        // A file replaces a symlink at its path.
        let mut file = sandbox.create(&sandbox_path("file"), 0o640).unwrap();
        file.write_all(b"new").unwrap();
        let moved = root.path().join("moved");
        fs::write(&moved, "moved").unwrap();
        sandbox.move_in(&moved, &sandbox_path("upward")).unwrap();
        let beside = root.path().join("beside");
        assert_eq!(fs::read_dir(&beside).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(beside.join("file")).unwrap(), "old");
        let found = fs::metadata(root.path().join("sandbox/file")).unwrap();
        assert_eq!(found.permissions().mode() & 0o7777, 0o640);
    }

    #[test]
    fn creates_parents_and_follows_internal_symlinks() {
        let (root, sandbox) = fixture();
        for path in ["a/b/c", "inside/d", "inside/e/f"] {
            sandbox.create(&sandbox_path(path), 0o600).unwrap();
        }
        for path in ["a/b/c", "real/d", "real/e/f"] {
            assert!(root.path().join("sandbox").join(path).is_file(), "{path}");
        }
        sandbox
            .hard_link(&sandbox_path("a/b/c"), &sandbox_path("g/h"))
            .unwrap();
        assert!(root.path().join("sandbox/g/h").is_file());
        // The maximum path depth.
        sandbox
            .create(&sandbox_path(&"a/".repeat(2_000)), 0o600)
            .unwrap();
        assert!(
            sandbox.create(&sandbox_path("real"), 0o600).is_err(),
            "a directory is not replaced"
        );
    }

    #[test]
    fn fallback_without_openat2_follows_no_symlinks() {
        let (_root, sandbox) = fixture();
        for (path, is_open) in [
            ("real", true),
            (".", true),
            ("inside", false),
            ("full", false),
        ] {
            let found = sandbox.open_by_components(Path::new(path), DIR_FLAGS);
            assert_eq!(found.is_ok(), is_open, "{path}");
        }
    }
}
