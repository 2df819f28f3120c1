//! `PlanSlot`: an agent in a plan, which exists, is starting, or would be started.

use std::borrow::Cow;
use std::sync::Arc;

use stoa_manifests::resources::Resources;

use super::demand::Sharing;
use crate::allocator::Allocator;
use crate::ledger::{AgentAccount, ChargeOwner, Ledger, ResourceSource};
use crate::model::{CachedAgent, CachedTask};
use crate::object_cache::ObjectCache;
use crate::placement::{ColocatedRequest, PlacementObstacle, PlacementRequest, check_capacity};
use crate::time::UnixMillis;

/// Where a slot comes from. A group is given by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotOrigin {
    Ready,
    Starting(usize),
    New(usize),
}

/// An agent, and what the plan has put on it.
#[derive(Clone, Debug)]
pub(super) struct PlanSlot<'a> {
    pub(super) agent: Cow<'a, CachedAgent>,
    pub(super) account: Cow<'a, AgentAccount>,
    pub(super) origin: SlotOrigin,
    /// Whether the plan relies on this agent.
    pub(super) is_needed: bool,
    planned: Vec<Arc<CachedTask>>,
    is_exclusive: bool,
}

impl<'a> PlanSlot<'a> {
    /// Returns the slot of a ready agent. What is offered, and what stopping tasks have, counts as
    /// free: waiting work gets it sooner than a new host.
    pub(super) fn ready(
        allocator: &'a Allocator,
        agent: &'a CachedAgent,
        stopping: &[&CachedTask],
    ) -> Self {
        let mut account = Cow::Borrowed(allocator.ledger().account(&agent.name));
        for offer in allocator
            .offers()
            .on_agent(&agent.name)
            .filter(|offer| offer.may_be_accepted())
        {
            let owner = ChargeOwner::Offer(offer.key.clone());
            let sources = (&offer.charged_reserved, &offer.target.source);
            account = Cow::Owned(account.without_charge(&owner, sources, &offer.charged));
        }
        if !stopping.is_empty() {
            account = Cow::Owned(account.without_tasks(stopping.iter().copied()));
        }
        Self::new(Cow::Borrowed(agent), account, SlotOrigin::Ready)
    }

    /// Returns the slot of an agent that is not ready yet, given as it will be.
    pub(super) fn expected(ledger: &Ledger, agent: CachedAgent, origin: SlotOrigin) -> Self {
        let account = ledger.new_account(agent.allocatable.clone());
        Self::new(Cow::Owned(agent), Cow::Owned(account), origin)
    }

    const fn new(
        agent: Cow<'a, CachedAgent>,
        account: Cow<'a, AgentAccount>,
        origin: SlotOrigin,
    ) -> Self {
        Self {
            agent,
            account,
            origin,
            is_needed: false,
            planned: Vec::new(),
            is_exclusive: false,
        }
    }

    /// Whether nothing but daemons runs or is planned here, and nothing is reserved.
    pub(super) fn is_empty(&self, cache: &ObjectCache) -> bool {
        self.planned.is_empty()
            && self.account.holds().is_empty()
            && cache.work_on(&self.agent.name).next().is_none()
    }

    /// Whether enough is free, which is much quicker to see than [`Self::check`].
    pub(super) fn may_fit(&self, resources: &Resources) -> bool {
        !self.is_exclusive && self.account.free_upper_bound().contains(resources)
    }

    /// Checks the request as the scheduler will, except for the rules that count other tasks.
    pub(super) fn check(
        &self,
        cache: &ObjectCache,
        (member, request): (&ColocatedRequest<'_>, &PlacementRequest<'_>),
        sharing: Sharing,
        now: UnixMillis,
    ) -> Result<ResourceSource, PlacementObstacle> {
        let source = check_capacity(cache, &self.agent, &self.account, request, now)?;
        let conflicts = |other: &Arc<CachedTask>| {
            let mut own = member.tasks.iter();
            own.any(|task| sharing == Sharing::OnePerAgent && task.framework == other.framework)
        };
        if self.planned.iter().any(conflicts)
            || sharing == Sharing::Exclusive && !self.is_empty(cache)
        {
            Err(PlacementObstacle::Insufficient)
        } else {
            Ok(source)
        }
    }

    pub(super) fn add(
        &mut self,
        member: &ColocatedRequest<'_>,
        source: &ResourceSource,
        sharing: Sharing,
    ) {
        for task in &member.tasks {
            self.account = Cow::Owned(self.account.with_task(task, source));
            self.planned.push(Arc::clone(task));
        }
        (self.is_needed, self.is_exclusive) = (true, sharing == Sharing::Exclusive);
    }
}
