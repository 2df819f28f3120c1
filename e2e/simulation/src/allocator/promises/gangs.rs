//! Properties of gangs and of preemption by priority.

use serde_json::json;

use super::cluster::{
    PromiseCluster, PromiseJob, PromisePool, PromiseResult, ensure, sum, used_in,
};
use super::generate;
use crate::allocator::rng::ScenarioRng;

/// A gang that was cut to fit the agents starts, in whatever order its members are listed.
pub(super) fn fitting_gang_is_placed(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    generate::agents(cluster, rng)?;
    cluster.add_agents(&[[4, 8, 0]])?;
    cluster.set_pool(PromisePool::named("a"))?;
    let mut members = Vec::new();
    for mut left in cluster.agents.values().copied() {
        while left[0] > 0 && members.len() < 12 {
            let member = [
                rng.between(1, left[0]),
                rng.between(0, left[1]),
                rng.between(0, left[2]),
            ];
            left = [0, 1, 2].map(|r| left[r] - member[r]);
            members.push(member);
        }
    }
    rng.shuffle(&mut members);
    cluster.submit(PromiseJob::new("gang", "a", &members))?;
    cluster.pass(0)?;
    ensure(cluster.runs("gang"), || "the gang waits".to_owned())
}

/// After preemption or a drain, each gang has lost all its members or none, and runs with all or
/// none.
pub(super) fn gang_stays_whole(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    generate::agents(cluster, rng)?;
    cluster.add_agents(&[[4, 8, 0]])?;
    cluster.set_pool(PromisePool {
        preempts: true,
        ..PromisePool::named("a")
    })?;
    for name in ["g", "h", "i"] {
        let members: Vec<_> = (0..rng.between(2, 3))
            .map(|_| [rng.between(1, 3), 1, 0])
            .collect();
        cluster.submit(PromiseJob::new(name, "a", &members))?;
    }
    cluster.pass(1)?;
    let (started, size) = (cluster.running().len(), cluster.agents["n0"]);
    if rng.one_in(2) {
        cluster.set_agent("n0", size, &json!({ "drain": {} }))?;
    } else {
        cluster.submit(PromiseJob {
            priority: 9,
            ..PromiseJob::new("urgent", "a", &[size])
        })?;
    }
    cluster.pass(1)?;
    if rng.one_in(3) {
        cluster.change_leader();
    }
    cluster.settle()?;
    for job in &cluster.jobs {
        let evicted = cluster
            .evictions
            .iter()
            .filter(|victim| victim.name == job.name)
            .count();
        let (running, size) = (cluster.agents_of(&job.name).len(), job.members.len());
        ensure(evicted % size == 0 && running % size == 0, || {
            format!(
                "of the {size} members of {}, {evicted} were evicted and {running} run",
                job.name
            )
        })?;
    }
    cluster.remove(|job| job.name == "urgent");
    cluster.add_agents(&[[32, 32, 0]])?;
    cluster.pass(1)?;
    ensure(cluster.running().len() >= started, || {
        "an evicted gang has not returned".to_owned()
    })
}

/// The victims are of the lowest priority that suffices, and then as few as possible, whether the
/// agents or the pool's limit are in the way.
pub(super) fn least_important_are_preempted(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    generate::agents(cluster, rng)?;
    let total = sum(cluster.agents.values().copied());
    // Either the limit or the agents are in the way, not both.
    let limit = if rng.one_in(3) { total[0] } else { 0 };
    if limit > 0 {
        cluster.add_agents(&[[64, 64, 16]])?;
    }
    let pool = PromisePool {
        limit: [limit, 0, 0],
        ..PromisePool::named("a")
    };
    cluster.set_pool(pool.clone())?;
    for number in 0..9 {
        let job = PromiseJob {
            priority: rng.below(4),
            ..generate::job(cluster, rng, &format!("j{number}"))
        };
        cluster.submit(job)?;
    }
    cluster.pass(0)?;
    cluster.remove_waiting("");
    cluster.set_pool(PromisePool {
        preempts: true,
        ..pool.clone()
    })?;
    let need = [rng.between(2, 5), rng.between(0, 6), 0];
    let running = cluster.running();
    let cost = |victims: &[&PromiseJob]| {
        victims.iter().map(|job| job.priority).max().map(|highest| {
            (
                highest,
                victims.iter().map(|job| job.members.len()).sum::<usize>(),
            )
        })
    };
    let costs = (0..1_u32 << running.len()).filter_map(|set| {
        let pick = |chosen: bool| -> Vec<&PromiseJob> {
            let all = running.iter().enumerate();
            all.filter(|(at, _)| (set >> at & 1 == 1) == chosen)
                .map(|(_, job)| *job)
                .collect()
        };
        let (victims, rest) = (pick(true), pick(false));
        let fits = cluster.agents.iter().any(|(agent, size)| {
            let used = cluster.used_on(agent, &rest);
            (0..3).all(|r| used[r] + need[r] <= size[r])
        });
        let is_within = limit == 0 || used_in(&pool, &rest)[0] + need[0] <= limit;
        (fits && is_within && victims.iter().all(|job| job.priority < 3)).then(|| cost(&victims))
    });
    let best = costs.min();
    cluster.submit(PromiseJob {
        priority: 3,
        ..PromiseJob::new("urgent", "a", &[need])
    })?;
    cluster.pass(2)?;
    let highest = cluster.evictions.iter().map(|job| job.priority).max();
    let actual = highest.map(|highest| (highest, cluster.evictions.len()));
    ensure(actual == best.flatten(), || {
        format!("the victims' highest priority and number are {actual:?}, where {best:?} would do")
    })?;
    cluster.settle()?;
    ensure(cluster.runs("urgent") == best.is_some(), || {
        "the urgent task still waits".to_owned()
    })
}

/// Guarantees, priorities and fair shares together do not make tasks preempt each other forever.
pub(super) fn preemption_ends(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    cluster.add_agents(&[[rng.between(4, 8), 12, 4]])?;
    generate::pools(cluster, rng)?;
    for pool in cluster.pools.clone() {
        let (preempts, preempts_for_share) = (rng.one_in(2), rng.one_in(2));
        cluster.set_pool(PromisePool {
            preempts,
            preempts_for_share,
            lends: true,
            ..pool
        })?;
    }
    let busy = [(); 3].map(|()| rng.one_of(&cluster.pools).name);
    for number in 0..10 {
        let size = [
            rng.between(1, 3),
            rng.one_of(&[0, 1, 4]),
            rng.one_of(&[0, 0, 1, 2]),
        ];
        let job = PromiseJob::new(
            &format!("j{number}"),
            &rng.one_of(&busy),
            &vec![size; rng.one_of(&[1, 1, 1, 2])],
        );
        cluster.submit(PromiseJob {
            priority: rng.below(3),
            ..job
        })?;
        cluster.pass(rng.below(2))?;
    }
    cluster.settle()
}
