//! Placement: whether a request fits on an agent, from which reservation, and which agent is best.
//! It is read-only, and independent of queues and fair sharing.

mod choose;
mod claims;
mod colocated;
mod obstacle;
mod packing;
mod scoring;

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use manifests::kinds::{Constraint, Strategy};
use manifests::ports::HostPortRequest;
use manifests::resources::{CPUS, MEM, PORTS, Ranges, ResourceShortfall, Resources};
use manifests::selector::tolerates;

pub(crate) use choose::choose;
pub(crate) use colocated::ColocatedRequest;
pub(crate) use obstacle::PlacementObstacle;
pub(crate) use packing::{PackingResult, PackingSlot, pack};

use crate::ledger::{AgentAccount, ResourceSource, SoftHold, SoftHoldOwner, is_within};
use crate::model::{CachedAgent, ObjectKey, ObjectName, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::{matches_agent, required_node_terms, stays_during_drain, tolerates_cordon};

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
    /// If set, the only agent allowed.
    pub pinned_agent: Option<&'a ObjectName>,
    /// How to choose among the agents that fit.
    pub strategy: Strategy,
    /// Expected run time, if known.
    pub expected_ms: Option<u64>,
    /// The soft holds whose capacity the request may take.
    pub bypass: &'a HoldBypass,
}

/// The soft holds that do not apply to a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HoldBypass {
    /// Whether it may take what is kept free for other pools' guarantees.
    pub guarantees: bool,
    /// The frameworks whose starved tasks it goes before.
    pub starved: Vec<ObjectKey>,
    /// When it would end if it started now, if that is known.
    pub ends_ms: Option<u64>,
}

impl HoldBypass {
    /// Respects every hold.
    pub(crate) const NONE: &Self = &Self {
        guarantees: false,
        starved: Vec::new(),
        ends_ms: None,
    };

    /// Whether the hold applies to a request of this pool.
    #[must_use]
    pub(crate) fn respects(&self, hold: &SoftHold, pool: &str) -> bool {
        match &hold.owner {
            SoftHoldOwner::Guarantee(owner) => !self.guarantees && !is_within(pool, owner),
            SoftHoldOwner::Starved(framework) => self.waits_for(framework, hold.backfill_until_ms),
        }
    }

    /// Whether the request must leave capacity for the framework's starved task, which is expected
    /// to start at `start_ms`.
    #[must_use]
    pub(crate) fn waits_for(&self, framework: &ObjectKey, start_ms: Option<u64>) -> bool {
        let backfills = self
            .ends_ms
            .zip(start_ms)
            .is_some_and(|(ends, start)| ends <= start);
        !backfills && !self.starved.contains(framework)
    }

    /// Returns the part of `free` that the account's soft holds leave for a request of this pool.
    #[must_use]
    pub(crate) fn leave(&self, account: &AgentAccount, pool: &str, free: &Resources) -> Resources {
        let holds = account
            .soft_holds()
            .iter()
            .filter(|hold| self.respects(hold, pool));
        holds.fold(free.clone(), |left, hold| {
            left.saturating_sub(&hold.resources)
        })
    }
}

impl<'a> PlacementRequest<'a> {
    fn constraints(&self) -> impl Iterator<Item = &'a Constraint> {
        let shapes = self.shapes.iter().copied();
        shapes.flat_map(|shape| &shape.constraints)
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
    now_ms: u64,
) -> Result<ResourceSource, PlacementObstacle> {
    if !agent.is_ready() {
        return Err(PlacementObstacle::NotReady);
    }
    // A drain would evict any task but a DaemonSet's again.
    let ignores_cordon = |shape: &&TaskShape| match agent.drain {
        Some(_) => stays_during_drain(shape),
        None => tolerates_cordon(shape),
    };
    let is_exempt = account.is_only_cordoned && request.shapes.iter().all(ignores_cordon);
    if !account.is_open() && !is_exempt {
        let pressed = agent.has_disk_pressure();
        return Err(if pressed {
            PlacementObstacle::DiskPressure
        } else {
            PlacementObstacle::Closed
        });
    }
    check_suitability(agent, account, request)?;
    if let Some(when) = maintenance_conflict(agent, request.expected_ms, now_ms) {
        return Err(PlacementObstacle::Maintenance(when));
    }
    let taken = account.ports_in_use(&request.ports.fixed);
    if !taken.is_empty() {
        return Err(PlacementObstacle::PortTaken(taken));
    }
    if let Some((reservation, pool)) = account.excluding_reservation(request.pool) {
        return Err(PlacementObstacle::Reserved(
            reservation.clone(),
            pool.clone(),
        ));
    }
    let source = find_source(account, request)?;
    // Inter-task affinity and topology spread are checked last because they are the most expensive
    // checks.
    for shape in &request.shapes {
        let admitted = account.with_topology_counts(cache, shape, |counts| counts.admits(agent));
        admitted
            .unwrap_or(Ok(()))
            .map_err(PlacementObstacle::InterTaskAffinity)?;
    }
    Ok(source)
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
    if request.pinned_agent.is_some_and(|pin| *pin != agent.name) {
        return Err(PlacementObstacle::GroupElsewhere);
    }
    let rules = request
        .shapes
        .iter()
        .filter_map(|shape| shape.rules.as_deref());
    let mut volumes = rules.flat_map(|rules| &rules.volumes);
    if let Some(missing) = volumes.find(|key| !account.volumes().any(|here| here == *key)) {
        return Err(PlacementObstacle::MissingVolume(missing.name.clone()));
    }
    let claims = request.shapes.iter().flat_map(|shape| shape.claims());
    claims::check(claims, agent, account)?;
    check_agent_properties(agent, request)?;
    if !request.fits(account.total()) {
        return Err(PlacementObstacle::TooLarge);
    }
    Ok(())
}

/// Checks the agent's own properties: attributes, features, node affinity and taints.
fn check_agent_properties(
    agent: &CachedAgent,
    request: &PlacementRequest<'_>,
) -> Result<(), PlacementObstacle> {
    let mut constraints = request.constraints();
    if let Some(broken) =
        constraints.find(|one| !one.is_satisfied_by(&agent.name, &agent.attributes))
    {
        return Err(PlacementObstacle::Constraint(broken.clone()));
    }
    for shape in &request.shapes {
        if let Some(ability) = shape.required_abilities.first_missing_from(agent.abilities) {
            return Err(PlacementObstacle::MissingAbility(ability));
        }
        if shape.is_bridged
            && let Some(reason) = agent.network_problem()
        {
            return Err(PlacementObstacle::NetworkUnavailable(reason.to_owned()));
        }
        let terms = shape.rules.as_deref().and_then(required_node_terms);
        if terms.is_some_and(|terms| !terms.iter().any(|term| matches_agent(term, agent))) {
            return Err(PlacementObstacle::Affinity);
        }
        let mut taints = agent.taints.iter();
        let keeps = |taint: &&Taint| {
            taint.effect != scoring::PREFER_NO_SCHEDULE && !tolerates(tolerations(shape), taint)
        };
        if let Some(taint) = taints.find(keeps) {
            return Err(PlacementObstacle::Tainted(format_taint(taint)));
        }
        if let Some(taint) = pressure_taint(agent, shape) {
            return Err(PlacementObstacle::Tainted(format_taint(&taint)));
        }
    }
    Ok(())
}

/// Returns the taint of a pressure condition that the task does not tolerate. As in Kubernetes,
/// memory pressure repels only tasks without requests.
fn pressure_taint(agent: &CachedAgent, shape: &TaskShape) -> Option<Taint> {
    let lacks = |name: &str| shape.resources.get(name).is_zero();
    let mut present = agent.conditions.iter().filter(|one| one.status == "True");
    present.find_map(|condition| {
        let key = match condition.kind.as_str() {
            "MemoryPressure" if lacks(CPUS) && lacks(MEM) => "node.kubernetes.io/memory-pressure",
            "PIDPressure" => "node.kubernetes.io/pid-pressure",
            _ => return None,
        };
        let taint = Taint {
            key: key.to_owned(),
            effect: "NoSchedule".to_owned(),
            ..Taint::default()
        };
        (!tolerates(tolerations(shape), &taint)).then_some(taint)
    })
}

fn tolerations(shape: &TaskShape) -> &[Toleration] {
    let rules = shape.rules.as_deref();
    let tolerations = rules.map(|rules| rules.tolerations.as_slice());
    tolerations.unwrap_or_default()
}

/// Formats a taint as kubectl does.
fn format_taint(taint: &Taint) -> String {
    let Taint {
        key, value, effect, ..
    } = taint;
    match value.as_deref() {
        None | Some("") => format!("{key}:{effect}"),
        Some(value) => format!("{key}={value}:{effect}"),
    }
}

/// Returns a message if a maintenance window excludes the task. A task without an expected duration
/// may be placed until the window starts.
fn maintenance_conflict(
    agent: &CachedAgent,
    expected_ms: Option<u64>,
    now_ms: u64,
) -> Option<String> {
    let ms = |time: &Time| u64::try_from(time.0.as_millisecond()).unwrap_or(0);
    agent.maintenance.iter().find_map(|window| {
        let from = window.from.as_ref().map_or(0, ms);
        let until = window.until.as_ref().map_or(u64::MAX, ms);
        if until <= now_ms {
            return None;
        }
        if from <= now_ms {
            return Some(match &window.until {
                Some(until) => format!("is down for maintenance until {}", until.0),
                None => "is down for maintenance".to_owned(),
            });
        }
        let stays = expected_ms.is_some_and(|stay| now_ms.saturating_add(stay) > from);
        let from = window.from.as_ref().filter(|_| stays)?;
        let from = from.0;
        Some(format!(
            "goes down for maintenance at {from}, before the task is expected to finish"
        ))
    })
}

fn find_source(
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
) -> Result<ResourceSource, PlacementObstacle> {
    let within = |pool: &str| is_within(request.pool, pool);
    let own: Vec<ObjectKey> = account
        .holds()
        .iter()
        .filter(|(_, held)| within(&held.pool))
        .map(|(key, _)| key.clone())
        .collect();
    let mut held = None;
    for source in own.into_iter().map(Some).chain([None]) {
        let free = account.available_for(&source, request.ports);
        if request.fits(&free) {
            match blocking_hold(account, request, &source, &free) {
                Some(hold) => held = Some(hold.owner.clone()),
                None => return Ok(source),
            }
        }
    }
    if let Some(owner) = held {
        return Err(PlacementObstacle::Held(owner));
    }
    // If the request would fit without other pools' reservations, report one of those reservations
    // as the obstacle.
    let others = account.holds().iter().find(|(_, held)| !within(&held.pool));
    if let Some((reservation, held)) = others
        && request.fits(&account.uncharged())
    {
        return Err(PlacementObstacle::Reserved(
            reservation.clone(),
            held.pool.clone(),
        ));
    }
    Err(PlacementObstacle::Insufficient)
}

/// Returns the soft hold that leaves too little of the source's `free` resources for the request.
/// Within a reservation, only starved tasks that may use it hold capacity.
fn blocking_hold<'a>(
    account: &'a AgentAccount,
    request: &PlacementRequest<'_>,
    source: &ResourceSource,
    free: &Resources,
) -> Option<&'a SoftHold> {
    let reservation = source.as_ref().and_then(|key| account.holds().get(key));
    let holds = account.soft_holds().iter();
    let mut holds = holds.filter(|hold| {
        let is_starved = matches!(hold.owner, SoftHoldOwner::Starved(_));
        request.bypass.respects(hold, request.pool)
            && reservation.is_none_or(|held| is_starved && is_within(&hold.pool, &held.pool))
    });
    let mut left = Cow::Borrowed(free);
    holds.find(|hold| {
        left = Cow::Owned(left.saturating_sub(&hold.resources));
        !request.fits(&left)
    })
}

#[cfg(test)]
mod tests;
