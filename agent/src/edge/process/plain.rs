//! A plain command, in the form of a plan.

use std::io;

use crate::edge::files::pieces::MAIN;
use crate::edge::kernel::machine;
use crate::task::RunSpec;
use crate::task::isolate::command_steps;
use crate::task::pod::Plan;

/// The plan of a run that has no `plans.json`.
///
/// # Errors
/// When its checkpoint is the first release's, which has no steps, and the machine cannot take them.
pub(super) fn plan(spec: &RunSpec) -> io::Result<Plan> {
    let steps = if spec.steps.is_empty() {
        command_steps(spec, &machine::abilities()).map_err(io::Error::other)?
    } else {
        spec.steps.clone()
    };
    Ok(Plan {
        name: MAIN.to_owned(),
        command: spec.command.clone(),
        env: spec.env.clone(),
        working_dir: spec.sandbox.clone(),
        steps,
        stop_signal: 15,
        ..Plan::default()
    })
}
