//! The demand of a reservation that lacks agents: one placeholder, for its next agent.
//!
//! Once the placeholder fits, its capacity is held in the ledger until the reservation's reconciler
//! has taken it. Nested reservations and those of the Mesos API take resources that their pool has
//! already, and so have no placeholder.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Toleration;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{self, Constraint, ConstraintOperator};
use stoa_manifests::resources::Resources;

use super::context::DemandView;
use super::wanted::{Wanted, template};
use super::{Demands, GuaranteeHeadroom};
use crate::ledger::{Ledger, is_within, self_and_ancestors};
use crate::model::{
    Cacheable, CachedFramework, CachedReservation, CachedTask, ObjectKey, ObjectName,
    ReservationHold, sum_scalars,
};
use crate::preempt::may_preempt;
use crate::select::is_critical_daemon;
use crate::time::UnixMillis;

/// How long capacity is held for the reconciler, and how long the reservation then has no
/// placeholder if the reconciler did not take it.
const HOLD_DURATION: Span = Span::from_secs(5);

/// Number of agents that are compared for an exclusive reservation, least loaded first.
const AGENTS_MAX: usize = 256;

/// The state of a reservation that waits.
#[derive(Debug, Default)]
pub(super) struct ReservationWait {
    /// The agent that holds capacity for it.
    held_on: Option<ObjectName>,
    /// When that hold began, and the number of agents that the reservation had then.
    held_since: Option<(UnixMillis, usize)>,
    /// The agent that an exclusive reservation waits for.
    target: Option<ObjectName>,
}

/// Returns the key of the reservation's placeholder framework.
#[must_use]
pub(crate) fn reservation_owner(reservation: &ObjectKey) -> ObjectKey {
    reservation.sibling(&format!("reservation/{}", reservation.name))
}

/// Returns the key of the ledger hold that keeps capacity for this placeholder framework.
#[must_use]
pub(crate) fn reservation_hold(owner: &ObjectKey) -> ObjectKey {
    ObjectKey::new("", &format!("promise-{owner}"))
}

/// Whether the reservation waits for unreserved capacity. A new one is first left to the
/// reconciler, which binds it at once if capacity is free. Before its start, it waits only for hosts.
pub(crate) fn lacks_agents(reservation: &CachedReservation) -> bool {
    reservation.status.phase.is_some()
        && (!reservation.status.is_ahead() || reservation.awaits_hosts())
        && reservation.status.agents.len() < reservation.count
        && reservation.takes_new_resources()
        && !reservation.meta.deleting
}

/// Returns the placeholder framework. A reservation may hold agents with any taint.
pub(super) fn framework(owner: &ObjectKey, reservation: &CachedReservation) -> CachedFramework {
    let spec = kinds::FrameworkSpec {
        pool: reservation.pool.to_string(),
        tolerations: vec![Toleration {
            operator: Some("Exists".to_owned()),
            ..Toleration::default()
        }],
        ..kinds::FrameworkSpec::default()
    };
    CachedFramework {
        key: owner.clone(),
        ..CachedFramework::parse(kinds::Framework::new("", spec), UnixMillis::EPOCH)
    }
}

fn constraint(attribute: &str, operator: ConstraintOperator, values: Vec<String>) -> Constraint {
    Constraint {
        attribute: attribute.to_owned(),
        operator,
        values,
    }
}

/// Returns what the reservation requires of a further agent.
fn agent_constraints(reservation: &CachedReservation) -> Vec<Constraint> {
    let attributes = reservation.attributes.iter();
    let selected = attributes
        .map(|(name, value)| constraint(name, ConstraintOperator::In, vec![value.clone()]));
    let chosen: Vec<String> = reservation.all_agents().map(str::to_owned).collect();
    let others =
        (!chosen.is_empty()).then(|| constraint("agent", ConstraintOperator::NotIn, chosen));
    selected.chain(others).collect()
}

/// Returns a task that stands for the reservation on any further agent, even if none suits it yet.
pub(crate) fn next_agent(reservation: &CachedReservation) -> CachedTask {
    let mut task = template(reservation.resources.clone());
    Arc::make_mut(&mut task.shape).constraints = agent_constraints(reservation);
    task.framework = reservation_owner(&reservation.key);
    task
}

impl Demands {
    /// Holds the capacity that the reservation's placeholder has found.
    pub(crate) fn hold_for(
        &mut self,
        owner: &ObjectKey,
        ledger: &mut Ledger,
        agent: &ObjectName,
        resources: Resources,
    ) {
        if let Some(demand) = self.entries.get_mut(owner) {
            let held = ReservationHold::for_no_pool(resources);
            ledger.set_hold(agent, &reservation_hold(owner), Some(held));
            demand.reservation.held_on = Some(agent.clone());
            demand.reservation.held_since = None;
            self.urgent.insert(owner.clone());
        }
    }
}

impl ReservationWait {
    /// Releases the hold if the reservation has taken it or is gone, or the time is up. Returns
    /// until when the reservation gets no new placeholder.
    pub(super) fn update_hold(
        &mut self,
        owner: &ObjectKey,
        reservation: Option<&CachedReservation>,
        ledger: &mut Ledger,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let agents = reservation.map(|reservation| reservation.status.agents.len());
        if self.held_on.is_some() && self.held_since.is_none() {
            self.held_since = agents.map(|agents| (now, agents));
        }
        self.held_since
            .take_if(|(_, before)| Some(*before) != agents);
        let ends = self
            .held_since
            .map(|(at, _)| [at + HOLD_DURATION, at + HOLD_DURATION * 2]);
        if let Some(agent) = self
            .held_on
            .take_if(|_| ends.is_none_or(|[end, _]| end <= now))
        {
            ledger.set_hold(&agent, &reservation_hold(owner), None);
        }
        ends?.into_iter().find(|end| now < *end)
    }

    /// Returns what the reservation waits for.
    pub(super) fn wanted(
        &mut self,
        view: &DemandView<'_>,
        reservation: &CachedReservation,
    ) -> Wanted {
        let namespace = &reservation.key.namespace;
        let pool = &reservation.pool;
        if reservation.status.is_ahead()
            || view.cache.pools.get(pool).is_none()
            || view.cache.pool_denied(namespace, pool).is_some()
        {
            return Wanted::default();
        }
        let mut constraints = agent_constraints(reservation);
        let mut size = reservation.resources.clone();
        if reservation.exclusive {
            let Some((agent, whole)) = self.choose_agent(view, reservation, &constraints) else {
                return Wanted::default();
            };
            constraints = vec![constraint(
                "agent",
                ConstraintOperator::In,
                vec![agent.to_string()],
            )];
            size = Resources::max(&size, &whole);
        }
        let Some(may_preempt) = entitlement(view, pool, &size) else {
            return Wanted::default();
        };
        let mut task = template(size);
        let shape = Arc::make_mut(&mut task.shape);
        shape.constraints = constraints;
        let mut guarantees =
            GuaranteeHeadroom::new(view.cache, view.ledger, reservation, reservation.period());
        if !guarantees.admit(self.target.as_deref().unwrap_or_default()) {
            shape.rules.get_or_insert_default().takes_guarantees = true;
        }
        task.meta.created_at = reservation.meta.created_at;
        Wanted {
            tasks: vec![Arc::new(task)],
            may_preempt,
            ..Wanted::default()
        }
    }

    /// Returns the agent that an exclusive reservation waits for, and what must be free on it.
    fn choose_agent(
        &mut self,
        view: &DemandView<'_>,
        reservation: &CachedReservation,
        constraints: &[Constraint],
    ) -> Option<(ObjectName, Resources)> {
        let evicts = may_preempt(view.cache, &reservation.pool);
        let others = view
            .ledger
            .by_load()
            .take(AGENTS_MAX)
            .map(|(_, agent)| agent);
        let candidates = self.target.iter().chain(others).filter_map(|name| {
            let agent = view.cache.agents.get(name)?;
            let account = view.ledger.account(name);
            let (staying, leaving): (Vec<_>, Vec<_>) =
                view.cache.tasks_on(name).partition(|task| {
                    let pool = view.cache.charged_pool(task);
                    is_critical_daemon(&task.shape)
                        || pool.is_some_and(|pool| is_within(pool, &reservation.pool))
                });
            let whole = account
                .with_only(staying.into_iter().map(Arc::as_ref))
                .uncharged();
            let is_suitable = account.is_open()
                && !agent.is_borrowed()
                && account.holds().values().all(|held| held.pool.is_empty())
                && constraints
                    .iter()
                    .all(|constraint| constraint.is_satisfied_by(name, &agent.attributes))
                && whole.contains(&reservation.resources);
            let is_stuck = !evicts && leaving.iter().any(|task| task.is_service);
            is_suitable.then(|| {
                (
                    is_stuck,
                    name.clone(),
                    whole.without_ports().without_revocable(),
                )
            })
        });
        let mut candidates = candidates.peekable();
        let first = candidates.peek().cloned();
        let (_, agent, whole) = candidates.find(|(is_stuck, ..)| !is_stuck).or(first)?;
        self.target = Some(agent.clone());
        Some((agent, whole))
    }
}

/// Returns whether tasks may be preempted for `size` more, or `None` if the pool gets only capacity
/// that nothing else waits for. Unused reservations do not count in shares, so a pool could otherwise
/// reserve the whole cluster ahead of all others.
fn entitlement(view: &DemandView<'_>, pool: &str, size: &Resources) -> Option<bool> {
    let Some(unused) = view.ledger.unused_reserved(pool) else {
        return Some(true);
    };
    let more = sum_scalars([unused, size]);
    if self_and_ancestors(pool).any(|level| view.shares.fits_guarantee(level, &more)) {
        return Some(true);
    }
    let after = sum_scalars([&more, &view.shares.subtree_allocation(pool)]);
    let is_fair = view.fair_shares.of(view.shares, pool).contains(&after);
    is_fair.then(|| view.shares.covering_pools(pool, size).is_empty())
}
