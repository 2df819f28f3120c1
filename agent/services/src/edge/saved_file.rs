//! A copy on disk of what the servers have sent, from which a restarted agent serves without them.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use stoa_log_throttle::LogThrottle;
use stoa_manifests::codec;
use stoa_runtime::edge::files::write_atomic;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::ambient::now;
use super::handle::ServicesHandle;

/// How long a write waits after a change, for the changes that follow it.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// After a write, the next one waits a second for this many bytes, and at most [`INTERVAL_MAX`].
const BYTES_PER_SECOND: usize = 32 << 10;

/// The longest interval between writes while the content changes, or writing fails.
const INTERVAL_MAX: Duration = Duration::from_secs(15);

/// A JSON file with mode 0600. A missing directory gets mode 0700.
#[derive(Clone, Debug)]
pub(super) struct SavedFile {
    pub(super) path: PathBuf,
    /// Whether no copy is better than an outdated one, as with keys and access rules.
    pub(super) is_sensitive: bool,
}

impl SavedFile {
    /// Returns `None` if the file is missing or damaged.
    pub(super) async fn load<T: DeserializeOwned + Send + 'static>(&self) -> Option<T> {
        let path = self.path.clone();
        let read = spawn_blocking(move || {
            // The parser's message could quote a key.
            let parsed = codec::from_slice(&fs::read(path)?).ok();
            parsed.ok_or_else(|| io::Error::other("the file is damaged"))
        });
        let read = read.await.map_err(io::Error::other).flatten();
        if let Err(error) = &read
            && error.kind() != ErrorKind::NotFound
        {
            warn!(%error, "ignoring {}; waiting for a server", self.path.display());
        }
        read.ok()
    }

    /// Saves the content after each change, until [`ServicesHandle::finish_saving`]. `content` returns
    /// `None` until a server has sent it.
    pub(super) async fn keep_saved<T: Serialize + Send + 'static>(
        &self,
        handle: &ServicesHandle,
        mut changes: watch::Receiver<()>,
        content: impl Fn() -> Option<T>,
    ) {
        let finishing = &handle.listeners().finishing_saves;
        let _in_progress = handle.listeners().saves.token();
        let mut throttle = LogThrottle::new();
        loop {
            let is_last = finishing.is_cancelled();
            changes.mark_unchanged();
            let interval = match self.save(content()).await {
                Ok(bytes) => Duration::from_secs(bytes.div_ceil(BYTES_PER_SECOND) as u64),
                Err(error) => {
                    if throttle.observe((), now()).is_some() {
                        warn!(%error, "cannot write {}; retrying", self.path.display());
                    }
                    changes.mark_changed();
                    INTERVAL_MAX
                }
            };
            if is_last {
                return;
            }
            let due = async {
                sleep(interval.min(INTERVAL_MAX)).await;
                let _sender_lives = changes.changed().await;
                sleep(SAVE_DELAY).await;
            };
            finishing.run_until_cancelled(due).await;
        }
    }

    /// Returns the size of the content.
    pub(super) async fn save<T: Serialize + Send + 'static>(
        &self,
        content: Option<T>,
    ) -> io::Result<usize> {
        let Some(content) = content else { return Ok(0) };
        let file = self.clone();
        let write = move || {
            let bytes = serde_json::to_vec(&content)?;
            file.write(&bytes).map(|()| bytes.len())
        };
        spawn_blocking(write).await?
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        if fs::read(&self.path).is_ok_and(|present| present == bytes) {
            return Ok(());
        }
        let _lock = lock_directory(self.path.parent().ok_or(ErrorKind::InvalidInput)?)?;
        let mut written = write_atomic(&self.path, bytes);
        // On a full disk, this also frees the space for a second attempt.
        if written.is_err() && self.is_sensitive && fs::remove_file(&self.path).is_ok() {
            written = write_atomic(&self.path, bytes);
        }
        if written.is_err() {
            let mut draft = self.path.clone().into_os_string();
            draft.push(".draft");
            let _may_not_exist = fs::remove_file(draft);
        }
        written
    }
}

/// While an agent starts, it and the standby write the same files.
fn lock_directory(dir: &Path) -> io::Result<File> {
    if !dir.exists() {
        DirBuilder::new().mode(0o700).create(dir)?;
    }
    let dir = File::open(dir)?;
    flock(&dir, FlockOperation::LockExclusive)?;
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[tokio::test]
    async fn a_failed_write_keeps_the_old_copy_unless_it_is_sensitive() {
        for (is_sensitive, left) in [(false, Some(1)), (true, None)] {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path().join("private");
            let path = dir.join("copy");
            let file = SavedFile { path, is_sensitive };
            file.save(Some(1)).await.unwrap();
            let modes = [&dir, &file.path].map(|it| it.metadata().unwrap().mode() & 0o777);
            assert_eq!(modes, [0o700, 0o600]);
            // Makes the temporary file unwritable, as on a full disk.
            fs::create_dir(dir.join("copy.draft")).unwrap();
            file.save(Some(1)).await.expect("nothing to write");
            file.save(Some(2)).await.unwrap_err();
            assert_eq!(file.load::<u8>().await, left);
        }
    }
}
