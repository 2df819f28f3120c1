//! Random agents, pool trees and jobs.

use super::cluster::{PromiseCluster, PromiseJob, PromisePool, PromiseResult, WholeAmounts, sum};
use crate::allocator::rng::ScenarioRng;

/// Parents come before their children.
const POOLS: [&str; 7] = ["a", "a.x", "a.x.p", "a.x.q", "a.y", "b", "c"];

/// Adds one to three agents of different sizes, some with GPUs.
pub(super) fn agents(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let sizes = (0..rng.between(1, 3)).map(|_| {
        [
            rng.between(2, 8),
            rng.between(4, 12),
            rng.one_of(&[0, 0, 2]),
        ]
    });
    cluster.add_agents(&sizes.collect::<Vec<_>>())
}

/// Adds a tree three levels deep. Its guarantees are valid, and name only some resources.
pub(super) fn pools(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let total = sum(cluster.agents.values().copied());
    // What is not guaranteed yet of the cluster, and of each pool so far.
    let mut left: Vec<(&str, WholeAmounts)> = vec![("", total)];
    for name in POOLS {
        let parent = name.rsplit_once('.').map_or("", |(parent, _)| parent);
        let mut pool = PromisePool {
            weight: rng.between(1, 3),
            lends: !rng.one_in(5),
            ..PromisePool::named(name)
        };
        for (_, above) in left.iter_mut().filter(|(known, _)| *known == parent) {
            pool.guarantee = above.map(|max| {
                if rng.one_in(2) {
                    rng.between(max / 3, max - max / 3)
                } else {
                    0
                }
            });
            *above = [0, 1, 2].map(|r| above[r] - pool.guarantee[r]);
        }
        if rng.one_in(4) {
            pool.limit[0] = pool.guarantee[0] + rng.between(0, 3);
        }
        left.push((name, pool.guarantee));
        cluster.set_pool(pool)?;
    }
    Ok(())
}

/// Returns the size of a task: mostly small, sometimes most of an agent.
pub(super) fn size(rng: &mut ScenarioRng) -> WholeAmounts {
    [
        rng.one_of(&[1, 1, 1, 2, 2, 3, 6]),
        rng.one_of(&[0, 1, 1, 2, 7]),
        rng.one_of(&[0, 0, 0, 0, 1]),
    ]
}

/// Returns a task or a gang in one of the cluster's pools.
pub(super) fn job(cluster: &PromiseCluster, rng: &mut ScenarioRng, name: &str) -> PromiseJob {
    let members: Vec<WholeAmounts> = (0..rng.one_of(&[1, 1, 1, 1, 2, 3]))
        .map(|_| size(rng))
        .collect();
    PromiseJob {
        priority: rng.below(3),
        ..PromiseJob::new(name, &rng.one_of(&cluster.pools).name, &members)
    }
}

/// Submits jobs that never end, and lets the cluster settle.
pub(super) fn fill(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    // Few pools are busy, so that they borrow from the others.
    let busy = [(); 3].map(|()| rng.one_of(&cluster.pools).name);
    for number in 0..rng.between(5, 10) {
        let job = PromiseJob {
            pool: rng.one_of(&busy),
            ..job(cluster, rng, &format!("j{number}"))
        };
        cluster.submit(job)?;
    }
    cluster.settle()
}
