//! Random scenarios: a seed makes a script, a script is played with every audit, and one that fails is made short.
//!
//! A script is in the language of scenarios, with lines besides that choose the order of things: `deliver KIND` and
//! `relist KIND` (of the watch of a kind), `serve N` (transactions), `hear N` (answers), `step N`, `settle now`, and `obey now` (the
//! agents stop what they are to stop).

use manifests::lifecycle::{EVICTED, TaskState};
use serde_json::json;

use super::problem::{Error, Problem};
use super::server::{key_of, state};
use super::{Command, Scenario, Simulation, resources};

/// Lines that make the cluster, and lines that happen to it.
const ACTS: u64 = 60;

/// Long enough for every timer of a scenario.
const END_MS: u64 = 60_000;

/// `SplitMix64`: small, and the same everywhere.
#[derive(Debug)]
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % sides.max(1)
    }

    /// One of several words, separated by `|`.
    fn pick<'a>(&mut self, words: &'a str) -> &'a str {
        let count = words.split('|').count();
        let chosen = self.roll(u64::try_from(count).unwrap_or(1));
        let mut words = words.split('|');
        words
            .nth(usize::try_from(chosen).unwrap_or(0))
            .unwrap_or("")
    }
}

/// The script of a seed. In every third one all tasks are alike, so that shares can be judged exactly.
#[must_use]
pub fn script(seed: u64) -> String {
    let mut dice = Dice(seed);
    let alike = seed.is_multiple_of(3);
    let mut lines = cluster(&mut dice, alike);
    for number in 1..=ACTS {
        lines.push(if alike {
            plain(&mut dice, number)
        } else {
            act(&mut dice, number)
        });
    }
    lines.join("\n")
}

fn cluster(dice: &mut Dice, alike: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for pool in ["a", "b", "a.x", "a.y"] {
        let weight = dice.pick("1|1|2|3");
        let limit = dice.pick("|||limits=cpus:5");
        let promise = dice.pick("|||guarantees=cpus:2");
        let preempts = if alike { "" } else { dice.pick("|||preempts") };
        lines.push(format!(
            "pool {pool} weight={weight} {limit} {promise} {preempts}"
        ));
    }
    for (name, pool) in [("f", "a"), ("g", "b"), ("h", "a.x"), ("i", "a.y")] {
        lines.push(format!("framework {name} pool={pool}"));
    }
    if !alike {
        let shared = dice.pick("|shared");
        lines.push(format!("framework e pool=b pools=a external {shared}"));
        if !shared.is_empty() {
            lines.push("framework s pool=a external shared".to_owned());
        }
    }
    for agent in 1..=2 + dice.roll(4) {
        let (cpus, rack) = (2 + dice.roll(7), dice.pick("r1|r2"));
        lines.push(format!(
            "agent n{agent} cpus={cpus} mem=8Gi ports=1-4 rack={rack}"
        ));
    }
    lines
}

/// What happens where all tasks are alike.
fn plain(dice: &mut Dice, number: u64) -> String {
    let old = 1 + dice.roll(number);
    match dice.roll(10) {
        0..=3 => {
            let (framework, count) = (dice.pick("f|g|h|i"), 1 + dice.roll(6));
            format!("task t{number} framework={framework} cpus=1 count={count}")
        }
        4 => format!("run t{old}-1"),
        5 => format!("{} t{old}-1", dice.pick("finish|fail")),
        6 => format!("delete t{old}-2"),
        _ => order(dice, number),
    }
}

/// What happens elsewhere.
fn act(dice: &mut Dice, number: u64) -> String {
    let (old, agent) = (1 + dice.roll(number), 1 + dice.roll(3));
    match dice.roll(24) {
        0..=4 => {
            let (framework, cpus) = (dice.pick("f|g|h|i"), dice.pick("0.5|1|2|3"));
            let (count, priority) = (1 + dice.roll(4), dice.roll(3));
            let restart = dice.pick("Never|Always");
            let more = dice.pick("||||constraint=rack:r1|ports=2|mem=3Gi|replace=5s|revocable");
            format!(
                "task t{number} framework={framework} cpus={cpus} count={count} priority={priority} restart={restart} {more}"
            )
        }
        5 => {
            let (size, same) = (2 + dice.roll(3), dice.pick("|same"));
            format!("group t{number} framework=f size={size} cpus=1 {same}")
        }
        6 => {
            let (pool, exclusive) = (dice.pick("a|b"), dice.pick("|||exclusive"));
            format!("reservation r{number} pool={pool} cpus=1 {exclusive}")
        }
        7 => format!("delete r{old} kind=reservations"),
        8 => format!("delete t{old}-1"),
        17 => format!("{} x{old}", dice.pick("delete|fail")),
        9 | 10 => format!("run t{old}-1"),
        11 => format!("{} t{old}-1", dice.pick("finish|fail")),
        12 | 13 => {
            let by = dice.pick("|||by=e|by=s");
            format!("accept n{agent} tasks=x{number} cpus=1 refuse=1 {by}")
        }
        14 => format!("decline n{agent} refuse=1"),
        15 => format!(
            "pool b weight={} {}",
            1 + dice.roll(3),
            dice.pick("|limits=cpus:3")
        ),
        16 => format!("{} n{agent}", dice.pick("silence|beat")),
        _ => order(dice, number),
    }
}

/// In which order things are heard and done.
fn order(dice: &mut Dice, number: u64) -> String {
    let kinds: Vec<&str> = resources().collect();
    let chosen = usize::try_from(dice.roll(u64::try_from(kinds.len()).unwrap_or(1)));
    let kind = chosen
        .ok()
        .and_then(|at| kinds.get(at).copied())
        .unwrap_or("tasks");
    match dice.roll(16) {
        0..=3 => format!("deliver {kind}"),
        4 | 5 => "step 1".to_owned(),
        6 | 7 => "serve 1".to_owned(),
        8 | 9 => "hear 1".to_owned(),
        10 => format!("relist {kind}"),
        11 => format!("leader {}", number + 1),
        12 => format!("pass {}", dice.roll(10_000)),
        13 => "obey now".to_owned(),
        _ => "settle now".to_owned(),
    }
}

/// Plays a script from an empty cluster on, and then lets a minute pass.
///
/// # Errors
/// The first line that cannot be read, or after which an audit fails; one line more than there are: at the end.
pub fn play(script: &str) -> Result<(), Error> {
    let mut simulation = Simulation::default();
    for (index, line) in script.lines().enumerate() {
        let played = line_of(&mut simulation, line);
        played.map_err(|problem| Error::new(index + 1, problem))?;
    }
    let ended = simulation.pass(END_MS);
    ended.map_err(|problem| Error::new(script.lines().count() + 1, problem))
}

fn line_of(simulation: &mut Simulation, line: &str) -> Result<(), Problem> {
    let mut words = line.split_whitespace();
    let (word, what) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
    match word {
        "deliver" => _ = simulation.deliver(what),
        "relist" => simulation.server.relist(what),
        "serve" => _ = simulation.serve(),
        "hear" => _ = simulation.answer(),
        "step" => _ = simulation.step()?,
        "settle" => simulation.settle()?,
        "obey" => obey(simulation)?,
        _in_the_language => {
            let scenario: Scenario = line.parse().map_err(|error: Error| error.problem)?;
            for (_, command) in &scenario.commands {
                if is_possible(simulation, command) {
                    excuse(simulation.execute(command).map(drop))?;
                }
            }
        }
    }
    Ok(())
}

/// A random act may come too late, or be about nothing: then it is refused, and nothing has happened.
fn excuse(outcome: Result<(), Problem>) -> Result<(), Problem> {
    outcome.or_else(|problem| {
        let late = matches!(problem, Problem::Refused(_) | Problem::NoOffer(_));
        if late { Ok(()) } else { Err(problem) }
    })
}

/// No agent reports what cannot be.
fn is_possible(simulation: &Simulation, command: &Command) -> bool {
    let Command::Report(task, next) = command else {
        return true;
    };
    let now = simulation.server.get("tasks", task).map(state);
    now == Some(TaskState::Staging) && *next != TaskState::Finished
        || now == Some(TaskState::Running) && *next != TaskState::Running
}

/// The agents stop every task that is to stop.
fn obey(simulation: &mut Simulation) -> Result<(), Problem> {
    let told = |task: &&serde_json::Value| {
        let stops = task["spec"]["killed"] == true
            || !task["metadata"]["deletionTimestamp"].is_null()
            || task["status"]["process"]["digest"] == EVICTED;
        stops && matches!(state(task), TaskState::Staging | TaskState::Running)
    };
    let tasks: Vec<_> = simulation
        .server
        .all("tasks")
        .filter(told)
        .map(key_of)
        .collect();
    for task in tasks {
        let killed = json!({ "status": { "state": "Killed", "reason": "SpecChanged" } });
        let written = simulation.server.patch("tasks", &task, &killed);
        written.map_err(Problem::Refused)?;
    }
    Ok(())
}

/// The shortest script that still fails: lines are left out, first many at a time, then one by one.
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
            if play(&rest.join("\n")).is_err() {
                lines = rest;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    lines.join("\n")
}
