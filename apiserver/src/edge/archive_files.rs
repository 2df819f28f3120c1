//! This server's copies of loaded images and of Uploads, as files `ARCHIVE/CHUNK`.
//!
//! They are too large for the store, which only lists them. Any server takes any chunk, and each copies
//! the chunks that it lacks from the others. `images.rs` and `uploads.rs` say which are wanted.

pub(crate) mod images;
pub(crate) mod uploads;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::RwLock;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::context::ApiContext;

const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// What differs between the directory of images and that of Uploads.
#[derive(Debug)]
pub(crate) struct ArchivePolicy {
    /// For the log.
    what: &'static str,
    /// The store shares the disk, and must not run out of space because of chunks.
    free_gib_min: u64,
    /// The most files, unless a quota bounds them.
    chunks_max: Option<u64>,
    /// How long unwanted chunks stay after the last write to their archive.
    grace: Duration,
    /// Returns the chunks that this replica knows of.
    wanted: fn(&ApiContext) -> Vec<WantedArchive>,
}

/// The place of a chunk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChunkFile {
    archive: Uuid,
    name: String,
}

/// The chunks of an image or an Upload.
#[derive(Debug)]
struct WantedArchive {
    chunks: Vec<ChunkFile>,
    /// The API path of a chunk, up to its name. `None` while a client is still sending them.
    source: Option<String>,
}

/// One directory of archives.
#[derive(Debug)]
pub(crate) struct ArchiveFiles {
    dir: PathBuf,
    policy: &'static ArchivePolicy,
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
    async fn lacking(self: &Arc<Self>, chunks: Vec<ChunkFile>) -> io::Result<BTreeSet<String>> {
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

    fn list(&self) -> BTreeSet<ChunkFile> {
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
    fn sweep(&self, present: &BTreeSet<ChunkFile>, wanted: impl Fn() -> Vec<WantedArchive>) {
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

/// Returns the chunk at this API path from the first other server that has it.
pub(crate) async fn from_peers(context: &ApiContext, path: &str) -> Option<Bytes> {
    let relay = &context.agents.relay;
    let path = format!("{path}&local=true");
    let peers = relay.peers();
    let mut pending: FuturesUnordered<_> = peers
        .iter()
        .map(|peer| relay.download(peer, &path))
        .collect();
    loop {
        if let Some(chunk) = pending.next().await? {
            return Some(chunk);
        }
    }
}

/// Keeps the files in line with the store until the server stops.
pub(crate) fn spawn_sync(context: &Arc<ApiContext>) {
    for files in [&context.image_files, &context.upload_files] {
        let files = Arc::clone(files);
        let context = Arc::clone(context);
        let shutdown = context.shutdown.clone();
        tokio::spawn(shutdown.run_until_cancelled_owned(async move {
            let mut has_failed = false;
            loop {
                tokio::time::sleep(SYNC_INTERVAL).await;
                let outcome = sync(&context, &files).await;
                if let Err(error) = &outcome
                    && !has_failed
                {
                    tracing::warn!(%error, "cannot copy {}", files.policy.what);
                }
                has_failed = outcome.is_err();
            }
        }));
    }
}

async fn sync(context: &Arc<ApiContext>, files: &Arc<ArchiveFiles>) -> io::Result<()> {
    let is_unused = !files.dir.exists() && (files.policy.wanted)(context).is_empty();
    // A replica that lags would remove chunks that it does not know yet.
    if is_unused || context.store().barrier().await.is_err() {
        return Ok(());
    }
    let survey = {
        let context = Arc::clone(context);
        let files = Arc::clone(files);
        move || {
            let wanted = || (files.policy.wanted)(&context);
            let present = files.list();
            files.sweep(&present, wanted);
            let mut archives = wanted();
            for archive in &mut archives {
                archive.chunks.retain(|chunk| !present.contains(chunk));
            }
            archives
        }
    };

    for WantedArchive { chunks, source } in spawn_blocking(survey).await? {
        let Some(source) = source else { continue };
        // Several archives may share a chunk.
        for chunk in chunks.iter().filter(|chunk| !files.path(chunk).exists()) {
            let path = format!("{source}{}", chunk.name);
            let Some(bytes) = from_peers(context, &path).await else {
                break;
            };
            files.write(chunk, bytes).await?;
        }
    }
    Ok(())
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
        assert_eq!(sweep(&images::POLICY), "abc");
        assert_eq!(sweep(&uploads::POLICY), "ab");
    }
}
