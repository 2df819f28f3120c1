//! Builds the launch plan of a plain command.

use rustix::process::Signal;

use crate::RunSpec;
use crate::container_spec::ProcessPlan;
use crate::edge::files::segments::MAIN_PROCESS;

/// Returns the plan of a run that has no `plans.json`.
pub(super) fn plan(spec: &RunSpec) -> ProcessPlan {
    ProcessPlan {
        name: MAIN_PROCESS.to_owned(),
        command: spec.command.clone(),
        env: spec.env.clone(),
        working_dir: spec.sandbox.clone(),
        steps: spec.steps.clone(),
        stop_signal: Signal::TERM.as_raw(),
        argv0: spec.mesos.as_ref().and_then(|run| run.argv0.clone()),
        ..ProcessPlan::default()
    }
}
