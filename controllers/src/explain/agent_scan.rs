//! `AgentScan`: runs the placement checks on every agent and counts the obstacles. The scan is
//! incremental, so that a large cluster is covered over several passes.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::explain::{Cause, Refused};
use stoa_manifests::feasibility::maintenance_conflict;
use stoa_manifests::resources::{Milli, Ratio, ResourceShortfall, Resources};

use super::obstacle_text::describe_obstacle;
use crate::allocator::Allocator;
use crate::ledger::{AffinityViolation, AgentAccount};
use crate::model::{CachedAgent, CachedPool, ObjectName};
use crate::object_cache::ObjectCache;
use crate::placement::{
    ColocatedRequest, HoldBypass, PlacementObstacle, PlacementRequest, check_fit, check_suitability,
};
use crate::queue::SchedulingUnit;
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;

/// Maximum number of example agents listed per reason.
const EXAMPLES_MAX: usize = 3;

/// Maximum number of distinct rejection reasons. Further reasons are merged by cause, because
/// inter-task affinity messages may differ on every agent.
const REASONS_MAX: usize = 12;

/// The cause and wording for a shortage of total capacity; `FREE_SHORTAGE` is the same for free
/// capacity.
const TOTAL_SHORTAGE: (Cause, &str) = (Cause::TooLarge, "in total");
const FREE_SHORTAGE: (Cause, &str) = (Cause::Insufficient, "free");

/// The request that each agent is checked against.
#[derive(Clone, Debug)]
pub(super) struct ScanRequest {
    /// The tasks that are scheduled together.
    pub(super) unit: SchedulingUnit,
    /// The pool that would be charged.
    pub(super) pool: Arc<CachedPool>,
    /// The index in `unit.tasks` of the task that is checked, unless all share an agent.
    pub(super) task: usize,
    pub(super) bypass: HoldBypass,
}

impl ScanRequest {
    /// Returns the namespace of the tasks. The explanation is written for users of that namespace.
    pub(super) fn namespace(&self) -> &str {
        let first = self.unit.tasks.first();
        first.map_or("", |task| &task.key.namespace)
    }

    /// Returns the tasks that must fit on a single agent.
    pub(super) fn member(&self) -> Option<ColocatedRequest<'_>> {
        let tasks = self.unit.tasks.iter();
        let tasks = if self.unit.colocated {
            tasks.collect()
        } else {
            tasks.skip(self.task).take(1).collect()
        };
        ColocatedRequest::new(tasks, self.unit.pinned_agent.as_ref())
    }
}

/// What would have to change for a rejected agent to take the request, least first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AgentRemedy {
    /// Tasks or holds would have to end.
    Capacity,
    /// Other tasks would have to start or end, for affinity or spread.
    OtherTasks,
    /// The agent would have to become ready or be uncordoned.
    Opening,
    /// The agent would have to be larger.
    Size,
    /// The agent would have to have other attributes, abilities or taints.
    Properties,
}

/// The rejected agent that comes closest to taking the request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClosestAgent {
    pub(super) remedy: AgentRemedy,
    /// The largest fraction of a requested resource that is in use, or that the agent does not have.
    pub(super) lacks: Ratio,
    pub(super) name: ObjectName,
    pub(super) is_cordoned: bool,
    pub(super) is_ending: bool,
    /// Whether it keeps the capacity for a reservation that has yet to start.
    pub(super) is_booked: bool,
    /// Whether a maintenance window that has not closed the agent yet excludes the request.
    pub(super) awaits_maintenance: bool,
}

impl ClosestAgent {
    fn new(
        agent: &CachedAgent,
        account: &AgentAccount,
        request: &PlacementRequest<'_>,
        obstacle: &PlacementObstacle,
        now: UnixMillis,
    ) -> Self {
        use PlacementObstacle as Obstacle;
        let remedy = match obstacle {
            Obstacle::PortTaken(_)
            | Obstacle::NoAddress(_)
            | Obstacle::NoFreeGpu(_)
            | Obstacle::CsiVolumeLimit(..)
            | Obstacle::MaxRunning(_)
            | Obstacle::Reserved(..)
            | Obstacle::RefusedReservation
            | Obstacle::ReservationFull(_)
            | Obstacle::Held(_)
            | Obstacle::Booked(..)
            | Obstacle::Insufficient => AgentRemedy::Capacity,
            Obstacle::InterTaskAffinity(
                AffinityViolation::MissingKey(_) | AffinityViolation::UnknownKey(_),
            ) => AgentRemedy::Properties,
            Obstacle::InterTaskAffinity(_) => AgentRemedy::OtherTasks,
            _ if obstacle.is_agent_condition() => AgentRemedy::Opening,
            Obstacle::NotReady
            | Obstacle::DiskPressure
            | Obstacle::Closed
            | Obstacle::Maintenance(_) => AgentRemedy::Opening,
            Obstacle::TooLarge | Obstacle::TakesGuarantees => AgentRemedy::Size,
            Obstacle::GroupElsewhere
            | Obstacle::Infeasible(_)
            | Obstacle::MissingVolume(_)
            | Obstacle::MissingGpu(_)
            | Obstacle::OutsideReservation(_)
            | Obstacle::UnreachableClaim(_)
            | Obstacle::MissingCsiDriver(_)
            | Obstacle::NodePort(_)
            | Obstacle::Borrowed(_)
            | Obstacle::BidTooLow(_)
            | Obstacle::NotOffered(_) => AgentRemedy::Properties,
        };
        let has = if remedy >= AgentRemedy::Size {
            account.total().clone()
        } else if remedy == AgentRemedy::Opening {
            let usable = account
                .holds()
                .iter()
                .filter(|(key, held)| request.may_use_hold(key, held));
            usable.fold(account.free(&None).into_owned(), |most, (key, _)| {
                Resources::max(&most, &account.free(&Some(key.clone())))
            })
        } else {
            account.uncharged()
        };
        let lacks = request.resources.saturating_sub(&has);
        let lacks = lacks
            .dominant_share(request.resources)
            .map_or(Ratio::ZERO, |(_, share)| share);
        Self {
            remedy,
            lacks,
            name: agent.name.clone(),
            is_cordoned: *obstacle == Obstacle::Closed,
            is_booked: matches!(obstacle, Obstacle::Booked(..)),
            is_ending: agent.ends_at().is_some(),
            awaits_maintenance: agent.drain.is_none()
                && maintenance_conflict(
                    &agent.maintenance,
                    request.expected_duration.map(Span::ms),
                    now.ms(),
                )
                .is_some(),
        }
    }
}

/// The result of a scan.
#[derive(Debug)]
pub(super) struct ScanResult {
    /// Number of agents on which the request fits.
    pub(super) fits: u32,
    /// The rejection reasons. That of the closest agent is first.
    pub(super) refusals: Vec<Refused>,
    pub(super) closest: Option<ClosestAgent>,
}

/// A resumable scan of all agents.
#[derive(Debug)]
pub(super) struct AgentScan {
    request: ScanRequest,
    /// The agent at which to resume.
    next: ObjectName,
    counts: ScanCounts,
}

/// Agent counts by scan result.
#[derive(Debug, Default)]
struct ScanCounts {
    fits: u32,
    reasons: BTreeMap<(Cause, String), RejectedAgents>,
}

/// The agents that were rejected for one reason.
#[derive(Debug, Default)]
struct RejectedAgents {
    agents: u32,
    /// The closest of them, in order.
    closest: Vec<ClosestAgent>,
    shortages: Vec<ResourceShortage>,
}

/// A resource that the agents have too little of.
#[derive(Debug)]
struct ResourceShortage {
    shortfall: ResourceShortfall,
    /// The largest amount that any of these agents has.
    max_available: Milli,
    varies: bool,
}

/// Placement checks affinity last, but free capacity does not help on an agent that lacks a topology key.
fn missing_topology_key(
    cache: &ObjectCache,
    agent: &CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
) -> Option<PlacementObstacle> {
    use AffinityViolation::{MissingKey, UnknownKey};
    let shapes = request.shapes.iter();
    let checks = shapes.filter_map(|shape| {
        account.with_topology_counts(cache, shape, |counts| counts.admits(agent))
    });
    let mut violations = checks.filter_map(Result::err);
    let missing = violations.find(|violation| matches!(violation, MissingKey(_) | UnknownKey(_)));
    missing.map(PlacementObstacle::InterTaskAffinity)
}

impl AgentScan {
    pub(super) fn new(request: ScanRequest) -> Self {
        Self {
            request,
            next: "".into(),
            counts: ScanCounts::default(),
        }
    }

    /// Checks up to `budget` agents and subtracts the number checked from `budget`. Returns true
    /// once all agents are checked.
    pub(super) fn resume(
        &mut self,
        cache: &ObjectCache,
        allocator: &Allocator,
        budget: &mut usize,
        now: UnixMillis,
    ) -> bool {
        let Some(member) = self.request.member() else {
            return true;
        };
        let request = member.placement(cache, &self.request.pool, &self.request.bypass);
        let first = self.next.clone();
        for agent in cache.agents.iter_from(&first) {
            if *budget == 0 {
                self.next = agent.name.clone();
                return false;
            }
            *budget -= 1;
            let account = allocator.ledger().account(&agent.name);
            // Offers are not the cause if the task would not fit without them either.
            let without =
                TrackedOffer::account_without(account, allocator.offers().on_agent(&agent.name));
            let without = without.filter(|account| {
                !request.is_placeholder && check_fit(cache, agent, account, &request, now).is_err()
            });
            let account = without.as_ref().unwrap_or(account);
            let Err(obstacle) = check_fit(cache, agent, account, &request, now) else {
                self.counts.fits = self.counts.fits.saturating_add(1);
                continue;
            };
            // Opening an agent does not help if it is unsuitable. One that has not reported its
            // resources yet may still turn out to be suitable.
            let unsuitable = check_suitability(agent, account, &request)
                .err()
                .or_else(|| missing_topology_key(cache, agent, account, &request));
            let obstacle = if account.total().is_zero() {
                obstacle
            } else {
                unsuitable.unwrap_or(obstacle)
            };
            let at = ClosestAgent::new(agent, account, &request, &obstacle, now);
            if obstacle == PlacementObstacle::TooLarge {
                self.counts
                    .record_shortage(at, &request, account.total(), TOTAL_SHORTAGE);
            } else if obstacle == PlacementObstacle::Insufficient {
                self.counts
                    .record_shortage(at, &request, &account.free(&None), FREE_SHORTAGE);
            } else {
                let (cause, detail) =
                    describe_obstacle(cache, allocator, self.request.namespace(), &obstacle, agent);
                self.counts.record_rejection(at, cause, detail);
            }
        }
        true
    }

    /// Returns the request and what the scan found.
    pub(super) fn finish(self) -> (ScanRequest, ScanResult) {
        let mut reasons: Vec<_> = self.counts.reasons.into_iter().collect();
        reasons.sort_by(|(_, a), (_, b)| a.closest.cmp(&b.closest));
        let closest = reasons
            .first()
            .and_then(|(_, reason)| reason.closest.first().cloned());
        let refused = reasons
            .into_iter()
            .map(|((cause, detail), reason)| Refused {
                agents: reason.agents,
                cause,
                detail: if reason.shortages.is_empty() {
                    detail
                } else {
                    let qualifier = if cause == TOTAL_SHORTAGE.0 {
                        TOTAL_SHORTAGE.1
                    } else {
                        FREE_SHORTAGE.1
                    };
                    let shortages = reason
                        .shortages
                        .iter()
                        .map(|shortage| shortage.describe(qualifier));
                    shortages.collect::<Vec<_>>().join("; ")
                },
                examples: reason
                    .closest
                    .iter()
                    .map(|agent| agent.name.to_string())
                    .collect(),
            });
        (
            self.request,
            ScanResult {
                fits: self.counts.fits,
                refusals: refused.collect(),
                closest,
            },
        )
    }
}

impl ScanCounts {
    /// Records a resource shortage. Agents that lack the same resources are grouped, even if the
    /// amounts differ.
    fn record_shortage(
        &mut self,
        agent: ClosestAgent,
        request: &PlacementRequest<'_>,
        capacity: &Resources,
        kind: (Cause, &str),
    ) {
        let shortfalls = request.shortfalls(capacity);
        let names: Vec<&str> = shortfalls
            .iter()
            .map(|shortfall| &*shortfall.resource)
            .collect();
        // The joined resource names are only a grouping key; the message is built from the amounts.
        let name = names.join(" ");
        let reason = self.count_agent(agent, (kind.0, name));
        if reason.agents == 1 {
            let shortages = shortfalls.into_iter().map(|shortfall| ResourceShortage {
                max_available: capacity.get(&shortfall.resource),
                shortfall,
                varies: false,
            });
            reason.shortages = shortages.collect();
            return;
        }
        for (shortage, shortfall) in reason.shortages.iter_mut().zip(shortfalls) {
            let has = capacity.get(&shortfall.resource);
            shortage.varies |= has != shortage.max_available;
            if has > shortage.max_available {
                (shortage.max_available, shortage.shortfall) = (has, shortfall);
            }
        }
    }

    fn record_rejection(&mut self, agent: ClosestAgent, cause: Cause, detail: String) {
        let mut key = (cause, detail);
        if self.reasons.len() >= REASONS_MAX && !self.reasons.contains_key(&key) {
            key = (
                cause.category(),
                "is rejected for other, similar reasons".to_owned(),
            );
        }
        self.count_agent(agent, key);
    }

    fn count_agent(&mut self, agent: ClosestAgent, key: (Cause, String)) -> &mut RejectedAgents {
        let reason = self.reasons.entry(key).or_default();
        reason.agents = reason.agents.saturating_add(1);
        let at = reason.closest.partition_point(|other| *other < agent);
        reason.closest.insert(at, agent);
        reason.closest.truncate(EXAMPLES_MAX);
        reason
    }
}

impl ResourceShortage {
    /// Formats the shortage, e.g. `needs 4 cpus, at most 1.5 free`.
    fn describe(&self, qualifier: &str) -> String {
        let have = &self.shortfall.have;
        let prefix = if self.varies { "at most " } else { "" };
        format!(
            "needs {}, {prefix}{have} {qualifier}",
            self.shortfall.needed()
        )
    }
}
