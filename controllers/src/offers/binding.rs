//! Binds the tasks of built-in frameworks to agents. A gang is bound either completely or not at
//! all.

use std::collections::BTreeSet;
use std::sync::Arc;

use manifests::ports::HostPortRequest;
use manifests::resources::{Ranges, Resources};

use super::round::AllocationRound;
use crate::effect::{QueuedWrite, WriteLane, WriteTag};
use crate::ledger::{ChargeTarget, ResourceSource, is_within};
use crate::model::{CachedFramework, CachedTask, ObjectKey, ObjectName};
use crate::ops;
use crate::placement::{PlacementRequest, choose};
use crate::queue::{SchedulingQueue, SchedulingUnit};

/// Why a scheduling unit (a task or a gang) could not be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BindFailure {
    /// No agent has enough free capacity. The next attempt needs to check only the agents that have
    /// freed capacity since.
    Capacity,
    /// A limit or a guarantee blocks the unit, or its request is invalid.
    Quota,
}

/// The framework and pool for which an agent is being chosen.
struct BindContext<'a> {
    framework: &'a CachedFramework,
    pool: ObjectName,
    /// The agents to consider. `None` means all.
    candidates: Option<BTreeSet<ObjectName>>,
}

impl AllocationRound<'_> {
    /// Places the framework's next scheduling unit that fits. Returns the number of tasks placed.
    pub(super) fn place_next(&mut self, framework: &CachedFramework) -> usize {
        while let Some(unit) = self.queue.next_unit(self.cache, &framework.key) {
            let tried = self.queue.failed_at_stamp(&framework.key, &unit.class);
            let ledger = &self.allocator.ledger;
            // For a gang that spans agents, recheck all agents: capacity freed on one agent may let
            // the whole gang fit, using other agents too.
            let tried = tried.filter(|_| unit.tasks.len() == 1 || unit.colocated);
            let among = tried.and_then(|tried| ledger.freed_since(tried));
            let among = among.map(|agents| agents.cloned().collect());
            match self.place_unit(framework, &unit, among) {
                Ok(()) => return unit.tasks.len(),
                Err(failure) => {
                    // Read the stamp after the unit's partial placements were rolled back.
                    let stamp = self.allocator.ledger.stamp();
                    let (key, class) = (&framework.key, &unit.class);
                    self.queue
                        .block(key, class, stamp, failure == BindFailure::Capacity);
                }
            }
        }
        0
    }

    /// Places the unit on these agents. Returns whether it fit.
    pub(super) fn place_on(
        &mut self,
        framework: &CachedFramework,
        unit: &SchedulingUnit,
        agents: BTreeSet<ObjectName>,
    ) -> bool {
        self.place_unit(framework, unit, Some(agents)).is_ok()
    }

    /// Places all tasks of the scheduling unit, and charges them to the first of the framework's
    /// pools that admits the unit.
    fn place_unit(
        &mut self,
        framework: &CachedFramework,
        unit: &SchedulingUnit,
        candidates: Option<BTreeSet<ObjectName>>,
    ) -> Result<(), BindFailure> {
        if unit.tasks.iter().any(|task| task.request_error.is_some()) {
            return Err(BindFailure::Quota);
        }
        let (shares, total) = (&self.allocator.shares, self.allocator.ledger.total());
        let candidate_pools =
            SchedulingQueue::candidate_pools(self.cache, shares, total, framework, unit);
        let mut failure = BindFailure::Quota;
        let mut context = BindContext {
            framework,
            pool: framework.pool.clone(),
            candidates,
        };
        for pool in candidate_pools {
            context.pool = pool;
            let placed = if unit.colocated {
                self.place_together(&context, unit)
            } else {
                self.place_each(&context, unit)
            };
            match placed {
                Ok(()) => {
                    self.queue_bindings(&unit.tasks);
                    return Ok(());
                }
                Err(BindFailure::Capacity) => failure = BindFailure::Capacity,
                Err(BindFailure::Quota) => {}
            }
        }
        Err(failure)
    }

    /// Places each task separately. If one does not fit, all are rolled back.
    fn place_each(
        &mut self,
        context: &BindContext<'_>,
        unit: &SchedulingUnit,
    ) -> Result<(), BindFailure> {
        let gang_ports = static_ports(&unit.tasks);
        for (index, task) in unit.tasks.iter().enumerate() {
            let shape = &*task.shape;
            let request = PlacementRequest {
                shapes: vec![shape],
                resources: &shape.resources,
                ports: &shape.ports,
                pool: &context.pool,
                pinned_agent: unit.pinned_agent.as_ref(),
                strategy: self.strategy(&context.pool),
                expected_ms: task.expected_ms,
            };
            match self.find_target(context, &request) {
                Ok(target) => self.assume_task(task, target, &gang_ports),
                Err(failure) => {
                    for placed in unit.tasks.iter().take(index) {
                        self.allocator.forget_binding(&placed.key);
                    }
                    return Err(failure);
                }
            }
        }
        Ok(())
    }

    /// Places all tasks on one agent.
    fn place_together(
        &mut self,
        context: &BindContext<'_>,
        unit: &SchedulingUnit,
    ) -> Result<(), BindFailure> {
        let (mut resources, mut ports) = (Resources::default(), HostPortRequest::default());
        for task in &unit.tasks {
            let shape = &task.shape;
            resources = resources
                .checked_add(&shape.resources)
                .map_err(|_reason| BindFailure::Quota)?;
            if !ports.fixed.intersection(&shape.ports.fixed).is_empty() {
                return Err(BindFailure::Quota);
            }
            ports = ports.combine(&shape.ports);
        }
        let durations = unit.tasks.iter().map(|task| task.expected_ms);
        let request = PlacementRequest {
            shapes: unit.tasks.iter().map(|task| &*task.shape).collect(),
            resources: &resources,
            ports: &ports,
            pool: &context.pool,
            pinned_agent: unit.pinned_agent.as_ref(),
            strategy: self.strategy(&context.pool),
            expected_ms: durations.max().flatten(),
        };
        let target = self.find_target(context, &request)?;
        let gang_ports = static_ports(&unit.tasks);
        for task in &unit.tasks {
            self.assume_task(task, target.clone(), &gang_ports);
        }
        Ok(())
    }

    /// Returns the best agent for the request, and the reservation to use, if any. Respects pool
    /// limits and other pools' guarantees.
    fn find_target(
        &self,
        context: &BindContext<'_>,
        request: &PlacementRequest<'_>,
    ) -> Result<ChargeTarget, BindFailure> {
        let allocator = &self.allocator;
        // Check limits first, which is cheaper than scanning agents.
        let allowed = allocator
            .shares
            .within_limits(request.pool, request.resources);
        allowed.map_err(|_reason| BindFailure::Quota)?;
        let among = context.candidates.as_ref();
        let found = choose(self.cache, &allocator.ledger, request, among, self.now_ms);
        let found = Some(found.ok_or(BindFailure::Capacity)?)
            .filter(|found| self.is_within_limits(request, found));
        let (agent, source) = found
            .or_else(|| self.find_exclusive(request))
            .ok_or(BindFailure::Quota)?;
        if !allocator.respects_guarantees(request, &source) {
            return Err(BindFailure::Quota);
        }
        Ok(ChargeTarget {
            framework: context.framework.key.clone(),
            pool: Some(context.pool.clone()),
            agent,
            source,
        })
    }

    /// Whether the placement is within limits, counting the pool's unused reservations elsewhere.
    fn is_within_limits(
        &self,
        request: &PlacementRequest<'_>,
        (agent, source): &(ObjectName, ResourceSource),
    ) -> bool {
        let (ledger, shares) = (&self.allocator.ledger, &self.allocator.shares);
        let reserved_for = ledger.account(agent).reserved_for(source);
        let within = shares.within_limits_with_reserved(
            ledger,
            request.pool,
            reserved_for,
            request.resources,
        );
        within.is_ok()
    }

    /// Looks for an agent that is exclusively reserved for the request's pool or an ancestor. Such
    /// an agent already counts against the pool's limits.
    fn find_exclusive(
        &self,
        request: &PlacementRequest<'_>,
    ) -> Option<(ObjectName, ResourceSource)> {
        let reservations = self.cache.reservations.iter();
        let own = reservations.filter(|of| of.exclusive && is_within(request.pool, &of.pool));
        let agents = own.flat_map(|of| &of.status.agents);
        let agents: BTreeSet<ObjectName> = agents.map(|agent| agent.as_str().into()).collect();
        let found = choose(
            self.cache,
            &self.allocator.ledger,
            request,
            Some(&agents),
            self.now_ms,
        );
        found.filter(|found| self.is_within_limits(request, found))
    }

    /// Records the task's pending binding, and charges its resources and assigned ports.
    /// `gang_ports` are the static ports of its gang.
    fn assume_task(&mut self, task: &Arc<CachedTask>, target: ChargeTarget, gang_ports: &Ranges) {
        let account = self.allocator.ledger.account(&target.agent);
        let amount = account.resolve_request(&target.source, &task.shape, gang_ports);
        self.allocator.assume_binding(task, target, amount);
    }

    /// Queues the writes for the pending bindings. A gang is bound in one transaction.
    fn queue_bindings(&mut self, tasks: &[Arc<CachedTask>]) {
        let mut operations = Vec::with_capacity(tasks.len());
        for task in tasks {
            self.queue.claim(task);
            if let Some(pending_binding) = self.allocator.pending_bindings.get(&task.key) {
                let binding = ops::BindingSpec {
                    agent: &pending_binding.target.agent,
                    pool: pending_binding.target.pool.as_ref(),
                    reservation: pending_binding.target.source.as_ref(),
                    ports: pending_binding.amount.ports(),
                };
                operations.push(ops::bind(task, binding));
            }
        }
        let keys: Vec<ObjectKey> = tasks.iter().map(|task| task.key.clone()).collect();
        self.writes.push(QueuedWrite {
            tag: WriteTag::Bind(keys),
            lane: WriteLane::Bind,
            operations,
        });
    }

    fn strategy(&self, pool: &str) -> manifests::kinds::Strategy {
        let pool = self.cache.pools.get(pool);
        pool.map(|pool| pool.placement).unwrap_or_default()
    }
}

/// Returns the static ports of these tasks. The server never assigns them as dynamic ports.
fn static_ports<'a>(tasks: impl IntoIterator<Item = &'a Arc<CachedTask>>) -> Ranges {
    let none = Ranges::default();
    tasks.into_iter().fold(none, |all, task| {
        let shape = &task.shape;
        if shape.ports.fixed.is_empty() && shape.resources.ports().is_empty() {
            return all;
        }
        all.union(&shape.ports.fixed).union(shape.resources.ports())
    })
}
