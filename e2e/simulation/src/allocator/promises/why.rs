//! The property of explanations.

use serde_json::json;

use super::cluster::{PromiseCluster, PromiseJob, PromisePool, PromiseResult, ensure};
use super::generate;
use crate::allocator::rng::ScenarioRng;

/// Doing what a job is said to wait for makes it run. If it is said never to start, it does not
/// start on the emptied cluster.
pub(super) fn remedy_works(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    generate::agents(cluster, rng)?;
    generate::pools(cluster, rng)?;
    generate::fill(cluster, rng)?;
    if rng.one_in(4) {
        cluster.set_agent(
            "n0",
            cluster.agents["n0"],
            &json!({ "unschedulable": true }),
        )?;
    }
    cluster.submit(PromiseJob {
        priority: 0,
        ..generate::job(cluster, rng, "probe")
    })?;
    cluster.settle()?;
    cluster.remove_waiting("probe");
    cluster.pass(4)?;
    if cluster.runs("probe") {
        return Ok(());
    }
    let explanation = cluster.explanation("probe").cloned().unwrap_or_default();
    let text = |field: &str| explanation[field].as_str().unwrap_or_default();
    if text("summary").contains("never") {
        cluster.remove(|job| job.name != "probe");
        open_agents(cluster)?;
        cluster.pass(2)?;
        return ensure(!cluster.runs("probe"), || {
            format!("it starts, although {explanation}")
        });
    }
    // Of alternatives, the first must be enough.
    let steps = text("waitsFor")
        .split("; then ")
        .filter_map(|step| step.split(", or ").next());
    for step in steps.flat_map(|step| step.split(", and ")) {
        follow(cluster, step)?;
    }
    cluster.settle()?;
    ensure(cluster.runs("probe"), || {
        format!("it still waits, after {explanation}")
    })
}

/// Does what one clause of `waitsFor` says.
fn follow(cluster: &mut PromiseCluster, step: &str) -> PromiseResult {
    let limited = step
        .strip_prefix("tasks of pool ")
        .and_then(|rest| rest.strip_suffix(" to end"));
    if let Some(pool) = limited.map(PromisePool::named) {
        cluster.remove(|job| job.name != "probe" && pool.contains(&job.pool));
    } else if step.ends_with("to become free") {
        cluster.remove(|job| job.name != "probe");
    } else if step.ends_with("to be uncordoned") {
        open_agents(cluster)?;
    } else if step.contains("guarantee") {
        for pool in cluster.pools.clone() {
            cluster.set_pool(PromisePool {
                lends: true,
                ..pool
            })?;
        }
    } else if step == "more agents" {
        cluster.add_agents(&[[64, 64, 8]])?;
    }
    Ok(())
}

fn open_agents(cluster: &mut PromiseCluster) -> PromiseResult {
    cluster.set_agent("n0", cluster.agents["n0"], &json!({}))
}
