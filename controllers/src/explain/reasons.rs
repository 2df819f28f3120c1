//! What is to be said of a class: first what is in the way of the whole class, whatever the agents have; then, where agents
//! have room, what else it waits for.

use manifests::explain::{Cause, Explanation, Refused};
use manifests::kinds::Preemption;
use manifests::resources::{Ratio, amount_text};

use super::summary::{simple, summarise};
use super::survey::{Question, Survey};
use crate::fairness::{LimitHit, Turn};
use crate::model::{Framework, Key, Name};
use crate::offers::Allocator;
use crate::queue::{Class, Queue, Unit};
use crate::world::World;

/// Names of pools that are told.
const EXAMPLES_MAX: usize = 3;

/// What is known of a class before any agent is looked at.
#[derive(Debug)]
pub(super) enum First {
    /// Its explanation.
    Said(Explanation),
    /// The agents have to be asked.
    Ask(Box<Survey>),
}

/// True while the class is about to be tried: nothing is in its way that anybody knows of.
pub(super) fn is_next(world: &World, queue: &Queue, (framework, class): &(Key, Class)) -> bool {
    let of = world.frameworks.get(framework);
    !queue.rests(framework, class) && of.is_some_and(|of| has_pool(world, of))
}

fn has_pool(world: &World, of: &Framework) -> bool {
    of.all_pools()
        .any(|pool| world.usable_pool(of, pool).is_some())
}

/// That these tasks are being stopped for the class, if any are.
pub(super) fn making_room<'a>(
    victims: impl Iterator<Item = &'a Key>,
    namespace: &str,
) -> Option<Explanation> {
    let mut names: Vec<String> = victims
        .map(|task| task.describe("task", namespace))
        .collect();
    let more = names.len().saturating_sub(EXAMPLES_MAX);
    names.truncate(EXAMPLES_MAX);
    names.extend((more > 0).then(|| format!("{more} more")));
    let names = names.join(", ");
    let text = format!("agents are full, and room is being made: {names} will stop");
    let relief = format!("{names} to end");
    (!names.is_empty()).then(|| simple(Cause::Insufficient, text, Some(relief)))
}

/// Why the class waits, as far as that has nothing to do with any agent.
pub(super) fn first(
    world: &World,
    allocator: &Allocator,
    queue: &Queue,
    (framework, class): &(Key, Class),
) -> First {
    let Some(of) = world.frameworks.get(framework) else {
        let text = format!("framework {} does not exist", framework.name);
        return homeless(text);
    };
    if !has_pool(world, of) {
        let mut pools = of.all_pools();
        if let Some(denied) = pools.find_map(|pool| world.pool_denied(&framework.namespace, pool)) {
            let text = format!("framework {} is not ready: {denied}", framework.name);
            let relief = "an administrator to allow the pool, or a framework in another pool";
            return First::Said(simple(Cause::NoFramework, text, Some(relief.to_owned())));
        }
        let text = format!(
            "framework {} names pool {}, which does not exist",
            framework.name, of.pool
        );
        return homeless(text);
    }
    let Some(unit) = queue.sample(world, framework, class) else {
        let text = "waits for the other tasks of its group to exist".to_owned();
        return First::Said(simple(Cause::Group, text, None));
    };
    if let Some(fault) = unit.tasks.iter().find_map(|task| task.fault.as_ref()) {
        let text = format!("its resources cannot be read: {fault}");
        return First::Said(simple(Cause::TooLarge, text, None));
    }
    purse(world, allocator, of, unit)
}

/// The first pool that may pay for the unit, and the agents to be asked; or why none may.
fn purse(world: &World, allocator: &Allocator, of: &Framework, unit: Unit) -> First {
    let total = allocator.ledger.total();
    let pools = Queue::purses(world, &allocator.shares, total, of, &unit);
    let Some(pool) = pools.first() else {
        return First::Said(too_cheap(world, of, &unit));
    };
    let mut question = Question::new(unit, pool.clone());
    let mut first = None;
    for pool in pools {
        match allocator.shares.within_limits(&pool, &question.whole) {
            Ok(()) => {
                question.pool = pool;
                return First::Ask(Box::new(Survey::new(question)));
            }
            Err(hit) => first = first.or(Some(hit)),
        }
    }
    First::Said(first.as_ref().map(limited).unwrap_or_default())
}

fn homeless(text: String) -> First {
    let relief = Some("it to be created".to_owned());
    First::Said(simple(Cause::NoFramework, text, relief))
}

/// The bid is below what every pool asks for.
fn too_cheap(world: &World, of: &Framework, unit: &Unit) -> Explanation {
    let bid = unit.tasks.first().map_or(0.0, |task| task.bid);
    let known = of
        .all_pools()
        .filter_map(|pool| world.usable_pool(of, pool));
    let prices = known.map(|pool| {
        format!(
            "pool {} takes no less than {}",
            pool.name, pool.reserve_price
        )
    });
    let prices: Vec<String> = prices.take(EXAMPLES_MAX).collect();
    let text = format!("it bids {bid}, and {}", prices.join(", "));
    let relief = "a higher bid (`spec.bid`), or a lower `spec.reservePrice` of the pool";
    simple(Cause::QuotaLimit, text, Some(relief.to_owned()))
}

/// The pool, or one above it, has all that it may have.
fn limited(hit: &LimitHit) -> Explanation {
    let amount = |amount| amount_text(&hit.resource, amount);
    let (pool, resource) = (&hit.pool, &hit.resource);
    let detail = format!(
        "pool {pool} uses {} of at most {} {resource}, and this asks for {} more",
        amount(hit.has),
        amount(hit.limit),
        amount(hit.more)
    );
    let relief = if hit.more > hit.limit {
        // Though everything ended there, it would not be enough.
        format!("the limit of pool {pool} to be raised: nothing else can help")
    } else {
        format!("tasks of pool {pool} to end, or its limit to be raised")
    };
    simple(Cause::QuotaLimit, detail, Some(relief))
}

/// The explanation, now that every agent has been asked.
pub(super) fn last(world: &World, allocator: &Allocator, survey: Survey) -> Explanation {
    let (question, fits, mut found) = survey.end();
    if let Some(why) = outgrown(allocator, &question).filter(|_| fits > 0) {
        return why;
    }
    if let Some(why) = reserved(allocator, &question).filter(|_| fits > 0) {
        return why;
    }
    if fits > 0 {
        let (cause, detail) = fitting(world, allocator, &question);
        found.push(Refused {
            agents: fits,
            examples: Vec::new(),
            cause,
            detail,
        });
    }
    let mut why = summarise(found, &question.wanted());
    let full = why.refusals.iter().any(|r| r.cause == Cause::Insufficient);
    if full && fits == 0 {
        let stopped = stopped(world, &question.pool);
        why.waits_for = why.waits_for.map(|wait| format!("{wait}{stopped}"));
    }
    why
}

/// Reservations that the unit cannot use hold the rest of its pool's limit.
fn reserved(allocator: &Allocator, question: &Question) -> Option<Explanation> {
    let Allocator { shares, ledger, .. } = allocator;
    let within = shares.within_limits_with_reserved(ledger, &question.pool, None, &question.whole);
    let hit = within.err()?;
    let amount = |amount| amount_text(&hit.resource, amount);
    let detail = format!(
        "pool {} uses or reserves {} of at most {} {}, and this asks for {} more than its reservations can give it",
        hit.pool,
        amount(hit.has),
        amount(hit.limit),
        hit.resource,
        amount(hit.more)
    );
    let relief = format!(
        "tasks or reservations of pool {} to end, or its limit to be raised",
        hit.pool
    );
    Some(simple(Cause::QuotaLimit, detail, Some(relief)))
}

/// The tasks of a group fit one by one, and together they need more than all agents have.
fn outgrown(allocator: &Allocator, question: &Question) -> Option<Explanation> {
    let total = allocator.ledger.total();
    let mut whole = question.whole.scalars();
    let (resource, need) = whole.find(|(resource, need)| *need > total.get(resource))?;
    let text = format!(
        "the {} tasks of its group need {} {resource} at the same time, and all agents together have {}",
        question.unit.tasks.len(),
        amount_text(resource, need),
        amount_text(resource, total.get(resource)),
    );
    let relief = "more agents, or a smaller group".to_owned();
    Some(simple(Cause::TooLarge, text, Some(relief)))
}

/// That others' tasks may be stopped for it, where they may.
fn stopped(world: &World, pool: &Name) -> &'static str {
    match world.pools.get(pool).map(|pool| pool.preemption) {
        Some(Preemption::LowerPriority) => {
            "; tasks of lower priority are stopped for it where that helps and disruption budgets allow it"
        }
        Some(Preemption::Never) | None => "",
    }
}

/// There are agents that would do: something else than room is in the way.
fn fitting(world: &World, allocator: &Allocator, question: &Question) -> (Cause, String) {
    let (shares, pool) = (&allocator.shares, &question.pool);
    let free = allocator.ledger.free();
    let count = question.unit.tasks.len();
    let namespace = question.namespace();
    match shares.keeper(pool, free, &question.whole) {
        Some(owed) => {
            let owed = world.visible_pool(namespace, &owed);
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
            describe(world, namespace, pool, &shares.turn(pool)),
        ),
    }
}

/// Whose turn it is, with what each has for its weight.
fn describe(world: &World, namespace: &str, pool: &Name, turn: &Turn) -> String {
    let one = |(name, share): &(Name, Ratio)| {
        let name = world.visible_pool(namespace, name);
        format!("{} ({share})", name.unwrap_or("another pool"))
    };
    let ahead = turn.ahead.iter().take(EXAMPLES_MAX).map(one);
    let more = turn.ahead.len().saturating_sub(EXAMPLES_MAX);
    let ahead: Vec<String> = ahead
        .chain((more > 0).then(|| format!("{more} more")))
        .collect();
    if ahead.is_empty() {
        return format!("pool {pool} is next");
    }
    format!(
        "it is not the turn of pool {}: its weighted share is {}, less is held by {}",
        turn.who.0,
        turn.who.1,
        ahead.join(", ")
    )
}
