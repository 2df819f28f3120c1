//! Properties of guarantees.

use std::collections::BTreeSet;

use super::cluster::{
    GRACE_S, PromiseCluster, PromiseJob, PromisePool, PromiseResult, ensure, sum, used_in,
};
use super::generate;
use crate::allocator::rng::ScenarioRng;

/// Whether the job requests something that the pool is guaranteed, and no more than is unused.
fn fits_within(pool: &PromisePool, job: &PromiseJob, running: &[&PromiseJob]) -> bool {
    let (used, total) = (used_in(pool, running), job.total());
    let mut guaranteed = (0..3)
        .filter(|r| pool.guarantee[*r] > 0 && total[*r] > 0)
        .peekable();
    pool.contains(&job.pool)
        && guaranteed.peek().is_some()
        && guaranteed.all(|r| used[r] + total[r] <= pool.guarantee[r])
}

/// A waiting task, and an agent on which it could run.
struct ReclaimOracle<'a> {
    cluster: &'a PromiseCluster,
    lender: &'a PromisePool,
    probe: &'a PromiseJob,
    agent: &'a str,
    /// The sets of running jobs that were tried.
    seen: BTreeSet<Vec<&'a str>>,
}

impl<'a> ReclaimOracle<'a> {
    /// Whether the task fits after stopping jobs one by one, each of which has a guaranteed
    /// resource that the task lacks, while its pools are above their guarantees of that resource.
    fn can_reclaim(&mut self, running: &[&'a PromiseJob]) -> bool {
        let (cluster, need) = (self.cluster, self.probe.total());
        let used = cluster.used_on(self.agent, running);
        let on_agent = |r: usize| used[r] + need[r] > cluster.agents[self.agent][r];
        let own = cluster
            .pools
            .iter()
            .filter(|pool| pool.contains(&self.probe.pool));
        let at_limit: Vec<&PromisePool> = own
            .filter(|pool| pool.limit[0] > 0 && used_in(pool, running)[0] + need[0] > pool.limit[0])
            .collect();
        if at_limit.is_empty() && !(0..3).any(on_agent) {
            return true;
        }
        let borrows = |job: &PromiseJob, r: usize| {
            let is_in_the_way = on_agent(r) && cluster.used_on(self.agent, &[job])[r] > 0
                || r == 0 && at_limit.iter().any(|pool| pool.contains(&job.pool));
            let mut theirs = cluster
                .pools
                .iter()
                .filter(|pool| pool.contains(&job.pool) && !pool.contains(&self.probe.pool));
            is_in_the_way
                && self.lender.guarantee[r] > 0
                && theirs.all(|pool| used_in(pool, running)[r] > pool.guarantee[r])
        };
        let borrowers = running
            .iter()
            .filter(|job| !self.lender.contains(&job.pool) && (0..3).any(|r| borrows(job, r)));
        borrowers.collect::<Vec<_>>().into_iter().any(|stopped| {
            let rest: Vec<&PromiseJob> = running
                .iter()
                .copied()
                .filter(|job| job.name != stopped.name)
                .collect();
            self.seen
                .insert(rest.iter().map(|job| &*job.name).collect())
                && self.can_reclaim(&rest)
        })
    }
}

/// A task within its pool's guarantee runs within the grace period, whoever borrowed.
pub(super) fn comes_back(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    generate::agents(cluster, rng)?;
    generate::pools(cluster, rng)?;
    generate::fill(cluster, rng)?;
    let running = cluster.running();
    let probes = (0..60).filter_map(|_| {
        let lender = rng.one_of(&cluster.pools);
        let probe = PromiseJob::new("probe", &lender.name, &[generate::size(rng)]);
        // What a pool keeps free for a child is not the pool's own.
        let keeps = cluster
            .pools
            .iter()
            .any(|child| child.name != lender.name && lender.contains(&child.name) && !child.lends);
        let can_run = |running: &[&PromiseJob], lender: &PromisePool| {
            cluster.agents.keys().any(|agent| {
                ReclaimOracle {
                    cluster,
                    lender,
                    probe: &probe,
                    agent,
                    seen: BTreeSet::new(),
                }
                .can_reclaim(running)
            })
        };
        let is_owed =
            !keeps && fits_within(&lender, &probe, &running) && can_run(&running, &lender);
        is_owed.then(|| {
            (
                can_run(&running, &PromisePool::named(&lender.name)),
                probe.clone(),
            )
        })
    });
    // Prefer a task that does not fit without preemption.
    let Some((_, probe)) = probes.min_by_key(|(fits_now, _)| *fits_now) else {
        return Ok(());
    };
    cluster.submit(probe)?;
    cluster.pass(GRACE_S + 2)?;
    ensure(cluster.start_of("probe").is_some(), || {
        "the task within the guarantee still waits".to_owned()
    })?;
    cluster.settle()
}

/// A task that fits within no guarantee preempts nobody.
pub(super) fn takes_no_more(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    generate::agents(cluster, rng)?;
    generate::pools(cluster, rng)?;
    generate::fill(cluster, rng)?;
    cluster.remove_waiting("");
    let (running, evictions) = (cluster.running(), cluster.evictions.len());
    let probes = (0..40).map(|_| generate::job(cluster, rng, "probe"));
    let beyond = probes.filter(|probe| {
        !cluster
            .pools
            .iter()
            .any(|pool| fits_within(pool, probe, &running))
    });
    let has_guarantee = |probe: &PromiseJob| {
        cluster
            .pools
            .iter()
            .any(|pool| pool.name == probe.pool && pool.guarantee != [0; 3])
    };
    let Some(probe) = beyond.max_by_key(has_guarantee) else {
        return Ok(());
    };
    cluster.submit(probe)?;
    cluster.pass(3)?;
    ensure(cluster.evictions.len() == evictions, || {
        "tasks were preempted for one beyond its guarantee".to_owned()
    })
}

/// A pool that does not lend starts tasks as large as an agent at once, without preemption.
pub(super) fn stays_usable(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let (cpus, count) = (rng.between(2, 4), rng.between(2, 4));
    cluster.add_agents(&(0..count).map(|_| [cpus, 16, 0]).collect::<Vec<_>>())?;
    let guaranteed = rng.between(2, cpus * (count - 1));
    let guarantee = [guaranteed, rng.one_of(&[0, guaranteed * 2]), 0];
    let owner = rng.pick("a|a.x|a.x.p");
    for name in ["a", "a.x", "a.x.p", "b"] {
        let pool = PromisePool::named(name);
        let guarantee = if pool.contains(owner) {
            guarantee
        } else {
            [0; 3]
        };
        cluster.set_pool(PromisePool {
            guarantee,
            lends: name != owner,
            ..pool
        })?;
    }
    for number in 0..cpus * count {
        cluster.submit(PromiseJob::new(&format!("j{number}"), "b", &[[1, 1, 0]]))?;
    }
    cluster.pass(1)?;
    let others = sum(cluster.running().iter().map(|job| job.total()))[0];
    ensure(others == cpus * count - guaranteed, || {
        format!("the other pool got {others} CPUs")
    })?;
    let pieces = (0..guaranteed.div_ceil(cpus)).map(|at| [cpus.min(guaranteed - at * cpus), 1, 0]);
    for (at, piece) in pieces.enumerate() {
        let name = format!("own{at}");
        cluster.submit(PromiseJob::new(&name, owner, &[piece]))?;
        cluster.pass(0)?;
        ensure(cluster.runs(&name), || {
            format!("{name} does not start at once")
        })?;
    }
    Ok(())
}
