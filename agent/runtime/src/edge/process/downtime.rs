//! Detects what happened while the agent was down (host reboot, container restart, clean shutdown)
//! from marker files.

use std::fs;
use std::io;
use std::path::Path;

use tracing::warn;

use crate::DowntimeCause;
use crate::edge::files::{remove_if_present, write_marker};
use crate::edge::kernel::{clock, procs};

/// File that holds the kernel's boot ID.
const BOOT_ID: &str = "boot";

/// File that holds the start time of PID 1, which changes when the agent's container restarts.
const INIT_START_TIME: &str = "first";

/// File that exists if the agent shut down cleanly.
const CLEAN_SHUTDOWN: &str = "left";

/// Returns what happened since an agent last used this data directory.
pub fn detect(root: &Path) -> io::Result<DowntimeCause> {
    let marker = |name: &str| fs::read_to_string(root.join(name)).ok();
    // A missing marker file means that no agent ran here before, or that the disk was full when the
    // previous agent wrote it.
    let differs = |name: &str, now: &str| marker(name).is_some_and(|then| then != now);
    Ok(if differs(BOOT_ID, &clock::boot_id()?) {
        DowntimeCause::Rebooted
    } else if init_start_time().is_some_and(|first| differs(INIT_START_TIME, &first)) {
        DowntimeCause::Restarted
    } else if marker(CLEAN_SHUTDOWN).is_some() {
        DowntimeCause::Stopped
    } else {
        DowntimeCause::Crashed
    })
}

/// Returns true if files that were not fsynced may be damaged. It stays true until the runs are
/// recovered, so the next agent process repeats a repair that was interrupted before then.
pub fn has_rebooted(root: &Path) -> io::Result<bool> {
    Ok(detect(root)? == DowntimeCause::Rebooted)
}

/// Writes the marker files that record the start of this agent process. Call this after recovering
/// the runs.
pub(crate) fn record_start(root: &Path) -> io::Result<()> {
    write_marker(&root.join(BOOT_ID), &clock::boot_id()?)?;
    if let Some(first) = init_start_time() {
        write_marker(&root.join(INIT_START_TIME), &first)?;
    }
    remove_if_present(&root.join(CLEAN_SHUTDOWN))
}

/// Records that the directory is a copy. As after a reboot, the processes that it names are not its own.
pub(super) fn record_copy(root: &Path) -> io::Result<()> {
    write_marker(&root.join(BOOT_ID), "copy")
}

/// Records a clean shutdown.
pub fn record_shutdown(root: &Path) {
    if let Err(error) = fs::write(root.join(CLEAN_SHUTDOWN), "") {
        warn!(%error, "cannot record the agent's clean shutdown");
    }
}

/// Returns the start time of PID 1, or `None` if that process is hidden from the agent.
fn init_start_time() -> Option<String> {
    procs::stat(1)
        .ok()
        .map(|first| first.start_ticks.to_string())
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
            detect(root).unwrap(),
            DowntimeCause::Crashed,
            "the first start"
        );
        record_start(root).unwrap();
        assert_eq!(detect(root).unwrap(), DowntimeCause::Crashed);
        record_shutdown(root);
        assert_eq!(detect(root).unwrap(), DowntimeCause::Stopped);
        spoil(INIT_START_TIME);
        assert_eq!(detect(root).unwrap(), DowntimeCause::Restarted);
        spoil(BOOT_ID);
        assert_eq!(detect(root).unwrap(), DowntimeCause::Rebooted);
        record_start(root).unwrap();
        assert_eq!(detect(root).unwrap(), DowntimeCause::Crashed);
    }

    #[test]
    fn marker_is_overwritten_on_a_full_disk() {
        let root = tempfile::tempdir().unwrap();
        let boot = root.path().join(BOOT_ID);
        fs::write(&boot, "another").unwrap();
        // Makes the temporary file unwritable, as on a full disk.
        fs::create_dir(root.path().join("boot.draft")).unwrap();
        record_start(root.path()).unwrap();
        assert_eq!(fs::read_to_string(boot).unwrap(), clock::boot_id().unwrap());
        assert_eq!(detect(root.path()).unwrap(), DowntimeCause::Crashed);
    }
}
