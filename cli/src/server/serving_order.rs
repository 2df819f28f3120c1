//! Runs the allocator's fair sharing on the queues of `stoa queue`, as if every request fitted and no
//! task ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_controllers::Shares;
use stoa_controllers::ledger::ChargeTarget;
use stoa_controllers::model::{Cacheable, CachedPool, ObjectKey, ObjectName};
use stoa_controllers::object_cache::to_millionths;
use stoa_why::{CompetingQueue, CompetingQueues};

/// Returns the index of the queue that is served in each of at most `turns` turns. `unshared` is the
/// server's flag of that name.
pub(super) fn serving_order(
    competing: CompetingQueues,
    turns: usize,
    unshared: &BTreeSet<String>,
    now_ms: u64,
) -> Vec<usize> {
    let mut shares = Shares::default();
    shares.set_time(now_ms.into());
    shares.exclude(unshared.clone());
    shares.set_total(&competing.total);
    let queues = competing.queues.iter().enumerate();
    let targets: Vec<_> = queues.map(|(index, it)| queue_target(index, it)).collect();
    let pools = competing.pools.into_iter();
    let pools = pools.map(|pool| Arc::new(CachedPool::parse(pool, now_ms.into())));
    let pools: Vec<_> = pools.collect();
    for pool in &pools {
        shares.set_pool(&pool.name, Some(pool));
    }
    for (target, queue) in targets.iter().zip(&competing.queues) {
        shares.add(target, &queue.used);
    }
    // Each pool also holds what its unlisted frameworks use. Children sort after their parents.
    for pool in pools.iter().rev() {
        let allocated = pool.status.allocated.exact().unwrap_or_default();
        let rest = allocated.saturating_sub(&shares.subtree_allocation(&pool.name));
        shares.add(&charge_target("others", pool.name.clone()), &rest);
    }
    let mut served = vec![0; targets.len()];
    for (target, queue) in targets.iter().zip(&competing.queues) {
        request_next(&mut shares, target, queue, 0);
    }
    let order = std::iter::from_fn(|| {
        let index: usize = shares.next()?.0.name.parse().ok()?;
        let (target, queue) = targets.get(index).zip(competing.queues.get(index))?;
        shares.add(target, &queue.requests.get(served[index])?.0);
        served[index] += 1;
        request_next(&mut shares, target, queue, served[index]);
        Some(index)
    });
    order.take(turns).collect()
}

/// A queue is a framework whose name is its index. The root of the pool tree serves no frameworks, so
/// an unknown pool needs a name.
fn queue_target(index: usize, queue: &CompetingQueue) -> ChargeTarget {
    let pool = Some(queue.pool.as_str()).filter(|name| !name.is_empty());
    charge_target(&index.to_string(), pool.unwrap_or("*").into())
}

fn charge_target(framework: &str, pool: ObjectName) -> ChargeTarget {
    ChargeTarget {
        framework: ObjectKey::new("", framework),
        pool: Some(pool),
        agent: ObjectName::default(),
        source: None,
    }
}

/// Enters the queue's request after the `served` ones in the order, or removes the queue.
fn request_next(shares: &mut Shares, target: &ChargeTarget, queue: &CompetingQueue, served: usize) {
    let pool = target.pool.clone().unwrap_or_default();
    match queue.requests.get(served) {
        Some((amount, queued_us, bid)) => {
            let next = shares.task_request(amount, (*queued_us, 0), bid.map(to_millionths));
            shares.set_request(&target.framework, &pool, next);
        }
        None => shares.deactivate(&target.framework, &pool),
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::resources::{ResourceList, Resources};
    use stoa_why::workload::fixtures::read;

    use super::*;

    fn cpus(count: u32) -> Resources {
        let list: ResourceList = format!("cpus={count}").parse().unwrap();
        list.exact().unwrap()
    }

    #[test]
    fn queues_take_turns_by_share_or_else_by_age() {
        let order = |pools: &[&str], total| {
            let queue = |pool: &str, times: [i64; 3]| CompetingQueue {
                pool: pool.to_owned(),
                used: Resources::default(),
                requests: times.map(|at| (cpus(2), at, None)).to_vec(),
            };
            let competing = CompetingQueues {
                pools: pools.iter().map(|yaml| read(yaml)).collect(),
                total,
                queues: vec![queue("a", [1, 2, 5]), queue("b", [3, 4, 6])],
            };
            serving_order(competing, 5, &BTreeSet::new(), 0)
        };
        let pools = [
            "{metadata: {name: a}, spec: {weight: 1}, status: {allocated: {cpus: 1}}}",
            "{metadata: {name: b}, spec: {weight: 3}}",
        ];
        assert_eq!(order(&pools, cpus(100)), [1, 1, 0, 1, 0]);
        assert_eq!(order(&[], Resources::default()), [0, 0, 1, 1, 0]);
    }
}
