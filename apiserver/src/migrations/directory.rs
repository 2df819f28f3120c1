//! The file that keeps a program away from a server's directory that a later one has used.
//!
//! The store has the cluster's version, but opening a store already writes to it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use stoa_manifests::data_version::DataVersion;

use crate::pki::{self, PkiError};

const FILE: &str = "data-version";

/// Why this program must not use a directory or a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum DataVersionError {
    /// A later release has written it.
    #[error(
        "{path} has data version {found}, and this program supports up to {own}: install the release that \
         wrote it, or restore a snapshot from before that upgrade",
        own = DataVersion::CURRENT
    )]
    Later {
        /// The directory or the snapshot.
        path: PathBuf,
        /// Its version.
        found: DataVersion,
    },
    /// The file has other content.
    #[error(
        "{0} must contain the data version as a number: copy it from another server of this release"
    )]
    Malformed(PathBuf),
    /// The file cannot be read.
    #[error("cannot read {0}")]
    Io(PathBuf, #[source] std::io::Error),
}

/// Refuses data of a later version.
///
/// # Errors
/// `found` is above this program's version.
pub(crate) fn check_version(path: &Path, found: DataVersion) -> Result<(), DataVersionError> {
    if found > DataVersion::CURRENT {
        let path = path.to_owned();
        return Err(DataVersionError::Later { path, found });
    }
    Ok(())
}

/// Returns the version of the last program that has used a server's data directory. Writes nothing.
///
/// # Errors
/// That is a later one, or its file cannot be read.
pub fn check_data_dir(dir: &Path) -> Result<DataVersion, DataVersionError> {
    let path = dir.join(FILE);
    let found = match std::fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().map(DataVersion),
        // The start reports a directory that is missing or no directory, if that matters.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(DataVersion::default());
        }
        Err(source) => return Err(DataVersionError::Io(path, source)),
    };
    let found = found.map_err(|_digits| DataVersionError::Malformed(path))?;
    check_version(dir, found).map(|()| found)
}

/// Records that this program uses the directory.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn mark(dir: &Path) -> Result<(), PkiError> {
    match pki::write_secret(&dir.join(FILE), &format!("{}\n", DataVersion::CURRENT)) {
        // An operator needs the API to free space. The version in the store still protects the data.
        Err(error) if error.is_disk_full() => Ok(()),
        written => written,
    }
}
