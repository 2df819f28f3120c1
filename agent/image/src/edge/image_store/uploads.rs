//! The store's copies of Uploads. Runs refer to them as to images, and the same rules collect them.
//!
//! Nothing is synced. An id depends on the host's boot, so no copy is used after a power cut.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use stoa_runtime::RunId;

use super::{ImageStore, StagingPath};
use crate::digest::Digest;
use crate::image_store::{ImageGcPressure, ImageUsage, removable};

impl ImageStore {
    /// Marks an Upload as used by the run, and returns the directory of its copies.
    pub(in crate::edge) fn reserve_upload(&self, id: &Digest, run: &RunId) -> io::Result<PathBuf> {
        let dir = self.upload_dir(id.hex());
        let _guard = self.lock_refs();
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        self.mark_used(id, run)?;
        Ok(dir)
    }

    pub(super) fn upload_dir(&self, id: &str) -> PathBuf {
        self.dir.join("uploads").join(id)
    }

    /// Moves the Uploads that may be removed to staging paths. The caller holds `refs_lock`.
    pub(super) fn detach_unused_uploads(
        &self,
        used: &BTreeSet<Digest>,
        pressure: ImageGcPressure,
        now_ms: u64,
    ) -> io::Result<Vec<StagingPath>> {
        let mut uploads = Vec::new();
        for name in self.list_dir("uploads")? {
            let used_ms = self.last_used_ms(&name);
            uploads.extend(Digest::from_hex(&name).map(|id| ImageUsage { id, used_ms }));
        }
        let mut detached = Vec::new();
        for id in removable(&uploads, used, pressure, now_ms) {
            let staging = self.staging_path();
            fs::rename(self.upload_dir(id.hex()), staging.path())?;
            detached.push(staging);
        }
        Ok(detached)
    }
}
