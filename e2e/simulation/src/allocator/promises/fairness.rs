//! Properties of fair shares and of starvation.

use super::cluster::{
    PromiseCluster, PromiseJob, PromisePool, PromiseResult, WholeAmounts, ensure, used_in,
};
use crate::allocator::rng::ScenarioRng;

/// Keeps `count` jobs of this size in the pool, running or waiting.
fn top_up(
    cluster: &mut PromiseCluster,
    pool: &str,
    size: WholeAmounts,
    count: u64,
) -> PromiseResult {
    let known = cluster.jobs.iter().filter(|job| job.pool == pool).count() as u64;
    (known..count).try_for_each(|_| {
        let name = format!("j{}", cluster.steps.len());
        cluster.submit(PromiseJob::new(&name, pool, &[size]))
    })
}

/// Ends the job that has run longest among those for which `counts` is true.
fn end_oldest(cluster: &mut PromiseCluster, counts: impl Fn(&PromiseJob) -> bool) {
    let mut running = cluster
        .starts
        .iter()
        .filter(|(job, _)| counts(job) && cluster.runs(&job.name));
    let oldest = running.next().map(|(job, _)| job.name.clone());
    cluster.remove(|job| Some(&job.name) == oldest.as_ref());
}

/// Two teams share the GPUs equally, whatever a sibling of one does with the CPUs. This is the
/// example of Bhattacharya et al., "Hierarchical Scheduling for Diverse Datacenter Workloads".
pub(super) fn siblings_do_not_count(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    let gpus = rng.one_of(&[2, 4]);
    cluster.add_agents(&[[16, 64, gpus]])?;
    let (team, sibling, rival) = (
        rng.pick("m.g|m.x.g"),
        rng.pick("m|m.c|m.x.c"),
        rng.pick("a|z|a.g"),
    );
    for name in ["m", "m.c", "m.g", "m.x", "m.x.c", "m.x.g", "a", "a.g", "z"] {
        cluster.set_pool(PromisePool::named(name))?;
    }
    // The sibling saturates the CPUs, or has all that it wants.
    let (cpus, size) = rng.one_of(&[(16, [0, 1, 1]), (12, [0, 1, 1]), (12, [1, 1, 1])]);
    top_up(
        cluster,
        sibling,
        [cpus, 1, 0],
        if cpus == 16 { rng.between(1, 2) } else { 1 },
    )?;
    cluster.pass(0)?;
    for _ in 0..gpus + 1 {
        for pool in [rival, team] {
            top_up(cluster, pool, size, gpus)?;
        }
        cluster.pass(0)?;
        let has = used_in(&PromisePool::named(team), &cluster.running())[2];
        ensure(has == gpus / 2, || {
            format!("{team} has {has} of {gpus} GPUs")
        })?;
        cluster.pass(60)?;
        end_oldest(cluster, |job| job.pool != sibling);
    }
    Ok(())
}

/// Pools with more tasks than fit get turns in proportion to their weights, whatever their names,
/// across a change of leader.
pub(super) fn pools_take_turns(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    const TURNS: u64 = 12;
    let slots = rng.between(1, 2);
    cluster.add_agents(&[[4 * slots + rng.below(3), 64, 0]])?;
    let mut names = [rng.pick("adam|a.x"), rng.pick("zoe|z.y.p")];
    rng.shuffle(&mut names);
    let weights = [rng.between(1, 3), 1];
    for (name, weight) in names.into_iter().zip(weights) {
        for (end, _) in format!("{name}.").match_indices('.') {
            cluster.set_pool(PromisePool {
                weight,
                ..PromisePool::named(&name[..end])
            })?;
        }
    }
    let failover = rng.between(2, TURNS);
    for turn in 0..TURNS {
        for name in names {
            top_up(cluster, name, [4, 1, 0], slots + 1)?;
        }
        cluster.pass(300)?;
        if turn == failover {
            cluster.change_leader();
        }
        end_oldest(cluster, |_| true);
    }
    let (all, own) = (
        cluster.starts.len() as u64,
        cluster
            .starts
            .iter()
            .filter(|(job, _)| job.pool == names[0])
            .count() as u64,
    );
    let shares = weights[0] + weights[1];
    ensure(
        (own * shares).abs_diff(all * weights[0]) <= shares * 3 / 2,
        || {
            format!(
                "{} had {own} of {all} turns, with weights {weights:?}",
                names[0]
            )
        },
    )
}

/// A pool that opts in gets its share from a pool that has filled the cluster, and no more.
pub(super) fn preempts_to_fair_share(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    let (cpus, weight) = (rng.between(2, 4), rng.between(1, 3));
    cluster.add_agents(&[[cpus, 64, 0]; 2])?;
    for name in ["a", "a.x", "a.x.p", "b"] {
        let weight = if name == "b" { 1 } else { weight };
        let preempts_for_share = name == "a" || name == "b" && rng.one_in(2);
        cluster.set_pool(PromisePool {
            weight,
            preempts_for_share,
            ..PromisePool::named(name)
        })?;
    }
    top_up(cluster, "b", [1, 1, 0], 2 * cpus)?;
    cluster.pass(0)?;
    top_up(cluster, rng.pick("a|a.x|a.x.p"), [1, 1, 0], 2 * cpus)?;
    cluster.settle()?;
    let has = used_in(&PromisePool::named("a"), &cluster.running())[0];
    let (due, evicted) = (
        2 * cpus * weight / (weight + 1),
        cluster.evictions.len() as u64,
    );
    ensure(has == due && evicted == due, || {
        format!("pool a has {has} CPUs, after {evicted} evictions; its share is {due}")
    })
}

/// A large task or gang starts although a stream of small tasks never lets the cluster or the
/// pool's limit drain by itself. Backfill does not delay it.
pub(super) fn no_task_starves(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    // Capacity is held after ten minutes. Tasks that run by then end within the longest run time.
    const LONGEST_S: u64 = 900;
    const DEADLINE_S: u64 = 60 + 600 + LONGEST_S + 1;
    let (agents, pool) = (rng.between(1, 2), rng.pick("a.x|a.y|b"));
    let is_limited = pool != "b" && rng.one_in(3);
    cluster.add_agents(
        &(0..agents)
            .map(|_| [if is_limited { 16 } else { 4 }, 8, 0])
            .collect::<Vec<_>>(),
    )?;
    for name in ["a", "a.x", "a.y", "b"] {
        let limit = [u64::from(is_limited && name == "a") * 4 * agents, 0, 0];
        cluster.set_pool(PromisePool {
            limit,
            ..PromisePool::named(name)
        })?;
    }
    let mut members = vec![rng.one_of(&[[4, 1, 0], [4, 8, 0]])];
    members.extend((1..agents).flat_map(|_| [[1, 1, 0], [3, 1, 0]]));
    let declares = rng.one_in(2);
    while cluster.now_s < DEADLINE_S && cluster.start_of("large").is_none() {
        if cluster.now_s == 60 {
            cluster.submit(PromiseJob::new("large", pool, &members))?;
        }
        let small = PromiseJob::new(&format!("s{}", cluster.now_s), "a.x", &[[1, 1, 0]]);
        cluster.submit(PromiseJob {
            run_s: Some(rng.between(300, LONGEST_S)),
            declares,
            ..small
        })?;
        cluster.pass(if cluster.now_s == 0 { 60 } else { 200 })?;
    }
    ensure(
        cluster
            .start_of("large")
            .is_some_and(|at_s| at_s <= DEADLINE_S),
        || format!("the large job has not started after {DEADLINE_S} s"),
    )
}
