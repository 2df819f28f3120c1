//! Measures the cost of pending tasks: memory, and CPU time while nothing changes.
//!
//! Memory is the growth of this process's anonymous RSS, minus the fake server's objects. It covers
//! all controller state for an object, not only the allocator's.

use std::time::Duration;

use serde_json::Value;
use stoa_harness::measurement::{Measurement, PerfTarget, to_f64};
use stoa_harness::{TestResult, error, process};

use super::leader::SimulatedLeader;
use super::{BenchProgress, Options, fixtures};

/// Objects written per batch of watch events, as if by one transaction.
const BATCH: usize = 250;

/// Time for scheduling explanations to be written and freed memory to be released.
const SETTLE_MS: u64 = 60_000;

/// Duration of the idle CPU measurement.
const IDLE_MS: u64 = 60_000;

/// Memory target per agent and per pending task.
const BYTES_MAX: f64 = 2_048.0;

/// Runs the benchmark with one agent per ten pending tasks. One running task fills each agent.
pub(super) fn measure(
    options: &Options,
    progress: BenchProgress<'_>,
) -> TestResult<Vec<Measurement>> {
    let (tasks, agents) = (options.waiting, options.waiting.div_ceil(10));
    let mut leader = SimulatedLeader::new(fixtures::without_agents()?)?;
    leader.advance(SETTLE_MS)?;
    let empty = memory_bytes(&leader)?;
    add_objects(
        &mut leader,
        "agents",
        (0..agents).map(|n| fixtures::agent(n, 0)),
    )?;
    let with_agents = memory_bytes(&leader)?;
    let filler = |n: usize| fixtures::task(&format!("filler-{n:06}"));
    add_objects(&mut leader, "tasks", (0..agents).map(filler))?;
    let (full, idle) = (memory_bytes(&leader)?, idle_cpu_time(&mut leader)?);
    progress(&format!("  {agents} agents are full; adding {tasks} tasks"));
    let waiter = |n: usize| fixtures::task(&format!("waiter-{n:06}"));
    add_objects(&mut leader, "tasks", (0..tasks).map(waiter))?;
    let waiting = leader.server.unbound_count()?;
    error::ensure(waiting == tasks, || {
        format!(
            "{waiting} tasks are pending, expected {tasks}: the other tasks should fill all agents"
        )
    })?;
    let (with_pending, busy) = (memory_bytes(&leader)?, idle_cpu_time(&mut leader)?);
    leader.server.audit()?;
    let bytes = |name: &str, more: f64, count: usize| {
        let each = more / to_f64(count.max(1));
        Measurement::new(name, each, "bytes", PerfTarget::AtMost(BYTES_MAX))
    };
    let share = |name: String, time: Duration, bar| {
        let percent = 100.0 * time.div_duration_f64(Duration::from_millis(IDLE_MS));
        Measurement::new(name, percent, "% core", bar)
    };
    Ok(vec![
        bytes(
            "memory of the controllers for an agent",
            with_agents - empty,
            agents,
        ),
        bytes(
            "memory of the controllers for a waiting task",
            with_pending - full,
            tasks,
        ),
        share(
            format!("idle, {agents} full agents"),
            idle,
            PerfTarget::None,
        ),
        share(
            format!("idle, and {tasks} tasks wait"),
            busy,
            PerfTarget::AtMost(1.0),
        ),
    ])
}

/// Writes the objects in batches, runs the controllers after each, then waits until they are idle.
fn add_objects(
    leader: &mut SimulatedLeader,
    resource: &str,
    objects: impl Iterator<Item = Value>,
) -> TestResult<()> {
    for (count, object) in objects.enumerate() {
        leader.server.write(resource, object)?;
        if count % BATCH == BATCH - 1 {
            leader.run_until_stable()?;
        }
    }
    leader.advance(SETTLE_MS)
}

/// Returns this process's memory in bytes, excluding the fake server's objects.
fn memory_bytes(leader: &SimulatedLeader) -> TestResult<f64> {
    let kib = process::memory_kib(std::process::id(), "RssAnon")?;
    Ok(to_f64(usize::try_from(kib)?) * 1_024.0 - to_f64(leader.server.bytes()))
}

/// Returns the controllers' CPU time over an idle period.
fn idle_cpu_time(leader: &mut SimulatedLeader) -> TestResult<Duration> {
    let before = leader.total_cpu_time();
    leader.advance(IDLE_MS)?;
    Ok(leader.total_cpu_time().saturating_sub(before))
}
