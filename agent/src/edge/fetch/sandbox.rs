//! Writes into a sandbox, and nowhere else, whatever links are in it.
//!
//! An archive may bring a link to any place of the machine, and a later file may be named as if it lay behind
//! that link. So every path is resolved by the kernel beneath the sandbox, and a file never takes the place of
//! another through a link.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, chownat, fchmod, linkat,
    mkdirat, open, openat, openat2, renameat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::fetch::inner::Inner;

/// A sandbox, held open.
#[derive(Debug)]
pub(crate) struct Sandbox {
    top: OwnedFd,
    /// What becomes of links that lead out.
    stay: ResolveFlags,
}

/// How a folder is opened to find what is in it.
pub(crate) const FOLDER: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// The kernel gives up when anybody renames a file while it looks where `..` in a link leads.
const TRIES: u32 = 64;

impl Sandbox {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            top: open(path, FOLDER, Mode::empty())?,
            stay: ResolveFlags::BENEATH,
        })
    }

    /// Opens a folder as the root of a system: a link that begins with a slash leads to a place in it.
    pub(crate) fn open_root(path: &Path) -> io::Result<Self> {
        let sandbox = Self::open(path)?;
        Ok(Self {
            stay: ResolveFlags::IN_ROOT,
            ..sandbox
        })
    }

    /// Moves a file to its place. It takes the place of another.
    pub(crate) fn adopt(&self, file: &Path, place: &Inner) -> io::Result<()> {
        let (folder, name) = self.place(place)?;
        Ok(renameat(CWD, file, &folder, name)?)
    }

    /// Makes an empty file with exactly these permissions. It takes the place of another.
    pub(crate) fn create(&self, place: &Inner, mode: u32) -> io::Result<File> {
        let (folder, name) = self.place(place)?;
        clear(&folder, name)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(&folder, name, flags, Mode::RUSR | Mode::WUSR)?;
        fchmod(&file, Mode::from_raw_mode(mode))?;
        Ok(file.into())
    }

    /// Makes a symbolic link, wherever it leads. Nothing is written through it.
    pub(crate) fn symlink(&self, target: &Path, place: &Inner) -> io::Result<()> {
        let (folder, name) = self.place(place)?;
        clear(&folder, name)?;
        Ok(symlinkat(target, &folder, name)?)
    }

    /// Gives a file of the sandbox another name.
    pub(crate) fn hard_link(&self, target: &Inner, place: &Inner) -> io::Result<()> {
        if target == place {
            return Ok(());
        }
        let (from, old) = self.place(target)?;
        let (folder, name) = self.place(place)?;
        clear(&folder, name)?;
        Ok(linkat(&from, old, &folder, name, AtFlags::empty())?)
    }

    /// Makes a folder, with those above it, where there is none.
    pub(crate) fn folder(&self, place: &Inner) -> io::Result<()> {
        self.enter(place.path()).map(|_folder| ())
    }

    /// Gives a folder exactly these permissions.
    pub(crate) fn permit(&self, folder: &Inner, mode: u32) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let folder = self.within(folder.path(), flags)?;
        Ok(fchmod(&folder, Mode::from_raw_mode(mode))?)
    }

    /// Makes this id the user and group of everything in the sandbox. Links change owner, not what they lead to.
    pub(crate) fn give_to(&self, id: u32) -> io::Result<()> {
        let (user, group) = (Some(Uid::from_raw(id)), Some(Gid::from_raw(id)));
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut pending = vec![PathBuf::new()];
        while let Some(path) = pending.pop() {
            let directory = self.within(&path, flags)?;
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

    /// The folder of a file, made where it is missing, and the file's name.
    fn place<'a>(&self, place: &'a Inner) -> io::Result<(OwnedFd, &'a OsStr)> {
        let path = place.path();
        let name = path.file_name().ok_or(ErrorKind::IsADirectory)?;
        let folder = path.parent().unwrap_or_else(|| Path::new(""));
        Ok((self.enter(folder)?, name))
    }

    fn enter(&self, folder: &Path) -> io::Result<OwnedFd> {
        match self.within(folder, FOLDER) {
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            found => return found,
        }
        // One after the other, for an archive may name two thousand within each other.
        let (mut path, mut here) = (PathBuf::new(), self.within(Path::new(""), FOLDER)?);
        for part in folder.components() {
            path.push(part);
            here = match self.within(&path, FOLDER) {
                Err(e) if e.kind() == ErrorKind::NotFound => self.make(&here, part, &path)?,
                found => found?,
            };
        }
        Ok(here)
    }

    fn make(&self, above: &OwnedFd, name: Component<'_>, path: &Path) -> io::Result<OwnedFd> {
        match mkdirat(above, name.as_os_str(), Mode::from_raw_mode(0o755)) {
            // Another file of the run needed it, too.
            Ok(()) | Err(Errno::EXIST) => self.within(path, FOLDER),
            Err(e) => Err(e.into()),
        }
    }

    /// Opens a folder of the sandbox. Links are followed as long as they stay in it.
    pub(crate) fn within(&self, folder: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let path = if folder.as_os_str().is_empty() {
            Path::new(".")
        } else {
            folder
        };
        let stay = self.stay | ResolveFlags::NO_MAGICLINKS;
        for _ in 0..TRIES {
            match openat2(&self.top, path, flags, Mode::empty(), stay) {
                Err(Errno::AGAIN) => {}
                // Kernels before 5.6 do not know this call, and some containers forbid it.
                Err(Errno::NOSYS | Errno::PERM) => return self.step_by_step(path, flags),
                found => return Ok(found?),
            }
        }
        self.step_by_step(path, flags)
    }

    /// The same without the kernel's help. No link is followed, wherever it leads.
    fn step_by_step(&self, folder: &Path, flags: OFlags) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::NOFOLLOW;
        let mut here = openat(&self.top, ".", flags, Mode::empty())?;
        for part in folder.components() {
            if let Component::Normal(name) = part {
                here = openat(&here, name, flags, Mode::empty())?;
            }
        }
        Ok(here)
    }
}

/// Removes a file or a link that is in the way. A folder stays.
fn clear(folder: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match unlinkat(folder, name, AtFlags::empty()) {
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

    fn inner(path: &str) -> Inner {
        Inner::parse(Path::new(path)).unwrap()
    }

    /// A sandbox with links to a folder beside it, to itself and to nothing.
    fn scene() -> (tempfile::TempDir, Sandbox) {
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
    fn nothing_is_written_through_a_link_that_leads_out() {
        let (root, sandbox) = scene();
        for path in ["full/new", "upward/new", "full/a/b", "dangling/new"] {
            assert!(sandbox.create(&inner(path), 0o644).is_err(), "{path}");
            assert!(
                sandbox.symlink(Path::new("x"), &inner(path)).is_err(),
                "{path}"
            );
            assert!(
                sandbox.hard_link(&inner("file"), &inner(path)).is_err(),
                "{path}"
            );
        }
        assert!(sandbox.permit(&inner("upward"), 0o700).is_err());
        assert!(sandbox.folder(&inner("full/a")).is_err());
        // A link at the place of a file makes way for it.
        let mut file = sandbox.create(&inner("file"), 0o640).unwrap();
        file.write_all(b"new").unwrap();
        let moved = root.path().join("moved");
        fs::write(&moved, "moved").unwrap();
        sandbox.adopt(&moved, &inner("upward")).unwrap();
        let beside = root.path().join("beside");
        assert_eq!(fs::read_dir(&beside).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(beside.join("file")).unwrap(), "old");
        let found = fs::metadata(root.path().join("sandbox/file")).unwrap();
        assert_eq!(found.permissions().mode() & 0o7777, 0o640);
    }

    #[test]
    fn folders_are_made_and_links_within_are_followed() {
        let (root, sandbox) = scene();
        for path in ["a/b/c", "inside/d", "inside/e/f"] {
            sandbox.create(&inner(path), 0o600).unwrap();
        }
        for path in ["a/b/c", "real/d", "real/e/f"] {
            assert!(root.path().join("sandbox").join(path).is_file(), "{path}");
        }
        sandbox.hard_link(&inner("a/b/c"), &inner("g/h")).unwrap();
        assert!(root.path().join("sandbox/g/h").is_file());
        // As deep as a path can be.
        sandbox.create(&inner(&"a/".repeat(2_000)), 0o600).unwrap();
        assert!(
            sandbox.create(&inner("real"), 0o600).is_err(),
            "a folder stays"
        );
    }

    #[test]
    fn without_the_kernels_help_no_link_is_followed() {
        let (_root, sandbox) = scene();
        for (path, is_open) in [
            ("real", true),
            (".", true),
            ("inside", false),
            ("full", false),
        ] {
            let found = sandbox.step_by_step(Path::new(path), FOLDER);
            assert_eq!(found.is_ok(), is_open, "{path}");
        }
    }
}
