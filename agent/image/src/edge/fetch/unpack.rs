//! Extracts a tar, zip or gzip archive into a sandbox. Preserves modes, mtimes and links. Never
//! creates device nodes or writes outside the sandbox.

mod tar_reader;
mod zip;

use std::cell::RefCell;
use std::error::Error;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::path::Path;
use std::time::SystemTime;

use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use super::decompress::decompressed;
use super::disk_budget::DiskBudget;
use super::sandbox::Sandbox;
use crate::fetch::error::FetchError;
use crate::fetch::format::ArchiveFormat;
use crate::fetch::sandbox_path::SandboxPath;
use crate::magic::StreamCompression;

/// The destination and limits of one extraction.
pub(crate) struct Extractor<'a> {
    sandbox: &'a Sandbox,
    dir: &'a SandboxPath,
    budget: &'a DiskBudget,
    stop: &'a CancellationToken,
    /// Directory modes that would prevent the owner from writing. They are applied last, after the
    /// directories are populated.
    deferred_modes: RefCell<Vec<(SandboxPath, u32)>>,
}

/// Write buffer size, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Maximum number of directory modes that are deferred until the end of an extraction. The limit
/// bounds memory use; no legitimate archive reaches it.
const DEFERRED_MODES_MAX: usize = 100_000;

impl<'a> Extractor<'a> {
    pub(crate) const fn new(
        sandbox: &'a Sandbox,
        dir: &'a SandboxPath,
        budget: &'a DiskBudget,
        stop: &'a CancellationToken,
    ) -> Self {
        Self {
            sandbox,
            dir,
            budget,
            stop,
            deferred_modes: RefCell::new(Vec::new()),
        }
    }

    /// Extracts the archive called `name`.
    ///
    /// # Errors
    /// The archive is invalid or cannot be written. Files extracted so far are left in place.
    pub(crate) fn unpack(
        &self,
        format: ArchiveFormat,
        mut file: &File,
        name: &str,
    ) -> Result<(), FetchError> {
        file.rewind().map_err(FetchError::disk("read it"))?;
        match format {
            ArchiveFormat::Tar(compression) => {
                tar_reader::unpack(decompressed(compression, file), self)?
            }
            ArchiveFormat::Zip => zip::unpack(file, self)?,
            ArchiveFormat::Gzip => {
                let name = name.strip_suffix(".gz").unwrap_or(name);
                let dest = self.entry_path(Path::new(name))?;
                self.write_file(
                    &dest,
                    0o644,
                    None,
                    decompressed(StreamCompression::Gzip, file),
                )?;
            }
        }
        for (dir, mode) in self.deferred_modes.take().into_iter().rev() {
            let closed = self.sandbox.chmod_dir(&dir, mode);
            closed.map_err(|error| write_error(&dir, error))?;
        }
        Ok(())
    }

    /// Returns the sandbox path for an archive entry.
    fn entry_path(&self, path: &Path) -> Result<SandboxPath, FetchError> {
        let dest = self.dir.join(path);
        dest.map_err(|reason| {
            FetchError::UnpackFailed(format!("its file {} {reason}", path.display()))
        })
    }

    /// Checks for cancellation and charges one file to the disk budget.
    fn start_entry(&self) -> Result<(), FetchError> {
        if self.stop.is_cancelled() {
            return Err(FetchError::Cancelled);
        }
        self.budget.charge_file()
    }

    fn write_file(
        &self,
        dest: &SandboxPath,
        mode: u32,
        modified: Option<SystemTime>,
        mut from: impl Read,
    ) -> Result<(), FetchError> {
        let created = self.sandbox.create(dest, mode);
        let mut file = created.map_err(|error| write_error(dest, error))?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = match from.read(&mut chunk) {
                Ok(0) => break,
                Ok(count) => count,
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(e) => return Err(corrupt(e)),
            };
            if self.stop.is_cancelled() {
                return Err(FetchError::Cancelled);
            }
            self.budget.charge(count as u64)?;
            let written = file.write_all(&chunk[..count]);
            written.map_err(|error| write_error(dest, error))?;
        }
        if let Some(modified) = modified {
            // Ignore errors: it is harmless if the file system cannot store this mtime.
            let _unknown = file.set_modified(modified);
        }
        Ok(())
    }

    fn create_dir(&self, dest: &SandboxPath, mode: u32) -> Result<(), FetchError> {
        let created = self.sandbox.create_dir_all(dest);
        created.map_err(|error| write_error(dest, error))?;
        if dest.is_root() {
            return Ok(());
        }
        let mut deferred = self.deferred_modes.borrow_mut();
        if mode & 0o700 == 0o700 {
            let permitted = self.sandbox.chmod_dir(dest, mode);
            permitted.map_err(|error| write_error(dest, error))?;
        } else if deferred.len() < DEFERRED_MODES_MAX {
            deferred.push((dest.clone(), mode));
        }
        Ok(())
    }

    fn symlink(&self, dest: &SandboxPath, to: &Path) -> Result<(), FetchError> {
        let created = self.sandbox.symlink(to, dest);
        created.map_err(|error| write_error(dest, error))
    }

    fn hard_link(&self, dest: &SandboxPath, to: &Path) -> Result<(), FetchError> {
        let created = self.sandbox.hard_link(&self.entry_path(to)?, dest);
        created.map_err(|error| write_error(dest, error))
    }
}

/// Builds the error for a corrupt archive.
fn corrupt(error: impl Into<Box<dyn Error + Send + Sync>>) -> FetchError {
    let error = error.into();
    FetchError::UnpackFailed(stoa_client::error_chain(&*error))
}

/// Builds the error for an entry that cannot be created.
fn write_error(dest: &SandboxPath, error: io::Error) -> FetchError {
    let path = dest.path().display();
    let out = [Errno::XDEV, Errno::LOOP].map(Errno::raw_os_error);
    if error.raw_os_error().is_some_and(|code| out.contains(&code)) {
        let reason = format!("its file {path} is behind a symlink that points outside the sandbox");
        return FetchError::UnpackFailed(reason);
    }
    FetchError::disk(format!("write {path}"))(error)
}

#[cfg(test)]
mod tests;
