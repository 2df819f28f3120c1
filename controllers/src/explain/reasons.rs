//! Builds the explanation for a class of tasks. It first checks the obstacles that do not depend on
//! any agent. Then, if some agents have enough capacity, it looks for what else blocks the class.

use manifests::explain::{Cause, Explanation, Refused};
use manifests::kinds::Preemption;
use manifests::resources::{Ratio, amount_text};

use super::agent_scan::{AgentScan, ScanRequest};
use super::summary::{single_cause, summarise};
use crate::fairness::{DrfPosition, LimitExceeded};
use crate::model::{CachedFramework, ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::offers::Allocator;
use crate::queue::{SchedulingQueue, SchedulingUnit, TaskClass};

/// Maximum number of names listed in a message.
const EXAMPLES_MAX: usize = 3;

/// The result of the checks that do not depend on any agent.
#[derive(Debug)]
pub(super) enum Precheck {
    /// The class is already explained.
    Explained(Explanation),
    /// The agents must be scanned.
    NeedsScan(Box<AgentScan>),
}

/// Whether the class has no known obstacle and is about to be tried by the scheduler.
pub(super) fn is_about_to_be_tried(
    cache: &ObjectCache,
    queue: &SchedulingQueue,
    (framework, class): &(ObjectKey, TaskClass),
) -> bool {
    let cached = cache.frameworks.get(framework);
    !queue.is_blocked(framework, class) && cached.is_some_and(|cached| has_pool(cache, cached))
}

fn has_pool(cache: &ObjectCache, framework: &CachedFramework) -> bool {
    framework
        .all_pools()
        .any(|pool| cache.usable_pool(framework, pool).is_some())
}

/// Returns an explanation that lists the tasks being preempted for the class, if there are any.
pub(super) fn explain_preemption<'a>(
    victims: impl Iterator<Item = &'a ObjectKey>,
    namespace: &str,
) -> Option<Explanation> {
    let mut names: Vec<String> = victims
        .map(|task| task.describe("task", namespace))
        .collect();
    let more = names.len().saturating_sub(EXAMPLES_MAX);
    names.truncate(EXAMPLES_MAX);
    names.extend((more > 0).then(|| format!("{more} more")));
    let names = names.join(", ");
    let text = format!("agents are full; preempting {names}");
    let remedy = format!("{names} to stop");
    (!names.is_empty()).then(|| single_cause(Cause::Insufficient, text, Some(remedy)))
}

/// Checks for obstacles that do not depend on any agent.
pub(super) fn precheck(
    cache: &ObjectCache,
    allocator: &Allocator,
    queue: &SchedulingQueue,
    (framework, class): &(ObjectKey, TaskClass),
) -> Precheck {
    let Some(cached) = cache.frameworks.get(framework) else {
        let text = format!("framework {} does not exist", framework.name);
        return not_found(text);
    };
    if !has_pool(cache, cached) {
        let mut pools = cached.all_pools();
        if let Some(denied) = pools.find_map(|pool| cache.pool_denied(&framework.namespace, pool)) {
            let text = format!("framework {} is not ready: {denied}", framework.name);
            let remedy = "an administrator to allow the pool, or a framework in another pool";
            return Precheck::Explained(single_cause(
                Cause::NoFramework,
                text,
                Some(remedy.to_owned()),
            ));
        }
        let text = format!(
            "framework {} names pool {}, which does not exist",
            framework.name, cached.pool
        );
        return not_found(text);
    }
    let Some(unit) = queue.peek_unit(cache, framework, class) else {
        let text = "waiting for the other tasks of its group to be created".to_owned();
        return Precheck::Explained(single_cause(Cause::Group, text, None));
    };
    if let Some(error) = unit
        .tasks
        .iter()
        .find_map(|task| task.request_error.as_ref())
    {
        let text = format!("its resource request is invalid: {error}");
        return Precheck::Explained(single_cause(Cause::TooLarge, text, None));
    }
    check_pools(cache, allocator, cached, unit)
}

/// Picks the first pool whose limits admit the scheduling unit, and returns the agent scan to run.
/// If no pool admits the unit, returns an explanation instead.
fn check_pools(
    cache: &ObjectCache,
    allocator: &Allocator,
    framework: &CachedFramework,
    unit: SchedulingUnit,
) -> Precheck {
    let total = allocator.ledger.total();
    let pools = SchedulingQueue::candidate_pools(cache, &allocator.shares, total, framework, &unit);
    let Some(pool) = pools.first() else {
        return Precheck::Explained(bid_too_low(cache, framework, &unit));
    };
    let mut request = ScanRequest::new(unit, pool.clone());
    let mut first = None;
    for pool in pools {
        match allocator.shares.within_limits(&pool, &request.total) {
            Ok(()) => {
                request.pool = pool;
                return Precheck::NeedsScan(Box::new(AgentScan::new(request)));
            }
            Err(hit) => first = first.or(Some(hit)),
        }
    }
    Precheck::Explained(first.as_ref().map(explain_limit).unwrap_or_default())
}

fn not_found(text: String) -> Precheck {
    let remedy = Some("it to be created".to_owned());
    Precheck::Explained(single_cause(Cause::NoFramework, text, remedy))
}

/// Explains a bid that is below the reserve price of every pool.
fn bid_too_low(
    cache: &ObjectCache,
    framework: &CachedFramework,
    unit: &SchedulingUnit,
) -> Explanation {
    let bid = unit.tasks.first().map_or(0.0, |task| task.bid);
    let known = framework
        .all_pools()
        .filter_map(|pool| cache.usable_pool(framework, pool));
    let prices = known.map(|pool| {
        format!(
            "pool {} has a reserve price of {}",
            pool.name, pool.reserve_price
        )
    });
    let prices: Vec<String> = prices.take(EXAMPLES_MAX).collect();
    let text = format!("it bids {bid}, and {}", prices.join(", "));
    let remedy = "a higher bid (`spec.bid`), or a lower `spec.reservePrice` of the pool";
    single_cause(Cause::QuotaLimit, text, Some(remedy.to_owned()))
}

/// Explains that the pool or an ancestor has reached its limit.
fn explain_limit(exceeded: &LimitExceeded) -> Explanation {
    let amount = |amount| amount_text(&exceeded.resource, amount);
    let (pool, resource) = (&exceeded.pool, &exceeded.resource);
    let detail = format!(
        "pool {pool} uses {} of at most {} {resource}, and this requests {} more",
        amount(exceeded.used),
        amount(exceeded.limit),
        amount(exceeded.requested)
    );
    let remedy = if exceeded.requested > exceeded.limit {
        // The request would exceed the limit even if the pool were empty.
        format!("the limit of pool {pool} to be raised: nothing else can help")
    } else {
        format!("tasks of pool {pool} to end, or its limit to be raised")
    };
    single_cause(Cause::QuotaLimit, detail, Some(remedy))
}

/// Builds the explanation after all agents have been scanned.
pub(super) fn explain_scan(
    cache: &ObjectCache,
    allocator: &Allocator,
    scan: AgentScan,
) -> Explanation {
    let (request, fits, mut found) = scan.finish();
    if let Some(explanation) = exceeds_cluster(allocator, &request).filter(|_| fits > 0) {
        return explanation;
    }
    if let Some(explanation) = explain_reserved_limit(allocator, &request).filter(|_| fits > 0) {
        return explanation;
    }
    if fits > 0 {
        let (cause, detail) = explain_despite_fit(cache, allocator, &request);
        found.push(Refused {
            agents: fits,
            examples: Vec::new(),
            cause,
            detail,
        });
    }
    let mut explanation = summarise(found, &request.describe());
    let full = explanation
        .refusals
        .iter()
        .any(|r| r.cause == Cause::Insufficient);
    if full && fits == 0 {
        let stopped = preemption_note(cache, &request.pool);
        explanation.waits_for = explanation.waits_for.map(|wait| format!("{wait}{stopped}"));
    }
    explanation
}

/// Returns an explanation if the rest of the pool's limit is taken up by reservations that the
/// scheduling unit cannot use.
fn explain_reserved_limit(allocator: &Allocator, request: &ScanRequest) -> Option<Explanation> {
    let Allocator { shares, ledger, .. } = allocator;
    let within = shares.within_limits_with_reserved(ledger, &request.pool, None, &request.total);
    let hit = within.err()?;
    let amount = |amount| amount_text(&hit.resource, amount);
    let detail = format!(
        "pool {} uses or reserves {} of at most {} {}, and this requests {} more than its \
         reservations can provide",
        hit.pool,
        amount(hit.used),
        amount(hit.limit),
        hit.resource,
        amount(hit.requested)
    );
    let remedy = format!(
        "tasks or reservations of pool {} to end, or its limit to be raised",
        hit.pool
    );
    Some(single_cause(Cause::QuotaLimit, detail, Some(remedy)))
}

/// Explains a group whose tasks fit individually but together exceed the cluster's capacity.
fn exceeds_cluster(allocator: &Allocator, request: &ScanRequest) -> Option<Explanation> {
    let total = allocator.ledger.total();
    let mut whole = request.total.scalars();
    let (resource, need) = whole.find(|(resource, need)| *need > total.get(resource))?;
    let text = format!(
        "the {} tasks of its group need {} {resource} at the same time, and all agents together have {}",
        request.unit.tasks.len(),
        amount_text(resource, need),
        amount_text(resource, total.get(resource)),
    );
    let remedy = "more agents, or a smaller group".to_owned();
    Some(single_cause(Cause::TooLarge, text, Some(remedy)))
}

/// Returns a note about preemption if the pool enables it.
fn preemption_note(cache: &ObjectCache, pool: &ObjectName) -> &'static str {
    match cache.pools.get(pool).map(|pool| pool.preemption) {
        Some(Preemption::LowerPriority) => {
            "; lower-priority tasks are preempted for it if that helps and disruption budgets allow it"
        }
        Some(Preemption::Never) | None => "",
    }
}

/// Explains why the scheduling unit is pending although some agents have enough capacity.
fn explain_despite_fit(
    cache: &ObjectCache,
    allocator: &Allocator,
    request: &ScanRequest,
) -> (Cause, String) {
    let (shares, pool) = (&allocator.shares, &request.pool);
    let free = allocator.ledger.free();
    let count = request.unit.tasks.len();
    let namespace = request.namespace();
    match shares.withholder(pool, free, &request.total) {
        Some(owed) => {
            let owed = cache.visible_pool(namespace, &owed);
            let owed = owed.map_or("another pool".to_owned(), |owed| format!("pool {owed}"));
            (
                Cause::Guaranteed,
                format!("free resources are guaranteed to {owed}"),
            )
        }
        None if count > 1 => (
            Cause::Group,
            format!("all {count} tasks of the group have to fit at the same time"),
        ),
        None => (
            Cause::FairShare,
            describe_drf_position(cache, namespace, pool, &shares.position(pool)),
        ),
    }
}

/// Describes which pools are ahead in DRF order, with their weighted shares.
fn describe_drf_position(
    cache: &ObjectCache,
    namespace: &str,
    pool: &ObjectName,
    position: &DrfPosition,
) -> String {
    let one = |(name, share): &(ObjectName, Ratio)| {
        let name = cache.visible_pool(namespace, name);
        format!("{} ({share})", name.unwrap_or("another pool"))
    };
    let ahead = position.ahead.iter().take(EXAMPLES_MAX).map(one);
    let more = position.ahead.len().saturating_sub(EXAMPLES_MAX);
    let ahead: Vec<String> = ahead
        .chain((more > 0).then(|| format!("{more} more")))
        .collect();
    if ahead.is_empty() {
        return format!("pool {pool} is next");
    }
    format!(
        "pool {} is waiting for its turn: its weighted share is {}, higher than that of {}",
        position.pool.0,
        position.pool.1,
        ahead.join(", ")
    )
}
