//! Adds to an explanation how a waiting unit fares in sharing: who borrowed its guarantee, who is
//! served first, why no task is preempted for it, and why its start is unknown.
//!
//! All tasks of a class get the same notes, so the notes contain nothing that differs among them.

use std::collections::BTreeMap;

use stoa_manifests::explain::{Cause, Explanation, HeldCapacity};
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::kinds::{DemandSource, Preemption};
use stoa_manifests::resources::{Resources, amount_text};

use super::agent_scan::ScanRequest;
use super::context::ExplainContext;
use super::obstacle_text::describe_pool;
use crate::fairness::Precedence;
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{ObjectKey, ObjectKeyExt};
use crate::object_cache::VictimRank;
use crate::preempt::{NoVictims, borrowed_by, may_preempt};
use crate::queue::TaskClass;
use crate::soft_holds::{EarliestFitInput, ExpectedRuns, StartEstimate};
use crate::txn;

/// Maximum number of names in a list.
const NAMES_MAX: usize = 3;

/// Maximum number of other waiting frameworks that a unit is compared with.
const FRAMEWORKS_MAX: usize = 64;

/// Adds the notes. `work` is increased by the number of objects examined.
///
/// `first_remedy` is the first of the steps that `explanation` waits for.
pub(super) fn add(
    view: ExplainContext<'_>,
    class: &(ObjectKey, TaskClass),
    request: &ScanRequest,
    first_remedy: Option<&str>,
    explanation: &mut Explanation,
    work: &mut usize,
) {
    let total = request.unit.total();
    explanation.notes.extend(guarantee(view, request, &total));
    explanation
        .notes
        .extend(served_first(view, &class.0, request, work));
    explanation.notes.extend(preemption(view, class, request));
    explanation.notes.extend(spent_budget(view, request));
    add_own_hold(view, class, explanation);
    add_unknown_start(view, request, first_remedy, explanation, work);
}

/// Formats a list as `a, b, c and 2 more`.
pub(super) fn list(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    let more = (more > 0).then(|| format!(" and {more} more"));
    names.join(", ") + &more.unwrap_or_default()
}

/// Says who borrowed the guarantee within which the unit fits, or that it fits within none.
fn guarantee(view: ExplainContext<'_>, request: &ScanRequest, total: &Resources) -> Option<String> {
    let cache = view.cache;
    let shares = view.allocator.shares();
    let pool = &request.pool.name;
    let covering = shares.covering_pools(pool, total);
    let levels = self_and_ancestors(pool).filter_map(|level| cache.pools.get(level));
    let guaranteed = levels.filter(|level| !level.guarantees.is_zero());
    let level = guaranteed.min_by_key(|level| !covering.contains(&&level.name))?;
    let name = &level.name;
    let promised = &level.guarantees;
    if covering.is_empty() {
        let unused = promised.saturating_sub(&shares.subtree_allocation(name));
        let unused = if unused.is_zero() {
            "nothing".to_owned()
        } else {
            unused.to_string()
        };
        return Some(format!(
            "it does not fit within the guarantee of pool {name} ({promised}), of which {unused} is unused"
        ));
    }
    let others = cache
        .pools
        .iter()
        .filter(|other| !is_within(&other.name, name));
    let borrowers = others.flat_map(|other| {
        let owed = promised
            .scalars()
            .filter(|(resource, _)| !total.get(resource).is_zero());
        owed.filter_map(move |(resource, _)| {
            let amount = borrowed_by(cache, shares, &other.name, pool, resource);
            let borrower = || describe_pool(cache, request.namespace(), &other.name);
            (!amount.is_zero()).then(|| {
                format!(
                    "{} ({} {resource})",
                    borrower(),
                    amount_text(resource, amount)
                )
            })
        })
    });
    let borrowers: Vec<String> = borrowers.collect();
    let borrowed = (!borrowers.is_empty()).then(|| format!("; borrowed by {}", list(borrowers)));
    Some(format!(
        "it fits within the guarantee of pool {name} ({promised}){}",
        borrowed.unwrap_or_default()
    ))
}

/// Names the pools and frameworks whose first waiting task is served before the unit, and why.
fn served_first(
    view: ExplainContext<'_>,
    framework: &ObjectKey,
    request: &ScanRequest,
    work: &mut usize,
) -> Option<String> {
    let ExplainContext { cache, queue, .. } = view;
    let shares = view.allocator.shares();
    let namespace = request.namespace();
    let own = queue.contender(shares, framework, &request.pool.name, &request.unit);
    let others = queue
        .frameworks()
        .filter(|other| *other != framework)
        .take(FRAMEWORKS_MAX);
    let ahead = others.inspect(|_| *work += 4).filter_map(|other| {
        let pool = cache.scheduling_pool(cache.queued_framework(other)?)?;
        let unit = queue.first_unit(cache, other)?;
        let why = shares.precedence(&queue.contender(shares, other, &pool.name, &unit), &own)?;
        let who = if pool.name == own.pool {
            other.describe("framework", namespace)
        } else {
            describe_pool(cache, namespace, &pool.name)
        };
        Some((who, why))
    });
    let ahead: BTreeMap<String, Precedence> = ahead.collect();
    let described = ahead.into_iter().map(|(who, why)| {
        let why = match why {
            Precedence::Guarantee => "within its guarantee",
            Precedence::Share => "smaller weighted share",
            Precedence::Price => "higher bid for its request",
            Precedence::Priority => "equal share, higher priority",
            Precedence::PastUsage => "similar share, less past usage",
            Precedence::Age => "equal share, older task",
        };
        format!("{who} ({why})")
    });
    let described: Vec<String> = described.collect();
    (!described.is_empty()).then(|| format!("served first: {}", list(described)))
}

/// Says why no task is preempted for the unit.
fn preemption(
    view: ExplainContext<'_>,
    class: &(ObjectKey, TaskClass),
    request: &ScanRequest,
) -> Option<String> {
    if let Some(cause) = view.cache.recovery.held_by(HoldScope::Cluster) {
        return Some(format!(
            "no task is preempted for now, because {}",
            cause.describe()
        ));
    }
    let pool = &request.pool;
    let is_revocable = request
        .unit
        .tasks
        .iter()
        .any(|task| !VictimRank::from_task(task).non_revocable);
    let reason = match view.preemptor.failure_of(class) {
        _ if is_revocable => "it is revocable".to_owned(),
        _ if request.unit.tasks.iter().any(|task| task.never_preempts) => {
            never_preempts(view, &class.0, request).to_owned()
        }
        Some(NoVictims::Budget(budget)) => {
            format!(
                "{} does not allow as many evictions as are needed",
                budget.describe("disruption budget", request.namespace())
            )
        }
        Some(NoVictims::MinimumRunTime(end)) => format!(
            "a task that it could preempt has its pool's minimum run time until {}",
            txn::format_time(*end)
        ),
        Some(NoVictims::DidNotFit) => "it did not fit after the last preemption".to_owned(),
        Some(NoVictims::NoneEligible) => {
            "it may preempt none of the tasks that are in its way".to_owned()
        }
        Some(NoVictims::NotEnough) => {
            "the tasks that it may preempt would not free enough".to_owned()
        }
        Some(NoVictims::NotEnabled) if pool.preemption == Preemption::LowerPriority => {
            "no running task has a lower priority".to_owned()
        }
        None if may_preempt(view.cache, &pool.name) => return None,
        Some(NoVictims::NotEnabled) | None => format!(
            "it fits within no guarantee, and pool {} has `preemption: Never` and no `fairSharePreemption`",
            pool.name
        ),
    };
    Some(format!("no task is preempted for it: {reason}"))
}

/// Says why the unit never preempts.
fn never_preempts(
    view: ExplainContext<'_>,
    framework: &ObjectKey,
    request: &ScanRequest,
) -> &'static str {
    let mut stored = request
        .unit
        .tasks
        .iter()
        .filter_map(|task| view.cache.tasks.get(&task.key));
    match view.allocator.demands().source(framework) {
        _ if stored.any(|task| task.never_preempts) => "it has `preemptionPolicy: Never`",
        _ if request
            .unit
            .tasks
            .iter()
            .any(|task| task.waiting_launch.is_some()) =>
        {
            "a Mesos launch only waits for the capacity of its offer"
        }
        _ if request.unit.is_chosen() => "its scheduler's choice does not have `mayPreempt`",
        Some(DemandSource::Agent) => {
            "the size of its tasks is unknown; declare it in `spec.demand.tasks`"
        }
        Some(_) => "it has left capacity unused that was freed for it, and backs off",
        None => "the pool's unused reservations take up its guarantee",
    }
}

/// Names the frameworks that have offers of the closest agents, which are too full for the unit.
pub(super) fn add_offers(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    explanation: &mut Explanation,
) {
    let agents = explanation
        .refusals
        .first()
        .into_iter()
        .flat_map(|refused| &refused.examples);
    let offers = agents.flat_map(|agent| view.allocator.offers().on_agent(agent));
    let described = offers.filter(|offer| offer.may_be_accepted()).map(|offer| {
        let framework = offer
            .target
            .framework
            .describe("framework", request.namespace());
        format!(
            "{} on {} to {framework}",
            offer.charged.without_ports(),
            offer.target.agent
        )
    });
    let described: Vec<String> = described.collect();
    if !described.is_empty() {
        explanation
            .summary
            .push_str(&format!("; offered and not yet used: {}", list(described)));
    }
}

/// Says that the namespace's bids no longer count.
fn spent_budget(view: ExplainContext<'_>, request: &ScanRequest) -> Option<String> {
    let pool = &request.pool;
    let bid_max = view.cache.bid_max(pool, &request.namespace().into())?;
    (bid_max < i64::MAX).then(|| {
        format!(
            "its namespace has spent its budget in pool {}, so it bids the reserve price of {} until the budgets of later periods cover that",
            pool.name, pool.reserve_price
        )
    })
}

/// Says where capacity is held for the first unit of the class.
fn add_own_hold(
    view: ExplainContext<'_>,
    (framework, class): &(ObjectKey, TaskClass),
    explanation: &mut Explanation,
) {
    let starved = view.allocator.starvation().unit_in(framework, class);
    let Some((starved, task)) = starved.and_then(|starved| Some((starved, starved.task()?))) else {
        return;
    };
    let agents: Vec<String> = starved.agents.iter().map(ToString::to_string).collect();
    let place = if agents.is_empty() {
        "under its pool's limit".to_owned()
    } else {
        format!("on {}", list(agents.clone()))
    };
    explanation.notes.push(format!(
        "capacity {place} is held for {} as it frees up",
        task.describe("task", &framework.namespace)
    ));
    explanation.held = Some(HeldCapacity {
        task: task.name.to_string(),
        agents,
    });
}

/// Names the running task that keeps the start unknown, or says that no end of a task would help.
fn add_unknown_start(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    first_remedy: Option<&str>,
    explanation: &mut Explanation,
    work: &mut usize,
) {
    let ledger = view.allocator.ledger();
    let shares = view.allocator.shares();
    let starvation = view.allocator.starvation();
    let Some(members) = request.unit.members(ledger.total()) else {
        return;
    };
    let pool = &request.pool.name;
    let unit = &request.unit;
    let is_planned = unit
        .tasks
        .iter()
        .any(|task| view.starts.contains(&task.key));
    // The search does not count tasks.
    if is_planned || shares.exceeded_cap(pool, unit.running_count()).is_some() {
        return;
    }
    let input = EarliestFitInput {
        runs: &ExpectedRuns::cached(view.cache, view.now),
        trusts_guesses: true,
        cache: view.cache,
        ledger,
        shares,
        pool: &request.pool,
        members: &members,
        bypass: &starvation.full_bypass(unit, view.cache.run_time_of(pool), view.now),
        awaits_bookings: true,
        now: view.now,
    };
    let describe = |task: &ObjectKey| task.describe("task", request.namespace());
    match input.earliest(work).map(|fit| fit.start) {
        Some(StartEstimate::After(_, task)) => explanation.notes.push(format!(
            "its start time is unknown: {} has no `expectedDuration` or `maxRunTime`, or has overrun",
            describe(&task)
        )),
        Some(StartEstimate::AfterService(task)) => explanation.notes.push(format!(
            "its start time is unknown: {} has `restartPolicy: Always`, and does not end by itself",
            describe(&task)
        )),
        None if input.sees_all_agents() => {
            let remedy = "more agents, or for cordons, reservations or guarantees to be lifted: it would not fit if all tasks ended";
            // More agents do not lift a quota limit, so the limit stays the first thing to wait for.
            let is_limited = explanation.refusals.first().is_some_and(|first| first.cause.category() == Cause::QuotaLimit);
            explanation.waits_for = Some(match first_remedy {
                Some(limit) if is_limited => format!("{limit}; then {remedy}"),
                Some(_) | None => remedy.to_owned(),
            });
        }
        Some(StartEstimate::At(_)) | None => {}
    }
}
