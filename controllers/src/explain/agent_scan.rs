//! `AgentScan`: runs the placement checks on every agent and counts the obstacles. The scan is
//! incremental, so that a large cluster is covered over several passes.

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::explain::{Cause, Refused};
use manifests::ports::HostPortRequest;
use manifests::resources::{Milli, ResourceShortfall, Resources};

use super::obstacle_text::describe_obstacle;
use crate::model::{CachedAgent, CachedTask, ObjectName, saturating_add};
use crate::object_cache::ObjectCache;
use crate::offers::Allocator;
use crate::placement::{PlacementObstacle, PlacementRequest, check_fit};
use crate::queue::SchedulingUnit;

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
    pub(super) pool: ObjectName,
    /// Total request of all tasks of the unit, across agents. This is what the pool would be
    /// charged.
    pub(super) total: Resources,
    /// The resources that a single agent must provide.
    resources: Resources,
    ports: HostPortRequest,
}

impl ScanRequest {
    /// Creates the request for a unit. The caller may change `pool` later.
    pub(super) fn new(unit: SchedulingUnit, pool: ObjectName) -> Self {
        let none = (Resources::default(), HostPortRequest::default());
        let (resources, ports) = tasks_per_agent(&unit).fold(none, |(sum, ports), task| {
            let shape = &task.shape;
            (
                saturating_add(&sum, &shape.resources),
                ports.combine(&shape.ports),
            )
        });
        let each = unit.tasks.iter().map(|task| &task.shape.resources);
        let total = each.fold(Resources::default(), |sum, one| {
            saturating_add(&sum, &one.without_ports())
        });
        Self {
            total,
            unit,
            pool,
            resources,
            ports,
        }
    }

    /// Returns the namespace of the tasks. The explanation is written for users of that namespace.
    pub(super) fn namespace(&self) -> &str {
        let first = self.unit.tasks.first();
        first.map_or("", |task| &task.key.namespace)
    }

    fn placement_request(&self, cache: &ObjectCache) -> PlacementRequest<'_> {
        let pool = cache.pools.get(&self.pool);
        PlacementRequest {
            shapes: tasks_per_agent(&self.unit)
                .map(|task| &*task.shape)
                .collect(),
            resources: &self.resources,
            ports: &self.ports,
            pool: &self.pool,
            pinned_agent: self.unit.pinned_agent.as_ref(),
            strategy: pool.map(|pool| pool.placement).unwrap_or_default(),
            expected_ms: tasks_per_agent(&self.unit)
                .filter_map(|task| task.expected_ms)
                .max(),
        }
    }

    /// Formats the request, e.g. `cpus 1, 2 free ports`.
    pub(super) fn describe(&self) -> String {
        let mut resources = self.resources.clone();
        resources.set_ports(resources.ports().union(&self.ports.fixed));
        let any = match self.ports.dynamic {
            0 => return resources.to_string(),
            1 => "a free port".to_owned(),
            any => format!("{any} free ports"),
        };
        if resources.is_zero() {
            any
        } else {
            format!("{resources}, {any}")
        }
    }
}

/// Returns the tasks that must fit on a single agent: all tasks of a colocated group, otherwise
/// only the unit's first task.
fn tasks_per_agent(unit: &SchedulingUnit) -> impl Iterator<Item = &Arc<CachedTask>> {
    let count = if unit.colocated { unit.tasks.len() } else { 1 };
    unit.tasks.iter().take(count)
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
    examples: Vec<String>,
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
        now_ms: u64,
    ) -> bool {
        let (request, first) = (self.request.placement_request(cache), self.next.clone());
        for agent in cache.agents.iter_from(&first) {
            if *budget == 0 {
                self.next = agent.name.clone();
                return false;
            }
            *budget -= 1;
            let account = allocator.ledger.account(&agent.name);
            let Err(obstacle) = check_fit(cache, agent, account, &request, now_ms) else {
                self.counts.fits = self.counts.fits.saturating_add(1);
                continue;
            };
            if obstacle == PlacementObstacle::TooLarge {
                self.counts
                    .record_shortage(agent, &request, account.total(), TOTAL_SHORTAGE);
            } else if obstacle == PlacementObstacle::Insufficient {
                self.counts
                    .record_shortage(agent, &request, &account.free(&None), FREE_SHORTAGE);
            } else {
                let (cause, detail) =
                    describe_obstacle(cache, self.request.namespace(), &obstacle, agent);
                self.counts.record_rejection(agent, cause, detail);
            }
        }
        true
    }

    /// Returns the request, the number of agents on which it fits, and the rejection reasons, most
    /// frequent first.
    pub(super) fn finish(self) -> (ScanRequest, u32, Vec<Refused>) {
        let reasons = self.counts.reasons.into_iter();
        let refused = reasons.map(|((cause, detail), reason)| Refused {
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
            examples: reason.examples,
        });
        let mut refused: Vec<Refused> = refused.collect();
        refused.sort_by_key(|refused| std::cmp::Reverse(refused.agents));
        (self.request, self.counts.fits, refused)
    }
}

impl ScanCounts {
    /// Records a resource shortage. Agents that lack the same resources are grouped, even if the
    /// amounts differ.
    fn record_shortage(
        &mut self,
        agent: &CachedAgent,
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

    fn record_rejection(&mut self, agent: &CachedAgent, cause: Cause, detail: String) {
        let mut key = (cause, detail);
        if self.reasons.len() >= REASONS_MAX && !self.reasons.contains_key(&key) {
            key.1 = "is rejected for other, similar reasons".to_owned();
        }
        self.count_agent(agent, key);
    }

    fn count_agent(&mut self, agent: &CachedAgent, key: (Cause, String)) -> &mut RejectedAgents {
        let reason = self.reasons.entry(key).or_default();
        reason.agents = reason.agents.saturating_add(1);
        if reason.examples.len() < EXAMPLES_MAX {
            reason.examples.push(agent.name.to_string());
        }
        reason
    }
}

impl ResourceShortage {
    /// Formats the shortage, e.g. `needs 4 cpus, at most 1.5 free`.
    fn describe(&self, qualifier: &str) -> String {
        let ResourceShortfall {
            resource,
            need,
            have,
        } = &self.shortfall;
        let prefix = if self.varies { "at most " } else { "" };
        format!("needs {need} {resource}, {prefix}{have} {qualifier}")
    }
}
