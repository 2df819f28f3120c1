//! Random scenarios: generates a script from a seed and runs it with all audits. A failing script
//! is shrunk to fewer lines.
//!
//! A script uses the scenario language, plus commands that control ordering: `deliver KIND` and
//! `relist KIND` (act on the watch of that kind), `serve N` (apply transactions), `hear N` (deliver
//! responses), `step N`, `settle now`, and `obey now` (agents stop the tasks that should stop).
//!
//! `stoa-e2e allocation` runs these, and prints the seed of a failure. `cargo test` runs the first
//! 6 seeds. The system tier continues up to 100, or runs `STOA_SEEDS=FROM..TO`.

use serde_json::json;
use stoa_manifests::lifecycle::TaskState;

use super::problem::{Error, ScenarioProblem};
use super::rng::ScenarioRng;
use super::server::{key_of, state};
use super::{ControllerSimulation, ScenarioCommand, SimScenario, resources};

/// Number of random actions after the cluster is set up.
const ACTIONS: u64 = 60;

/// Time to advance after the last line of a script. It is long enough for every timer in a scenario
/// to fire.
const FINAL_WAIT_MS: u64 = 60_000;

/// Generates the script for a seed. For every third seed all tasks are identical, so that fairness
/// can be checked exactly.
#[must_use]
pub fn script(seed: u64) -> String {
    let mut rng = ScenarioRng(seed);
    let identical_tasks = seed.is_multiple_of(3);
    let mut lines = setup_lines(&mut rng, identical_tasks);
    for number in 1..=ACTIONS {
        lines.push(if identical_tasks {
            uniform_action(&mut rng, number)
        } else {
            general_action(&mut rng, number)
        });
    }
    lines.join("\n")
}

fn setup_lines(rng: &mut ScenarioRng, identical_tasks: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for pool in ["a", "b", "a.x", "a.y"] {
        let weight = rng.pick("1|1|2|3");
        let limit = rng.pick("|||limits=cpus:5");
        let guarantee = rng.pick("|||guarantees=cpus:2");
        let preempts = if identical_tasks {
            ""
        } else {
            rng.pick("|||preempts")
        };
        lines.push(format!(
            "pool {pool} weight={weight} {limit} {guarantee} {preempts}"
        ));
    }
    for (name, pool) in [("f", "a"), ("g", "b"), ("h", "a.x"), ("i", "a.y")] {
        lines.push(format!("framework {name} pool={pool}"));
    }
    if !identical_tasks {
        let shared = rng.pick("|shared");
        lines.push(format!("framework e pool=b pools=a external {shared}"));
        if !shared.is_empty() {
            lines.push("framework s pool=a external shared".to_owned());
        }
    }
    for agent in 1..=2 + rng.below(4) {
        let (cpus, rack) = (2 + rng.below(7), rng.pick("r1|r2"));
        lines.push(format!(
            "agent n{agent} cpus={cpus} mem=8Gi ports=1-4 rack={rack}"
        ));
    }
    lines
}

/// Generates an action for a script with identical tasks.
fn uniform_action(rng: &mut ScenarioRng, number: u64) -> String {
    let old = 1 + rng.below(number);
    match rng.below(10) {
        0..=3 => {
            let (framework, count) = (rng.pick("f|g|h|i"), 1 + rng.below(6));
            format!("task t{number} framework={framework} cpus=1 count={count}")
        }
        4 => format!("run t{old}-1"),
        5 => format!("{} t{old}-1", rng.pick("finish|fail")),
        6 => format!("delete t{old}-2"),
        _ => ordering_command(rng, number),
    }
}

/// Generates an action for a general script.
fn general_action(rng: &mut ScenarioRng, number: u64) -> String {
    let (old, agent) = (1 + rng.below(number), 1 + rng.below(3));
    match rng.below(24) {
        0..=4 => {
            let (framework, cpus) = (rng.pick("f|g|h|i"), rng.pick("0.5|1|2|3"));
            let (count, priority) = (1 + rng.below(4), rng.below(3));
            let restart = rng.pick("Never|Always");
            let more = rng.pick("||||constraint=rack:r1|ports=2|mem=3Gi|replace=5s|revocable");
            format!(
                "task t{number} framework={framework} cpus={cpus} count={count} priority={priority} restart={restart} {more}"
            )
        }
        5 => {
            let (size, same) = (2 + rng.below(3), rng.pick("|same"));
            format!("group t{number} framework=f size={size} cpus=1 {same}")
        }
        6 => {
            let (pool, exclusive) = (rng.pick("a|b"), rng.pick("|||exclusive"));
            format!("reservation r{number} pool={pool} cpus=1 {exclusive}")
        }
        7 => format!("delete r{old} kind=reservations"),
        8 => format!("delete t{old}-1"),
        17 => format!("{} x{old}", rng.pick("delete|fail")),
        9 | 10 => format!("run t{old}-1"),
        11 => format!("{} t{old}-1", rng.pick("finish|fail")),
        12 | 13 => {
            let by = rng.pick("|||by=e|by=s");
            format!("accept n{agent} tasks=x{number} cpus=1 refuse=1 {by}")
        }
        14 => format!("decline n{agent} refuse=1"),
        15 => format!(
            "pool b weight={} {}",
            1 + rng.below(3),
            rng.pick("|limits=cpus:3")
        ),
        16 => format!("{} n{agent}", rng.pick("silence|beat")),
        _ => ordering_command(rng, number),
    }
}

/// Generates a command that controls the order of deliveries and steps.
fn ordering_command(rng: &mut ScenarioRng, number: u64) -> String {
    let kinds: Vec<&str> = resources().collect();
    let chosen = usize::try_from(rng.below(u64::try_from(kinds.len()).unwrap_or(1)));
    let kind = chosen
        .ok()
        .and_then(|at| kinds.get(at).copied())
        .unwrap_or("tasks");
    match rng.below(16) {
        0..=3 => format!("deliver {kind}"),
        4 | 5 => "step 1".to_owned(),
        6 | 7 => "serve 1".to_owned(),
        8 | 9 => "hear 1".to_owned(),
        10 => format!("relist {kind}"),
        11 => format!("leader {}", number + 1),
        12 => format!("pass {}", rng.below(10_000)),
        13 => "obey now".to_owned(),
        _ => "settle now".to_owned(),
    }
}

/// Runs a script on an empty cluster, then advances time by a minute.
///
/// # Errors
/// Fails at the first line that cannot be parsed or after which an audit fails. A failure in the
/// final minute is reported one line past the end.
pub fn run_script(script: &str) -> Result<(), Error> {
    let mut simulation = ControllerSimulation::default();
    for (index, line) in script.lines().enumerate() {
        let played = run_line(&mut simulation, line);
        played.map_err(|problem| Error::new(index + 1, problem))?;
    }
    let ended = simulation.advance(FINAL_WAIT_MS);
    ended.map_err(|problem| Error::new(script.lines().count() + 1, problem))
}

pub(super) fn run_line(
    simulation: &mut ControllerSimulation,
    line: &str,
) -> Result<(), ScenarioProblem> {
    let mut words = line.split_whitespace();
    let (word, what) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
    match word {
        "deliver" => _ = simulation.deliver(what),
        "relist" => simulation.server.relist(what),
        "serve" => _ = simulation.serve(),
        "hear" => _ = simulation.deliver_response(),
        "step" => _ = simulation.step()?,
        "settle" => simulation.run_until_idle()?,
        "obey" => stop_requested_tasks(simulation)?,
        _in_the_language => {
            let scenario: SimScenario = line.parse().map_err(|error: Error| error.problem)?;
            for (_, command) in &scenario.commands {
                if is_possible(simulation, command) {
                    ignore_rejection(simulation.execute(command).map(drop))?;
                }
            }
        }
    }
    Ok(())
}

/// Ignores rejections, since a random action may be outdated or refer to an object that does not
/// exist.
fn ignore_rejection(outcome: Result<(), ScenarioProblem>) -> Result<(), ScenarioProblem> {
    outcome.or_else(|problem| {
        let late = matches!(
            problem,
            ScenarioProblem::Rejected(_) | ScenarioProblem::NoOffer(_)
        );
        if late { Ok(()) } else { Err(problem) }
    })
}

/// Returns false if the command reports a task state transition that no agent would report.
fn is_possible(simulation: &ControllerSimulation, command: &ScenarioCommand) -> bool {
    let ScenarioCommand::Report(task, next) = command else {
        return true;
    };
    let now = simulation.server.get("tasks", task).map(state);
    now == Some(TaskState::Staging) && *next != TaskState::Finished
        || now == Some(TaskState::Running) && *next != TaskState::Running
}

/// Simulates the agents stopping every task that should stop.
fn stop_requested_tasks(simulation: &mut ControllerSimulation) -> Result<(), ScenarioProblem> {
    let should_stop = |task: &&serde_json::Value| {
        let stops = task["spec"]["killed"] == true
            || !task["metadata"]["deletionTimestamp"].is_null()
            || task["status"]["eviction"].is_object();
        stops && matches!(state(task), TaskState::Staging | TaskState::Running)
    };
    let tasks: Vec<_> = simulation
        .server
        .all("tasks")
        .filter(should_stop)
        .map(key_of)
        .collect();
    for task in tasks {
        let killed = json!({ "status": { "state": "Killed", "reason": "SpecChanged" } });
        let written = simulation.server.patch("tasks", &task, &killed);
        written.map_err(ScenarioProblem::Rejected)?;
    }
    Ok(())
}

/// Minimises a failing script by removing lines, first in large chunks and then one at a time.
#[must_use]
pub fn shrink(script: &str) -> String {
    let mut lines: Vec<&str> = script.lines().collect();
    let mut size = lines.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < lines.len() {
            let rest = lines.iter().enumerate();
            let rest = rest.filter(|(index, _)| *index < at || *index >= at + size);
            let rest: Vec<&str> = rest.map(|(_, line)| *line).collect();
            if run_script(&rest.join("\n")).is_err() {
                lines = rest;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    lines.join("\n")
}
