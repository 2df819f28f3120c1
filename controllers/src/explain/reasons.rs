//! Builds the explanation for a class of tasks. It first checks the obstacles that do not depend on
//! any agent. Then, if some agents have enough capacity, it looks for what else blocks the class.

use std::sync::Arc;

use stoa_manifests::explain::{Cause, Explanation, Refused};
use stoa_manifests::resources::Resources;

use super::agent_scan::{AgentRemedy, AgentScan, ScanRequest, ScanResult};
use super::context::ExplainContext;
use super::notes;
use super::obstacle_text::describe_guarantee;
use super::quota::{
    exceeds_cluster, exceeds_limit, exceeds_unguaranteed, explain_limit, guarantees_may_block,
};
use super::reservations::explain_reservation;
use super::summary::{never, single_cause, summarise};
use super::volumes::{explain_volumes, volume_notes};
use crate::model::{CachedFramework, ObjectKey, ObjectKeyExt};
use crate::object_cache::ObjectCache;
use crate::placement::{ColocatedRequest, HoldBypass, check_suitability};
use crate::queue::{SchedulingQueue, SchedulingUnit, TaskClass};

/// Maximum number of names listed in a message.
const EXAMPLES_MAX: usize = 3;

/// The result of the checks that do not depend on any agent.
#[derive(Debug)]
pub(super) enum Precheck {
    /// The class is already explained.
    Explained(Box<Explanation>),
    /// The agents must be scanned.
    NeedsScan(Box<AgentScan>),
}

impl Precheck {
    fn explained(explanation: Explanation) -> Self {
        Self::Explained(Box::new(explanation))
    }
}

/// Whether the class has no known obstacle and is about to be tried by the scheduler.
pub(super) fn is_about_to_be_tried(
    cache: &ObjectCache,
    queue: &SchedulingQueue,
    (framework, class): &(ObjectKey, TaskClass),
) -> bool {
    let cached = cache.queued_framework(framework);
    !queue.is_blocked(framework, class) && cached.is_some_and(|cached| has_pool(cache, cached))
}

fn has_pool(cache: &ObjectCache, framework: &CachedFramework) -> bool {
    framework
        .all_pools()
        .any(|pool| cache.usable_pool(framework, pool).is_some())
}

/// Returns an explanation that lists the tasks being preempted for the class, if there are any.
pub(super) fn explain_preemption(
    view: ExplainContext<'_>,
    (framework, class): &(ObjectKey, TaskClass),
) -> Option<Explanation> {
    let mut victims = Vec::new();
    let mut units = Vec::new();
    for (unit, own) in view.preemptor.nominations_of(framework, class) {
        victims.extend(own);
        units.extend(unit.tasks.first().map(|task| format!("task {}", task.key)));
    }
    if victims.is_empty() {
        return None;
    }
    let victims = describe_victims(victims, &framework.namespace);
    // The explanation is shared with the tasks of the class that nothing is preempted for.
    let (text, remedy) = if view
        .queue
        .peek_units(view.cache, framework, class)
        .nth(units.len())
        .is_some_and(|unit| unit.tasks[0].key.placeholder_owner().is_none())
    {
        let units = notes::list(units);
        (
            format!("preempting {victims} for {units}"),
            format!("{victims} to stop, if it is {units}; otherwise more capacity to become free"),
        )
    } else {
        (
            format!("preempting {victims}"),
            format!("{victims} to stop"),
        )
    };
    Some(single_cause(Cause::Preempting, text, Some(remedy)))
}

/// Names the victims of this namespace, and counts the others.
fn describe_victims(victims: Vec<&ObjectKey>, namespace: &str) -> String {
    let (own, foreign): (Vec<_>, Vec<_>) = victims
        .into_iter()
        .partition(|victim| *victim.namespace == *namespace);
    let others = match foreign[..] {
        [] => None,
        [one] => Some(one.describe("task", namespace)),
        [..] => Some(format!("{} tasks of other namespaces", foreign.len())),
    };
    let own = own.iter().map(|task| task.describe("task", namespace));
    notes::list(others.into_iter().chain(own).collect())
}

/// Checks for obstacles that do not depend on any agent.
pub(super) fn precheck(
    view: ExplainContext<'_>,
    (framework, class): &(ObjectKey, TaskClass),
) -> Precheck {
    let ExplainContext { cache, queue, .. } = view;
    let Some(cached) = cache.queued_framework(framework) else {
        let text = format!("framework {} does not exist", framework.name);
        return not_found(Cause::NoFramework, text);
    };
    if !has_pool(cache, cached) {
        let mut pools = cached.all_pools();
        if let Some(denied) = pools.find_map(|pool| cache.pool_denied(&framework.namespace, pool)) {
            let text = format!("framework {} is not ready: {denied}", framework.name);
            let remedy = "an administrator to allow the pool, or a framework in another pool";
            return Precheck::explained(single_cause(
                Cause::PoolDenied,
                text,
                Some(remedy.to_owned()),
            ));
        }
        let text = format!(
            "framework {} names pool {}, which does not exist",
            framework.name, cached.pool
        );
        return not_found(Cause::NoPool, text);
    }
    let Some(unit) = queue.all_units(cache, framework, class).next() else {
        let text = super::gangs::describe_incomplete(cache, class);
        return Precheck::explained(single_cause(Cause::GroupIncomplete, text, None));
    };
    if let Some(error) = unit
        .tasks
        .iter()
        .find_map(|task| task.request_error.as_ref())
    {
        let text = format!("its resource request is invalid: {error}");
        return Precheck::explained(single_cause(Cause::InvalidRequest, text, None));
    }
    if unit
        .tasks
        .iter()
        .any(|task| task.waiting_launch.is_some() && task.outdated)
    {
        let text = "its spec was changed after its launch, so it is dropped".to_owned();
        return Precheck::explained(single_cause(Cause::SpecChanged, text, None));
    }
    if let Some(explanation) = super::quota::explain_quota(cache, &unit) {
        return Precheck::explained(explanation);
    }
    if let Some(explanation) = super::external::explain_choice(cache, &unit) {
        return Precheck::explained(explanation);
    }
    let missing = unit.tasks.iter().find_map(|task| {
        explain_volumes(cache, &task.shape).or_else(|| explain_reservation(cache, cached, task))
    });
    if let Some(explanation) = missing {
        return Precheck::explained(explanation);
    }
    if unit.is_chosen() {
        return prepare_scan(view, cached, unit);
    }
    match super::external::explain_scheduler(cached, queue.demand(framework, class)) {
        Some(explanation) => Precheck::explained(explanation),
        None => prepare_scan(view, cached, unit),
    }
}

/// Returns the agent scan to run, for the first pool whose limits admit the unit if there is one.
fn prepare_scan(
    view: ExplainContext<'_>,
    framework: &CachedFramework,
    unit: SchedulingUnit,
) -> Precheck {
    let ledger = view.allocator.ledger();
    let shares = view.allocator.shares();
    let starvation = view.allocator.starvation();
    let cache = view.cache;
    let total = unit.total();
    let pools = SchedulingQueue::candidate_pools(cache, shares, ledger.total(), framework, &unit);
    let pools = pools.iter().filter_map(|pool| cache.pools.get(pool));
    let pool = pools.min_by_key(|pool| {
        (
            exceeds_limit(cache, pool, &unit).is_some(),
            shares.within_limits(&pool.name, &total).is_err(),
        )
    });
    let Some(pool) = pool else {
        return Precheck::explained(bid_too_low(cache, framework));
    };
    let Some(members) = unit.members(ledger.total()) else {
        if unit
            .clone()
            .without_choices()
            .members(ledger.total())
            .is_some()
        {
            let text =
                "tasks of its group must share an agent, but its scheduler has chosen several";
            return Precheck::explained(single_cause(Cause::GroupConflict, text.to_owned(), None));
        }
        let text = "tasks of its group must share an agent, but need the same port";
        return Precheck::explained(never(
            Cause::GroupConflict,
            text,
            "other ports, or `placement: Spread`".to_owned(),
        ));
    };
    // Of a gang, scan for a task that suits no agent, or else for the largest.
    let suits_none = |member: &&ColocatedRequest<'_>| {
        let request = member.placement(cache, pool, HoldBypass::NONE);
        !cache
            .agents
            .iter()
            .any(|agent| check_suitability(agent, ledger.account(&agent.name), &request).is_ok())
    };
    let hardest = if members.len() > 1 {
        members
            .chunk_by(ColocatedRequest::is_like)
            .filter_map(|like| like.first())
            .find(suits_none)
            .or(members.first())
    } else {
        members.first()
    };
    let hardest = hardest.and_then(|member| member.tasks.first());
    let task = unit
        .tasks
        .iter()
        .position(|task| hardest.is_some_and(|hardest| hardest.key == task.key));
    Precheck::NeedsScan(Box::new(AgentScan::new(ScanRequest {
        bypass: starvation.bypass((cache, shares, view.queue), pool, &unit, view.now),
        pool: Arc::clone(pool),
        task: task.unwrap_or_default(),
        unit,
    })))
}

fn not_found(cause: Cause, text: String) -> Precheck {
    let remedy = Some("it to be created".to_owned());
    Precheck::explained(single_cause(cause, text, remedy))
}

/// Explains a bid that is below the reserve price of every pool.
fn bid_too_low(cache: &ObjectCache, framework: &CachedFramework) -> Explanation {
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
    let text = format!("its bid is too low: {}", prices.join(", "));
    let remedy = "a higher bid (`spec.bid`), or a lower `spec.reservePrice` of the pool";
    single_cause(Cause::BidTooLow, text, Some(remedy.to_owned()))
}

/// Builds the explanation after all agents have been scanned. `work` is increased by the number of
/// tasks examined.
pub(super) fn explain_scan(
    view: ExplainContext<'_>,
    class: &(ObjectKey, TaskClass),
    scan: AgentScan,
    work: &mut usize,
) -> Explanation {
    let (request, found) = scan.finish();
    let domain = super::gangs::confinement(view.cache, &request.unit);
    let notes = volume_notes(view.cache, &request.unit);
    let revocable = super::revocable::note(view, &request, work);
    let mut explanation = explain_result(view, class, (request, found), work);
    explanation.notes.extend(notes.into_iter().chain(revocable));
    view.scaling.add_to(class, &mut explanation);
    super::gangs::add_confinement(domain, &mut explanation);
    explanation
}

fn explain_result(
    view: ExplainContext<'_>,
    class: &(ObjectKey, TaskClass),
    (request, found): (ScanRequest, ScanResult),
    work: &mut usize,
) -> Explanation {
    let total = request.unit.total();
    let fits = found.fits > 0;
    let remedy = if fits {
        None
    } else {
        found.closest.as_ref().map(|closest| closest.remedy)
    };
    let is_gang = request.unit.tasks.len() > 1 && !request.unit.colocated;
    let mut explanation = explain_agents(view, &request, &total, found);
    if !fits && remedy.is_none_or(|remedy| remedy >= AgentRemedy::Size) {
        if let Some(mut limited) = exceeds_limit(view.cache, &request.pool, &request.unit)
            && let Some(waits_for) = &mut explanation.waits_for
        {
            waits_for.push_str(", and a higher limit of its pool");
            explanation.refusals.append(&mut limited.refusals);
        } else if let Some(mut limited) = explain_limit(view, &request, &total, true)
            && let Some((waits_for, limit)) = explanation.waits_for.as_mut().zip(limited.waits_for)
        {
            waits_for.push_str(&format!("; then {limit}"));
            explanation.refusals.append(&mut limited.refusals);
        }
        return explanation;
    }
    let too_large = || {
        let mut found = is_gang.then(|| exceeds_cluster(view, &request, &total))??;
        add_unsuitable_agents(&mut found, &explanation.refusals);
        Some(found)
    };
    let hopeless = exceeds_limit(view.cache, &request.pool, &request.unit)
        .or_else(too_large)
        .or_else(|| exceeds_unguaranteed(view, &request, &total));
    let is_closed = remedy == Some(AgentRemedy::Opening);
    if let Some(mut hopeless) = hopeless {
        if is_closed
            && let Some(waits_for) = &mut hopeless.waits_for
            && let Some(agents) = &explanation.waits_for
        {
            waits_for.push_str(&format!("; then {agents}"));
        }
        return hopeless;
    }
    let lead = explanation
        .refusals
        .first()
        .map(|refused| refused.cause.category());
    if lead == Some(Cause::Insufficient) {
        notes::add_offers(view, &request, &mut explanation);
    }
    let limited = explain_limit(view, &request, &total, fits || is_closed);
    let is_limit_alone = fits && limited.is_some();
    let first_remedy = limited.as_ref().unwrap_or(&explanation).waits_for.clone();
    if let Some(mut limited) = limited {
        if !fits
            && let Some(limit) = &mut limited.waits_for
            && let Some(agents) = &explanation.waits_for
        {
            limit.push_str(&format!("; then {agents}"));
            limited.refusals.append(&mut explanation.refusals);
        }
        explanation = limited;
    }
    let all_end = lead == Some(Cause::Insufficient) || is_gang && !is_limit_alone;
    if (lead != Some(Cause::Guaranteed) || is_limit_alone)
        && guarantees_may_block(view, &request, &total, all_end && !is_closed)
        && let Some(waits_for) = &mut explanation.waits_for
    {
        waits_for.push_str("; then possibly the guarantees of other pools to be lowered or lent");
    }
    if remedy.is_none_or(|remedy| remedy == AgentRemedy::Capacity) {
        notes::add(
            view,
            class,
            &request,
            first_remedy.as_deref(),
            &mut explanation,
            work,
        );
    }
    explanation
}

/// Adds to the explanation of a gang that is too large the agents that its tasks may not use.
fn add_unsuitable_agents(explanation: &mut Explanation, refusals: &[Refused]) {
    let unsuitable = refusals
        .iter()
        .filter(|refused| refused.cause.category() == Cause::Constraint);
    if let Some(first) = unsuitable.clone().next() {
        let agents = notes::list(first.examples.clone());
        explanation
            .summary
            .push_str(&format!("; it cannot use {agents}: {}", first.detail));
    }
    explanation.refusals.extend(unsuitable.cloned());
}

/// Summarises the scan.
fn explain_agents(
    view: ExplainContext<'_>,
    request: &ScanRequest,
    total: &Resources,
    found: ScanResult,
) -> Explanation {
    let ScanResult {
        fits,
        mut refusals,
        closest,
    } = found;
    let member = request.member();
    let count = request.unit.tasks.len();
    let namespace = request.namespace();
    let is_part = member
        .as_ref()
        .is_some_and(|member| member.tasks.len() < count);
    let wanted = if is_part
        && (fits > 0
            || closest
                .as_ref()
                .is_some_and(|closest| closest.remedy < AgentRemedy::Size))
    {
        format!("{total} for its {count} tasks")
    } else {
        member
            .as_ref()
            .map(ColocatedRequest::describe)
            .unwrap_or_default()
    };
    if fits == 0 {
        let mut explanation = summarise(refusals, closest.as_ref(), &wanted, is_part);
        if is_part
            && closest.is_some()
            && let Some(task) = request.unit.tasks.get(request.task)
        {
            explanation.summary.push_str(&format!(
                "; this is about task {} of its group",
                task.key.name
            ));
        }
        return explanation;
    }
    let shares = view.allocator.shares();
    let ledger = view.allocator.ledger();
    let (cause, detail) = match shares.withholder(&request.pool.name, ledger.free(), total) {
        Some(owed) => (
            Cause::Guaranteed,
            describe_guarantee(view.cache, namespace, &owed),
        ),
        None if count > 1 => (
            Cause::Group,
            format!("all {count} tasks of the group have to fit at the same time"),
        ),
        None => (Cause::FairShare, "other tasks are served first".to_owned()),
    };
    refusals.insert(
        0,
        Refused {
            agents: fits,
            examples: Vec::new(),
            cause,
            detail,
        },
    );
    summarise(refusals, None, &wanted, is_part)
}
