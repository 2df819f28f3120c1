//! The files of a volume as a tar archive in the PAX format. Neither is trusted.
//!
//! The top directory is the first and the last entry. The first has a comment that announces a
//! checksum, and the last has the SHA-256 of all bytes before it. Other programs ignore both.

mod header;
mod pack;
mod unpack;

use std::io::{self, Read, Write};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

pub use self::pack::{COPY_DEPTH_MAX, pack, pack_copy, pack_copy_below, pack_empty_copy};
pub use self::unpack::{VolumeUnpackRules, unpack};
use crate::layer_entry::DEFAULT_ACL;

const COMMENT: &str = "comment";
const FIRST_COMMENT: &str = "stoa volume";
const CHECKSUM_PREFIX: &str = "stoa sha256 ";
const XATTR_PREFIX: &str = "SCHILY.xattr.";
const CAPABILITY: &str = "security.capability";

/// Each host labels its files itself.
const SELINUX_LABEL: &str = "security.selinux";

/// The attribute of a volume's directory in which an agent notes the uid of its namespace's user. It
/// holds only on that host, so archives leave it out. Tasks cannot set it.
pub const USER_XATTR: &str = "trusted.stoa.user";

/// Receives a file's path, and what was left out of it.
pub type OmissionSink<'a> = &'a mut dyn FnMut(&Path, &str);

/// Whether an unprivileged container can set this extended attribute. The others are the host's.
fn is_volume_xattr(name: &str) -> bool {
    name.starts_with("user.")
        || matches!(name, "system.posix_acl_access" | DEFAULT_ACL | CAPABILITY)
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{path:?}: {error}"))
}

/// Hashes the bytes that pass through it.
struct ChecksumStream<T> {
    inner: T,
    hash: Context,
}

impl<T> ChecksumStream<T> {
    fn new(inner: T) -> Self {
        let hash = Context::new(&SHA256);
        Self { inner, hash }
    }

    /// Returns the comment of a last entry that would start here.
    fn comment(&self) -> String {
        CHECKSUM_PREFIX.to_owned() + &STANDARD.encode(self.hash.clone().finish())
    }
}

impl<T: Read> Read for ChecksumStream<T> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(to)?;
        self.hash.update(&to[..count]);
        Ok(count)
    }
}

impl<T: Write> Write for ChecksumStream<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.hash.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests;
