//! Chooses the best agent for a request. The ledger keeps the open agents ordered by load, so the
//! first agent on which the request fits is the best, unless a soft preference favours a later
//! agent. A request without GPUs searches the agents without GPUs first. Agents that their groups
//! could stop go after the others, and the fullest of them first, so that the rest become empty.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use stoa_manifests::kinds::{ConstraintOperator, Strategy};
use stoa_manifests::resources::Ratio;

use super::scoring::{min_penalty, penalty};
use super::{PlacementRequest, check_fit};
use crate::ledger::{
    AgentAccount, AgentTier, Ledger, ResourceSource, has_gpus, self_and_ancestors,
};
use crate::model::{CachedAgent, ObjectName};
use crate::object_cache::ObjectCache;
use crate::select::required_node_terms;
use crate::time::UnixMillis;

/// Maximum number of fitting agents to score for a task with preferences, to bound the cost in
/// large clusters.
const COMPARED_MAX: usize = 256;

/// Maximum number of agents to compare among those that have the minimum penalty. If all agents are
/// alike, the first one is the best. If they differ, comparing several keeps a task from taking the
/// last CPUs of the agent with the most memory.
const BEST_SCORED_MAX: usize = 16;

/// An agent on which the request fits, with its score.
#[derive(Debug)]
pub(crate) struct ScoredAgent {
    pub agent: ObjectName,
    pub source: ResourceSource,
    pub penalty: i64,
    /// Whether the request fits only without offers.
    pub displaces_offers: bool,
    /// The agent's tier, if the search has tiers.
    tier: Option<AgentTier>,
    /// The agent's load after the request is placed on it.
    load: Ratio,
}

/// Returns an agent's account without the offers that may be rescinded, or `None` if it has none.
type WithoutOffers<'a> = &'a dyn Fn(&ObjectName) -> Option<AgentAccount>;

/// The state of a search for the best agent.
struct AgentSearch<'a> {
    cache: &'a ObjectCache,
    ledger: &'a Ledger,
    request: &'a PlacementRequest<'a>,
    without_offers: WithoutOffers<'a>,
    now: UnixMillis,
    /// Lower bound on the penalty of any agent.
    min_penalty: i64,
    /// Whether to accept only placements inside the pool's reservations. The search tries those
    /// placements first.
    reserved_only: bool,
    /// Whether the cluster has GPUs and the request needs none.
    avoids_gpus: bool,
    /// The tier being searched. `None` means all agents.
    tier: Option<AgentTier>,
    compared: usize,
    /// Number of compared agents that have the minimum penalty.
    best_scored: usize,
    best: Option<ScoredAgent>,
}

/// Returns the best agent and resource source for the request. Agents are compared by these
/// criteria, in order: the task's own reservation, an unused one of the pool, lowest penalty, no GPUs (if the request
/// needs none), not removable, lowest resulting load (highest under the `Pack` strategy, and among
/// removable agents), name.
///
/// `among` restricts the search to agents that have freed capacity. It is ignored for tasks with
/// inter-task affinity, because a task that ends on one agent may make another agent eligible.
#[must_use]
pub(crate) fn choose(
    cache: &ObjectCache,
    ledger: &Ledger,
    request: &PlacementRequest<'_>,
    among: Option<&BTreeSet<ObjectName>>,
    now: UnixMillis,
) -> Option<(ObjectName, ResourceSource)> {
    let found = choose_without_offers(cache, ledger, request, among, &|_| None, now)?;
    Some((found.agent, found.source))
}

/// Like [`choose`], as if some offers were free.
pub(crate) fn choose_without_offers(
    cache: &ObjectCache,
    ledger: &Ledger,
    request: &PlacementRequest<'_>,
    among: Option<&BTreeSet<ObjectName>>,
    without_offers: WithoutOffers<'_>,
    now: UnixMillis,
) -> Option<ScoredAgent> {
    let mut search = AgentSearch::new(cache, ledger, request, without_offers, now);
    let mut shapes = request.shapes.iter();
    let has_topology_rules =
        shapes.any(|shape| ledger.with_topology_counts(cache, shape, |_| ()).is_some());
    let among = if has_topology_rules { None } else { among };
    if let Some(own) = search.in_own_reservation(among) {
        return Some(own);
    }
    if let Some(named) = agents_by_name(request) {
        let open = |name: &&ObjectName| among.is_none_or(|among| among.contains(*name));
        named
            .iter()
            .filter(open)
            .for_each(|name| _ = search.consider(name));
    } else if let Some(among) = among {
        among.iter().for_each(|name| _ = search.consider(name));
    } else {
        search.scan_by_load();
    }
    search.best
}

/// Returns a penalty on the scale of [`agent_cost`], on which it outweighs all tiers and loads.
pub(crate) fn penalty_cost(penalty: i64) -> f64 {
    8.0 * penalty as f64
}

/// Returns the agent's place in the order of [`choose`] as a number, and what each such request adds to it.
pub(crate) fn agent_cost(
    (cache, ledger): (&ObjectCache, &Ledger),
    agent: &CachedAgent,
    request: &PlacementRequest<'_>,
    now: UnixMillis,
) -> (f64, f64) {
    let search = AgentSearch::new(cache, ledger, request, &|_| None, now);
    let account = ledger.account(&agent.name);
    let tier = search.has_tiers().then(|| AgentTier::of(account));
    let sign = match search.strategy(tier) {
        Strategy::Spread => 1.0,
        Strategy::Pack => -1.0,
    };
    let rank = tier.map_or(0, |tier| {
        4 * u8::from(tier.has_gpus) + 2 * u8::from(tier.is_removable)
    });
    let penalty = penalty_cost(penalty(cache, agent, account, request, now));
    let load = account.load_with(request.resources).to_f64();
    let share = request.resources.dominant_share(account.total());
    (
        penalty + f64::from(rank) + sign * load,
        sign * share.map_or(0.0, |(_, share)| share.to_f64()),
    )
}

/// Returns the agents that the request selects by name, or `None` if it allows any.
fn agents_by_name(request: &PlacementRequest<'_>) -> Option<BTreeSet<ObjectName>> {
    if let Some(pin) = request.pinned_agent.or(request.chosen_agent) {
        return Some(BTreeSet::from([pin.clone()]));
    }
    let mut constraints = request.constraints();
    let by_name = constraints.find(|constraint| {
        constraint.attribute == "agent" && constraint.operator == ConstraintOperator::In
    });
    if let Some(one) = by_name {
        return Some(one.values.iter().map(|name| name.as_str().into()).collect());
    }
    let rules = request
        .shapes
        .iter()
        .filter_map(|shape| shape.rules.as_deref());
    let terms = rules.filter_map(required_node_terms).next()?;
    // DaemonSets select their node by name, with a `matchFields` term on `metadata.name`.
    let mut names = BTreeSet::new();
    for term in terms {
        let mut fields = term.match_fields.iter().flatten();
        let field = fields.find(|field| field.key == "metadata.name" && field.operator == "In")?;
        let values = field.values.iter().flatten();
        names.extend(values.map(|name| ObjectName::from(name.as_str())));
    }
    Some(names)
}

impl<'a> AgentSearch<'a> {
    fn new(
        cache: &'a ObjectCache,
        ledger: &'a Ledger,
        request: &'a PlacementRequest<'a>,
        without_offers: WithoutOffers<'a>,
        now: UnixMillis,
    ) -> Self {
        Self {
            cache,
            without_offers,
            ledger,
            request,
            now,
            min_penalty: min_penalty(cache, ledger, request),
            reserved_only: false,
            avoids_gpus: has_gpus(ledger.total()) && !has_gpus(request.resources),
            tier: None,
            compared: 0,
            best_scored: 0,
            best: None,
        }
    }

    /// Returns the placement in a Reservation that belongs to the task, if it fits in one. No other task
    /// could use that, so it goes before all scores.
    fn in_own_reservation(&mut self, among: Option<&BTreeSet<ObjectName>>) -> Option<ScoredAgent> {
        let cache = self.cache;
        let task = self.request.shapes.first()?.reservation_owner()?;
        cache.reservations_of(task).find_map(|reservation| {
            let agent = ObjectName::from(reservation.status.agents.first()?.as_str());
            if among.is_none_or(|among| among.contains(&agent)) {
                self.consider(&agent);
            }
            let found = self.best.take();
            found.filter(|found| found.source.as_ref() == Some(&reservation.key))
        })
    }

    /// Visits agents in order of preference until no later one can be better.
    fn scan_by_load(&mut self) {
        self.reserved_only = true;
        self.scan_tiers(Self::scan_reserved);
        if self.best.is_none() {
            self.reserved_only = false;
            self.scan_tiers(Self::scan_unreserved);
        }
    }

    /// Scans each tier with its own limits, so that many agents of one cannot hide the other.
    fn scan_tiers(&mut self, scan: fn(&mut Self)) {
        if !self.has_tiers() {
            return scan(self);
        }
        for (has_gpus, is_removable) in [(false, false), (false, true), (true, false), (true, true)]
        {
            self.tier = Some(AgentTier {
                has_gpus,
                is_removable,
            });
            self.compared = 0;
            scan(self);
            if self
                .best
                .as_ref()
                .is_some_and(|best| best.penalty <= self.min_penalty)
            {
                return;
            }
        }
    }

    fn has_tiers(&self) -> bool {
        self.avoids_gpus || !self.ledger.removable().is_empty()
    }

    fn strategy(&self, tier: Option<AgentTier>) -> Strategy {
        if tier.is_some_and(|tier| tier.is_removable) {
            Strategy::Pack
        } else {
            self.request.strategy
        }
    }

    fn scan_reserved(&mut self) {
        let ledger = self.ledger;
        let request = self.request;
        let spread = request.strategy == Strategy::Spread;
        for pool in self_and_ancestors(request.pool) {
            _ = ledger
                .reserved_agents(pool, spread)
                .any(|agent| self.consider(agent));
        }
    }

    fn scan_unreserved(&mut self) {
        let ledger = self.ledger;
        let request = self.request;
        let tier = self.tier;
        if self.strategy(tier) == Strategy::Spread {
            let levels = ledger.load_buckets();
            let mut levels = levels.filter(|level| level.may_fit(request.resources));
            _ = levels.any(|level| {
                let mut agents = level.ascending(tier);
                agents.any(|(load, agent)| self.cannot_improve(*load) || self.consider(agent))
            });
        } else {
            let levels = ledger.load_buckets().rev();
            let mut levels = levels.filter(|level| level.may_fit(request.resources));
            _ = levels.any(|level| {
                level
                    .descending(tier)
                    .any(|(_, agent)| self.consider(agent))
            });
        }
    }

    /// Whether the best agent found so far beats every agent whose current load is at least `load`.
    fn cannot_improve(&self, load: Ratio) -> bool {
        let best = self.best.as_ref();
        best.is_some_and(|best| best.penalty <= self.min_penalty && best.load < load)
    }

    /// Scores one agent. Returns true once enough agents were compared.
    fn consider(&mut self, name: &ObjectName) -> bool {
        let agent = self.cache.agents.get(name);
        let account = self.ledger.get(name);
        let Some((agent, account)) = agent.zip(account) else {
            return false;
        };
        let tier = self.has_tiers().then(|| AgentTier::of(account));
        if self.tier.is_some() && self.tier != tier {
            return false;
        }
        let fit = |account: &AgentAccount| {
            check_fit(self.cache, agent, account, self.request, self.now).ok()
        };
        let beside_offers = fit(account);
        let displaces_offers = beside_offers.is_none();
        let Some(source) = beside_offers.or_else(|| fit(&(self.without_offers)(name)?)) else {
            return false;
        };
        if self.reserved_only && source.is_none() {
            return false;
        }
        let load = match source {
            Some(_) => account.load(),
            None => account.load_with(self.request.resources),
        };
        let found = ScoredAgent {
            agent: name.clone(),
            source,
            penalty: penalty(self.cache, agent, account, self.request, self.now),
            displaces_offers,
            tier,
            load,
        };
        self.compared += 1;
        self.best_scored += usize::from(found.penalty <= self.min_penalty);
        let enough = self.best_scored >= BEST_SCORED_MAX || self.compared >= COMPARED_MAX;
        let strategy = self.strategy(tier);
        let best = self.best.as_ref();
        if best.is_none_or(|best| found.compare(best, strategy) == Ordering::Less) {
            self.best = Some(found);
        }
        enough
    }
}

impl ScoredAgent {
    /// Orders the better agent first.
    fn compare(&self, other: &Self, strategy: Strategy) -> Ordering {
        let rank = |found: &Self| (found.source.is_none(), found.penalty, found.tier);
        let load = match strategy {
            Strategy::Spread => self.load.cmp(&other.load),
            Strategy::Pack => other.load.cmp(&self.load),
        };
        let ranks = rank(self).cmp(&rank(other));
        ranks.then(load).then_with(|| self.agent.cmp(&other.agent))
    }
}
