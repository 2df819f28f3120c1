//! Finds stored layers that have lost files or bytes, by comparing each with the totals of its commit.
//!
//! A damaged layer is moved away. It is then missing, so a pull or a load unpacks it again. It is not
//! deleted, because running containers may have mounted it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use stoa_runtime::edge::files::remove_if_present;
use tracing::warn;

use crate::digest::Digest;

/// A layer in use is checked at most this often.
const INTERVAL: Duration = Duration::from_secs(60);

/// How long starts wait for a layer's first check, which may follow a crash of the host. A longer check
/// goes on, and protects later starts.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// How long they wait for a later check.
const LATER_WAIT: Duration = Duration::from_millis(100);

/// The content of `totals/DIGITS`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LayerTotals {
    entries: u64,
    /// The sum of the sizes of the regular files.
    bytes: u64,
}

/// The checks that this agent process has made.
#[derive(Debug)]
pub(super) struct LayerChecks {
    /// The store's directory.
    dir: PathBuf,
    latest: Mutex<BTreeMap<Digest, LayerCheck>>,
    finished: Condvar,
}

#[derive(Debug)]
enum LayerCheck {
    Running { awaited_until: Instant },
    Finished { at: Instant },
}

impl LayerChecks {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            latest: Mutex::default(),
            finished: Condvar::new(),
        }
    }

    /// Records the totals of a layer that is about to be committed. The caller syncs them.
    pub(super) fn record(&self, chain: &Digest, unpacked: &Path) -> io::Result<()> {
        let path = self.path("totals", chain);
        // An image may have paths that are too long to measure. It stays unchecked.
        let Ok(totals) = measure(unpacked) else {
            return remove_if_present(&path);
        };
        fs::create_dir_all(self.dir.join("totals"))?;
        fs::write(path, serde_json::to_vec(&totals)?)
    }

    /// Starts the checks that are due, and waits briefly for those of these layers.
    pub(super) fn check_due(self: &Arc<Self>, chains: &[Digest]) {
        let now = Instant::now();
        let mut latest = self.lock();
        let mut due = Vec::new();
        for chain in chains {
            let wait = match latest.get(chain) {
                None => FIRST_WAIT,
                Some(LayerCheck::Finished { at }) if now >= *at + INTERVAL => LATER_WAIT,
                Some(LayerCheck::Finished { .. } | LayerCheck::Running { .. }) => continue,
            };
            let awaited_until = now + wait;
            latest.insert(chain.clone(), LayerCheck::Running { awaited_until });
            due.push(chain.clone());
        }
        if !due.is_empty() && self.spawn_checks(due.clone()).is_err() {
            // The next use tries again.
            latest.retain(|chain, _| !due.contains(chain));
        }

        for chain in chains {
            while let Some(LayerCheck::Running { awaited_until }) = latest.get(chain)
                && let Some(left) = awaited_until.checked_duration_since(Instant::now())
            {
                let woken = self.finished.wait_timeout(latest, left);
                latest = woken.unwrap_or_else(PoisonError::into_inner).0;
            }
        }
    }

    /// Checks a layer now, however long that takes.
    pub(super) fn check(&self, chain: &Digest) {
        // Without a record, as for a layer of 0.5.0, or after an error, nothing is known.
        let _unknown = self.remove_if_damaged(chain);
    }

    /// Forgets the layers that the store no longer has.
    pub(super) fn retain(&self, is_needed: impl Fn(&Digest) -> bool) {
        self.lock().retain(|chain, _| is_needed(chain));
    }

    fn spawn_checks(self: &Arc<Self>, due: Vec<Digest>) -> io::Result<()> {
        let this = Arc::clone(self);
        let work = move || {
            // The top layers are usually the small ones.
            for chain in due.into_iter().rev() {
                this.check(&chain);
                let at = Instant::now();
                this.lock().insert(chain, LayerCheck::Finished { at });
                this.finished.notify_all();
            }
        };
        thread::Builder::new().spawn(work).map(drop)
    }

    fn remove_if_damaged(&self, chain: &Digest) -> io::Result<()> {
        let layer = self.path("layers", chain);
        let inode = fs::metadata(&layer)?.ino();
        let record = fs::read(self.path("totals", chain))?;
        let recorded: LayerTotals = serde_json::from_slice(&record)?;
        let found = measure(&layer)?;
        if found == recorded {
            return Ok(());
        }

        // Another check may have found the damage, and the layer been unpacked again since.
        let _guard = self.lock();
        if fs::metadata(&layer)?.ino() != inode {
            return Ok(());
        }
        warn!(
            ?found,
            ?recorded,
            "the image layer {} is damaged, and must be unpacked again",
            layer.display()
        );
        let kept = self.path("damaged", chain);
        let mut builder = DirBuilder::new();
        let created = builder.recursive(true).mode(0o700).create(&kept);
        let moved = created.and_then(|()| fs::rename(&layer, kept.join(inode.to_string())));
        moved.inspect_err(|error| warn!(%error, "cannot move the damaged layer away"))
    }

    fn path(&self, subdir: &str, chain: &Digest) -> PathBuf {
        self.dir.join(subdir).join(chain.hex())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Digest, LayerCheck>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads no file's content, and follows no symlink.
fn measure(layer: &Path) -> io::Result<LayerTotals> {
    let mut totals = LayerTotals::default();
    let mut pending = vec![layer.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            totals.entries += 1;
            if kind.is_dir() {
                pending.push(entry.path());
            } else if kind.is_file() {
                totals.bytes = totals.bytes.wrapping_add(entry.metadata()?.len());
            }
        }
    }
    Ok(totals)
}
