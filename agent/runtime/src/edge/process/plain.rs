//! Builds the launch plan of a plain command.

use std::io;

use rustix::process::Signal;

use crate::RunSpec;
use crate::container_spec::ProcessPlan;
use crate::edge::files::segments::MAIN_PROCESS;
use crate::edge::kernel::host;
use crate::isolate::command_steps;

/// Returns the plan of a run that has no `plans.json`.
///
/// # Errors
/// The checkpoint has no isolation steps because Stoa release 59ace76 wrote it, and this host
/// cannot apply the steps that the run requires.
pub(super) fn plan(spec: &RunSpec) -> io::Result<ProcessPlan> {
    let steps = if spec.steps.is_empty() {
        command_steps(spec, &host::features()).map_err(io::Error::other)?
    } else {
        spec.steps.clone()
    };
    Ok(ProcessPlan {
        name: MAIN_PROCESS.to_owned(),
        command: spec.command.clone(),
        env: spec.env.clone(),
        working_dir: spec.sandbox.clone(),
        steps,
        stop_signal: Signal::TERM.as_raw(),
        argv0: spec.mesos.as_ref().and_then(|run| run.argv0.clone()),
        ..ProcessPlan::default()
    })
}
