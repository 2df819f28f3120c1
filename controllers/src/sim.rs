//! `sim`: the controllers against a model of the API server, on virtual time.
//!
//! A [`Scenario`] is text, one command a line:
//!
//! ```text
//! pool p
//! agent n1 cpus=4
//! framework f pool=p
//! task t framework=f cpus=1
//! show tasks
//! ```
//!
//! [`run`] plays it and returns what its `show` lines showed: here `t Staging n1`. `script.rs` lists
//! the commands. A [`Simulation`] can also be driven event by event, in any order of delivery.
//!
//! After every step of the core, `audit.rs` compares the allocator's books with the objects. Nothing
//! here reads a clock or draws a random number: a scenario always has the same outcome.

mod audit;
mod budget;
mod fields;
mod mesos;
mod pools;
mod problem;
pub mod random;
pub mod replay;
mod script;
mod server;
mod simulation;
mod stream;
mod view;
mod wishes;

pub use audit::{Claim, audit};
pub use mesos::News;
pub use problem::{Error, Problem};
pub use script::{Command, Reply, Scenario};
pub use server::Server;
pub use simulation::Simulation;
pub use stream::resources;
pub use view::View;

/// Plays a scenario from an empty cluster on; returns what it showed.
///
/// # Errors
/// The first line that cannot be read or carried out, or after which the books are wrong.
pub fn run(script: &str) -> Result<String, Error> {
    let scenario: Scenario = script.parse()?;
    let mut simulation = Simulation::default();
    let mut shown = String::new();
    for (line, command) in &scenario.commands {
        let answer = simulation.execute(command);
        let lines = answer.map_err(|problem| Error::new(*line, problem))?;
        shown.extend(lines.iter().map(|line| format!("{line}\n")));
    }
    Ok(shown)
}
