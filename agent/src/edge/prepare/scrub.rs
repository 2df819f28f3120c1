//! Removes Secret values and the submitter's variables from the records of finished runs.

use std::io;

use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::edge::files::run::RunDir;

use crate::volume::references;

/// Scrubs Secret values from the records of a finished run, because those records are kept for
/// days. `run` is `None` if its spec cannot be read.
pub(super) fn scrub_secrets(dir: &RunDir, run: Option<&RunContainers>) -> io::Result<()> {
    if run.is_some_and(|run| references(run).secrets.is_empty() && run.sealed_variables().is_none())
    {
        return Ok(());
    }
    if let Some(mut prepared) = dir.prepared()? {
        prepared.env.clear();
        dir.write_prepared(&prepared)?;
    }
    if let Some(mut plans) = dir.plans()? {
        for plan in &mut plans {
            plan.env.clear();
            // The command's arguments may contain Secret values from expanded variables.
            plan.command.clear();
        }
        dir.write_plans(&plans)?;
    }
    Ok(())
}
