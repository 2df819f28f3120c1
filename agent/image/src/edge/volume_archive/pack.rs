//! Writes a directory tree as an archive. Each file is opened relative to its directory and without
//! following links, so a task that changes the tree cannot lead the agent out of it.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr};
use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, fgetxattr, flistxattr, openat, readlinkat};
use rustix::io::Errno;
use stoa_runtime::edge::files::data_extents;
use tar::EntryType;

use super::header::{PaxHeader, padding};
use super::{
    COMMENT, ChecksumStream, FIRST_COMMENT, OmissionSink, SELINUX_LABEL, USER_XATTR, XATTR_PREFIX,
    at, is_volume_xattr,
};
use crate::edge::tar_reader::{BLOCK_BYTES, EXTENTS_MAX};

/// Also more than the kernel's limit for extended attributes.
const BUFFER_BYTES: usize = 128 << 10;

/// The kernel's `PATH_MAX`. A longer path could not be unpacked.
const PATH_BYTES_MAX: usize = 4_095;

/// Memory for the paths of files whose other hard links are still to come, and the overhead of one.
const LINK_MEMORY_MAX: usize = 128 << 20;
const LINK_OVERHEAD: usize = 96;

/// The nested directories of a copy. Each holds a descriptor while the client reads.
pub const COPY_DEPTH_MAX: usize = 64;

/// What an archive is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ArchivePurpose {
    /// An import, which restores holes and hard links.
    Volume,
    /// `stoa cp`, which gets the whole content of each file.
    Copy,
}

/// The agent's own notes about a volume, which hold only on its host.
const AGENT_XATTR_PREFIX: &str = "trusted.stoa.";

struct VolumePacker<'a> {
    purpose: ArchivePurpose,
    out: ChecksumStream<&'a mut dyn Write>,
    omit: OmissionSink<'a>,
    device: u64,
    /// By inode: the first path, and the number of links still to come.
    links: BTreeMap<u64, (PathBuf, u64)>,
    link_memory: usize,
    buffer: Vec<u8>,
}

/// Writes the archive of the directory `top`.
///
/// # Errors
/// A file cannot be read, or `out` fails. The archive then has no end marker.
pub fn pack(top: &File, out: &mut dyn Write, omit: OmissionSink<'_>) -> io::Result<()> {
    let mut packer = VolumePacker::new(ArchivePurpose::Volume, top, out, omit)?;
    packer.write_top(top, FIRST_COMMENT)?;
    packer.write_contents(Dir::read_from(top)?, PathBuf::from("."))?;
    packer.write_top(top, &packer.out.comment())?;
    packer.write_end()
}

/// Writes what `tar cf - -C DIR ./NAME` would, without sockets and devices. `name` is `.` or an
/// entry of `dir`.
///
/// # Errors
/// As for [`pack`], or the tree is deeper than [`COPY_DEPTH_MAX`].
pub fn pack_copy(dir: &File, name: &CStr, out: &mut dyn Write) -> io::Result<()> {
    let mut omit = |_: &Path, _: &str| {};
    let mut packer = VolumePacker::new(ArchivePurpose::Copy, dir, out, &mut omit)?;
    let path = Path::new(".").join(OsStr::from_bytes(name.to_bytes()));
    if let Some(inner) = packer.write_entry(dir.as_fd(), name, &path)? {
        packer.write_contents(inner, path)?;
    }
    packer.write_end()
}

/// Writes the directory `top`, and in it what [`pack_copy`] would for the source, if there is one. There
/// is no end marker. Unless `out` has failed, other entries can follow even after an error.
///
/// # Errors
/// As for [`pack_copy`].
pub fn pack_copy_below(
    top: &str,
    modified_s: u64,
    source: Option<(&File, &CStr)>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_path(format!("{top}/"))?;
    header.set_entry_type(EntryType::Directory);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_mtime(modified_s);
    header.set_cksum();
    out.write_all(header.as_bytes())?;
    let Some((dir, name)) = source else {
        return Ok(());
    };

    let mut omit = |_: &Path, _: &str| {};
    let mut packer = VolumePacker::new(ArchivePurpose::Copy, dir, out, &mut omit)?;
    if name == c"." {
        return packer.write_contents(Dir::read_from(dir)?, PathBuf::from(top));
    }
    let path = Path::new(top).join(OsStr::from_bytes(name.to_bytes()));
    match packer.write_entry(dir.as_fd(), name, &path)? {
        Some(inner) => packer.write_contents(inner, path),
        None => Ok(()),
    }
}

/// Writes what [`pack_copy`] would for `.`, if `dir` were empty.
///
/// # Errors
/// As for [`pack`].
pub fn pack_empty_copy(dir: &File, out: &mut dyn Write) -> io::Result<()> {
    let mut omit = |_: &Path, _: &str| {};
    let mut packer = VolumePacker::new(ArchivePurpose::Copy, dir, out, &mut omit)?;
    packer.write_entry(dir.as_fd(), c".", Path::new("./."))?;
    packer.write_end()
}

impl<'a> VolumePacker<'a> {
    fn new(
        purpose: ArchivePurpose,
        top: &File,
        out: &'a mut dyn Write,
        omit: OmissionSink<'a>,
    ) -> io::Result<Self> {
        Ok(Self {
            purpose,
            out: ChecksumStream::new(out),
            omit,
            device: top.metadata()?.dev(),
            links: BTreeMap::new(),
            link_memory: 0,
            buffer: vec![0; BUFFER_BYTES],
        })
    }

    fn write_contents(&mut self, top: Dir, path: PathBuf) -> io::Result<()> {
        let mut open = vec![(top, path)];
        while let Some((dir, parent)) = open.last_mut() {
            let Some(entry) = dir.read().transpose()? else {
                open.pop();
                continue;
            };
            let name = entry.file_name();
            if name != c"." && name != c".." {
                let path = parent.join(OsStr::from_bytes(name.to_bytes()));
                let written = self.write_entry(dir.fd()?, name, &path);
                let inner = written.map_err(|error| at(&path, &error))?;
                open.extend(inner.map(|dir| (dir, path)));
            }
            if self.purpose == ArchivePurpose::Copy && open.len() > COPY_DEPTH_MAX {
                let text = format!("more than {COPY_DEPTH_MAX} directories are nested");
                return Err(io::Error::other(text));
            }
        }
        Ok(())
    }

    fn write_end(&mut self) -> io::Result<()> {
        self.out.write_all(&[0; 2 * BLOCK_BYTES])?;
        self.out.flush()
    }

    fn write_top(&mut self, top: &File, comment: &str) -> io::Result<()> {
        let mut header = PaxHeader::new(&top.metadata()?);
        header.record(COMMENT, comment);
        self.add_xattrs(&mut header, top, Path::new("."))?;
        self.out
            .write_all(&header.encode(b"./", EntryType::Directory, 0))
    }

    /// Returns the entry if it is a directory.
    fn write_entry(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &CStr,
        path: &Path,
    ) -> io::Result<Option<Dir>> {
        let text = path.as_os_str().as_bytes();
        if text.len() > PATH_BYTES_MAX {
            return Err(Errno::NAMETOOLONG.into());
        }
        // With `O_PATH`, opening a device or a FIFO has no effect.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = match openat(dir, name, flags, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            opened => File::from(opened?),
        };
        let found = handle.metadata()?;
        // A socket has no content, and its program creates it again.
        if found.file_type().is_socket() {
            return Ok(None);
        }
        if let Some(reason) = self.omission(&found) {
            (self.omit)(path, reason);
            return Ok(None);
        }
        let mut header = PaxHeader::new(&found);
        let kind = if let Some(first) = self.earlier_link(&found, path)? {
            header.set_link(first.as_os_str().as_bytes());
            EntryType::Link
        } else if found.is_symlink() {
            header.set_link(readlinkat(&handle, c"", Vec::new())?.as_bytes());
            EntryType::Symlink
        } else if found.file_type().is_fifo() {
            EntryType::Fifo
        } else if found.file_type().is_char_device() {
            EntryType::Char
        } else {
            let file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))?;
            self.add_xattrs(&mut header, &file, path)?;
            if found.is_file() {
                return self
                    .write_file(header, text, &file, found.len())
                    .map(|()| None);
            }
            self.out
                .write_all(&header.encode(&[text, b"/"].concat(), EntryType::Directory, 0))?;
            return Ok(Some(Dir::new(file)?));
        };
        self.out
            .write_all(&header.encode(text, kind, 0))
            .map(|()| None)
    }

    fn omission(&self, found: &Metadata) -> Option<&'static str> {
        let kind = found.file_type();
        // The character device 0:0 is a whiteout of overlayfs, which any user may create. In a
        // sandbox, it stands for a sent file that the run has deleted.
        let keeps_whiteout = found.rdev() == 0 && self.purpose == ArchivePurpose::Volume;
        if kind.is_block_device() || (kind.is_char_device() && !keeps_whiteout) {
            Some("a device node")
        } else {
            (kind.is_dir() && found.dev() != self.device).then_some("another file system")
        }
    }

    /// Returns the path under which the archive already has this file.
    fn earlier_link(&mut self, found: &Metadata, path: &Path) -> io::Result<Option<PathBuf>> {
        if self.purpose == ArchivePurpose::Copy || found.is_dir() || found.nlink() < 2 {
            return Ok(None);
        }
        let cost = |path: &Path| path.as_os_str().len() + LINK_OVERHEAD;
        if let Some((first, left)) = self.links.remove(&found.ino()) {
            match left {
                1 => self.link_memory -= cost(&first),
                _ => _ = self.links.insert(found.ino(), (first.clone(), left - 1)),
            }
            return Ok(Some(first));
        }
        self.link_memory += cost(path);
        if self.link_memory > LINK_MEMORY_MAX {
            return Err(io::Error::other(
                "the volume has too many files with hard links",
            ));
        }
        self.links
            .insert(found.ino(), (path.to_owned(), found.nlink() - 1));
        Ok(None)
    }

    fn add_xattrs(&mut self, header: &mut PaxHeader, file: &File, path: &Path) -> io::Result<()> {
        let names = match flistxattr(file, self.buffer.as_mut_slice()) {
            Err(Errno::OPNOTSUPP) => return Ok(()),
            length => self.buffer[..length?].to_vec(),
        };
        for name in names.split(|byte| *byte == 0) {
            match str::from_utf8(name) {
                Ok("" | SELINUX_LABEL | USER_XATTR) => {}
                Ok(name) if name.starts_with(AGENT_XATTR_PREFIX) => {}
                Ok(name) if is_volume_xattr(name) => {
                    let length = fgetxattr(file, name, self.buffer.as_mut_slice())?;
                    // GNU tar's escapes.
                    let name = name.replace('%', "%25").replace('=', "%3D");
                    header.record(&format!("{XATTR_PREFIX}{name}"), &self.buffer[..length]);
                }
                Ok(_) | Err(_) => {
                    (self.omit)(path, &format!("the attribute {}", name.escape_ascii()))
                }
            }
        }
        Ok(())
    }

    fn write_file(
        &mut self,
        mut header: PaxHeader,
        path: &[u8],
        file: &File,
        size: u64,
    ) -> io::Result<()> {
        let extents = match self.purpose {
            ArchivePurpose::Volume => data_extents(file, size, EXTENTS_MAX - 1)?,
            ArchivePurpose::Copy => std::iter::once(0..size).collect(),
        };
        let stored: u64 = extents.iter().map(|it| it.end - it.start).sum();
        if stored == size {
            self.out
                .write_all(&header.encode(path, EntryType::Regular, size))?;
        } else {
            header.record("GNU.sparse.major", "1");
            header.record("GNU.sparse.minor", "0");
            header.record("GNU.sparse.name", path);
            header.record("GNU.sparse.realsize", size.to_string());
            let map = sparse_map(&extents, size);
            let length = map.len() as u64 + stored;
            self.out.write_all(&header.encode(
                b"./GNUSparseFile.0/entry",
                EntryType::Regular,
                length,
            ))?;
            self.out.write_all(&map)?;
        }
        let mut unreadable = None;
        for mut rest in extents {
            while !rest.is_empty() {
                let wanted = (rest.end - rest.start).min(BUFFER_BYTES as u64) as usize;
                let mut count = 0;
                if unreadable.is_none() {
                    match file.read_at(&mut self.buffer[..wanted], rest.start) {
                        Ok(read) => count = read,
                        Err(error) if self.purpose == ArchivePurpose::Volume => return Err(error),
                        Err(error) => unreadable = Some(error),
                    }
                }
                if count == 0 {
                    // The file is unreadable or a task has truncated it, but the header is already sent.
                    self.buffer.fill(0);
                    count = wanted;
                }
                self.out.write_all(&self.buffer[..count])?;
                rest.start += count as u64;
            }
        }
        self.out.write_all(padding(stored))?;
        unreadable.map_or(Ok(()), Err)
    }
}

/// Encodes a map of GNU tar's sparse format 1.0. An empty last extent gives the file its size.
fn sparse_map(extents: &[Range<u64>], size: u64) -> Vec<u8> {
    let mut text = format!("{}\n", extents.len() + 1);
    for extent in extents.iter().chain([&(size..size)]) {
        text += &format!("{}\n{}\n", extent.start, extent.end - extent.start);
    }
    [text.as_bytes(), padding(text.len() as u64)].concat()
}
