//! Measures allocation cycles on a large cluster of external frameworks: from a cold start, after
//! agents change, and after frameworks decline or revive offers.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::TestResult;
use stoa_harness::measurement::{Measurement, PerfTarget, milliseconds, percentile};
use stoa_harness::objects::NAMESPACE;
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use stoa_manifests::kinds::API_VERSION;

use super::leader::{CycleResult, SimulatedLeader};
use super::{BenchProgress, Options, fixtures};

/// Repetitions of each change. The median is reported.
const ROUNDS: usize = 5;

/// Interval between rounds, so that deferred work completes. All rounds together finish before the
/// first offer expires.
const ROUND_INTERVAL_MS: u64 = 1_000;

/// Runs the benchmark for one number of frameworks.
pub(super) fn measure(
    options: &Options,
    frameworks: usize,
    progress: BenchProgress<'_>,
) -> TestResult<Vec<Measurement>> {
    let server = fixtures::with_external_frameworks(options.agents, frameworks, options.pools)?;
    let mut leader = SimulatedLeader::new(server)?;
    let listed = leader.total_cpu_time();
    let cold = leader.plan(listed)?;
    progress(&format!(
        "  {frameworks} frameworks: lists read in {listed:.0?}, then {} offers in {:.0?}",
        cold.placed, cold.cpu_time
    ));
    leader.run_until_stable()?;
    leader.server.audit()?;
    let changed = measure_median(&mut leader, |leader, round| {
        grow_agents(leader, options, round)
    })?;
    leader.server.audit()?;
    let declined = measure_median(&mut leader, |leader, _| decline(leader, options.changes))?;
    let revived = measure_median(&mut leader, |leader, round| {
        revive(leader, frameworks, round)
    })?;
    leader.server.audit()?;
    let (changes, agents) = (options.changes, options.agents);
    progress(&format!(
        "  {frameworks} frameworks: new offers in each last round: {} after changes, {} after declines, {} after revives",
        changed.placed, declined.placed, revived.placed
    ));
    let measurement = |what: &str, plan: CycleResult, bar| {
        let name = format!("{frameworks} frameworks: {what}");
        Measurement::new(name, milliseconds(plan.cpu_time), "ms", bar)
    };
    Ok(vec![
        measurement(
            &format!("cold cycle, {agents} agents"),
            cold,
            PerfTarget::AtMost(1_000.0),
        ),
        measurement(
            &format!("{changes} agents changed"),
            changed,
            PerfTarget::AtMost(20.0),
        ),
        measurement(
            &format!("{changes} offers declined"),
            declined,
            PerfTarget::None,
        ),
        measurement("a tenth of them revived", revived, PerfTarget::None),
    ])
}

/// Applies the change in several rounds. Returns the median time and the placements of the last
/// round.
fn measure_median(
    leader: &mut SimulatedLeader,
    mut change: impl FnMut(&mut SimulatedLeader, usize) -> TestResult<()>,
) -> TestResult<CycleResult> {
    let mut last = CycleResult::default();
    let mut samples: Vec<Duration> = Vec::with_capacity(ROUNDS);
    for round in 1..=ROUNDS {
        change(leader, round)?;
        last = leader.deliver_and_plan()?;
        samples.push(last.cpu_time);
        leader.run_until_stable()?;
        leader.advance(ROUND_INTERVAL_MS)?;
    }
    Ok(CycleResult {
        cpu_time: percentile(&samples, 50),
        ..last
    })
}

/// Increases the capacity of some agents.
fn grow_agents(leader: &mut SimulatedLeader, options: &Options, round: usize) -> TestResult<()> {
    let first = (round - 1) * options.changes;
    for number in first..first + options.changes {
        let agent = fixtures::agent(number % options.agents, round);
        leader.server.write("agents", agent)?;
    }
    Ok(())
}

/// Declines some offers with a filter that outlasts the benchmark.
fn decline(leader: &mut SimulatedLeader, count: usize) -> TestResult<()> {
    let offers = leader.server.keys("offers").take(count);
    let names: Vec<String> = offers.map(|key| key.name.to_string()).collect();
    let body = json!({ "refuseSeconds": 3_600.0 });
    let one = |name: &String| {
        operation(
            "offers",
            name,
            TransactionVerb::Create,
            Some("decline"),
            &body,
        )
    };
    leader
        .server
        .commit(&names.iter().map(one).collect::<Vec<_>>())
}

/// Revives offers for a tenth of the frameworks.
fn revive(leader: &mut SimulatedLeader, frameworks: usize, round: usize) -> TestResult<()> {
    let body = json!({ "spec": { "demand": { "revived": round } } });
    let numbers = (0..frameworks).step_by(10);
    let one = |number: usize| {
        let name = format!("framework-{number:05}");
        operation("frameworks", &name, TransactionVerb::Patch, None, &body)
    };
    leader.server.commit(&numbers.map(one).collect::<Vec<_>>())
}

fn operation(
    resource: &str,
    name: &str,
    verb: TransactionVerb,
    subresource: Option<&str>,
    body: &Value,
) -> TransactionOperation {
    TransactionOperation {
        target: TransactionTarget {
            api_version: API_VERSION.to_owned(),
            resource: resource.to_owned(),
            namespace: Some(NAMESPACE.to_owned()),
            name: name.to_owned(),
        },
        subresource: subresource.map(str::to_owned),
        verb,
        body: body.clone(),
    }
}
