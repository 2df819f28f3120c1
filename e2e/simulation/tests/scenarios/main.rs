//! Scenarios for the allocator with expected outputs, and tests with random event orders.
#![expect(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod accept_checks;
mod accounting;
mod advance_reservations;
mod agent_groups;
mod bids;
mod changes;
mod chaos;
mod choices;
mod consolidation;
mod defrag;
mod deletions;
mod demand;
mod dependencies;
mod drains;
mod external;
mod external_tasks;
mod first_offers;
mod gang_topology;
mod gangs;
mod holds;
mod host_ends;
mod language;
mod lost;
mod mesos;
mod obstacles;
mod offer_victims;
mod placement;
mod pod_groups;
mod policies;
mod ports;
mod preemption;
mod promises;
mod quota;
mod random;
mod refusals;
mod reservations;
mod revocable;
mod rules;
mod scheduler_leases;
mod sharing;
mod stories;
mod task_expiry;
mod task_reservations;
mod tenants;
mod time_limits;
mod topology;
mod waiting_launches;
mod why;

use stoa_simulation::allocator::{self, Error, ScenarioBackend};

/// Runs a scenario on the real verbs and on the server model. Both must print the same, or fail at
/// the same line.
#[track_caller]
fn run(script: &str) -> Result<String, Error> {
    let real = allocator::run(script, ScenarioBackend::Verbs);
    let model = allocator::run(script, ScenarioBackend::Model);
    let [left, right] = [&real, &model].map(|it| it.as_ref().map_err(|error| error.line));
    assert!(left == right, "verbs: {real:?}\nmodel: {model:?}\n{script}");
    model
}

/// Runs a scenario and compares its output, ignoring blank lines and indentation.
#[track_caller]
fn check(script: &str, expected: &str) {
    let shown = run(script).unwrap_or_else(|error| panic!("{error}\n{script}"));
    let lines = |text: &str| -> Vec<String> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        lines.map(str::to_owned).collect()
    };
    assert_eq!(lines(&shown), lines(expected), "\n{shown}");
}
