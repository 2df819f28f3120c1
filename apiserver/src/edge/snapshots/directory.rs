//! The directory of scheduled snapshots. Its I/O runs on a thread of low priority.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use stoa_store::backup::Backup;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::NICENESS;
use crate::ambient;
use crate::backup::SnapshotError;
use crate::backup::retention::{self, SnapshotFile};
use crate::edge::process_stats::disk_space;
use crate::edge::snapshot_status::SnapshotSchedule;

/// The log's fdatasync may have to wait for one of the snapshot's, so each of those is small.
const UNSYNCED_BYTES: usize = 128 << 10;

/// Sleep after each step, as a multiple of its duration. This leaves the log nine tenths of the
/// disk's time.
const SLEEP_FACTOR: u32 = 9;

/// Keeps a slow disk at several gigabytes an hour.
const SLEEP_MAX: Duration = Duration::from_millis(30);

/// One server's view of the directory, which servers may share.
#[derive(Clone, Debug)]
pub(super) struct SnapshotDir {
    pub(super) schedule: SnapshotSchedule,
    pub(super) server: String,
    pub(super) cluster: u32,
}

impl SnapshotDir {
    pub(super) fn path(&self, file: &SnapshotFile) -> PathBuf {
        self.schedule.dir.join(file.name(&self.server))
    }

    /// Runs `work` on a thread of its own, so a hanging file system does not delay a shutdown either.
    /// The token is cancelled when the future is dropped.
    pub(super) async fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self, &CancellationToken) -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, SnapshotError> {
        let (sender, result) = tokio::sync::oneshot::channel();
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let dir = self.clone();
        let spawned = thread::Builder::new()
            .name("snapshot".into())
            .spawn(move || {
                // On Linux, this affects only the calling thread.
                rustix::process::setpriority_process(None, NICENESS).ok();
                sender.send(work(&dir, &cancel)).ok();
            });
        let failed = SnapshotError::io(&self.schedule.dir);
        spawned.map_err(&failed)?;
        result.await.map_err(io::Error::other).map_err(failed)?
    }

    /// Returns this cluster's newest snapshot, and the newest that was copied.
    pub(super) fn newest(
        &self,
    ) -> Result<(Option<SnapshotFile>, Option<SnapshotFile>), SnapshotError> {
        // A file from a time when the clock was ahead must not postpone the schedule.
        let counts =
            |file: &SnapshotFile| file.cluster == self.cluster && file.taken <= ambient::now();
        let copied = fs::read_to_string(self.hidden("copied")).unwrap_or_default();
        let copied = SnapshotFile::parse(&copied, &self.server, 0).filter(counts);
        Ok((self.list()?.into_iter().rfind(counts), copied))
    }

    /// Needs no sync: without the record, the snapshot is copied again.
    pub(super) fn record_copy(&self, file: &SnapshotFile) -> Result<(), SnapshotError> {
        let path = self.hidden("copied");
        fs::write(&path, file.name(&self.server)).map_err(SnapshotError::io(&path))
    }

    /// Writes and verifies a snapshot, and deletes the older ones that exceed a limit.
    pub(super) fn save(
        &self,
        backup: Backup,
        attachment: Bytes,
        (taken, is_clock_trusted): (Timestamp, bool),
        cancel: &CancellationToken,
    ) -> Result<SnapshotFile, SnapshotError> {
        let dir = &self.schedule.dir;
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir);
        created.map_err(SnapshotError::io(dir))?;
        let part = self.hidden("part");
        // A crash may have left it.
        fs::remove_file(&part).ok();
        // While the clock is behind, all good snapshots seem to be from the future.
        let present = if is_clock_trusted {
            taken
        } else {
            Timestamp::MAX
        };
        self.free_space(backup.estimated_bytes() + attachment.len() as u64, present)?;
        let written = write(&part, backup, attachment, cancel).map_err(SnapshotError::io(&part));
        let verified = written.and_then(|()| verify(&part));
        let bytes = verified.inspect_err(|_| drop(fs::remove_file(&part)))?;
        let file = SnapshotFile {
            taken,
            cluster: self.cluster,
            bytes,
        };
        let path = self.path(&file);
        let renamed = fs::rename(&part, &path).and_then(|()| File::open(dir)?.sync_all());
        renamed.map_err(SnapshotError::io(&path))?;
        let mut earlier = retention::oldest_first(self.list()?, present);
        earlier.retain(|other| self.path(other) != path);
        self.delete(&retention::beyond_count(
            &earlier,
            self.cluster,
            self.schedule.retain,
        ))?;
        Ok(file)
    }

    fn free_space(&self, bytes: u64, present: Timestamp) -> Result<(), SnapshotError> {
        // Some FUSE file systems report no size.
        let disk = disk_space(&self.schedule.dir).filter(|disk| disk.bytes > 0);
        let space = disk.map_or((u64::MAX, 0), |disk| {
            (disk.free_bytes, retention::reserve_bytes(bytes, disk.bytes))
        });
        self.delete(&retention::to_free_space(
            &retention::oldest_first(self.list()?, present),
            bytes,
            self.schedule.bytes_max,
            space,
        )?)
    }

    fn delete(&self, files: &[SnapshotFile]) -> Result<(), SnapshotError> {
        for path in files.iter().map(|file| self.path(file)) {
            fs::remove_file(&path).map_err(SnapshotError::io(&path))?;
        }
        Ok(())
    }

    fn list(&self) -> Result<Vec<SnapshotFile>, SnapshotError> {
        let dir = &self.schedule.dir;
        let parse = |entry: fs::DirEntry| {
            SnapshotFile::parse(
                entry.file_name().to_str()?,
                &self.server,
                entry.metadata().ok()?.len(),
            )
        };
        let entries = fs::read_dir(dir).map_err(SnapshotError::io(dir))?;
        let mut files: Vec<_> = entries.flatten().filter_map(parse).collect();
        files.sort();
        Ok(files)
    }

    fn hidden(&self, extension: &str) -> PathBuf {
        self.schedule
            .dir
            .join(format!(".{}.{extension}", self.server))
    }
}

fn write(
    path: &Path,
    backup: Backup,
    attachment: Bytes,
    cancel: &CancellationToken,
) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let mut step = Instant::now();
    for chunk in backup.into_chunks(Some(attachment)) {
        for piece in chunk?.chunks(UNSYNCED_BYTES) {
            if cancel.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            file.write_all(piece)?;
            file.sync_data()?;
            throttle(&mut step);
        }
    }
    // The verification must read the disk, not the page cache.
    #[cfg(target_os = "linux")]
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).ok();
    Ok(())
}

/// Returns the file's length.
fn verify(path: &Path) -> Result<u64, SnapshotError> {
    let mut step = Instant::now();
    let (summary, _) = stoa_store::backup::scan(path, |_| throttle(&mut step))?;
    Ok(summary.bytes)
}

fn throttle(step_began: &mut Instant) {
    thread::sleep((step_began.elapsed() * SLEEP_FACTOR).min(SLEEP_MAX));
    *step_began = Instant::now();
}
