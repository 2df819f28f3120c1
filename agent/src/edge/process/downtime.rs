//! Detects what happened while the agent was down (host reboot, container restart, clean shutdown)
//! from marker files.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use tracing::warn;

use crate::edge::files::write_atomic;
use crate::edge::kernel::{clock, procs};
use crate::task::DowntimeCause;

/// File that holds the kernel's boot ID.
const BOOT: &str = "boot";

/// File that holds the start time of PID 1, which changes when the agent's container restarts.
const INIT_START_TIME: &str = "first";

/// File that exists if the agent shut down cleanly.
const CLEAN_SHUTDOWN: &str = "left";

/// Returns what happened since an agent last used this data directory.
pub(crate) fn since(root: &Path) -> io::Result<DowntimeCause> {
    let trace = |name: &str| fs::read_to_string(root.join(name)).ok();
    // A missing marker means that no agent ran before or that its disk was full.
    let differs = |name: &str, now: &str| trace(name).is_some_and(|then| then != now);
    Ok(if differs(BOOT, &clock::boot_id()?) {
        DowntimeCause::Rebooted
    } else if init_start_time().is_some_and(|first| differs(INIT_START_TIME, &first)) {
        DowntimeCause::Restarted
    } else if trace(CLEAN_SHUTDOWN).is_some() {
        DowntimeCause::Stopped
    } else {
        DowntimeCause::Crashed
    })
}

/// Writes the markers of this agent process. Call it after recovering the runs.
pub(crate) fn record_start(root: &Path) -> io::Result<()> {
    write_marker(&root.join(BOOT), &clock::boot_id()?)?;
    if let Some(first) = init_start_time() {
        write_marker(&root.join(INIT_START_TIME), &first)?;
    }
    remove(&root.join(CLEAN_SHUTDOWN))
}

/// Records a clean shutdown.
pub(crate) fn record_shutdown(root: &Path) {
    if let Err(error) = fs::write(root.join(CLEAN_SHUTDOWN), "") {
        warn!(%error, "cannot record the agent's clean shutdown");
    }
}

/// Writes a marker, or removes it if the disk is full. A stale marker would make the next agent
/// process assume a reboot and abandon live runs.
fn write_marker(path: &Path, content: &str) -> io::Result<()> {
    if fs::read_to_string(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    write_atomic(path, content.as_bytes()).or_else(|error| {
        warn!(%error, "cannot write {}", path.display());
        remove(path)
    })
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the start time of PID 1, or `None` if it is hidden.
fn init_start_time() -> Option<String> {
    procs::stat(1).ok().map(|first| first.ticks.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_show_what_happened() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let spoil = |name: &str| fs::write(root.join(name), "another").unwrap();
        assert_eq!(
            since(root).unwrap(),
            DowntimeCause::Crashed,
            "the first start"
        );
        record_start(root).unwrap();
        assert_eq!(since(root).unwrap(), DowntimeCause::Crashed);
        record_shutdown(root);
        assert_eq!(since(root).unwrap(), DowntimeCause::Stopped);
        spoil(INIT_START_TIME);
        assert_eq!(since(root).unwrap(), DowntimeCause::Restarted);
        spoil(BOOT);
        assert_eq!(since(root).unwrap(), DowntimeCause::Rebooted);
        record_start(root).unwrap();
        assert_eq!(since(root).unwrap(), DowntimeCause::Crashed);
    }

    #[test]
    fn a_trace_that_cannot_be_written_is_none() {
        let root = tempfile::tempdir().unwrap();
        let boot = root.path().join(BOOT);
        fs::write(&boot, "another").unwrap();
        // Makes the temporary file unwritable, as on a full disk.
        fs::create_dir(root.path().join("boot.draft")).unwrap();
        record_start(root.path()).unwrap();
        assert!(!boot.exists());
        assert_eq!(since(root.path()).unwrap(), DowntimeCause::Crashed);
    }
}
