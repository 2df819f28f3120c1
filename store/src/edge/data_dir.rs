//! Opens the log of a data directory, for a start or for a recovery.

use std::fs::{self, File};
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::edge::checkpoint::GENERATIONS;
use crate::edge::core::StopCause;
use crate::edge::log::LogStore;
use crate::edge::metrics::Metrics;
use crate::edge::{files, wal};
use crate::error::StartError;
use crate::faults::Faults;

pub(crate) fn log_dir(dir: &Path) -> PathBuf {
    dir.join("log")
}

/// Opens and locks the log in this data directory.
pub(crate) async fn open_log(
    dir: &Path,
    faults: &Faults,
    fault: &Arc<StopCause>,
    metrics: &Metrics,
) -> Result<LogStore, StartError> {
    for generation in GENERATIONS {
        ensure_readable(&dir.join(generation))?;
    }
    let dir = log_dir(dir);
    ensure_readable(&dir)?;
    let damaged = |detail: String| StartError::LogDamaged {
        dir: dir.clone(),
        detail,
    };
    if !dir.is_dir() {
        return Err(damaged(
            "the directory is gone, and with it this replica's votes".into(),
        ));
    }
    let path = dir.clone();
    let faults = faults.clone();
    let opened = tokio::task::spawn_blocking(move || {
        std::panic::catch_unwind(AssertUnwindSafe(|| wal::open(&path, &faults)))
            .unwrap_or_else(|_| Err(io::Error::other("its reader panicked")))
    });
    let opened = opened.await.map_err(|error| damaged(error.to_string()))?;
    let opened = opened.map_err(|error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            StartError::InUse { dir: dir.clone() }
        } else if is_refused(&error) || files::is_full(&error) {
            io_error_at(&dir)(error)
        } else {
            damaged(error.to_string())
        }
    })?;
    let fault = Arc::clone(fault);
    let on_fault = Arc::new(move |error: &io::Error| {
        tracing::error!(%error, "cannot write the log; stopping this replica");
        fault.set(StopCause::from_io_error(error));
    });
    LogStore::new(opened, on_fault, metrics.clone()).map_err(io_error_at(&dir))
}

/// Returns true if the host denied the access, which says nothing about the data.
fn is_refused(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
    )
}

/// Fails if this user may not read the directory or one of its files. Such a checkpoint would
/// otherwise be set aside as corrupt.
fn ensure_readable(dir: &Path) -> Result<(), StartError> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()).chain([dir.to_owned()]) {
        if let Some(source) = File::open(&path).err().filter(is_refused) {
            return Err(StartError::Io { path, source });
        }
    }
    Ok(())
}

/// Returns a function that adds the path to an I/O error.
pub(crate) fn io_error_at(path: &Path) -> impl Fn(io::Error) -> StartError + use<> {
    let path = path.to_owned();
    move |source| StartError::Io {
        path: path.clone(),
        source,
    }
}
