//! Guarantees between two kinds of workload.

use super::PairKind;
use super::scenario::{MARGIN_S, OCCUPIER, OWN, PairScenario, WAITER};
use super::workload::PairWorkload;
use crate::allocator::promises::cluster::{GRACE_S, PromiseResult, ensure};

/// Lets the occupier borrow what it can. A Reservation may be refused what is only lent.
fn borrow(scenario: &mut PairScenario, occupier: PairWorkload) -> PromiseResult {
    if occupier.kind != PairKind::Reservation {
        return scenario.start(occupier);
    }
    scenario.submit(occupier)?;
    scenario.pass(1)
}

/// A waiter within its guarantee runs within the grace period. Until then its pool reports that the
/// guarantee is not met.
pub(super) fn comes_back(scenario: &mut PairScenario) -> PromiseResult {
    // A guarantee names no agent, so a Reservation may hold the one that a daemon needs.
    let is_tied = scenario.pair.waiter == PairKind::DaemonSet
        && scenario.pair.occupier == PairKind::Reservation;
    let agents = scenario.rng.between(1, if is_tied { 1 } else { 2 });
    scenario.add_agents(agents, 4)?;
    let (guarantee, cpus) = scenario.rng.one_of(&[(2, 2), (4, 2), (4, 4)]);
    scenario.set_guarantee(OWN, guarantee, true)?;
    let (borrowed, grace_s) = (
        scenario.rng.one_of(&[2, 4]),
        scenario.rng.one_of(&[GRACE_S, 20]),
    );
    let occupier = scenario.occupier(borrowed, agents * 4 / borrowed);
    borrow(
        scenario,
        PairWorkload {
            grace_s,
            ..occupier
        },
    )?;
    scenario.maybe_add_idle_framework()?;
    let pool = scenario.rng.one_of(&[OWN, OWN, "own.child"]);
    let waiter = PairWorkload {
        pool,
        ..scenario.waiter(cpus, guarantee / cpus)
    };
    // The allocator learns of a framework's second task only when it has launched the first.
    let waves = if waiter.has_pending_objects() {
        1
    } else {
        waiter.count
    };
    let (count, mut within_s) = (
        waiter.count,
        waves * (grace_s + MARGIN_S + waiter.delay_s()),
    );
    scenario.submit(waiter)?;
    if grace_s > GRACE_S {
        within_s -= 15;
        let has_started = scenario.wait_until(15, |it| it.running(WAITER) > 0)?;
        let conditions =
            scenario.cluster.get("resourcepools", OWN)["status"]["conditions"].as_array();
        let is_reported = conditions
            .into_iter()
            .flatten()
            .any(|it| it["type"] == "Guaranteed" && it["status"] == "False");
        ensure(has_started || is_reported, || {
            "the pool's condition Guaranteed is not False".to_owned()
        })?;
        within_s += if has_started { 15 } else { 0 };
    }
    scenario.expect_running(WAITER, count, within_s)
}

/// A waiter that wants more than its guarantee preempts only for the guarantee.
pub(super) fn takes_no_more(scenario: &mut PairScenario) -> PromiseResult {
    let total = scenario.add_uniform_agents()?;
    scenario.set_guarantee(OWN, 2, true)?;
    let occupier = scenario.occupier(2, total / 2);
    borrow(scenario, occupier)?;
    scenario.maybe_add_idle_framework()?;
    let (cpus, count) = scenario.rng.one_of(&[(2, 2), (4, 1)]);
    let waiter = scenario.waiter(cpus, count);
    // A framework that declares nothing is offered its guarantee once, whatever it needs.
    let due = if cpus == 2 || waiter.is_undeclared() {
        2
    } else {
        0
    };
    scenario.submit(waiter)?;
    scenario.pass(scenario.latency_s())?;
    scenario.expect_evicted_at_most(OCCUPIER, due)
}

/// The occupier gets all but a guarantee that is not lent, and the waiter gets that at once.
pub(super) fn stays_usable(scenario: &mut PairScenario) -> PromiseResult {
    let total = scenario.add_uniform_agents()?;
    let guarantee = scenario.rng.one_of(&[2, 4]).min(total - 2);
    scenario.set_guarantee(OWN, guarantee, false)?;
    scenario.maybe_add_idle_framework()?;
    let (occupier, left) = (scenario.occupier(2, total / 2), (total - guarantee) / 2);
    scenario.submit(occupier)?;
    scenario.expect_running(OCCUPIER, left, scenario.latency_s())?;
    ensure(scenario.running(OCCUPIER) == left, || {
        "the occupier has taken the guarantee".to_owned()
    })?;
    let waiter = scenario.waiter(guarantee, 1);
    let within_s = MARGIN_S + waiter.delay_s();
    scenario.submit(waiter)?;
    scenario.expect_running(WAITER, 1, within_s)?;
    scenario.expect_evicted_at_most(OCCUPIER, 0)
}
