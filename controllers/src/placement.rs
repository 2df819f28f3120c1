//! Placement: whether a request fits on an agent, from which reservation, and which agent is best.
//! It is read-only, and independent of queues and fair sharing.

mod borrowed;
mod choose;
mod claims;
mod colocated;
mod hold_bypass;
mod host_ports;
mod missing;
mod obstacle;
mod offered;
mod packing;
mod scoring;
mod source;
mod topology;

use k8s_openapi::api::core::v1::Toleration;
use stoa_manifests::duration::Span;
use stoa_manifests::feasibility::{TaskRequirements, maintenance_conflict, tolerates_cordon};
use stoa_manifests::kinds::gpu::{GpuDemand, GpuSelector};
use stoa_manifests::kinds::{Constraint, Scheduler, Strategy};
use stoa_manifests::ports::HostPortRequest;
use stoa_manifests::resources::{CPUS, MEM, PORTS, Ranges, ResourceShortfall, Resources};

pub(crate) use choose::{ScoredAgent, agent_cost, choose, choose_without_offers, penalty_cost};
pub(crate) use colocated::ColocatedRequest;
pub(crate) use hold_bypass::HoldBypass;
pub(crate) use missing::{missing_object, without_missing_objects};
pub use obstacle::PlacementObstacle;
pub(crate) use offered::OfferedCapacity;
pub(crate) use packing::{PackingResult, PackingSlot, pack, pack_anywhere};
pub(crate) use scoring::is_better_than_idle_agent;
pub(crate) use topology::{GangTopology, TopologyDomain};

use crate::ledger::{AgentAccount, ResourceSource};
use crate::model::{
    CachedAgent, CachedFramework, CachedPool, ObjectKey, ObjectName, ReservationHold,
    ReservedParts, TaskShape,
};
use crate::object_cache::{ObjectCache, TaskFailures};
use crate::select::{is_critical_daemon, stays_during_drain};
use crate::time::UnixMillis;

/// A request for resources on one agent.
#[derive(Clone, Debug)]
pub(crate) struct PlacementRequest<'a> {
    /// The shapes of the tasks that must share the agent, usually one. The rules of all of them
    /// apply.
    pub shapes: Vec<&'a TaskShape>,
    /// The total resources of all these tasks.
    pub resources: &'a Resources,
    /// Host ports requested in addition to those in `resources`.
    pub ports: &'a HostPortRequest,
    /// The pool to charge.
    pub pool: &'a str,
    /// The taints that the pool tolerates.
    pub pool_tolerations: &'a [Toleration],
    /// The framework of the tasks, if it exists.
    pub framework: Option<&'a CachedFramework>,
    /// If set, the only agent allowed.
    pub pinned_agent: Option<&'a ObjectName>,
    /// If set, the only agent that the tasks' external scheduler allows. It is no constraint of their
    /// shape, because a topology spread counts only the agents that those allow.
    pub chosen_agent: Option<&'a ObjectName>,
    /// For waiting launches: what they take from each reservation. The rest is unreserved.
    pub accepted_parts: Option<ReservedParts>,
    /// If set, the domain that is tried for its gang.
    pub domain: Option<&'a TopologyDomain>,
    /// Where the tasks have failed recently.
    pub failures: Option<TaskFailures<'a>>,
    /// Whether other tasks of its gang may run on other agents.
    pub is_in_gang: bool,
    /// How to choose among the agents that fit.
    pub strategy: Strategy,
    /// Expected run time, if known.
    pub expected_duration: Option<Span>,
    /// The soft holds whose capacity the request may take.
    pub bypass: &'a HoldBypass,
    /// Whether it stands for tasks that are not known yet.
    pub is_placeholder: bool,
    /// If set, the request must fit in these offers, which count as free.
    pub offered: Option<&'a OfferedCapacity>,
}

impl<'a> PlacementRequest<'a> {
    fn constraints(&self) -> impl Iterator<Item = &'a Constraint> {
        let shapes = self.shapes.iter().copied();
        shapes.flat_map(|shape| &shape.constraints)
    }

    fn gpus(&self) -> impl Iterator<Item = &'a GpuDemand> {
        self.shapes.iter().copied().filter_map(TaskShape::gpus)
    }

    /// Returns the tolerations of the task, its framework and its pool.
    fn tolerations<'s>(&'s self, shape: &'s TaskShape) -> [&'s [Toleration]; 3] {
        let framework = self
            .framework
            .map_or(&[][..], |framework| &framework.tolerations);
        [shape.tolerations(), framework, self.pool_tolerations]
    }

    /// Whether the request may use a cordoned agent. A drain would evict any task but a DaemonSet's
    /// again, and a cordoned agent is offered only for known tasks.
    fn ignores_cordon(&self, agent: &CachedAgent) -> bool {
        let ignores = |shape: &&TaskShape| match agent.drain {
            Some(_) => stays_during_drain(shape),
            None => self.tolerations(shape).into_iter().any(tolerates_cordon),
        };
        !self.is_placeholder && self.shapes.iter().all(ignores)
    }

    pub(crate) fn external_framework(&self) -> Option<&'a CachedFramework> {
        self.framework
            .filter(|framework| framework.scheduler == Scheduler::External)
    }

    fn is_critical_daemon(&self) -> bool {
        self.shapes.iter().all(|shape| is_critical_daemon(shape))
    }

    /// Whether the request may take the held resources. The holds of nominations have an empty pool name.
    #[must_use]
    pub(crate) fn may_use_hold(&self, key: &ObjectKey, held: &ReservationHold) -> bool {
        if self.framework.is_some_and(CachedFramework::is_reservation) {
            return false;
        }
        self.owns_hold(held) && self.may_use_reservation(key, held.task.as_ref())
            || !held.pool.is_empty() && self.is_critical_daemon()
    }

    /// See [`TaskShape::may_use_reservation`].
    fn may_use_reservation(&self, key: &ObjectKey, kept_for: Option<&ObjectKey>) -> bool {
        let mut shapes = self.shapes.iter();
        shapes.all(|shape| shape.may_use_reservation(key, kept_for))
    }

    /// Returns the only Reservation in which the request may be placed, if a task names one.
    fn required_reservation(&self) -> Option<ObjectKey> {
        let mut shapes = self.shapes.iter();
        shapes.find_map(|shape| shape.required_reservation())
    }

    fn owns_hold(&self, held: &ReservationHold) -> bool {
        held.serves(self.pool, self.framework.map(|framework| &framework.key))
    }

    /// Whether a task must run near other tasks.
    #[must_use]
    pub(crate) fn has_task_affinity(&self) -> bool {
        let rules = self
            .shapes
            .iter()
            .filter_map(|shape| shape.rules.as_deref());
        let mut affinities = rules.filter_map(|rules| rules.affinity.as_ref());
        affinities.any(|affinity| affinity.pod_affinity.is_some())
    }

    /// Whether the request fits in these resources. Static ports need not be in the agent's
    /// advertised range.
    fn fits(&self, capacity: &Resources) -> bool {
        capacity.contains(self.resources)
            && (self.ports.dynamic == 0
                || self.dynamic_port_count(capacity.ports()) >= self.ports.dynamic)
    }

    /// Returns how many of the `free` ports can be assigned dynamically.
    fn dynamic_port_count(&self, free: &Ranges) -> u32 {
        let named = self.resources.ports().union(&self.ports.fixed);
        free.difference(&named).count()
    }

    /// Returns each resource that is insufficient for the request.
    #[must_use]
    pub(crate) fn shortfalls(&self, capacity: &Resources) -> Vec<ResourceShortfall> {
        let mut shorts = self.resources.fits_in(capacity).err().unwrap_or_default();
        let spare = self.dynamic_port_count(capacity.ports());
        if spare < self.ports.dynamic {
            shorts.push(ResourceShortfall {
                resource: PORTS.to_owned(),
                need: self.ports.dynamic.to_string(),
                have: spare.to_string(),
                lists_ports: false,
            });
        }
        shorts
    }
}

/// Checks whether the request fits on the agent and returns the source to use. The pool's
/// reservations are preferred over unreserved resources.
///
/// # Errors
/// Returns the first obstacle.
pub(crate) fn check_fit(
    cache: &ObjectCache,
    agent: &CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
    now: UnixMillis,
) -> Result<ResourceSource, PlacementObstacle> {
    let source = check_capacity(cache, agent, account, request, now)?;
    // These checks go last because they are the most expensive.
    for shape in &request.shapes {
        let admitted = account.with_topology_counts(cache, shape, |counts| counts.admits(agent));
        admitted
            .unwrap_or(Ok(()))
            .map_err(PlacementObstacle::InterTaskAffinity)?;
    }
    Ok(source)
}

/// Like [`check_fit`], without inter-task affinity and topology spread.
///
/// # Errors
/// Returns the first obstacle.
pub(crate) fn check_capacity(
    cache: &ObjectCache,
    agent: &CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
    now: UnixMillis,
) -> Result<ResourceSource, PlacementObstacle> {
    check_agent(agent, account, request, now)?;
    let taken = host_ports::taken(cache, agent, account, request);
    if !taken.is_empty() {
        return Err(PlacementObstacle::PortTaken(taken));
    }
    // An exclusive reservation admits the tasks of its pool, but not its other reservations.
    let is_reservation = request
        .framework
        .is_some_and(CachedFramework::is_reservation);
    let own_pool = if is_reservation { "" } else { request.pool };
    if let Some((reservation, pool)) = account.excluding_reservation(own_pool)
        && !request.is_critical_daemon()
    {
        return Err(PlacementObstacle::Reserved(
            reservation.clone(),
            pool.clone(),
        ));
    }
    let source = match request.offered {
        Some(offered) => offered.check(account, request).map(|()| None)?,
        None => source::find(account, request)?,
    };
    source::check_next_booking(cache, (&agent.name, account), request, &source, now)?;
    let bridged = request
        .shapes
        .iter()
        .filter(|shape| shape.is_bridged)
        .count();
    if bridged > agent.pod_addresses.saturating_sub(account.used_addresses()) as usize {
        return Err(PlacementObstacle::NoAddress(agent.pod_addresses));
    }
    claims::check_volume_limits(&request.shapes, agent, account)?;
    if let Some(gpus) = request.gpus().next()
        && !agent.gpu_cards.is_empty()
        && !account
            .device_users
            .has_cards_for(&agent.gpu_cards, &request.shapes)
    {
        return Err(PlacementObstacle::NoFreeGpu(gpus.clone()));
    }
    Ok(source)
}

/// Checks whether the request would fit on the agent now if the agent were empty.
///
/// # Errors
/// Returns the first obstacle.
pub(crate) fn check_agent(
    agent: &CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
    now: UnixMillis,
) -> Result<(), PlacementObstacle> {
    if !agent.is_ready() || (agent.cannot_start_runs() && !agent.has_disk_pressure()) {
        return Err(PlacementObstacle::NotReady);
    }
    let is_exempt = account.is_only_cordoned && request.ignores_cordon(agent);
    if !account.is_open() && !is_exempt {
        let pressed = agent.has_disk_pressure();
        return Err(if pressed {
            PlacementObstacle::DiskPressure
        } else {
            PlacementObstacle::Closed
        });
    }
    check_suitability(agent, account, request)?;
    if let Some(when) = maintenance_conflict(
        &agent.maintenance,
        request.expected_duration.map(Span::ms),
        now.ms(),
    ) {
        return Err(PlacementObstacle::Maintenance(when));
    }
    Ok(())
}

/// Checks whether the request would fit on the agent if the agent were open and empty.
///
/// # Errors
/// Returns the first obstacle.
pub(crate) fn check_suitability(
    agent: &CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
) -> Result<(), PlacementObstacle> {
    // An accept replaces an earlier choice.
    let is_elsewhere = request
        .chosen_agent
        .is_some_and(|chosen| *chosen != agent.name);
    if is_elsewhere && request.offered.is_none() {
        return Err(PlacementObstacle::NotOffered(
            "is not the agent that its scheduler has chosen",
        ));
    }
    if request.pinned_agent.is_some_and(|pin| *pin != agent.name)
        || request.domain.is_some_and(|domain| !domain.contains(agent))
    {
        return Err(PlacementObstacle::GroupElsewhere);
    }
    let rules = request
        .shapes
        .iter()
        .filter_map(|shape| shape.rules.as_deref());
    let mut volumes = rules.flat_map(|rules| &rules.volumes);
    if let Some(missing) = volumes.find(|key| !account.has_volume(key)) {
        return Err(PlacementObstacle::MissingVolume(missing.name.clone()));
    }
    let claims = request.shapes.iter().flat_map(|shape| shape.claims());
    claims::check(claims, agent, account)?;
    source::check_required(account, request)?;
    check_agent_properties(agent, request)?;
    borrowed::check(agent, request)?;
    if !request.ports.fixed.is_empty() || !request.resources.ports().is_empty() {
        let named = request.ports.fixed.union(request.resources.ports());
        let taken = named.intersection(account.node_ports());
        if !taken.is_empty() {
            return Err(PlacementObstacle::NodePort(taken));
        }
    }
    if !request.fits(account.total()) {
        return Err(PlacementObstacle::TooLarge);
    }
    let mut selecting = request
        .gpus()
        .filter(|gpus| gpus.selector != GpuSelector::default());
    if let Some(gpus) = selecting.find(|gpus| gpus.matching(&agent.gpu_cards).len() < gpus.count) {
        return Err(PlacementObstacle::MissingGpu(gpus.selector.clone()));
    }
    let mut rules = request
        .shapes
        .iter()
        .filter_map(|shape| shape.rules.as_deref());
    if rules.any(|rules| rules.takes_guarantees) {
        return Err(PlacementObstacle::TakesGuarantees);
    }
    Ok(())
}

/// Checks the agent's own properties: attributes, features, node affinity and taints.
fn check_agent_properties(
    agent: &CachedAgent,
    request: &PlacementRequest<'_>,
) -> Result<(), PlacementObstacle> {
    for shape in &request.shapes {
        let requirements = TaskRequirements {
            constraints: &shape.constraints,
            abilities: shape.required_abilities,
            is_bridged: shape.is_bridged,
            affinity: shape
                .rules
                .as_ref()
                .and_then(|rules| rules.affinity.as_ref()),
            tolerations: request.tolerations(shape),
            has_requests: [CPUS, MEM]
                .iter()
                .any(|name| !shape.resources.get(name).is_zero()),
        };
        agent.properties().check(&requirements)?;
    }
    request.external_framework().map_or(Ok(()), |framework| {
        let wanted = framework.check_agent(agent, request.pool);
        wanted.map_err(PlacementObstacle::NotOffered)
    })
}

/// Whether the agent's resources may be offered to the framework for this pool, whatever its tasks are.
#[must_use]
pub(crate) fn may_offer(
    framework: &CachedFramework,
    pool: &CachedPool,
    agent: &CachedAgent,
    now: UnixMillis,
) -> bool {
    let tolerations = [&framework.tolerations[..], &pool.tolerations];
    agent.properties().check_taints(&tolerations, true).is_ok()
        && framework.check_agent(agent, &pool.name).is_ok()
        && maintenance_conflict(&agent.maintenance, None, now.ms()).is_none()
}

#[cfg(test)]
mod tests;
