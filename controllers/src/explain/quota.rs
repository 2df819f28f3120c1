//! Explains what does not depend on any one agent: limits, guarantees and the size of the cluster.

use std::sync::Arc;

use stoa_manifests::explain::{Cause, Explanation};
use stoa_manifests::resources::{Milli, Resources, amount_text};

use super::agent_scan::ScanRequest;
use super::context::ExplainContext;
use super::obstacle_text::describe_starved;
use super::summary::{never, single_cause};
use crate::count_limits::{CountLimit, blocking_quota};
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{CachedPool, TaskMeasure, sum_scalars};
use crate::object_cache::{BoundTaskLimit, ExceededQuota, ObjectCache, QuotaUsage};
use crate::placement::{HoldBypass, PackingResult, PackingSlot, check_suitability, pack};
use crate::queue::SchedulingUnit;
use crate::soft_holds::can_ever_fit;

/// With this many suitable agents, guarantees are not expected to keep a unit off all of them.
const AGENTS_MAX: usize = 256;

/// Explains a unit that is larger than a limit of its pool or an ancestor.
pub(super) fn exceeds_limit(
    cache: &ObjectCache,
    pool: &CachedPool,
    unit: &SchedulingUnit,
) -> Option<Explanation> {
    let total = unit.total();
    let mut levels = self_and_ancestors(&pool.name).filter_map(|level| cache.pools.get(level));
    levels.find_map(|level| {
        if let Some(cap) = level.max_running.filter(|cap| *cap < unit.running_count()) {
            let text = format!("pool {} runs at most {cap} tasks at a time", level.name);
            let remedy = format!("`maxRunning` of pool {} to be raised", level.name);
            return Some(never(Cause::MaxRunning, &text, remedy));
        }
        let mut limits = level.limits.iter();
        let (resource, limit) =
            limits.find(|(resource, limit)| total.get(resource).get() > **limit)?;
        let text = format!(
            "{} requests {} {resource}, and pool {} may use at most {}",
            requester(unit),
            amount_text(resource, total.get(resource)),
            level.name,
            amount_text(resource, Milli::new(*limit).unwrap_or_default()),
        );
        Some(never(
            Cause::QuotaLimit,
            &text,
            format!(
                "the limit of pool {} to be raised: nothing else can help",
                level.name
            ),
        ))
    })
}

/// Explains a gang whose tasks fit individually, but not together even on empty agents.
pub(super) fn exceeds_cluster(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    total: &Resources,
) -> Option<Explanation> {
    let ledger = view.allocator.ledger();
    let count = request.unit.tasks.len();
    let text = match total
        .scalars()
        .find(|(resource, need)| *need > ledger.total().get(resource))
    {
        Some((resource, need)) => format!(
            "the {count} tasks of its group need {} {resource} at the same time, and all agents together have {}",
            amount_text(resource, need),
            amount_text(resource, ledger.total().get(resource)),
        ),
        None if can_ever_fit(
            view.cache,
            ledger,
            &request.pool,
            &request.unit.members(ledger.total())?,
        ) =>
        {
            return None;
        }
        None => format!(
            "the {count} tasks of its group do not fit on the agents{} together, even when those are empty",
            super::gangs::describe_domain(&request.unit)
        ),
    };
    Some(never(
        Cause::GroupTooLarge,
        &text,
        "more agents, or a smaller group".to_owned(),
    ))
}

/// Explains a unit that is larger than what other pools' guarantees leave of the cluster.
pub(super) fn exceeds_unguaranteed(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    total: &Resources,
) -> Option<Explanation> {
    let cache = view.cache;
    let pool = &request.pool;
    let levels = || self_and_ancestors(&pool.name).filter_map(|level| cache.pools.get(level));
    let has_reservation = self_and_ancestors(&pool.name).any(|level| {
        view.allocator
            .ledger()
            .reserved_agents(level, true)
            .next()
            .is_some()
    });
    if has_reservation
        || levels().any(|level| {
            total
                .scalars()
                .any(|(name, need)| need <= level.guarantees.get(name))
        })
    {
        return None;
    }
    let kept = sum_scalars(&kept_by_others(cache, pool));
    total.scalars().find_map(|(resource, need)| {
        let all = view.allocator.ledger().total().get(resource);
        let left = all.saturating_sub(kept.get(resource));
        (need > left && left < all).then(|| {
            let need = amount_text(resource, need);
            let left = amount_text(resource, left);
            let text = format!(
                "{} requests {need} {resource}, and the guarantees of other pools leave {left}",
                requester(&request.unit)
            );
            never(
                Cause::Guaranteed,
                &text,
                "those guarantees to be lowered or lent, or more agents".to_owned(),
            )
        })
    })
}

/// Returns what each other pool keeps free while it is idle. A guarantee within another that is not
/// lent either counts once.
fn kept_by_others(cache: &ObjectCache, pool: &CachedPool) -> Vec<Resources> {
    let keeps = |other: &&Arc<CachedPool>| {
        !other.lends && !other.guarantees.is_zero() && !is_within(&pool.name, &other.name)
    };
    let parts = cache.pools.iter().filter(keeps).map(|other| {
        let above = self_and_ancestors(&other.name)
            .skip(1)
            .filter_map(|above| cache.pools.get(above));
        above
            .filter(keeps)
            .fold(other.guarantees.clone(), |left, above| {
                left.saturating_sub(&above.guarantees)
            })
    });
    parts.collect()
}

/// Whether guarantees that are not lent may still block the unit after other obstacles are gone.
/// `all_end` says that the running tasks are among those obstacles.
pub(super) fn guarantees_may_block(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    total: &Resources,
    all_end: bool,
) -> bool {
    let cache = view.cache;
    let ledger = view.allocator.ledger();
    let kept = kept_by_others(cache, &request.pool);
    if Resources::min(&sum_scalars(&kept), total).is_zero() {
        return false;
    }
    if !all_end {
        return true;
    }
    let Some(members) = request.unit.members(ledger.total()) else {
        return true;
    };
    // Assume the worst: the guarantees are kept on the agents that suit the unit, together or apart.
    [vec![sum_scalars(&kept)], kept]
        .into_iter()
        .any(|mut kept| {
            let slots = ledger.by_load().filter_map(|(_, name)| {
                let agent = cache.agents.get(name)?;
                let account = ledger.account(name);
                let here = kept.last().cloned().unwrap_or_default();
                let slot = PackingSlot::new(
                    agent,
                    account.total().saturating_sub(&here),
                    &members,
                    |member| {
                        check_suitability(
                            agent,
                            account,
                            &member.placement(cache, &request.pool, HoldBypass::NONE),
                        )
                        .is_ok()
                    },
                )?;
                kept.pop();
                kept.extend(
                    Some(here.saturating_sub(account.total())).filter(|left| !left.is_zero()),
                );
                Some(slot)
            });
            let slots: Vec<PackingSlot<'_>> = slots.take(AGENTS_MAX).collect();
            slots.len() < AGENTS_MAX && !matches!(pack(&members, &slots), PackingResult::Packed(_))
        })
}

/// Explains that the pool or an ancestor has reached its limit, or that the rest of the limit is
/// held. Unused reservations are blamed only if some agent `fits`.
pub(super) fn explain_limit(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    total: &Resources,
    fits: bool,
) -> Option<Explanation> {
    let shares = view.allocator.shares();
    let ledger = view.allocator.ledger();
    let starvation = view.allocator.starvation();
    let pool = &request.pool.name;
    let count = request.unit.running_count();
    if count > 0
        && let Some((level, cap)) = shares.exceeded_cap(pool, count)
    {
        return Some(explain_cap(level, cap));
    }
    let (hit, uses, beyond, ending) = if let Err(hit) = shares.within_limits(pool, total) {
        (hit, "uses", "", "tasks")
    } else if fits && let Err(hit) = shares.within_limits_with_reserved(ledger, pool, None, total) {
        (
            hit,
            "uses or reserves",
            " than its reservations can provide",
            "tasks or reservations",
        )
    } else {
        let starved = starvation.limit_holder(shares, pool, (total, count), &request.bypass)?;
        let detail = format!(
            "the rest of its pool's limit is held {}",
            describe_starved(Some(starved), request.namespace())
        );
        let remedy = "that task to start and tasks of the pool to end, or the limit to be raised";
        return Some(single_cause(
            Cause::LimitHeld,
            detail,
            Some(remedy.to_owned()),
        ));
    };
    let pool = &hit.pool;
    let resource = &hit.resource;
    let this = if request.unit.tasks.len() > 1 {
        "its group"
    } else {
        "this"
    };
    let [used, limit, more] =
        [hit.used, hit.limit, hit.requested].map(|amount| amount_text(resource, amount));
    let detail = format!(
        "pool {pool} {uses} {used} of at most {limit} {resource}, and {this} requests {more} more{beyond}"
    );
    let exceeded = shares.limit_excess(&request.pool.name, total);
    let remedy = match exceeded.as_slice() {
        [_, .., (top, _)] => format!(
            "{ending} of pool {top} to end, or the limits from pool {pool} up to it to be raised"
        ),
        [] | [_] => format!("{ending} of pool {pool} to end, or its limit to be raised"),
    };
    Some(single_cause(Cause::QuotaLimit, detail, Some(remedy)))
}

/// Explains a unit that a ResourceQuota would refuse.
pub(super) fn explain_quota(cache: &ObjectCache, unit: &SchedulingUnit) -> Option<Explanation> {
    if let Some(BoundTaskLimit {
        exceeded,
        user_share: Some(share),
    }) = cache.exceeded_bound_tasks(&unit.tasks, std::iter::empty())
    {
        let user = unit.tasks.first()?.shape.user.as_ref()?;
        let quota = describe_quota(exceeded);
        let detail = format!("one user may run {share} tasks at a time under {quota}");
        let remedy = format!("tasks of user {user} to end, or that quota to be raised");
        return Some(single_cause(Cause::ResourceQuota, detail, Some(remedy)));
    }
    let exceeded = blocking_quota(cache, &unit.tasks)?;
    let usage = QuotaUsage::of(unit.tasks.iter().map(Arc::as_ref));
    if usage.amount(exceeded.entry) <= exceeded.entry.hard {
        return Some(explain_count_limit(CountLimit::Quota(exceeded)));
    }
    let text = format!(
        "{} needs more than {}",
        requester(unit),
        describe_quota(exceeded)
    );
    Some(never(
        Cause::ResourceQuota,
        &text,
        "that quota to be raised".to_owned(),
    ))
}

/// Names the limit, and what ends the wait for it.
pub(super) fn explain_count_limit(limit: CountLimit<'_>) -> Explanation {
    match limit {
        CountLimit::Cap(pool, cap) => explain_cap(pool, cap),
        CountLimit::Quota(exceeded) => {
            let namespace = &exceeded.quota.key.namespace;
            let detail = format!("too little is left of {}", describe_quota(exceeded));
            let release = if exceeded.entry.measure == TaskMeasure::StoredBytes {
                format!("objects of namespace {namespace} to be deleted")
            } else {
                format!("tasks of namespace {namespace} to end")
            };
            let remedy = format!("{release}, or that quota to be raised");
            single_cause(Cause::ResourceQuota, detail, Some(remedy))
        }
    }
}

fn describe_quota(ExceededQuota { quota, entry }: ExceededQuota<'_>) -> String {
    format!(
        "the limit {}={} of ResourceQuota {}",
        entry.name, entry.hard_text, quota.key.name
    )
}

fn explain_cap(pool: &str, cap: usize) -> Explanation {
    let detail = format!("pool {pool} runs at most {cap} tasks at a time");
    let remedy = format!("tasks of pool {pool} to end, or its `maxRunning` to be raised");
    single_cause(Cause::MaxRunning, detail, Some(remedy))
}

/// Returns the subject of a sentence about the unit's total request.
fn requester(unit: &SchedulingUnit) -> &'static str {
    if unit.tasks.len() > 1 {
        "its group"
    } else {
        "it"
    }
}
