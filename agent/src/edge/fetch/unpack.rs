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
use crate::fetch::format::{ArchiveFormat, StreamCompression};
use crate::fetch::sandbox_path::SandboxPath;

/// The destination and limits of one extraction.
pub(crate) struct Extractor<'a> {
    sandbox: &'a Sandbox,
    dir: &'a SandboxPath,
    budget: &'a DiskBudget,
    stop: &'a CancellationToken,
    /// Directories that their owner cannot write to. Their modes are applied last, once they are
    /// populated.
    deferred_modes: RefCell<Vec<(SandboxPath, u32)>>,
}

/// Write buffer size, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Maximum number of deferred directory modes. Bounds memory; no legitimate archive has this many.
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
            ArchiveFormat::Tar(packing) => tar_reader::unpack(decompressed(packing, file), self)?,
            ArchiveFormat::Zip => zip::unpack(file, self)?,
            ArchiveFormat::Gzip => {
                let name = name.strip_suffix(".gz").unwrap_or(name);
                let place = self.entry_path(Path::new(name))?;
                self.file(
                    &place,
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
        let place = self.dir.join(path);
        place.map_err(|why| FetchError::Unpackable(format!("its file {} {why}", path.display())))
    }

    /// Checks for cancellation and charges one file to the disk budget.
    fn start_entry(&self) -> Result<(), FetchError> {
        if self.stop.is_cancelled() {
            return Err(FetchError::Cancelled);
        }
        self.budget.charge_file()
    }

    fn file(
        &self,
        place: &SandboxPath,
        mode: u32,
        modified: Option<SystemTime>,
        mut from: impl Read,
    ) -> Result<(), FetchError> {
        let made = self.sandbox.create(place, mode);
        let mut file = made.map_err(|error| write_error(place, error))?;
        let mut piece = vec![0; CHUNK_BYTES];
        loop {
            let count = match from.read(&mut piece) {
                Ok(0) => break,
                Ok(count) => count,
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(e) => return Err(corrupt(e)),
            };
            if self.stop.is_cancelled() {
                return Err(FetchError::Cancelled);
            }
            self.budget.charge(count as u64)?;
            let written = file.write_all(&piece[..count]);
            written.map_err(|error| write_error(place, error))?;
        }
        if let Some(modified) = modified {
            // It is harmless if the file system cannot store this mtime.
            let _unknown = file.set_modified(modified);
        }
        Ok(())
    }

    fn create_dir(&self, place: &SandboxPath, mode: u32) -> Result<(), FetchError> {
        let made = self.sandbox.create_dir_all(place);
        made.map_err(|error| write_error(place, error))?;
        if place.is_top() {
            return Ok(());
        }
        let mut closed = self.deferred_modes.borrow_mut();
        if mode & 0o700 == 0o700 {
            let permitted = self.sandbox.chmod_dir(place, mode);
            permitted.map_err(|error| write_error(place, error))?;
        } else if closed.len() < DEFERRED_MODES_MAX {
            closed.push((place.clone(), mode));
        }
        Ok(())
    }

    fn symlink(&self, place: &SandboxPath, to: &Path) -> Result<(), FetchError> {
        let made = self.sandbox.symlink(to, place);
        made.map_err(|error| write_error(place, error))
    }

    fn hard_link(&self, place: &SandboxPath, to: &Path) -> Result<(), FetchError> {
        let made = self.sandbox.hard_link(&self.entry_path(to)?, place);
        made.map_err(|error| write_error(place, error))
    }
}

/// Builds the error for a corrupt archive.
fn corrupt(error: impl Into<Box<dyn Error + Send + Sync>>) -> FetchError {
    let error = error.into();
    FetchError::Unpackable(client::chain(&*error))
}

/// Builds the error for an entry that cannot be created.
fn write_error(place: &SandboxPath, error: io::Error) -> FetchError {
    let path = place.path().display();
    let out = [Errno::XDEV, Errno::LOOP].map(Errno::raw_os_error);
    if error.raw_os_error().is_some_and(|code| out.contains(&code)) {
        let why = format!("its file {path} is behind a symlink that points outside the sandbox");
        return FetchError::Unpackable(why);
    }
    FetchError::disk(format!("write {path}"))(error)
}

#[cfg(test)]
mod tests;
