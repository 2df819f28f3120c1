//! `ChoosableCapacity`: the agents on which a framework's choices would be bound, and what is free there.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::accept::{AgentScore, FreeCapacity, PoolHeadroom};
use stoa_manifests::resources::{CPUS, Milli, Resources, amount_text};

use super::ScoreClass;
use super::scorer::ClassScorer;
use crate::allocator::{DisplacementCost, Displacer, LaunchObstacle, describe_offer};
use crate::core::ControllerCore;
use crate::ledger::{AgentAccount, ChargeTarget, PeerEffect, ResourceSource};
use crate::model::{CachedAgent, CachedFramework, CachedPool, ObjectName};
use crate::placement::{
    ColocatedRequest, HoldBypass, PlacementObstacle, PlacementRequest, missing_object,
    penalty_cost, without_missing_objects,
};
use crate::time::UnixMillis;
use crate::tracked_offers::TrackedOffer;

/// The agents of a response are described in about this many bytes at most.
const DESCRIPTION_BYTES_MAX: usize = 8 << 20;

/// About the size of an agent's description, without its attributes and labels.
const DESCRIPTION_BYTES: usize = 256;

/// The cost of taking an offer that is likely to be accepted. As for a built-in task, it outweighs any
/// difference in load, but no preference.
const SECOND_CHOICE_COST: f64 = 7.0;

/// The agents of one response.
pub(super) struct ChoosableCapacity<'a> {
    core: &'a ControllerCore,
    framework: &'a CachedFramework,
    agents: Vec<CandidateAgent<'a>>,
    /// Whether further agents have free capacity.
    is_partial: bool,
    now: UnixMillis,
}

struct CandidateAgent<'a> {
    agent: &'a CachedAgent,
    /// Its account without the offers that are unlikely to be accepted.
    idle: Cow<'a, AgentAccount>,
    /// Its account without all offers that give way, if those are more.
    displaced: Option<AgentAccount>,
    /// The unreserved resources that some class can use, by pool and by whether its CPUs are revocable.
    usable: BTreeMap<(ObjectName, bool), Resources>,
}

/// The request of a class in one pool, on one kind of CPUs.
struct ClassRequest<'r> {
    request: PlacementRequest<'r>,
    /// The same, but it may also use what is held for guarantees if those can move.
    beside_guarantees: PlacementRequest<'r>,
    pool: &'r CachedPool,
}

impl<'a> ChoosableCapacity<'a> {
    /// Finds up to `agents_max` agents that may have capacity for some class. If there are more, it starts
    /// `after` the last one of the previous response, so that the framework sees them all in turn.
    pub(super) fn find(
        (core, now): (&'a ControllerCore, UnixMillis),
        framework: &'a CachedFramework,
        classes: &[ScoreClass<'_>],
        agents_max: usize,
        after: Option<&ObjectName>,
    ) -> Self {
        let mut found = Self {
            core,
            framework,
            agents: Vec::new(),
            is_partial: false,
            now,
        };
        let Some(first) = classes.first() else {
            return found;
        };

        // Which offers give way depends on the unit. All classes share one list, so the next unit decides.
        let pool = first.pools.first().unwrap_or(&framework.pool);
        let state = (&core.cache, &core.allocator, &core.queue);
        let displacer = Displacer::new(state, &framework.key, pool, first.unit);
        let max_cost = displacer.max_cost_for_choice();

        let ledger = core.allocator.ledger();
        let mut smallest = first.task.shape.resources.without_ports();
        for class in classes {
            smallest = Resources::min(&smallest, &class.task.shape.resources);
        }
        if ledger.has_revocable() {
            smallest.set(CPUS, Milli::ZERO);
        }

        let is_later = |agent: &CachedAgent| after.is_none_or(|after| agent.name > *after);
        let later = core.cache.agents.iter().filter(|agent| is_later(agent));
        let earlier = core.cache.agents.iter().filter(|agent| !is_later(agent));
        let mut bytes = 0;
        for agent in later.chain(earlier) {
            let account = ledger.account(&agent.name);
            if !agent.is_ready() || !account.usable_upper_bound().contains(&smallest) {
                continue;
            }
            if found.agents.len() == agents_max || bytes > DESCRIPTION_BYTES_MAX {
                found.is_partial = true;
                break;
            }
            let offers = (account.holds().len() + 1) * framework.all_pools().count();
            bytes += offers * description_bytes(agent);
            let candidate = CandidateAgent::new(agent, account, &displacer, max_cost);
            found.agents.push(candidate);
        }
        found
    }

    pub(super) const fn len(&self) -> usize {
        self.agents.len()
    }

    /// Returns the last agent, if further ones have free capacity.
    pub(super) fn last_agent(&self) -> Option<ObjectName> {
        let last = self.agents.last()?;
        self.is_partial.then(|| last.agent.name.clone())
    }

    /// Adds the agents on which the class fits to its scores. If there is none, it adds one refusal.
    pub(super) fn score(
        &mut self,
        scorer: &mut ClassScorer<'_>,
        class: &ScoreClass<'_>,
        by_agent: &mut BTreeMap<String, AgentScore>,
    ) {
        let core = self.core;
        let mut refusal = None;
        let mut scored = BTreeSet::new();
        // Its scheduler may create what is missing with the launch, and must then choose among all agents.
        let launchable = without_missing_objects(&core.cache, class.task);
        let missing = missing_object(&core.cache, class.task);
        let task = launchable.as_ref().unwrap_or(class.task);
        let pools = class.pools.iter();
        for pool in pools.filter_map(|pool| core.cache.pools.get(pool)) {
            let (bypass, beside_guarantees) = self.bypasses(class, pool);
            let has_revocable = core.allocator.ledger().has_revocable();
            let may_be_revocable = has_revocable && class.unit.on_revocable_cpus(pool).is_some();
            let revocable = may_be_revocable.then(|| {
                let resources = task.shape.resources.clone();
                task.with_request(resources.into_revocable())
            });

            for task in [Some(task), revocable.as_ref()].into_iter().flatten() {
                let pinned = class.unit.pinned_agent.as_ref();
                let Some(member) = ColocatedRequest::new(vec![task], pinned) else {
                    continue;
                };
                let wanted = ClassRequest {
                    request: class.request(core, &member, pool, &bypass),
                    beside_guarantees: class.request(core, &member, pool, &beside_guarantees),
                    pool,
                };
                for (index, candidate) in self.agents.iter_mut().enumerate() {
                    let agent = candidate.agent;
                    match candidate.try_fit(scorer, class, &wanted) {
                        // The best pool comes first, and so do ordinary CPUs.
                        Ok(cost) if scored.insert(index) => {
                            let mut score = scorer.score(class, agent, &wanted.request);
                            score.cost += cost;
                            if let Some(missing) = &missing {
                                let obstacle = LaunchObstacle::Placement(missing.clone());
                                scorer.refuse(&mut score, class, agent, &obstacle);
                            }
                            by_agent.insert(agent.name.to_string(), score);
                        }
                        Ok(_) => {}
                        Err(obstacle) => _ = refusal.get_or_insert((agent, obstacle)),
                    }
                }
            }
        }

        if by_agent.is_empty()
            && let Some((agent, obstacle)) = refusal
        {
            let mut score = AgentScore::default();
            let obstacle = LaunchObstacle::Placement(obstacle);
            scorer.refuse(&mut score, class, agent, &obstacle);
            by_agent.insert(agent.name.to_string(), score);
        }
    }

    /// Returns the holds that the class may use, without and with those for guarantees.
    fn bypasses(&self, class: &ScoreClass<'_>, pool: &CachedPool) -> (HoldBypass, HoldBypass) {
        let ControllerCore {
            cache,
            allocator,
            queue,
            ..
        } = self.core;
        let state = (cache, allocator.shares(), queue);
        let bypass = allocator
            .starvation()
            .bypass(state, pool, class.unit, self.now);
        let beside_guarantees = HoldBypass {
            guarantees: true,
            ..bypass.clone()
        };
        (bypass, beside_guarantees)
    }

    /// Returns what caps, limits and the guarantees of others leave in each of the framework's pools.
    pub(super) fn headroom(&self, classes: &[ScoreClass<'_>]) -> BTreeMap<String, PoolHeadroom> {
        let ledger = self.core.allocator.ledger();
        let shares = self.core.allocator.shares();
        let has_critical = classes.iter().any(|class| class.unit.is_critical());
        let everything = ledger.total().without_ports();

        let by_pool = self.framework.all_pools().map(|pool| {
            let unguaranteed = if has_critical {
                everything.clone()
            } else {
                shares.clamp_to_guarantees(pool, ledger.free(), &everything)
            };
            let mut headroom = PoolHeadroom {
                tasks: shares.tasks_below_cap(pool, |_| 0),
                ..PoolHeadroom::default()
            };
            for (name, all) in everything.scalars() {
                let left = shares.headroom(pool, name, Milli::MAX);
                let left = left.min(unguaranteed.get(name));
                if left < all {
                    headroom.resources.insert(name, &*amount_text(name, left));
                }
            }
            (pool.to_string(), headroom)
        });
        let limited = by_pool.filter(|(_, headroom)| *headroom != PoolHeadroom::default());
        limited.collect()
    }

    /// Returns the free resources that some class can use, as they would be offered. For an agent of the
    /// framework's own offers that has none, it has an empty entry with the load.
    pub(super) fn describe(&self) -> Vec<FreeCapacity> {
        let mut all = Vec::new();
        for candidate in &self.agents {
            let name = &candidate.agent.name;
            let account = candidate.displaced.as_ref().unwrap_or(&candidate.idle);
            for ((pool, is_revocable), unreserved) in &candidate.usable {
                all.push(self.entry(name, pool, None, unreserved));
                if *is_revocable {
                    continue;
                }
                let holds = account.holds().iter();
                let own = holds
                    .filter(|hold| self.core.cache.may_offer_hold(*hold, self.framework, pool));
                for (key, _) in own {
                    let source = Some(key.clone());
                    let free = account.free(&source).into_owned().without_revocable();
                    if !free.is_zero() {
                        all.push(self.entry(name, pool, source, &free));
                    }
                }
            }
        }

        let mut described = BTreeSet::from_iter(all.iter().map(|free| free.offer.agent.clone()));
        let offers = self.core.allocator.offers();
        for offer in offers
            .for_framework(&self.framework.key)
            .take(super::CHECKS_MAX)
        {
            let agent = &offer.target.agent;
            if described.insert(agent.to_string()) {
                let mut entry = FreeCapacity {
                    load: self.load(agent),
                    ..FreeCapacity::default()
                };
                entry.offer.agent = agent.to_string();
                all.push(entry);
            }
        }
        all
    }

    fn entry(
        &self,
        agent: &ObjectName,
        pool: &ObjectName,
        source: ResourceSource,
        resources: &Resources,
    ) -> FreeCapacity {
        let state = (&self.core.cache, self.core.allocator.ledger());
        let target = ChargeTarget {
            framework: self.framework.key.clone(),
            pool: Some(pool.clone()),
            agent: agent.clone(),
            source,
        };
        FreeCapacity {
            offer: describe_offer(state, &target, pool, resources, self.now),
            load: self.load(agent),
        }
    }

    fn load(&self, agent: &ObjectName) -> f64 {
        let account = self.core.allocator.ledger().account(agent);
        account.load().to_f64()
    }
}

impl<'a> CandidateAgent<'a> {
    fn new(
        agent: &'a CachedAgent,
        account: &'a AgentAccount,
        displacer: &Displacer<'_>,
        max_cost: DisplacementCost,
    ) -> Self {
        let without = |max| {
            let offers = displacer.offers_up_to(&agent.name, max);
            TrackedOffer::account_without(account, offers)
        };
        let idle = without(max_cost.min(DisplacementCost::Load));
        let mut costed = displacer.costed_offers(&agent.name);
        let has_more = max_cost == DisplacementCost::Preference
            && costed.any(|(cost, _)| cost == DisplacementCost::Preference);
        Self {
            agent,
            idle: idle.map_or(Cow::Borrowed(account), Cow::Owned),
            displaced: if has_more {
                without(DisplacementCost::Preference)
            } else {
                None
            },
            usable: BTreeMap::new(),
        }
    }

    /// Checks that the request fits, and records the resources that it can use. Returns what that adds to its cost.
    fn try_fit(
        &mut self,
        scorer: &ClassScorer<'_>,
        class: &ScoreClass<'_>,
        wanted: &ClassRequest<'_>,
    ) -> Result<f64, PlacementObstacle> {
        let widest = self.displaced.as_ref().unwrap_or(&self.idle);
        let has_second_choice = self.displaced.is_some() || !widest.soft_holds().is_empty();
        let (cost, request) = match scorer.check(class, (self.agent, &self.idle), &wanted.request) {
            Ok(cost) => (cost, &wanted.request),
            Err(obstacle) if !has_second_choice => return Err(obstacle),
            Err(_) => {
                let check = |request| scorer.check(class, (self.agent, widest), request);
                if let Ok(cost) = check(&wanted.request) {
                    (cost + SECOND_CHOICE_COST, &wanted.request)
                } else {
                    // A guarantee's hold moves only for a task that fits nowhere else, and may be unable to.
                    let cost = check(&wanted.beside_guarantees)?;
                    let last = penalty_cost(PeerEffect::REQUIRED_WEIGHT);
                    (cost + last, &wanted.beside_guarantees)
                }
            }
        };

        let pool = &wanted.pool.name;
        let mut free = request.bypass.leave(widest, pool, &widest.free(&None));
        let is_revocable = request.resources.has_revocable();
        if is_revocable {
            free.set(CPUS, Milli::ZERO);
        } else {
            free = free.without_revocable();
        }
        let known = self.usable.entry((pool.clone(), is_revocable)).or_default();
        *known = Resources::max(known, &free);
        Ok(cost)
    }
}

fn description_bytes(agent: &CachedAgent) -> usize {
    let attributes = agent.attributes.iter();
    let texts: usize = attributes
        .map(|(key, value)| key.len() + value.len() + 6)
        .sum();
    DESCRIPTION_BYTES + texts
}
