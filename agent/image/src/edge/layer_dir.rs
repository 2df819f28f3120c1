//! Writes the entries of an image layer into its directory, in the form that overlayfs expects.
//!
//! Whiteouts use overlayfs's encoding: a 0/0 character device for a deleted file and an xattr for
//! an opaque directory (see the kernel's `filesystems/overlayfs.rst`). The kernel resolves every
//! path with the layer as its root, so symlinks cannot cause writes outside it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timestamps, Uid, XattrFlags, chmodat, chownat, fchmod,
    fchown, fgetxattr, flistxattr, fsetxattr, futimens, linkat, makedev, mkdirat, mknodat, openat,
    statat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use rustix::time::Timespec;
use stoa_runtime::edge::files::tree;
use stoa_runtime::edge::kernel::id_map::{file_owner, opaque_xattr};

use crate::edge::fetch::sandbox::{DIR_FLAGS, Sandbox};
use crate::layer_entry::{DEFAULT_ACL, is_allowed_xattr};

/// Flags for opening a directory to change its metadata.
const METADATA_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

/// Mode of a directory that has no entry in the archive.
const DEFAULT_DIR_MODE: Mode = Mode::from_raw_mode(0o755);

/// Memory limit for the directory paths that are tracked while a layer is unpacked. It is enough
/// for a million typical paths, though a single path may be 4,096 bytes long.
const PATH_MEMORY_MAX: usize = 128 << 20;

/// Memory overhead per tracked directory, in bytes.
const PATH_OVERHEAD: usize = 64;

/// A file's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileAttributes {
    /// UID and GID.
    pub(super) owner: (u32, u32),
    /// Permission bits.
    pub(super) mode: u32,
    /// The mtime, as Unix seconds and nanoseconds.
    pub(super) modified: (i64, i64),
    /// Extended attributes.
    pub(super) xattrs: Vec<(String, Vec<u8>)>,
}

impl FileAttributes {
    /// Applies the metadata to a file. The order matters, because chown clears setuid bits and file
    /// capabilities.
    pub(super) fn apply(&self, file: BorrowedFd<'_>) -> io::Result<()> {
        let (user, group) = self.owner()?;
        fchown(file, user, group)?;
        fchmod(file, Mode::from_raw_mode(self.mode))?;
        for (name, value) in &self.xattrs {
            set_xattr(file, name, value)?;
        }
        Ok(futimens(file, &timestamps(self.modified))?)
    }

    /// Reads the metadata of an open directory.
    pub(super) fn read(dir: &File) -> io::Result<Self> {
        /// The kernel's limit for a list of names, and for a value.
        const XATTR_BYTES_MAX: usize = 64 << 10;
        let mut buffer = vec![0; XATTR_BYTES_MAX];
        // The call fails on a file system without xattrs.
        let length = flistxattr(dir, buffer.as_mut_slice()).unwrap_or(0);
        let names = String::from_utf8_lossy(&buffer[..length]).into_owned();
        let allowed = names.split('\0').filter(|name| is_allowed_xattr(name));
        let xattrs = allowed.filter_map(|name| {
            let length = fgetxattr(dir, name, buffer.as_mut_slice()).ok()?;
            Some((name.to_owned(), buffer[..length].to_vec()))
        });
        let found = dir.metadata()?;
        Ok(Self {
            owner: (found.uid(), found.gid()),
            mode: found.permissions().mode() & 0o7777,
            modified: (found.mtime(), found.mtime_nsec()),
            xattrs: xattrs.collect(),
        })
    }

    fn owner(&self) -> io::Result<(Option<Uid>, Option<Gid>)> {
        let user = file_owner(self.owner.0)?;
        let group = file_owner(self.owner.1)?;
        Ok((Some(Uid::from_raw(user)), Some(Gid::from_raw(group))))
    }
}

/// Sets an extended attribute. As with containerd, it is dropped if the host does not support it.
/// File capabilities must not be dropped silently.
fn set_xattr(file: BorrowedFd<'_>, name: &str, value: &[u8]) -> io::Result<()> {
    match fsetxattr(file, name, value, XattrFlags::empty()) {
        given if name == "security.capability" => Ok(given?),
        Err(Errno::OPNOTSUPP) => Ok(()),
        // A security module of the host controls the attribute.
        Err(Errno::PERM | Errno::ACCESS | Errno::INVAL) if name.starts_with("security.") => Ok(()),
        given => Ok(given?),
    }
}

fn timestamps((tv_sec, tv_nsec): (i64, i64)) -> Timestamps {
    let at = Timespec { tv_sec, tv_nsec };
    Timestamps {
        last_access: at,
        last_modification: at,
    }
}

/// An open layer directory.
#[derive(Debug)]
pub(super) struct LayerDir {
    root: Sandbox,
    /// Parent directories that were created without an archive entry of their own.
    implied: BTreeSet<PathBuf>,
    /// Directory mtimes. They are applied last, because creating a file changes its directory's
    /// mtime.
    times: Vec<(PathBuf, (i64, i64))>,
    /// Default ACLs. They are applied last, because new files would inherit them.
    default_acls: Vec<(PathBuf, Vec<u8>)>,
    /// Modes that would keep an agent without root from filling a directory.
    modes: Vec<(PathBuf, u32)>,
    /// Remaining memory budget for these paths.
    memory_left: usize,
}

impl LayerDir {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            root: Sandbox::open_root(path)?,
            implied: BTreeSet::from([PathBuf::new()]),
            times: Vec::new(),
            default_acls: Vec::new(),
            modes: Vec::new(),
            memory_left: PATH_MEMORY_MAX,
        })
    }

    /// Creates an empty file, replacing any existing entry.
    pub(super) fn create(&mut self, path: &Path) -> io::Result<File> {
        let (dir, name) = self.open_parent(path)?;
        remove_if_exists(&dir, name)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(openat(&dir, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Creates a directory if needed and applies its metadata.
    pub(super) fn create_dir(
        &mut self,
        path: &Path,
        attributes: &FileAttributes,
    ) -> io::Result<()> {
        if !path.as_os_str().is_empty() {
            self.mkdir_replacing(path)?;
        }
        let dir = self.root.open_beneath(path, METADATA_FLAGS)?;
        let mut attributes = attributes.clone();
        for (_, acl) in attributes
            .xattrs
            .extract_if(.., |(name, _)| name == DEFAULT_ACL)
        {
            let left = self
                .memory_left
                .checked_sub(path.as_os_str().len() + PATH_OVERHEAD + acl.len());
            let too_many =
                || io::Error::new(ErrorKind::InvalidData, "it has too many default ACLs");
            self.memory_left = left.ok_or_else(too_many)?;
            self.default_acls.push((path.to_path_buf(), acl));
        }
        attributes.apply(dir.as_fd())?;
        self.implied.remove(path);
        // Skip the directory's mtime if the memory budget is exhausted. Losing it is harmless.
        if self.charge_path(path) {
            self.times.push((path.to_path_buf(), attributes.modified));
        }
        Ok(())
    }

    /// Like [`Self::create_dir`], but the owner has all permissions until [`Self::finish`].
    pub(super) fn create_writable_dir(
        &mut self,
        path: &Path,
        attributes: &FileAttributes,
    ) -> io::Result<()> {
        let mut attributes = attributes.clone();
        if attributes.mode & 0o700 != 0o700 && self.charge_path(path) {
            self.modes.push((path.to_path_buf(), attributes.mode));
            attributes.mode |= 0o700;
        }
        self.create_dir(path, &attributes)
    }

    /// Returns the number of directories that have no archive entry so far.
    pub(super) fn implied_count(&self) -> usize {
        self.implied.len()
    }

    fn mkdir_replacing(&mut self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.open_parent(path)?;
        match mkdirat(&parent, name, DEFAULT_DIR_MODE) {
            Err(Errno::EXIST) => {}
            created => return Ok(created?),
        }
        let found = statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = FileType::from_raw_mode(found.st_mode);
        if kind == FileType::Directory {
            return Ok(());
        }
        remove_if_exists(&parent, name)?;
        mkdirat(&parent, name, DEFAULT_DIR_MODE)?;
        if kind == FileType::CharacterDevice && found.st_rdev == 0 {
            // This directory replaces a whiteout, so it must hide the contents of the same
            // directory in lower layers.
            self.make_opaque(path)?;
        }
        Ok(())
    }

    /// Creates a symlink. Any target is allowed, because writes never follow a symlink out of the
    /// layer.
    pub(super) fn symlink(
        &mut self,
        path: &Path,
        to: &Path,
        attributes: &FileAttributes,
    ) -> io::Result<()> {
        let (dir, name) = self.open_parent(path)?;
        remove_if_exists(&dir, name)?;
        symlinkat(to, &dir, name)?;
        apply_at(&dir, name, attributes)
    }

    /// Creates a hard link to a file in the layer.
    pub(super) fn hard_link(&mut self, path: &Path, to: &Path) -> io::Result<()> {
        if path == to {
            return Ok(());
        }
        let old = to.file_name().ok_or(ErrorKind::IsADirectory)?;
        let from = self
            .root
            .open_beneath(to.parent().unwrap_or(to), DIR_FLAGS)?;
        let (dir, name) = self.open_parent(path)?;
        remove_if_exists(&dir, name)?;
        Ok(linkat(&from, old, &dir, name, AtFlags::empty())?)
    }

    /// Creates a device node or FIFO.
    pub(super) fn create_node(
        &mut self,
        path: &Path,
        kind: FileType,
        (major, minor): (u32, u32),
        attributes: &FileAttributes,
    ) -> io::Result<()> {
        let (dir, name) = self.open_parent(path)?;
        remove_if_exists(&dir, name)?;
        let mode = Mode::from_raw_mode(attributes.mode);
        mknodat(&dir, name, kind, mode, makedev(major, minor))?;
        apply_at(&dir, name, attributes)?;
        // Set the mode again, because chown and the agent's umask may have cleared bits.
        Ok(chmodat(&dir, name, mode, AtFlags::empty())?)
    }

    /// Creates a whiteout, which hides this path in lower layers.
    pub(super) fn whiteout(&mut self, path: &Path) -> io::Result<()> {
        let (dir, name) = self.open_parent(path)?;
        let kind = FileType::CharacterDevice;
        match mknodat(&dir, name, kind, Mode::empty(), makedev(0, 0)) {
            Err(Errno::EXIST) => {}
            created => return Ok(created?),
        }
        // No whiteout is needed: this layer has its own entry at the path, and that entry already
        // hides any file in a lower layer.
        let found = statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
            self.make_opaque(path)?;
        }
        Ok(())
    }

    /// Marks a directory as opaque, which hides its contents in lower layers.
    pub(super) fn make_opaque(&mut self, path: &Path) -> io::Result<()> {
        self.open_or_create_dir(path)?;
        let dir = self.root.open_beneath(path, METADATA_FLAGS)?;
        let flags = XattrFlags::empty();
        Ok(fsetxattr(&dir, opaque_xattr(), b"y", flags)?)
    }

    /// Applies the default ACLs and the directory mtimes. Returns the directories that had no
    /// archive entry.
    pub(super) fn finish(self) -> io::Result<BTreeSet<PathBuf>> {
        for (path, acl) in &self.default_acls {
            if let Some(dir) = open_if_dir(&self.root, path)? {
                set_xattr(dir.as_fd(), DEFAULT_ACL, acl)?;
            }
        }
        for (path, modified) in &self.times {
            if let Some(dir) = open_if_dir(&self.root, path)? {
                futimens(&dir, &timestamps(*modified))?;
            }
        }
        for (path, mode) in self.modes.iter().rev() {
            if let Some(dir) = open_if_dir(&self.root, path)? {
                fchmod(&dir, Mode::from_raw_mode(*mode))?;
            }
        }
        Ok(self.implied)
    }

    /// Returns a file's open parent directory and the file's name. Creates the directory if it is
    /// missing.
    fn open_parent<'a>(&mut self, path: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
        let name = path.file_name().ok_or(ErrorKind::IsADirectory)?;
        Ok((
            self.open_or_create_dir(path.parent().unwrap_or(path))?,
            name,
        ))
    }

    fn open_or_create_dir(&mut self, dir: &Path) -> io::Result<OwnedFd> {
        match self.root.open_beneath(dir, DIR_FLAGS) {
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            found => return found,
        }
        let mut path = PathBuf::new();
        let mut here = self.root.open_beneath(Path::new(""), DIR_FLAGS)?;
        for part in dir {
            path.push(part);
            here = match self.root.open_beneath(&path, DIR_FLAGS) {
                Err(e) if e.kind() == ErrorKind::NotFound => {
                    if !self.charge_path(&path) {
                        let reason =
                            "it has too many parent directories without an entry of their own";
                        return Err(io::Error::new(ErrorKind::InvalidData, reason));
                    }
                    mkdirat(&here, part, DEFAULT_DIR_MODE)?;
                    // Set the mode again, because the agent's umask may have cleared bits.
                    chmodat(&here, part, DEFAULT_DIR_MODE, AtFlags::empty())?;
                    self.implied.insert(path.clone());
                    self.root.open_beneath(&path, DIR_FLAGS)?
                }
                found => found?,
            };
        }
        Ok(here)
    }

    /// Charges a directory path to the memory budget. Returns false if the budget is exhausted.
    fn charge_path(&mut self, path: &Path) -> bool {
        let left = self
            .memory_left
            .checked_sub(path.as_os_str().len() + PATH_OVERHEAD);
        self.memory_left = left.unwrap_or(self.memory_left);
        left.is_some()
    }
}

/// Sets the metadata of each directory that has no archive entry, by copying it from
/// the lower layers. Otherwise a layer that only contains `tmp/file` would change the mode of
/// `/tmp`. `below` lists the lower layers, topmost first.
pub(super) fn inherit_dir_attributes(
    layer: &Path,
    implied: &BTreeSet<PathBuf>,
    below: &[PathBuf],
) -> io::Result<()> {
    let own = Sandbox::open_root(layer)?;
    for path in implied {
        let Some(dir) = open_if_dir(&own, path)? else {
            continue;
        };
        let found = below.iter().find_map(|layer| {
            let layer = Sandbox::open_root(layer).ok()?;
            layer.open_beneath(path, METADATA_FLAGS).ok()
        });
        match found {
            Some(found) => FileAttributes::read(&found.into())?.apply(dir.as_fd())?,
            None => fchmod(&dir, DEFAULT_DIR_MODE)?,
        }
    }
    Ok(())
}

/// Opens a directory of a layer. Returns `None` if a later archive entry has replaced it.
pub(super) fn open_if_dir(root: &Sandbox, path: &Path) -> io::Result<Option<OwnedFd>> {
    match root.open_beneath(path, METADATA_FLAGS) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        opened => opened.map(Some),
    }
}

/// Sets owner and mtime by path, for files that cannot be opened (symlinks, devices).
fn apply_at(dir: &OwnedFd, name: &OsStr, attributes: &FileAttributes) -> io::Result<()> {
    let (user, group) = attributes.owner()?;
    chownat(dir, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
    let times = timestamps(attributes.modified);
    Ok(utimensat(dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Removes whatever exists at `name`, even a directory. If two archive entries have the same path,
/// the later one wins.
fn remove_if_exists(dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => {
            let dir = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
            tree::remove(&dir.join(name))
        }
        Err(e) => Err(e.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_paths_cannot_exhaust_memory() {
        let top = tempfile::tempdir().unwrap();
        let mut root = LayerDir::open(top.path()).unwrap();
        root.memory_left = 2 * (PATH_OVERHEAD + 1);
        root.create(Path::new("a/file")).unwrap();
        root.create(Path::new("a/other")).unwrap();
        let refused = root.create(Path::new("b/c/file")).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::InvalidData);
        assert!(!top.path().join("b/c").exists());
    }
}
