//! The backup key, and the cluster's keys that it encrypts in each snapshot. Rotations of those keys
//! do not change it, so one copy restores every later snapshot.

use std::fmt;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_registry::vault::roots::{RootKeys, with_lines};
use stoa_registry::vault::seal::{DataKey, SECRET_BYTES};

use super::SnapshotError;
use crate::pki::{self, ClusterCa, ROOT_KEYS_FILE, ROTATION_FILE};

const ASSOCIATED_DATA: &[u8] = b"keys in a snapshot";

/// Where a server keeps its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyDirs {
    own: PathBuf,
    /// The directory of the CA.
    pub shared: PathBuf,
}

impl KeyDirs {
    /// Takes the server's `--data-dir` and `--pki-dir`.
    #[must_use]
    pub fn new(data_dir: &Path, pki_dir: Option<&Path>) -> Self {
        let own = data_dir.join("pki");
        Self {
            shared: pki_dir.unwrap_or(&own).to_owned(),
            own,
        }
    }

    pub(crate) fn backup_key(&self) -> PathBuf {
        self.shared.join("backup.key")
    }
}

/// A key whose file has one line: the generation, and the secret in base64.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct BackupKey {
    /// An operator replaces the key by one of a higher generation.
    pub(crate) generation: u64,
    pub(crate) secret: [u8; SECRET_BYTES],
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupKey({})", self.generation)
    }
}

impl BackupKey {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (generation, secret) = text.trim().split_once(' ')?;
        Some(Self {
            generation: generation.parse().ok()?,
            secret: STANDARD.decode(secret).ok()?.try_into().ok()?,
        })
    }

    pub(crate) fn text(&self) -> String {
        format!("{} {}\n", self.generation, STANDARD.encode(self.secret))
    }

    pub(crate) fn read(path: &Path) -> Result<Self, SnapshotError> {
        let bytes = std::fs::read(path).map_err(SnapshotError::io(path))?;
        Self::parse(&stoa_manifests::text::decode_credentials(&bytes))
            .ok_or_else(|| SnapshotError::NotAKey(path.to_owned()))
    }

    /// Writes the server's key file. Other content is kept beside it, as older snapshots need it.
    pub(crate) fn save(&self, dirs: &KeyDirs) -> Result<(), SnapshotError> {
        let path = dirs.backup_key();
        match pki::read(&path)? {
            Some(text) if Self::parse(&text).as_ref() == Some(self) => return Ok(()),
            Some(text) => {
                let mut names = (1..u32::MAX).map(|n| path.with_extension(format!("key.old-{n}")));
                let kept = names.find(|name| !name.exists()).unwrap_or_default();
                pki::write_secret(&kept, &text)?;
                tracing::warn!(file = %path.display(), "the cluster has another backup key: copy this file again");
            }
            None => {}
        }
        Ok(pki::write_secret(&path, &self.text())?)
    }

    pub(crate) fn seal(&self, keys: &ClusterKeys) -> Bytes {
        let plain = serde_json::json!(keys).to_string();
        DataKey::new(0, &self.secret).seal(ASSOCIATED_DATA, plain.as_bytes())
    }

    pub(super) fn open(&self, attachment: Option<&[u8]>) -> Result<ClusterKeys, SnapshotError> {
        let sealed = attachment.ok_or(SnapshotError::NoKeys)?;
        let plain = DataKey::new(0, &self.secret).open(ASSOCIATED_DATA, sealed);
        let keys = plain.and_then(|plain| codec::from_slice(&plain).ok());
        keys.ok_or(SnapshotError::WrongKey)
    }
}

/// The files that a server needs beside its store.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterKeys {
    ca_certificate: String,
    ca_key: String,
    root_keys: String,
    /// The CA rotation in progress.
    rotation: Option<String>,
}

impl ClusterKeys {
    pub(crate) fn new(ca: &ClusterCa, roots: &str, dirs: &KeyDirs) -> Result<Self, SnapshotError> {
        Ok(Self {
            ca_certificate: ca.certificate_pem().to_owned(),
            ca_key: ca.key_pem().to_owned(),
            root_keys: roots.to_owned(),
            rotation: pki::read(&dirs.own.join(ROTATION_FILE))?,
        })
    }

    /// Reads the keys of a server that is not running.
    pub(super) fn read(dirs: &KeyDirs) -> Result<Self, SnapshotError> {
        let ca = ClusterCa::load(&dirs.shared)?;
        let ca = ca.ok_or_else(|| SnapshotError::NoCa(dirs.shared.clone()))?;
        let roots = pki::read(&dirs.shared.join(ROOT_KEYS_FILE))?;
        Self::new(&ca, &roots.unwrap_or_default(), dirs)
    }

    fn ca(&self) -> Result<ClusterCa, SnapshotError> {
        Ok(ClusterCa::from_pem(&self.ca_certificate, &self.ca_key)?)
    }

    pub(super) fn roots(&self) -> Result<RootKeys, SnapshotError> {
        RootKeys::new(Some(&self.root_keys), &self.ca()?.key_der()?).map_err(SnapshotError::RootKey)
    }

    /// Writes the files that are missing. It never replaces a key.
    pub(super) fn install(&self, dirs: &KeyDirs) -> Result<(), SnapshotError> {
        let ca = self.ca()?;
        match ClusterCa::load(&dirs.shared)? {
            Some(present) if present.hash() == ca.hash() => {}
            Some(_) => return Err(SnapshotError::OtherCa(dirs.shared.clone())),
            None => ca.save(&dirs.shared)?,
        }
        let path = dirs.shared.join(ROOT_KEYS_FILE);
        let present = pki::read(&path)?.unwrap_or_default();
        pki::write_secret(&path, &with_lines(&present, &self.root_keys))?;
        let path = dirs.own.join(ROTATION_FILE);
        if let Some(rotation) = &self.rotation
            && !path.exists()
        {
            pki::write_secret(&path, rotation)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_key_that_an_editor_has_saved() {
        let key = BackupKey {
            generation: 1,
            secret: [7; SECRET_BYTES],
        };
        let text = format!("\u{feff}{}", key.text().replace('\n', "\r\n"));
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [text.into_bytes(), utf16] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(BackupKey::read(file.path()).unwrap(), key);
        }
    }
}
