//! The part of a victim search that chooses an agent for each task, and the victims on it.

use std::collections::BTreeSet;

use stoa_manifests::resources::Resources;

use super::{PlanDraft, Victim, VictimSearch};
use crate::ledger::{AgentAccount, ChargeOwner};
use crate::model::{CachedAgent, CachedTask, ObjectName, sum_scalars};
use crate::placement::{
    ColocatedRequest, GangTopology, PackingResult, PackingSlot, PlacementRequest,
    check_suitability, choose, pack_anywhere,
};
use crate::preempt::candidate::{EvictionCost, VictimGroup};
use crate::select::is_critical_daemon;

/// Maximum number of agents with enough victims that are compared. Agents are ordered by the lowest
/// priority among their tasks, so the most promising agents come first.
const CANDIDATES_MAX: usize = 64;

/// Once an agent is found, further agents are compared only until this many tasks were examined.
const TASKS_MAX: usize = 1_024;

/// Maximum number of agents on which a gang is packed.
const PACKED_AGENTS_MAX: usize = 512;

/// Maximum number of domains whose victims are compared.
const DOMAINS_MAX: usize = 16;

impl<'a> VictimSearch<'a> {
    /// Adds an agent for each member to the draft, with the victims that make it fit there.
    pub(super) fn free_agents(
        &self,
        start: &PlanDraft<'a>,
        members: &[ColocatedRequest<'_>],
    ) -> Option<PlanDraft<'a>> {
        let Some(topology) = GangTopology::of(members) else {
            return self.free_in_domain(start, members);
        };
        let slots = self.emptied_slots(start, members, usize::MAX);
        let domains = topology.domains(members, &slots);
        let domains =
            domains.filter(|(_, slots)| pack_anywhere(members, slots) != PackingResult::Impossible);
        let drafts = domains.filter_map(|(domain, _)| {
            self.free_in_domain(start, &topology.confine(members, domain))
        });
        drafts.take(DOMAINS_MAX).min_by_key(PlanDraft::cost)
    }

    fn free_in_domain(
        &self,
        start: &PlanDraft<'a>,
        members: &[ColocatedRequest<'_>],
    ) -> Option<PlanDraft<'a>> {
        let mut draft = start.clone();
        if members
            .iter()
            .all(|member| self.place(&mut draft, member, None).is_some())
        {
            return Some(draft);
        }
        // The cheapest agent for one member may be the only one for another.
        let agents = self.pack_gang(start, members)?;
        let mut draft = start.clone();
        for agent in agents.iter().collect::<BTreeSet<_>>() {
            let here = members
                .iter()
                .zip(&agents)
                .filter(|(_, chosen)| *chosen == agent);
            let tasks = here
                .flat_map(|(member, _)| member.tasks.iter().copied())
                .collect();
            self.place(
                &mut draft,
                &ColocatedRequest::new(tasks, None)?,
                Some(agent),
            )?;
        }
        Some(draft)
    }

    /// Chooses an agent for the member, or takes the given one, and records it with its victims.
    fn place(
        &self,
        draft: &mut PlanDraft<'a>,
        member: &ColocatedRequest<'_>,
        agent: Option<&ObjectName>,
    ) -> Option<()> {
        let mut request = member.placement(self.cache, self.policy.pool, &self.bypass);
        request.pinned_agent = agent.or(request.pinned_agent);
        let free = self
            .free_agent(draft, member, &request)
            .map(|agent| (agent, Vec::new()));
        let (agent, victims) = free.or_else(|| self.cheapest_victims(draft, member, &request))?;
        draft.evict(victims);
        let freed = self.account(draft, &agent.name)?;
        let fit = self.fit(draft, (agent, &freed), &[], &request)?;
        draft.conflicts.extend(fit.conflicts.into_iter().cloned());
        let mut account = draft
            .accounts
            .get(&agent.name)
            .or_else(|| self.ledger.get(&agent.name))?
            .clone();
        for task in &member.tasks {
            account = account.with_task(task, &fit.source);
            draft.agents.insert(task.key.clone(), agent.name.clone());
        }
        draft.accounts.insert(agent.name.clone(), account);
        let capacity = draft.needed.entry(agent.name.clone()).or_default();
        // Resources from the pool's reservation are already held.
        if fit.source.is_none() {
            *capacity = capacity.saturating_add(&member.with_static_ports());
        }
        Some(())
    }

    /// Returns an agent on which the request fits without further evictions.
    fn free_agent(
        &self,
        draft: &PlanDraft<'a>,
        member: &ColocatedRequest<'_>,
        request: &PlacementRequest<'_>,
    ) -> Option<&'a CachedAgent> {
        let best = choose(self.cache, self.ledger, request, None, self.now).map(|(agent, _)| agent);
        let others = self
            .leaving
            .victims
            .iter()
            .filter_map(|key| self.cache.tasks.get(*key));
        let leaving = draft
            .tasks()
            .chain(others)
            .chain(self.cache.stopping_tasks());
        let leaving = leaving
            .filter_map(|task| task.agent.as_ref())
            .chain(self.leaving.holds.keys().copied());
        let may_evict = self.budgets.is_some();
        let leaving: BTreeSet<&ObjectName> = if may_evict {
            leaving.collect()
        } else {
            BTreeSet::new()
        };
        let offered = self.offers.iter().map(|offer| &offer.target.agent);
        let least_loaded = self.ledger.by_load().map(|(_, agent)| agent);
        let least_loaded = least_loaded.filter(|name| {
            let domain = request.domain.zip(self.cache.agents.get(*name));
            domain.is_none_or(|(domain, agent)| domain.contains(agent))
        });
        let least_loaded = least_loaded.take(if draft.agents.is_empty() {
            0
        } else {
            draft.accounts.len() + CANDIDATES_MAX
        });
        let names = draft
            .accounts
            .keys()
            .chain(&best)
            .chain(offered)
            .chain(leaving)
            .chain(least_loaded);
        let mut agents = names
            .filter_map(|name| self.cache.agents.get(name))
            .map(|agent| &**agent);
        agents.find(|agent| {
            !self.is_excluded(draft, agent, member)
                && self.account(draft, &agent.name).is_some_and(|account| {
                    self.fit(draft, (*agent, &account), &[], request).is_some()
                })
        })
    }

    /// Returns the agent with the cheapest victims, and those victims.
    fn cheapest_victims(
        &self,
        draft: &PlanDraft<'a>,
        member: &ColocatedRequest<'_>,
        request: &PlacementRequest<'_>,
    ) -> Option<(&'a CachedAgent, Vec<Victim<'a>>)> {
        let mut candidates = Vec::new();
        let mut examined = 0;
        for agent in self
            .agents_with_victims()
            .filter_map(|name| self.cache.agents.get(name))
        {
            let is_suitable =
                check_suitability(agent, self.ledger.account(&agent.name), request).is_ok();
            let account = (is_suitable && !self.is_excluded(draft, agent, member))
                .then(|| self.account(draft, &agent.name));
            let Some(account) = account.flatten().filter(AgentAccount::is_open) else {
                continue;
            };
            let shortage = self.shortage(&account, request.resources);
            let groups = self.groups_on(draft, &agent.name, &shortage);
            let suffices = |set: &[&VictimGroup<'a>]| {
                let tasks = set
                    .iter()
                    .flat_map(|group| &group.tasks)
                    .map(|task| &***task);
                let account = account.without_tasks(tasks.filter(|task| is_on(task, &agent.name)));
                self.fit(draft, (&**agent, &account), set, request)
                    .is_some()
            };
            let victims = self.select(draft, &groups, &shortage, &suffices);
            candidates.extend(victims.map(|victims| (&**agent, victims)));
            examined += groups.len();
            if candidates.len() >= CANDIDATES_MAX || !candidates.is_empty() && examined >= TASKS_MAX
            {
                break;
            }
        }
        let cost = |victims: &[Victim<'a>]| {
            EvictionCost::from_groups(victims.iter().map(|(group, _)| group))
        };
        candidates
            .into_iter()
            .min_by_key(|(_, victims)| cost(victims))
    }

    /// Returns an agent for each member such that all fit if every eligible victim is evicted.
    fn pack_gang(
        &self,
        draft: &PlanDraft<'a>,
        members: &[ColocatedRequest<'_>],
    ) -> Option<Vec<ObjectName>> {
        if members.len() < 2 {
            return None;
        }
        match pack_anywhere(
            members,
            &self.emptied_slots(draft, members, PACKED_AGENTS_MAX),
        ) {
            PackingResult::Packed(agents) => Some(agents.into_iter().cloned().collect()),
            PackingResult::Impossible | PackingResult::Undecided => None,
        }
    }

    /// Returns what the `count` least loaded agents would have free without their eligible victims.
    fn emptied_slots(
        &self,
        draft: &PlanDraft<'a>,
        members: &[ColocatedRequest<'_>],
        count: usize,
    ) -> Vec<PackingSlot<'a>> {
        let slots = self.ledger.by_load().filter_map(|(_, name)| {
            let agent = self.cache.agents.get(name)?;
            let account = self.account(draft, name)?;
            let groups = self.groups_on(draft, name, &self.shortage(&account, &self.policy.total));
            let tasks = groups
                .iter()
                .flat_map(|group| &group.tasks)
                .map(|task| &***task);
            let account = account.without_tasks(tasks.filter(|task| is_on(task, name)));
            let victims = Vec::from_iter(&groups);
            PackingSlot::new(agent, self.usable(&account), members, |member| {
                let request = member.placement(self.cache, self.policy.pool, &self.bypass);
                self.fit(draft, (&**agent, &account), &victims, &request)
                    .is_some()
            })
        });
        slots.take(count).collect()
    }

    fn groups_on(
        &self,
        draft: &PlanDraft<'a>,
        agent: &ObjectName,
        shortage: &Resources,
    ) -> Vec<VictimGroup<'a>> {
        if self.demands.is_unwanted(agent, self.unit, self.now) {
            return Vec::new();
        }
        self.victim_groups(draft, self.cache.tasks_on(agent), shortage, |task| {
            is_on(task, agent)
        })
    }

    /// Returns the agent's account without the offers and tasks that are leaving, and with the
    /// tasks of the unit.
    fn account(&self, draft: &PlanDraft<'a>, agent: &ObjectName) -> Option<AgentAccount> {
        let mut account = draft
            .accounts
            .get(agent)
            .or_else(|| self.ledger.get(agent))?
            .clone();
        let first = self
            .offers
            .partition_point(|offer| offer.target.agent < *agent);
        for offer in self.offers[first..]
            .iter()
            .take_while(|offer| offer.target.agent == *agent)
        {
            let owner = ChargeOwner::Offer(offer.key.clone());
            let sources = (&offer.charged_reserved, &offer.target.source);
            account = account.without_charge(&owner, sources, &offer.charged);
        }
        if self.budgets.is_none() {
            return Some(account);
        }
        for hold in self.leaving.holds.get(agent).into_iter().flatten() {
            account = account.with_hold(hold, None);
        }
        let ended = self
            .cache
            .stopping_tasks()
            .filter(|task| !task.is_active() && is_on(task, agent));
        let here = self.cache.tasks_on(agent).chain(ended).map(|task| &**task);
        Some(account.without_tasks(here.filter(|task| self.is_leaving(draft, task))))
    }

    /// Returns the scalars that the unit could take from the account.
    fn usable(&self, account: &AgentAccount) -> Resources {
        account
            .total()
            .without_ports()
            .saturating_sub(&self.unusable(account))
    }

    /// Returns how much of `amount` the account lacks.
    fn shortage(&self, account: &AgentAccount, amount: &Resources) -> Resources {
        let mut shortage =
            sum_scalars([amount, &self.unusable(account)]).saturating_sub(account.total());
        for (name, _) in shortage
            .clone()
            .scalars()
            .filter(|(name, _)| amount.get(name).is_zero())
        {
            shortage.set(name, amount.get(name));
        }
        shortage
    }

    /// Returns the scalars that are charged, or held for others. They may exceed the capacity.
    fn unusable(&self, account: &AgentAccount) -> Resources {
        let pool = &self.policy.pool.name;
        let is_daemon = self
            .unit
            .tasks
            .iter()
            .all(|task| is_critical_daemon(&task.shape));
        let framework = self.unit.tasks.first().map(|task| &task.framework);
        let others = account.holds().iter().filter(|(key, held)| {
            let mut shapes = self.unit.tasks.iter().map(|task| &task.shape);
            let is_usable = held.serves(pool, framework)
                && shapes.any(|shape| shape.may_use_reservation(key, held.task.as_ref()));
            !is_usable && (held.pool.is_empty() || !is_daemon)
        });
        let mut parts: Vec<Resources> = others
            .map(|(key, held)| {
                held.resources
                    .saturating_sub(&account.charged(&Some(key.clone())))
            })
            .collect();
        parts.push(account.total_charged());
        let soft = account
            .soft_holds()
            .iter()
            .filter(|hold| self.bypass.respects(hold, pool));
        sum_scalars(parts.iter().chain(soft.map(|hold| &hold.resources)))
    }

    /// Whether the member cannot share the agent with a task of the unit that is there already.
    fn is_excluded(
        &self,
        draft: &PlanDraft<'a>,
        agent: &CachedAgent,
        member: &ColocatedRequest<'_>,
    ) -> bool {
        let tasks = self.unit.tasks.iter();
        let here = tasks.filter(|task| draft.agents.get(&task.key) == Some(&agent.name));
        ColocatedRequest::new(here.collect(), None).is_some_and(|here| here.excludes(member))
    }
}

fn is_on(task: &CachedTask, agent: &ObjectName) -> bool {
    task.agent.as_ref() == Some(agent)
}
