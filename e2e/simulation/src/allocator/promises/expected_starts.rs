//! With exact durations and no new arrivals, jobs start when their status has said.

use jiff::Timestamp;

use super::cluster::{PromiseCluster, PromiseJob, PromisePool, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;

/// How long the forecast and its writes may take. No job ends sooner.
const FORECAST_S: u64 = 30;

/// Submits `count` random tasks and gangs in up to three pools, and compares the expected start of each
/// that waits with its real one. Returns the number of starts compared.
///
/// # Errors
/// Returns the first job whose wait is off by more than a tenth, and the steps of the scenario.
pub fn check_expected_starts(seed: u64, count: u64) -> Result<usize, String> {
    let mut cluster = PromiseCluster::default();
    let result =
        submit(&mut cluster, &mut ScenarioRng(seed), count).and_then(|()| compare(&mut cluster));
    result.map_err(|violation| format!("seed {seed}: {violation}\n{}", cluster.steps.join("\n")))
}

fn submit(cluster: &mut PromiseCluster, rng: &mut ScenarioRng, count: u64) -> PromiseResult {
    for _ in 0..rng.between(2, 4) {
        cluster.add_agents(&[[rng.between(4, 6), 16, 0]])?;
    }
    let pools = rng.one_of(&["a", "a|b", "a|b|c"]);
    for name in pools.split('|') {
        cluster.set_pool(PromisePool {
            weight: rng.between(1, 3),
            limit: [rng.one_of(&[0, 0, 8]), 0, 0],
            ..PromisePool::named(name)
        })?;
    }
    for number in 0..count {
        let size = [rng.between(1, 4), rng.between(1, 8), 0];
        let members = vec![size; rng.one_of(&[1, 1, 1, 2])];
        let run_s = rng.between(2 * FORECAST_S, 20_000);
        let job = PromiseJob {
            run_s: Some(run_s),
            declares: true,
            ..PromiseJob::new(&format!("j{number}"), rng.pick(pools), &members)
        };
        let limit = rng.one_in(2).then(|| format!("{run_s}s"));
        cluster.submit_with(job, &serde_json::json!({ "maxRunTime": limit }))?;
    }
    Ok(())
}

fn compare(cluster: &mut PromiseCluster) -> PromiseResult<usize> {
    let zero_s = cluster.sim.now_ms() / 1_000;
    for _ in 0..FORECAST_S {
        cluster.pass(1)?;
    }
    let mut expected = Vec::new();
    for job in cluster.jobs.iter().filter(|job| !cluster.runs(&job.name)) {
        let text = cluster
            .explanation(&job.name)
            .and_then(|it| it["earliestStart"].as_str());
        let start = text.and_then(|text| text.parse::<Timestamp>().ok());
        let start = start.ok_or_else(|| format!("{} has no expected start", job.name))?;
        expected.push((start.as_second().unsigned_abs() - zero_s, job.name.clone()));
    }
    // Further forecasts would only take time.
    cluster.sim.core.disable_forecast();
    expected.sort();
    for (expected_s, name) in &expected {
        while cluster.start_of(name).is_none() && cluster.pass_to_next_event()? {}
        let real_s = cluster.start_of(name);
        let is_right = real_s.is_some_and(|s| s.abs_diff(*expected_s) <= (s - FORECAST_S) / 10);
        ensure(is_right, || {
            format!("{name} was expected at {expected_s} s, and started at {real_s:?}")
        })?;
    }
    Ok(expected.len())
}
