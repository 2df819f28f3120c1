//! The manifest of a checkpoint generation: its valid files, in order.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::edge::files;
use crate::edge::state::GenerationError;
use crate::image::Header;

pub(super) const FILE: &str = "manifest";

/// Every start reads each delta, and each holds the requests again, so their number is bounded.
const DELTAS_MAX: usize = 64;

/// The files of a generation.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct GenerationManifest {
    /// A base and the deltas on top of it, oldest first.
    pub(super) list: Vec<ManifestFile>,
    /// The header of the image that they make together.
    pub(super) header: Header,
}

/// One file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ManifestFile {
    pub(super) kind: ManifestFileKind,
    pub(super) number: u64,
    pub(super) bytes: u64,
    /// The digest of the image as of this file.
    pub(super) digest: u128,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ManifestFileKind {
    Base,
    Delta,
}

impl ManifestFile {
    pub(super) fn name(&self) -> String {
        match self.kind {
            ManifestFileKind::Base => format!("base.{}", self.number),
            ManifestFileKind::Delta => format!("delta.{}", self.number),
        }
    }
}

impl GenerationManifest {
    /// Adds a file on top of the others, or a base that replaces them.
    pub(super) fn new(under: Option<&Self>, added: ManifestFile, header: Header) -> Self {
        let mut list = under.map_or(Vec::new(), |held| held.list.clone());
        list.push(added);
        Self { list, header }
    }

    /// None when no write was ever finished in this directory.
    pub(super) fn read(dir: &Path, cluster_id: u128) -> Result<Option<Self>, GenerationError> {
        let bytes = match fs::read(dir.join(FILE)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(GenerationError(format!(
                    "its manifest cannot be read: {error}"
                )));
            }
        };
        let manifest =
            decode(&bytes).ok_or_else(|| GenerationError("its manifest is corrupt".into()))?;
        manifest.check(dir, cluster_id)?;
        Ok(Some(manifest))
    }

    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let body = postcard::to_vec(self).map_err(io::Error::other)?;
        let sum = crc32fast::hash(&body).to_le_bytes();
        files::replace(&dir.join(FILE), &[&sum, &body[..]].concat())
    }

    pub(super) fn files(&self) -> impl Iterator<Item = String> {
        self.list.iter().map(ManifestFile::name)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.list.iter().map(|file| file.bytes).sum()
    }

    pub(super) fn last_number(&self) -> u64 {
        self.list.last().map_or(0, |file| file.number)
    }

    /// Returns false when the deltas are so large that a new base is due. With a limit of half the
    /// base, each changed byte is written about three times, and a start reads at most 1.5 times
    /// the state.
    pub(super) fn accepts_deltas(&self) -> bool {
        let (deltas, bases): (Vec<_>, Vec<_>) = self
            .list
            .iter()
            .partition(|file| file.kind == ManifestFileKind::Delta);
        let bytes = |files: &[&ManifestFile]| files.iter().map(|file| file.bytes).sum::<u64>();
        deltas.len() < DELTAS_MAX && bytes(&deltas) <= bytes(&bases) / 2
    }

    fn check(&self, dir: &Path, cluster_id: u128) -> Result<(), GenerationError> {
        if self.header.cluster_id != cluster_id {
            return Err(GenerationError(format!(
                "it belongs to cluster {:032x}",
                self.header.cluster_id
            )));
        }
        for file in &self.list {
            let found = fs::metadata(dir.join(file.name())).map(|found| found.len());
            if !found.as_ref().is_ok_and(|bytes| *bytes == file.bytes) {
                return Err(GenerationError(format!(
                    "{} should have {} bytes: {found:?}",
                    file.name(),
                    file.bytes
                )));
            }
        }
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> Option<GenerationManifest> {
    let (sum, body) = bytes.split_first_chunk()?;
    if u32::from_le_bytes(*sum) != crc32fast::hash(body) {
        return None;
    }
    postcard::from_bytes(body).ok()
}
