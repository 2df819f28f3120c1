//! Finds the supervisors of releases before 0.5.0 that are still alive. They know no `record` file,
//! so the agent would miss what they write, and they would miss its directives.

use std::path::Path;
use std::{fs, io};

use stoa_runtime::DowntimeCause;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::unless_corrupt;
use stoa_runtime::edge::process::{downtime, follow};

use super::runs_with_file;

/// Returns their runs, as `namespace/name (run)`. Writes nothing.
pub(super) fn list_runs(data_dir: &AgentDataDir) -> io::Result<Vec<String>> {
    if matches!(
        downtime::detect(data_dir.root())?,
        DowntimeCause::Rebooted | DowntimeCause::Restarted
    ) {
        // The recorded PIDs now belong to other processes.
        return Ok(Vec::new());
    }

    let mut names = Vec::new();
    for run in runs_with_file(data_dir, "claim")? {
        if has_old_supervisor(&run)? {
            let spec = run.spec_or_default()?;
            let id = run.path().file_name().unwrap_or_default().display();
            names.push(format!("{}/{} ({id})", spec.namespace, spec.name));
        }
    }
    Ok(names)
}

fn has_old_supervisor(run: &RunDir) -> io::Result<bool> {
    let Some(claim) = unless_corrupt(run.read_claim())?.flatten() else {
        return Ok(false);
    };
    if run.has_exit()? {
        return Ok(false);
    }

    // The run's files do not tell, because 0.5.0 kept them separate when it started such a Pod
    // again. But its supervisors share one log, whereas the older ones log to the run's directory.
    let is_shared = |log: &Path| log.parent().map(Path::file_name) != Some(run.path().file_name());
    let log = fs::read_link(format!("/proc/{}/fd/2", claim.pid));
    if log.is_ok_and(|log| is_shared(&log)) {
        return Ok(false);
    }
    follow::is_supervised(&claim)
}
