//! Stores the CA and certificates in files. Only their owner can read the keys.

use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use jiff::Timestamp;

use super::{CertAndKey, ClusterCa, PkiError};

/// The start of 2026. An earlier time means that the clock is not set: a host without an RTC
/// battery boots in about 1970.
const CLOCK_MIN_S: u64 = 1_767_225_600;

impl ClusterCa {
    /// Loads the CA from `dir` (`ca.crt`, `ca.key`). Returns `None` if neither file exists.
    ///
    /// # Errors
    /// A file cannot be read, or only one of the two exists.
    pub fn load(dir: &Path) -> Result<Option<Self>, PkiError> {
        match (read(&dir.join("ca.crt"))?, read(&dir.join("ca.key"))?) {
            (Some(certificate), Some(key)) => Self::from_pem(&certificate, &key).map(Some),
            (None, None) => Ok(None),
            (Some(_), None) | (None, Some(_)) => Err(PkiError::IncompleteCa(dir.to_path_buf())),
        }
    }

    /// Loads the CA from `dir`, or creates it if there is none.
    ///
    /// # Errors
    /// A file cannot be read or written, or there is no CA and the clock is not set.
    pub fn load_or_create(dir: &Path, now_s: u64) -> Result<Self, PkiError> {
        if let Some(found) = Self::load(dir)? {
            return Ok(found);
        }
        if now_s < CLOCK_MIN_S {
            let now = i64::try_from(now_s).map(Timestamp::from_second);
            return Err(PkiError::Clock(
                now.ok().and_then(Result::ok).unwrap_or_default(),
            ));
        }
        let made = Self::create(now_s)?;
        made.save(dir)?;
        Ok(made)
    }

    /// Writes `ca.crt` and `ca.key` to `dir`.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn save(&self, dir: &Path) -> Result<(), PkiError> {
        write_secret(&dir.join("ca.key"), self.key_pem())?;
        write_secret(&dir.join("ca.crt"), self.certificate_pem())
    }
}

impl CertAndKey {
    /// Writes `<name>.crt` and `<name>.key` to `dir`.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn save(&self, dir: &Path, name: &str) -> Result<(), PkiError> {
        write_secret(&dir.join(format!("{name}.key")), &self.key)?;
        write_secret(&dir.join(format!("{name}.crt")), &self.certificate)
    }
}

/// Replaces a file atomically. Its mode is 0600, and a missing directory is created with mode 0700.
///
/// # Errors
/// The directory or file cannot be written.
pub(crate) fn write_secret(path: &Path, text: &str) -> Result<(), PkiError> {
    if let Some(parent) = path.parent() {
        let made = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(parent);
        made.map_err(|source| PkiError::Io {
            path: parent.to_path_buf(),
            source,
        })?;
    }
    let fresh = path.with_extension(format!("new-{}", std::process::id()));
    let written = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&fresh)
        .and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.sync_all()
        })
        .and_then(|()| fs::rename(&fresh, path));
    written.map_err(|source| PkiError::Io {
        path: path.to_path_buf(),
        source,
    })
}

/// The text of a file; none if there is no such file.
pub(super) fn read(path: &Path) -> Result<Option<String>, PkiError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(source) => Err(PkiError::Io {
            path: path.to_path_buf(),
            source,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_ca_is_made_before_the_clock_is_set() {
        let dir = tempfile::tempdir().unwrap();
        let refused = ClusterCa::load_or_create(dir.path(), 77).unwrap_err();
        assert!(
            refused
                .to_string()
                .contains("clock says 1970-01-01T00:01:17Z"),
            "{refused}"
        );
        let made = ClusterCa::load_or_create(dir.path(), CLOCK_MIN_S).unwrap();
        let found = ClusterCa::load_or_create(dir.path(), 77).unwrap();
        assert_eq!(found.certificate_pem(), made.certificate_pem());
    }
}
