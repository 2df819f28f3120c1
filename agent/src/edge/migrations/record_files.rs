//! Gives each unfinished run a `record` file, whose slots let it end on a full disk. Releases up to
//! 0.4.0 stored each record in a file of its own, and 0.5.0 kept that for their runs.
//!
//! Those files stay, since a file overrides its slot. A supervisor of 0.5.0 looks for both at each
//! access, so it can run meanwhile.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::{is_disk_full, sync_dir};
use tracing::warn;

use super::{Step, runs_with_file};

pub(super) const STEP: Step = Step {
    name: "record files",
    migrate,
};

/// The size of all slots. A slot of zeros is empty.
const RECORD_BYTES: usize = 32 << 10;

fn migrate(data_dir: &AgentDataDir) -> io::Result<()> {
    for run in runs_with_file(data_dir, "spec.json")? {
        if run.has_exit()? || fs::exists(run.path().join("record"))? {
            continue;
        }
        match create_record_file(run.path()) {
            // The run goes on as after a power cut that has taken the file.
            Err(error) if is_disk_full(&error) => {
                warn!(run = %run.path().display(), %error, "cannot create the run's record file");
            }
            created => created?,
        }
    }
    Ok(())
}

/// A live supervisor must not find the file before its blocks are allocated.
fn create_record_file(run: &Path) -> io::Result<()> {
    let draft = run.join("record.draft");
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&draft)?;
    file.write_all(&vec![0; RECORD_BYTES])?;
    file.sync_all()?;
    fs::rename(draft, run.join("record"))?;
    sync_dir(run)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_runtime::edge::files::run::RunClaim;

    use super::super::testing::OldDataDir;
    use super::*;

    #[test]
    fn an_unfinished_run_gets_slots_and_keeps_its_records() {
        let old = OldDataDir::new();
        let unfinished = old.add_run("u.0", &json!({}));
        old.write("tasks/u.0/claim", &json!({"pid": 7, "ticks": 1}));
        old.write("tasks/u.0/record.draft", "left by a kill");
        let ended = old.add_run("u.1", &json!({}));
        old.write("tasks/u.1/exit", "{}");
        old.migrate(&STEP);

        assert!(!ended.path().join("record").exists());
        assert_eq!(unfinished.read_claim().unwrap().unwrap().pid, 7);
        let other = RunClaim::for_current_process(false).unwrap();
        assert!(!unfinished.claim(&other).unwrap());
        assert!(!unfinished.is_reported().unwrap());
        unfinished.mark_reported().unwrap();
        assert!(unfinished.is_reported().unwrap());
        assert!(!unfinished.path().join("reported").exists());
    }
}
