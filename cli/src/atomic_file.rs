//! Writes a private file that gets its name only when it is complete and synced.

use std::io;
use std::path::{Path, PathBuf};

use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt;

use crate::exit::{CliError, CliResult};

/// The extension of a file that is being written, or whose writer was killed.
pub(crate) const PART_EXTENSION: &str = "part";

/// Dropping it without [`Self::commit`] removes what was written.
pub(crate) struct AtomicFile {
    pub(crate) file: File,
    /// Its name until the commit.
    pub(crate) part: PathBuf,
    path: PathBuf,
}

impl AtomicFile {
    pub(crate) async fn create(path: &Path) -> CliResult<Self> {
        let part = path.with_added_extension(format!("{}.{PART_EXTENSION}", std::process::id()));
        // In a container, a writer that was killed may have had the same process id.
        let _absent = fs::remove_file(&part).await;
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&part)
            .await;
        Ok(Self {
            file: file.map_err(unwritable(path))?,
            part,
            path: path.to_owned(),
        })
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> CliResult {
        self.file
            .write_all(bytes)
            .await
            .map_err(unwritable(&self.path))?;
        self.file.flush().await.map_err(unwritable(&self.path))
    }

    pub(crate) async fn commit(mut self) -> CliResult {
        let committed = async {
            // Only a flush reports the error of the last write.
            self.file.flush().await?;
            self.file.sync_all().await?;
            fs::rename(&self.part, &self.path).await?;
            File::open(self.path.with_file_name("."))
                .await?
                .sync_all()
                .await
        };
        committed.await.map_err(unwritable(&self.path))
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        let _renamed = std::fs::remove_file(&self.part);
    }
}

pub(crate) fn unwritable(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::new(format!("cannot write {}", path.display())).with_cause(error)
}
