//! Scenarios for `controllers::sim`, each with a known end, and random orders of events.
#![expect(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

mod books;
mod changes;
mod chaos;
mod defrag;
mod deletions;
mod external;
mod gangs;
mod language;
mod lost;
mod machines;
mod mesos;
mod placement;
mod policies;
mod ports;
mod preemption;
mod quota;
mod random;
mod refusals;
mod reservations;
mod rules;
mod stories;
mod tenants;
mod why;

/// Plays a scenario and compares what it shows, blank lines and indentation aside.
#[track_caller]
fn check(script: &str, expected: &str) {
    let shown = controllers::sim::run(script).unwrap_or_else(|error| panic!("{error}\n{script}"));
    let lines = |text: &str| -> Vec<String> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        lines.map(str::to_owned).collect()
    };
    assert_eq!(lines(&shown), lines(expected), "\n{shown}");
}
