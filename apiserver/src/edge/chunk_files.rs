//! A directory of archives, as files `ARCHIVE/CHUNK`. `archive_files.rs` decides which it holds.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::RwLock;
use tokio::task::spawn_blocking;
use uuid::Uuid;

/// 16 GiB. A registry serves more than that better.
pub(crate) const CHUNKS_MAX: u64 = 8_192;

pub(crate) static IMAGES: ArchivePolicy = ArchivePolicy {
    what: "the archives of loaded images",
    free_gib_min: 2,
    chunks_max: Some(CHUNKS_MAX),
    // Agents unpack an archive before it is named.
    grace: Duration::from_secs(900),
};

pub(crate) static UPLOADS: ArchivePolicy = ArchivePolicy {
    what: "the chunks of uploads",
    // More than for images, so that tenants cannot keep an administrator from loading one.
    free_gib_min: 3,
    chunks_max: None,
    // An Upload exists before its chunks. With a grace period, deleting Uploads would evade the quota.
    grace: Duration::ZERO,
};

/// What differs between the directory of images and that of Uploads.
#[derive(Debug)]
pub(crate) struct ArchivePolicy {
    /// For the log.
    pub(super) what: &'static str,
    /// The store shares the disk, and must not run out of space because of chunks.
    free_gib_min: u64,
    /// The most files, unless a quota bounds them.
    chunks_max: Option<u64>,
    /// How long unwanted chunks stay after the last write to their archive.
    grace: Duration,
}

/// The place of a chunk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChunkFile {
    pub(super) archive: Uuid,
    pub(super) name: String,
}

/// The chunks of an image or an Upload.
#[derive(Debug)]
pub(super) struct WantedArchive {
    pub(super) chunks: Vec<ChunkFile>,
    /// The API path of a chunk, up to its name. `None` while a client is still sending them.
    pub(super) source: Option<String>,
}

/// One directory of archives.
#[derive(Debug)]
pub(crate) struct ArchiveFiles {
    pub(super) dir: PathBuf,
    pub(super) policy: &'static ArchivePolicy,
    drafts: AtomicU64,
    /// A removal holds it from its last look at the store until the files are gone. Whoever reports a
    /// chunk as stored shares it, so a chunk that is wanted again is not removed after that report.
    removal: Arc<RwLock<()>>,
}

impl ArchiveFiles {
    pub(crate) fn new(dir: PathBuf, policy: &'static ArchivePolicy) -> Arc<Self> {
        Arc::new(Self {
            dir,
            policy,
            drafts: AtomicU64::new(0),
            removal: Arc::default(),
        })
    }

    pub(crate) fn path(&self, chunk: &ChunkFile) -> PathBuf {
        self.dir.join(chunk.archive.to_string()).join(&chunk.name)
    }

    /// Stores a chunk durably.
    pub(crate) async fn write(self: &Arc<Self>, chunk: &ChunkFile, bytes: Bytes) -> io::Result<()> {
        let guard = Arc::clone(&self.removal).read_owned().await;
        let files = Arc::clone(self);
        let dir = self.dir.join(chunk.archive.to_string());
        let path = self.path(chunk);
        let write = move || {
            let _guard = guard;
            fs::create_dir_all(&dir)?;
            files.check_space()?;
            let number = files.drafts.fetch_add(1, Ordering::Relaxed);
            let draft = dir.join(format!("draft{number}"));
            let mut file = File::create(&draft)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            fs::rename(draft, path)?;
            [&dir, &files.dir]
                .into_iter()
                .try_for_each(|dir| File::open(dir)?.sync_all())
        };
        spawn_blocking(write).await?
    }

    /// Returns the names of those chunks that this server lacks.
    pub(super) async fn lacking(
        self: &Arc<Self>,
        chunks: Vec<ChunkFile>,
    ) -> io::Result<BTreeSet<String>> {
        let _guard = self.removal.read().await;
        let files = Arc::clone(self);
        let find = move || {
            let lacking = chunks.into_iter().filter(|it| !files.path(it).exists());
            lacking.map(|chunk| chunk.name).collect()
        };
        Ok(spawn_blocking(find).await?)
    }

    fn check_space(&self) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let gib = self.policy.free_gib_min;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < gib << 30 {
            let text = format!("less than {gib} GiB of its disk are free");
            return Err(io::Error::other(text));
        }
        let is_reached = |max| self.list().len() as u64 >= max;
        if self.policy.chunks_max.is_some_and(is_reached) {
            return Err(io::Error::other(
                "it has 16 GiB of archives; use `stoa image remove`",
            ));
        }
        Ok(())
    }

    pub(super) fn list(&self) -> BTreeSet<ChunkFile> {
        let mut found = BTreeSet::new();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let Ok(archive) = entry.file_name().to_string_lossy().parse() else {
                continue;
            };
            for file in fs::read_dir(entry.path()).into_iter().flatten().flatten() {
                let name = file.file_name().to_string_lossy().into_owned();
                found.insert(ChunkFile { archive, name });
            }
        }
        found
    }

    /// Removes those of the `present` files that are not wanted, after their grace period. `wanted` is
    /// called again once no write is in progress.
    pub(super) fn sweep(
        &self,
        present: &BTreeSet<ChunkFile>,
        wanted: impl Fn() -> Vec<WantedArchive>,
    ) {
        let is_old = |chunk: &&ChunkFile| {
            let dir = fs::metadata(self.dir.join(chunk.archive.to_string()));
            let changed = dir.and_then(|dir| dir.modified());
            changed.is_ok_and(|at| at.elapsed().unwrap_or_default() >= self.policy.grace)
        };
        let unwanted = || {
            let chunks = wanted().into_iter().flat_map(|archive| archive.chunks);
            let chunks = BTreeSet::from_iter(chunks);
            let others = present.iter().filter(|file| !chunks.contains(file));
            Vec::from_iter(others.filter(is_old))
        };
        if unwanted().is_empty() {
            return;
        }

        let _guard = self.removal.blocking_write();
        for chunk in unwanted() {
            let _retried_later = fs::remove_file(self.path(chunk));
            let _unless_it_has_others = fs::remove_dir(self.dir.join(chunk.archive.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn chunk(name: &str) -> ChunkFile {
        ChunkFile {
            archive: Uuid::from_u128(1),
            name: name.to_owned(),
        }
    }

    /// Returns what is left of the chunks `a`, `b` and `c`. Each look at the store finds more to be wanted.
    fn sweep(policy: &'static ArchivePolicy) -> String {
        let dir = tempfile::tempdir().unwrap();
        let files = ArchiveFiles::new(dir.path().to_owned(), policy);
        let all = ["a", "b", "c"].map(chunk);
        for path in all.iter().map(|chunk| files.path(chunk)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let looks = Cell::new(0);
        files.sweep(&files.list(), || {
            looks.set(looks.get() + 1);
            let chunks = all[..looks.get()].to_vec();
            vec![WantedArchive {
                chunks,
                source: None,
            }]
        });
        files.list().into_iter().map(|chunk| chunk.name).collect()
    }

    #[test]
    fn only_chunks_that_are_still_unwanted_and_past_their_grace_are_removed() {
        assert_eq!(sweep(&IMAGES), "abc");
        assert_eq!(sweep(&UPLOADS), "ab");
    }
}
