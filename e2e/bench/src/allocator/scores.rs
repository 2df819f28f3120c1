//! Measures one response with the scores of all agents, for a scheduler beside a framework that holds all offers.

use serde_json::json;
use stoa_harness::measurement::{Measurement, PerfTarget, to_f64};
use stoa_harness::{TestResult, error};

use super::leader::SimulatedLeader;
use super::{BenchProgress, Options, fixtures};

/// By then the holder's offers count as unused.
const SETTLE_MS: u64 = 6_000;

/// The numbers of different sizes among the tasks.
const SIZE_COUNTS: [usize; 3] = [1, 3, 1_000];

/// Runs the benchmark with as many agents and pending tasks as `waiting.rs` has agents.
pub(super) fn measure(
    options: &Options,
    progress: BenchProgress<'_>,
) -> TestResult<Vec<Measurement>> {
    let count = options.waiting.div_ceil(10);
    let mut measurements = Vec::new();
    for sizes in SIZE_COUNTS {
        progress(&format!("  scores of {count} tasks of {sizes} sizes"));
        let mut leader = cluster(count, sizes)?;
        let before = leader.total_cpu_time();
        let response = leader.encoded_scores("chooser")?;
        let cpu_time = leader.total_cpu_time().saturating_sub(before);
        error::ensure(response.contains("\"agent-00000\""), || {
            "the scores have no agents".to_owned()
        })?;

        let name = format!("scores, {count} agents and tasks of {sizes} sizes");
        measurements.extend([
            Measurement::new(
                format!("{name}: CPU time"),
                cpu_time.as_secs_f64() * 1_000.0,
                "ms",
                PerfTarget::AtMost(1_000.0),
            ),
            Measurement::new(
                format!("{name}: size"),
                to_f64(response.len()) / 1e6,
                "MB",
                PerfTarget::AtMost(12.0),
            ),
        ]);
    }
    Ok(measurements)
}

fn cluster(count: usize, sizes: usize) -> TestResult<SimulatedLeader> {
    let mut server = fixtures::without_agents()?;
    let mut chooser = fixtures::framework("chooser", "bench", "External");
    chooser["spec"]["demand"] = json!({ "suppressed": true, "choosesAgents": true });
    server.write("frameworks", chooser)?;
    let mut holder = fixtures::framework("holder", "bench", "External");
    holder["spec"]["offerTimeout"] = "1h".into();
    server.write("frameworks", holder)?;
    for number in 0..count {
        server.write("agents", fixtures::agent(number, 0))?;
    }
    let mut leader = SimulatedLeader::new(server)?;
    leader.advance(SETTLE_MS)?;

    for number in 0..count {
        let mut task = fixtures::task(&format!("task-{number:06}"));
        task["spec"]["framework"] = "chooser".into();
        let mem = format!("{}Mi", 1_024 + number % sizes);
        task["spec"]["resources"] = json!({ "cpus": "1", "mem": mem });
        leader.server.write("tasks", task)?;
    }
    leader.run_until_stable()?;
    Ok(leader)
}
