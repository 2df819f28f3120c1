//! The allocator's scenarios: the controllers in virtual time, on the real API verbs or on the
//! model that `stoa simulate` uses.
//!
//! A [`SimScenario`] is text with one command per line:
//!
//! ```text
//! pool p
//! agent n1 cpus=4
//! framework f pool=p
//! task t framework=f cpus=1
//! show tasks
//! ```
//!
//! [`run`] executes it and returns the output of its `show` lines, here `t Staging n1`. `script.rs`
//! lists the commands. A [`ControllerSimulation`] can also be driven event by event, in any
//! delivery order.
//!
//! After every step of the core, `audit.rs` checks the allocator's accounting against the objects.
//! Nothing here uses a clock or random numbers, so scenarios are deterministic.

mod agent_groups;
mod audit;
mod budget;
pub mod elastic;
mod fields;
mod mesos;
mod placement_rules;
mod pools;
mod problem;
pub mod promises;
pub mod random;
mod rng;
mod script;
mod server;
mod simulation;
mod task_groups;
mod view;

pub use audit::audit;
pub use problem::Error;
pub(crate) use script::ScenarioCommand;
pub use script::SimScenario;
pub use server::ScenarioBackend;
pub use simulation::ControllerSimulation;
pub use stoa_simulator::server::resources;

/// Runs a scenario on an empty cluster and returns its output.
///
/// # Errors
/// Fails at the first line that cannot be parsed or executed, or after which the audit fails.
pub fn run(script: &str, backend: ScenarioBackend) -> Result<String, Error> {
    let scenario: SimScenario = script.parse()?;
    let mut simulation = ControllerSimulation::new(backend);
    let mut shown = String::new();
    for (line, command) in &scenario.commands {
        let result = simulation.execute(command);
        let lines = result.map_err(|problem| Error::new(*line, problem))?;
        shown.extend(lines.iter().map(|line| format!("{line}\n")));
    }
    Ok(shown)
}
