//! `AgentScan`: runs the placement checks on every agent and counts the obstacles. The scan is
//! incremental, so that a large cluster is covered over several passes.

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::explain::{Cause, Refused};
use manifests::ports::HostPortRequest;
use manifests::resources::{Milli, ResourceShortfall, Resources};

use super::obstacle_text::describe_obstacle;
use crate::model::{CachedAgent, CachedTask, ObjectName, plus};
use crate::object_cache::ObjectCache;
use crate::offers::Allocator;
use crate::placement::{PlacementObstacle, PlacementRequest, check_fit};
use crate::queue::SchedulingUnit;

/// Maximum number of example agents listed per reason.
const EXAMPLES_MAX: usize = 3;

/// Maximum number of distinct reasons. Further ones are merged by cause, because inter-task
/// affinity messages may differ on every agent.
const REASONS_MAX: usize = 12;

/// The cause and wording for a shortage of total capacity; `FREE` is the same for free capacity.
const ALL: (Cause, &str) = (Cause::TooLarge, "in total");
const FREE: (Cause, &str) = (Cause::Insufficient, "free");

/// The request that each agent is checked against.
#[derive(Clone, Debug)]
pub(super) struct ScanRequest {
    /// The tasks.
    pub(super) unit: SchedulingUnit,
    /// The pool that would be charged.
    pub(super) pool: ObjectName,
    /// Total request of all tasks of the unit, across agents. This is what the pool would be
    /// charged.
    pub(super) whole: Resources,
    /// The resources that a single agent must provide.
    resources: Resources,
    ports: HostPortRequest,
}

impl ScanRequest {
    /// Creates the request for a unit. The caller may change `pool` later.
    pub(super) fn new(unit: SchedulingUnit, pool: ObjectName) -> Self {
        let none = (Resources::default(), HostPortRequest::default());
        let (resources, ports) = together(&unit).fold(none, |(sum, ports), task| {
            let shape = &task.shape;
            (plus(&sum, &shape.resources), ports.and(&shape.ports))
        });
        let each = unit.tasks.iter().map(|task| &task.shape.resources);
        let whole = each.fold(Resources::default(), |sum, one| {
            plus(&sum, &one.without_ports())
        });
        Self {
            whole,
            unit,
            pool,
            resources,
            ports,
        }
    }

    /// Returns the namespace of the explanation's readers.
    pub(super) fn namespace(&self) -> &str {
        let first = self.unit.tasks.first();
        first.map_or("", |task| &task.key.namespace)
    }

    fn placement_request(&self, cache: &ObjectCache) -> PlacementRequest<'_> {
        let pool = cache.pools.get(&self.pool);
        PlacementRequest {
            shapes: together(&self.unit).map(|task| &*task.shape).collect(),
            resources: &self.resources,
            ports: &self.ports,
            pool: &self.pool,
            pin: self.unit.pin.as_ref(),
            strategy: pool.map(|pool| pool.placement).unwrap_or_default(),
            expected_ms: together(&self.unit)
                .filter_map(|task| task.expected_ms)
                .max(),
        }
    }

    /// Formats the request, e.g. `cpus 1, 2 free ports`.
    pub(super) fn wanted(&self) -> String {
        let mut resources = self.resources.clone();
        resources.set_ports(resources.ports().union(&self.ports.named));
        let any = match self.ports.any {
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

/// Returns the tasks that a single agent must fit: all of a colocated group, otherwise only the
/// first.
fn together(unit: &SchedulingUnit) -> impl Iterator<Item = &Arc<CachedTask>> {
    let count = if unit.together { unit.tasks.len() } else { 1 };
    unit.tasks.iter().take(count)
}

/// A resumable scan of all agents.
#[derive(Debug)]
pub(super) struct AgentScan {
    request: ScanRequest,
    /// The agent at which to resume.
    next: ObjectName,
    tally: ScanCounts,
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
    short: ResourceShortfall,
    /// The largest amount that any of these agents has.
    most: Milli,
    varies: bool,
}

impl AgentScan {
    pub(super) fn new(request: ScanRequest) -> Self {
        Self {
            request,
            next: "".into(),
            tally: ScanCounts::default(),
        }
    }

    /// Checks up to `budget` agents and subtracts them from `budget`. Returns true once all agents
    /// are checked.
    pub(super) fn resume(
        &mut self,
        cache: &ObjectCache,
        allocator: &Allocator,
        budget: &mut usize,
        now_ms: u64,
    ) -> bool {
        let (request, first) = (self.request.placement_request(cache), self.next.clone());
        for agent in cache.agents.since(&first) {
            if *budget == 0 {
                self.next = agent.name.clone();
                return false;
            }
            *budget -= 1;
            let account = allocator.ledger.account(&agent.name);
            let Err(obstacle) = check_fit(cache, agent, account, &request, now_ms) else {
                self.tally.fits = self.tally.fits.saturating_add(1);
                continue;
            };
            if obstacle == PlacementObstacle::TooLarge {
                self.tally
                    .record_shortage(agent, &request, account.total(), ALL);
            } else if obstacle == PlacementObstacle::Insufficient {
                self.tally
                    .record_shortage(agent, &request, &account.free(&None), FREE);
            } else {
                let (cause, detail) =
                    describe_obstacle(cache, self.request.namespace(), &obstacle, agent);
                self.tally.refuse(agent, cause, detail);
            }
        }
        true
    }

    /// Returns the request, the number of agents that fit, and the rejections, most frequent first.
    pub(super) fn finish(self) -> (ScanRequest, u32, Vec<Refused>) {
        let reasons = self.tally.reasons.into_iter();
        let refused = reasons.map(|((cause, detail), reason)| Refused {
            agents: reason.agents,
            cause,
            detail: if reason.shortages.is_empty() {
                detail
            } else {
                let of = if cause == ALL.0 { ALL.1 } else { FREE.1 };
                let lacks = reason.shortages.iter().map(|lack| lack.describe(of));
                lacks.collect::<Vec<_>>().join("; ")
            },
            examples: reason.examples,
        });
        let mut refused: Vec<Refused> = refused.collect();
        refused.sort_by_key(|refused| std::cmp::Reverse(refused.agents));
        (self.request, self.tally.fits, refused)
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
        of: (Cause, &str),
    ) {
        let shorts = request.shorts(capacity);
        let names: Vec<&str> = shorts.iter().map(|short| &*short.resource).collect();
        // Only a grouping key; the message is built from the amounts.
        let name = names.join(" ");
        let reason = self.reason(agent, (of.0, name));
        if reason.agents == 1 {
            let lacks = shorts.into_iter().map(|short| ResourceShortage {
                most: capacity.get(&short.resource),
                short,
                varies: false,
            });
            reason.shortages = lacks.collect();
            return;
        }
        for (lack, short) in reason.shortages.iter_mut().zip(shorts) {
            let has = capacity.get(&short.resource);
            lack.varies |= has != lack.most;
            if has > lack.most {
                (lack.most, lack.short) = (has, short);
            }
        }
    }

    fn refuse(&mut self, agent: &CachedAgent, cause: Cause, detail: String) {
        let mut key = (cause, detail);
        if self.reasons.len() >= REASONS_MAX && !self.reasons.contains_key(&key) {
            key.1 = "is rejected for other, similar reasons".to_owned();
        }
        self.reason(agent, key);
    }

    fn reason(&mut self, agent: &CachedAgent, key: (Cause, String)) -> &mut RejectedAgents {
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
    fn describe(&self, of: &str) -> String {
        let ResourceShortfall {
            resource,
            need,
            have,
        } = &self.short;
        let most = if self.varies { "at most " } else { "" };
        format!("needs {need} {resource}, {most}{have} {of}")
    }
}
