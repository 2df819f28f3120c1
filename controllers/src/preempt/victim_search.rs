//! `VictimSearch`: finds the tasks to evict so that a unit fits. For a gang, every task must fit or
//! nothing is evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::ports::HostPortRequest;
use manifests::resources::Resources;

use super::candidate::{AgentSearchResult, PreemptionCandidate, search_agent};
use super::victim_policy::VictimPolicy;
use crate::budgets::DisruptionBudgets;
use crate::evict::{EvictionCause, is_stopping};
use crate::ledger::{AgentAccount, Ledger, ResourceSource};
use crate::model::{CachedAgent, CachedTask, ObjectKey, ObjectName, saturating_add};
use crate::object_cache::ObjectCache;
use crate::placement::{PlacementRequest, check_fit};
use crate::queue::SchedulingUnit;

/// Tasks to evict, each with its cause.
type Victims<'a> = Vec<(&'a Arc<CachedTask>, EvictionCause)>;

/// Maximum number of agents visited per search. Agents are ordered by the lowest priority among
/// their tasks, so the most promising agents come first.
const AGENTS_MAX: usize = 256;

/// Maximum number of candidates to compare.
const CANDIDATES_MAX: usize = 16;

/// Number of least-loaded agents on which each task of a gang is tried before victims are chosen
/// for that task.
const LEAST_LOADED_MAX: usize = 64;

/// The victims to evict, and the capacity to nominate.
#[derive(Debug)]
pub(super) struct PreemptionPlan {
    /// The unreserved resources that the unit needs on each agent.
    pub(super) needed: BTreeMap<ObjectName, Resources>,
    pub(super) victims: Vec<(Arc<CachedTask>, EvictionCause)>,
}

/// The result of a victim search.
#[derive(Debug)]
pub(super) enum VictimSearchResult {
    /// The unit fits after these evictions.
    Plan(PreemptionPlan),
    /// The unit fits already, or will once the terminating tasks are gone.
    FitsSoon,
    /// No eligible set of victims makes the unit fit.
    NoVictims,
}

/// A search for victims for one unit.
#[derive(Debug)]
pub(super) struct VictimSearch<'a> {
    pub(super) cache: &'a ObjectCache,
    pub(super) now_ms: u64,
    ledger: &'a Ledger,
    budgets: &'a DisruptionBudgets,
    policy: VictimPolicy<'a>,
    /// Victims of other nominations.
    other_victims: &'a BTreeSet<ObjectKey>,
    /// What-if accounts of the agents already chosen for tasks of the unit.
    accounts: BTreeMap<ObjectName, AgentAccount>,
    needed: BTreeMap<ObjectName, Resources>,
    victims: Vec<(&'a Arc<CachedTask>, EvictionCause)>,
}

/// Tasks that must share an agent, and their total request.
struct ColocatedRequest<'u> {
    tasks: Vec<&'u Arc<CachedTask>>,
    resources: Resources,
    ports: HostPortRequest,
}

impl<'u> ColocatedRequest<'u> {
    /// Returns `None` if the tasks can never share an agent.
    fn new(tasks: Vec<&'u Arc<CachedTask>>) -> Option<Self> {
        let (mut resources, mut ports) = (Resources::default(), HostPortRequest::default());
        for task in &tasks {
            resources = resources.checked_add(&task.shape.resources).ok()?;
            let twice = ports.fixed.intersection(&task.shape.ports.fixed);
            ports = twice.is_empty().then(|| ports.combine(&task.shape.ports))?;
        }
        Some(Self {
            tasks,
            resources,
            ports,
        })
    }

    /// Returns the resources to hold. Static ports are included; dynamic ports are assigned later.
    fn to_hold(&self) -> Resources {
        let mut capacity = self.resources.clone();
        capacity.set_ports(capacity.ports().union(&self.ports.fixed));
        capacity
    }
}

impl<'a> VictimSearch<'a> {
    pub(super) fn new(
        cache: &'a ObjectCache,
        ledger: &'a Ledger,
        budgets: &'a DisruptionBudgets,
        policy: VictimPolicy<'a>,
        other_victims: &'a BTreeSet<ObjectKey>,
        now_ms: u64,
    ) -> Self {
        Self {
            cache,
            now_ms,
            ledger,
            budgets,
            policy,
            other_victims,
            accounts: BTreeMap::new(),
            needed: BTreeMap::new(),
            victims: Vec::new(),
        }
    }

    /// Searches for victims for the whole unit.
    pub(super) fn run(mut self, unit: &SchedulingUnit) -> VictimSearchResult {
        let requests: Vec<Vec<&Arc<CachedTask>>> = if unit.colocated {
            vec![unit.tasks.iter().collect()]
        } else {
            unit.tasks.iter().map(|task| vec![task]).collect()
        };
        let requests: Option<Vec<ColocatedRequest<'_>>> =
            requests.into_iter().map(ColocatedRequest::new).collect();
        let Some(requests) = requests else {
            return VictimSearchResult::NoVictims;
        };
        let needs = requests.iter().map(|colocated| &colocated.resources);
        let all = needs.fold(Resources::default(), |sum, part| saturating_add(&sum, part));
        let (shares, pool) = (self.policy.shares, &self.policy.pool.name);
        if !self.policy.within_limits(&all) {
            return VictimSearchResult::NoVictims;
        }
        for colocated in &requests {
            if !self.choose_agent(colocated, unit) {
                return VictimSearchResult::NoVictims;
            }
        }
        if self.victims.is_empty() {
            return VictimSearchResult::FitsSoon;
        }
        let needed = self.needed.iter();
        let common =
            needed.filter(|(agent, _)| self.ledger.account(agent).reserved_for(&None).is_none());
        let common = common.fold(Resources::default(), |sum, (_, amount)| {
            saturating_add(&sum, &amount.without_ports())
        });
        if !self
            .policy
            .within_limits_with_reserved(self.ledger, &common)
        {
            return VictimSearchResult::NoVictims;
        }
        // The freed capacity may be guaranteed to another pool, which would get it first.
        let freed = self
            .victims
            .iter()
            .map(|(task, _)| task.charged_resources().without_ports());
        let free = freed.fold(self.ledger.free().clone(), |sum, part| {
            saturating_add(&sum, &part)
        });
        if shares.withholder(pool, &free, &all).is_some() {
            return VictimSearchResult::NoVictims;
        }
        let victims = self.victims.into_iter();
        VictimSearchResult::Plan(PreemptionPlan {
            needed: self.needed,
            victims: victims
                .map(|(task, cause)| (Arc::clone(task), cause))
                .collect(),
        })
    }

    /// Chooses an agent for these tasks, with as few victims as possible. Returns false if there is
    /// none.
    fn choose_agent(&mut self, colocated: &ColocatedRequest<'_>, unit: &SchedulingUnit) -> bool {
        let durations = colocated.tasks.iter().map(|task| task.expected_ms);
        let pool = self.policy.pool;
        let request = PlacementRequest {
            shapes: colocated.tasks.iter().map(|task| &*task.shape).collect(),
            resources: &colocated.resources,
            ports: &colocated.ports,
            pool: &pool.name,
            pinned_agent: unit.pinned_agent.as_ref(),
            strategy: pool.placement,
            expected_ms: durations.max().flatten(),
        };
        // The unit as a whole did not fit, but some of its tasks may.
        if unit.tasks.len() > 1
            && let Some((agent, source)) = self.find_without_eviction(&request)
        {
            self.assume(&agent, colocated, &source, &[]);
            return true;
        }
        let Some((agent, victims)) = self.cheapest_victims(&request) else {
            return false;
        };
        let Some(account) = self.account(&agent.name) else {
            return false;
        };
        let trial_account = account.without_tasks(
            self.terminating_tasks(agent)
                .chain(victims.iter().map(|(task, _)| &***task)),
        );
        let Ok(source) = check_fit(self.cache, agent, &trial_account, &request, self.now_ms) else {
            return false;
        };
        self.assume(&agent.name, colocated, &source, &victims);
        self.victims.extend(victims);
        true
    }

    /// Returns an agent that fits without evictions: one already chosen for the unit, or one of the
    /// least loaded.
    fn find_without_eviction(
        &self,
        request: &PlacementRequest<'_>,
    ) -> Option<(ObjectName, ResourceSource)> {
        let min = self
            .ledger
            .by_load()
            .map(|(_, agent)| agent)
            .take(LEAST_LOADED_MAX);
        let mut agents = self.accounts.keys().chain(min);
        agents.find_map(|name| {
            let (agent, account) = (self.cache.agents.get(name)?, self.account(name)?);
            let source = check_fit(self.cache, agent, account, request, self.now_ms).ok()?;
            Some((name.clone(), source))
        })
    }

    /// Returns the agent with the cheapest victims, and those victims. The victim list is empty if
    /// tasks that are already terminating will free enough capacity.
    fn cheapest_victims(
        &self,
        request: &PlacementRequest<'_>,
    ) -> Option<(&'a CachedAgent, Victims<'a>)> {
        let mut seen = BTreeSet::new();
        let mut candidates: Vec<(&'a CachedAgent, PreemptionCandidate<'a>)> = Vec::new();
        let ranked = self.cache.by_rank();
        let ranked = ranked.take_while(|(rank, _)| self.policy.is_eligible_rank(*rank));
        let ranked = ranked.map(|(_, agent)| agent);
        let pinned = ranked.filter(|agent| request.pinned_agent.is_none_or(|pin| pin == *agent));
        let fresh = pinned.filter(|agent| seen.insert(*agent));
        for name in fresh.take(AGENTS_MAX) {
            let agent = self.cache.agents.get(name).map(|agent| &**agent);
            let Some((agent, account)) = agent.zip(self.account(name)) else {
                continue;
            };
            match search_agent(self, agent, account, request) {
                AgentSearchResult::FitsSoon => return Some((agent, Vec::new())),
                AgentSearchResult::Candidate(candidate) => candidates.push((agent, candidate)),
                AgentSearchResult::NoFit => {}
            }
            if candidates.len() == CANDIDATES_MAX {
                break;
            }
        }
        let best = candidates
            .into_iter()
            .min_by_key(|(_, candidate)| candidate.cost);
        best.map(|(agent, candidate)| (agent, candidate.victims))
    }

    /// Records the tasks on the agent's what-if account, with the victims removed.
    fn assume(
        &mut self,
        agent: &ObjectName,
        colocated: &ColocatedRequest<'_>,
        source: &ResourceSource,
        victims: &[(&'a Arc<CachedTask>, EvictionCause)],
    ) {
        let Some(account) = self.account(agent) else {
            return;
        };
        let mut trial_account = account.without_tasks(victims.iter().map(|(task, _)| &***task));
        for task in &colocated.tasks {
            trial_account = trial_account.with_task(task, source);
        }
        self.accounts.insert(agent.clone(), trial_account);
        let capacity = self.needed.entry(agent.clone()).or_default();
        // Resources from the pool's reservation are already held.
        if source.is_none() {
            *capacity = saturating_add(capacity, &colocated.to_hold());
        }
    }

    fn account(&self, agent: &ObjectName) -> Option<&AgentAccount> {
        self.accounts.get(agent).or_else(|| self.ledger.get(agent))
    }

    fn terminating_tasks(&self, agent: &CachedAgent) -> impl Iterator<Item = &'a CachedTask> {
        let here = self.cache.tasks_on(&agent.name).map(|task| &**task);
        here.filter(move |task| self.is_terminating(task))
    }

    /// Whether the task is already terminating. Returns false for this search's own victims,
    /// because they were already removed from the what-if accounts.
    pub(super) fn is_terminating(&self, task: &CachedTask) -> bool {
        let ours = self
            .victims
            .iter()
            .any(|(victim, _)| victim.key == task.key);
        !ours && (is_stopping(task) || self.other_victims.contains(&task.key))
    }

    /// Returns the eviction cause if the task is an eligible victim.
    pub(super) fn eviction_cause(&self, task: &CachedTask) -> Option<EvictionCause> {
        let known = self
            .victims
            .iter()
            .any(|(victim, _)| victim.key == task.key);
        let free = !known && !self.other_victims.contains(&task.key);
        self.policy.eviction_cause(task).filter(|_| free)
    }

    /// Whether guarantees and disruption budgets allow evicting these tasks in addition to the
    /// victims chosen so far.
    pub(super) fn may_stop(&self, more: impl Iterator<Item = &'a Arc<CachedTask>>) -> bool {
        let chosen = self.victims.iter().map(|(task, _)| *task);
        let all: Vec<&CachedTask> = chosen.chain(more).map(|task| &**task).collect();
        self.policy.allows_evicting(&all) && self.budgets.may_stop_all(&all).is_ok()
    }
}
