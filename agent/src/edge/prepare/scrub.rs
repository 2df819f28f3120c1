//! Removes Secret values from the records of finished runs.

use std::io;

use runtime::edge::files::run::RunDir;
use runtime::edge::process::follow::spec_or_default;

use crate::volume::references;

/// Scrubs Secret values from the records of a finished run, because those records are kept for
/// days.
pub(super) fn scrub_secrets(dir: &RunDir) -> io::Result<()> {
    let pod = spec_or_default(dir)?.container_spec;
    if pod.is_none_or(|pod| references(&pod).secrets.is_empty()) {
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
