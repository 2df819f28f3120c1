//! Object fixtures for the in-memory clusters.

use serde_json::{Value, json};
use stoa_harness::objects::NAMESPACE;
use stoa_harness::{TestResult, error};

use super::server::FakeApiServer;

/// CPUs per agent.
pub(super) const CPUS: usize = 8;

/// Child pools per top-level pool.
const CHILD_POOLS: usize = 49;

/// Returns agent `number`, with `more` extra CPUs and GiB of memory.
pub(super) fn agent(number: usize, extra: usize) -> Value {
    let capacity = json!({
        "cpus": (CPUS + extra).to_string(),
        "mem": format!("{}Gi", 32 + extra),
        "disk": "500Gi",
        "ports": "[31000-32000]",
    });
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Agent",
        "metadata": { "name": format!("agent-{number:05}") },
        "spec": { "attributes": { "rack": format!("r{}", number % 100) } },
        "status": { "phase": "Ready", "capacity": capacity, "allocatable": capacity },
    })
}

/// Returns a task that needs all CPUs of an agent.
pub(super) fn task(name: &str) -> Value {
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": { "namespace": NAMESPACE, "name": name },
        "spec": {
            "framework": "bench",
            "command": ["/bin/true"],
            "resources": { "cpus": CPUS.to_string(), "mem": "1Gi" },
        },
        "status": { "state": "Pending", "attempt": 0 },
    })
}

/// Returns a pool with a CPU guarantee and an optional CPU limit.
fn pool(name: &str, guarantee: usize, limit: Option<usize>) -> Value {
    let limits = limit.map(|cpus| json!({ "cpus": cpus.to_string() }));
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "ResourcePool",
        "metadata": { "name": name },
        "spec": { "weight": 1.0, "quota": {
            "guarantees": { "cpus": guarantee.to_string() },
            "limits": limits.unwrap_or_else(|| json!({})),
        } },
    })
}

/// Returns a framework in `pool`. `scheduler` is `Builtin` or `External`.
pub(super) fn framework(name: &str, pool: &str, scheduler: &str) -> Value {
    json!({
        "apiVersion": "stoa.dev/v1", "kind": "Framework",
        "metadata": { "namespace": NAMESPACE, "name": name },
        "spec": { "pool": pool, "scheduler": scheduler },
    })
}

/// Returns a cluster with no agents and one framework that uses the built-in scheduler.
pub(super) fn without_agents() -> TestResult<FakeApiServer> {
    let mut server = FakeApiServer::default();
    let pool = json!({
        "apiVersion": "stoa.dev/v1", "kind": "ResourcePool",
        "metadata": { "name": "bench" }, "spec": {},
    });
    server.write("resourcepools", pool)?;
    server.write("frameworks", framework("bench", "bench", "Builtin"))?;
    Ok(server)
}

/// Returns a cluster of external frameworks with unbounded demand, in a two-level pool tree. An
/// eighth of the CPUs is guaranteed, and each pool is limited to four times its equal share.
pub(super) fn with_external_frameworks(
    agents: usize,
    frameworks: usize,
    pools: usize,
) -> TestResult<FakeApiServer> {
    error::ensure(pools > 1, || {
        "a pool tree needs at least two pools".to_owned()
    })?;
    let mut server = FakeApiServer::default();
    let cpus = agents * CPUS;
    let guarantee = (cpus / 8 / pools).max(1);
    let limit = (4 * cpus / frameworks.clamp(1, pools)).max(CPUS);
    let mut leaves = Vec::with_capacity(pools);
    for number in 0..pools {
        let branch = format!("d{:03}", number / (CHILD_POOLS + 1));
        let pool = if number % (CHILD_POOLS + 1) == 0 {
            let children = CHILD_POOLS.min(pools - number - 1);
            pool(&branch, guarantee * children, None)
        } else {
            let leaf = format!("{branch}.p{number:05}");
            let pool = pool(&leaf, guarantee, Some(limit));
            leaves.push(leaf);
            pool
        };
        server.write("resourcepools", pool)?;
    }
    for (number, pool) in leaves.iter().cycle().take(frameworks).enumerate() {
        let name = format!("framework-{number:05}");
        server.write("frameworks", framework(&name, pool, "External"))?;
    }
    for number in 0..agents {
        server.write("agents", agent(number, 0))?;
    }
    Ok(server)
}
