//! This replica's records of splits (`split.rs`). They are in a file of their own, because a replica
//! without a quorum must remember them too.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use crate::edge::files;
use crate::edge::identity::{FORMER, FormerClusters};
use crate::error::TxnError;
use crate::split::{Split, Splits};

const FILE: &str = "splits";

/// The records of a running replica.
#[derive(Debug)]
pub(crate) struct SplitRecords {
    dir: PathBuf,
    state: Mutex<RecordState>,
    /// Every write reads this, so it needs no lock.
    accepts_writes: AtomicBool,
}

#[derive(Debug)]
struct RecordState {
    current: Splits,
    /// What the file has. It lags behind while the disk is full.
    saved: Vec<Split>,
}

impl SplitRecords {
    pub(crate) fn open(dir: &Path, cluster_id: u128, own_api: &str) -> io::Result<Self> {
        let current = read(dir, cluster_id, own_api)?;
        log_undecided(&current);
        Ok(Self {
            dir: dir.to_owned(),
            accepts_writes: AtomicBool::new(current.accepts_writes()),
            state: Mutex::new(RecordState {
                saved: current.all.clone(),
                current,
            }),
        })
    }

    pub(crate) fn get(&self) -> Splits {
        self.lock().current.clone()
    }

    /// Changes the records, and saves them before another replica can learn of the change. If that
    /// fails, the change holds in memory, and the next call saves it.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Splits) -> T) -> T {
        let mut state = self.lock();
        let before = state.current.undecided();
        let result = change(&mut state.current);
        self.accepts_writes
            .store(state.current.accepts_writes(), Ordering::SeqCst);
        if state.current.undecided() != before {
            log_undecided(&state.current);
        }

        if state.saved != state.current.all {
            match write(&self.dir, &state.current.all) {
                Ok(()) => state.saved = state.current.all.clone(),
                Err(error) => tracing::error!(%error, "cannot save the record of a split"),
            }
        }
        result
    }

    /// Returns an error if only the other side of a split may write.
    pub(crate) fn write_refusal(&self) -> Option<TxnError> {
        if self.accepts_writes.load(Ordering::SeqCst) {
            return None;
        }

        let mut undecided = self.get().undecided().into_iter();
        let reason = undecided.find(|split| split.side != split.writer);
        Some(TxnError::Split(reason.map_or_else(
            || "`stoa member recover` has split the cluster: use the other side".to_owned(),
            |split| split.to_string(),
        )))
    }

    fn lock(&self) -> MutexGuard<'_, RecordState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the records of a data directory.
pub(crate) fn read(dir: &Path, cluster_id: u128, own_api: &str) -> io::Result<Splits> {
    let all = match files::read_checksummed(&dir.join(FILE))? {
        Some(text) => serde_json::from_str(&text)?,
        None => from_former_clusters(dir, cluster_id, own_api)?,
    };
    Ok(Splits { cluster_id, all })
}

pub(crate) fn write(dir: &Path, all: &[Split]) -> io::Result<()> {
    let text = serde_json::to_string(all)? + "\n";
    files::replace_checksummed(&dir.join(FILE), &text)
}

/// A recovery by 0.5.0 has left only the ids of the predecessors.
fn from_former_clusters(dir: &Path, cluster_id: u128, own_api: &str) -> io::Result<Vec<Split>> {
    let Some(former) = FormerClusters::read(dir)? else {
        return Ok(Vec::new());
    };

    let written = dir.join(FORMER).metadata()?.modified()?;
    let written = written.duration_since(UNIX_EPOCH).unwrap_or_default();
    let splits = former.clusters.into_iter().map(|original| Split {
        recovered_at_ms: written.as_millis() as u64,
        ..Split::without_fork(original, cluster_id, own_api.to_owned())
    });
    Ok(splits.collect())
}

fn log_undecided(splits: &Splits) {
    for split in splits.undecided() {
        tracing::error!("{split}");
    }
}
