//! `ClassScorer`: the built-in check and score of one class on one agent, and the counters of a response.

use std::collections::BTreeMap;

use stoa_manifests::accept::{AgentScore, CostStep};

use super::ScoreClass;
use crate::allocator::{CheckedLaunch, LaunchObstacle};
use crate::core::ControllerCore;
use crate::ledger::{AffinityViolation, AgentAccount, PeerEffect};
use crate::model::{CachedAgent, CachedPool, CachedTask};
use crate::placement::{
    ColocatedRequest, HoldBypass, PlacementObstacle, PlacementRequest, agent_cost, check_fit,
    penalty_cost,
};
use crate::select::TaskSelector;
use crate::time::UnixMillis;

/// The penalty of an offer that was freed for other tasks. They would have to preempt again.
const FREED_FOR_OTHERS_WEIGHT: i64 = 1_000;

/// The state of one response.
pub(super) struct ClassScorer<'a> {
    core: &'a ControllerCore,
    now: UnixMillis,
    selectors: Vec<TaskSelector>,
    /// By the index of a selector and a domain; or without one, by agent.
    counters: BTreeMap<(Option<usize>, String), usize>,
}

impl ScoreClass<'_> {
    /// Returns the request of the class's task, which is `member`.
    pub(super) fn request<'r>(
        &self,
        core: &'r ControllerCore,
        member: &'r ColocatedRequest<'_>,
        pool: &'r CachedPool,
        bypass: &'r HoldBypass,
    ) -> PlacementRequest<'r> {
        let mut request = member.placement(&core.cache, pool, bypass);
        request.is_in_gang &= !self.unit.colocated;
        // It differs within a class. The scheduler compares it with the maintenance that an offer shows.
        request.expected_duration = None;
        request
    }
}

impl<'a> ClassScorer<'a> {
    pub(super) const fn new(core: &'a ControllerCore, now: UnixMillis) -> Self {
        Self {
            core,
            now,
            selectors: Vec::new(),
            counters: BTreeMap::new(),
        }
    }

    /// Returns the score of the class on each agent of the framework's offers.
    pub(super) fn score_offers(
        &mut self,
        offers: &[CheckedLaunch],
        class: &ScoreClass<'_>,
    ) -> BTreeMap<String, AgentScore> {
        let core = self.core;
        let mut by_agent = BTreeMap::<String, AgentScore>::new();
        let Some(member) =
            ColocatedRequest::new(vec![class.task], class.unit.pinned_agent.as_ref())
        else {
            return by_agent;
        };
        for launch in offers {
            // An agent may suit the task in only one of the framework's pools.
            let agent = &launch.agent;
            let known = by_agent.get(&*agent.name);
            if known.is_some_and(|score| score.refusal.is_none()) {
                continue;
            }

            let account = core.allocator.ledger().account(&agent.name);
            let mut request = class.request(core, &member, &launch.pool, HoldBypass::NONE);
            request.offered = Some(&launch.capacity);
            let mut score = self.score(class, agent, &request);
            match self.check(class, (agent, account), &request) {
                Ok(cost) => score.cost += cost,
                Err(found) => {
                    let obstacle = launch.obstacle(account, &request, found);
                    self.refuse(&mut score, class, agent, &obstacle);
                }
            }
            by_agent.insert(agent.name.to_string(), score);
        }
        by_agent
    }

    /// Makes the agents the class's last choice whose offers were freed for other tasks.
    pub(super) fn avoid_freed_for_others(
        &self,
        offers: &[CheckedLaunch],
        class: &ScoreClass<'_>,
        by_agent: &mut BTreeMap<String, AgentScore>,
    ) {
        let index = self.core.allocator.offers();
        for launch in offers {
            let own = launch
                .capacity
                .offers
                .iter()
                .filter_map(|key| index.get(key));
            let freed = own.filter(|offer| offer.was_freed);
            let awaiting = Vec::from_iter(freed.flat_map(|offer| &offer.fitting));
            if !awaiting.is_empty()
                && !awaiting.contains(&&class.unit.class)
                && let Some(score) = by_agent.get_mut(&*launch.agent.name)
            {
                score.cost += penalty_cost(FREED_FOR_OTHERS_WEIGHT);
            }
        }
    }

    /// Checks that the task fits. Returns what that adds to its cost.
    pub(super) fn check(
        &self,
        class: &ScoreClass<'_>,
        (agent, account): (&CachedAgent, &AgentAccount),
        request: &PlacementRequest<'_>,
    ) -> Result<f64, PlacementObstacle> {
        match check_fit(&self.core.cache, agent, account, request, self.now) {
            Ok(_) => Ok(0.0),
            // These may hold once the others of the gang are placed, so the agent is only the last choice.
            Err(PlacementObstacle::InterTaskAffinity(
                AffinityViolation::AffinityUnmet(..) | AffinityViolation::MaxSkewExceeded { .. },
            )) if class.unit.tasks.len() > 1 => Ok(penalty_cost(PeerEffect::REQUIRED_WEIGHT)),
            Err(found) => Err(found),
        }
    }

    pub(super) fn refuse(
        &self,
        score: &mut AgentScore,
        class: &ScoreClass<'_>,
        agent: &CachedAgent,
        obstacle: &LaunchObstacle,
    ) {
        let namespace = &class.task.key.namespace;
        let refusal = self
            .core
            .describe_refusal(agent, namespace, "the task", obstacle);
        score.refusal = Some(refusal);
    }

    /// Returns the built-in score, whether or not the task fits.
    pub(super) fn score(
        &mut self,
        class: &ScoreClass<'_>,
        agent: &CachedAgent,
        request: &PlacementRequest<'_>,
    ) -> AgentScore {
        let state = (&self.core.cache, self.core.allocator.ledger());
        let (cost, load) = agent_cost(state, agent, request, self.now);
        let mut score = AgentScore {
            refusal: None,
            cost,
            domain: class.unit.colocated.then(|| agent.name.to_string()),
            steps: vec![CostStep {
                counter: self.counter(None, agent.name.to_string()),
                cost: load,
                exclusive: false,
            }],
        };
        self.add_peer_effects(&mut score, agent, class.task);
        score
    }

    fn add_peer_effects(&mut self, score: &mut AgentScore, agent: &CachedAgent, task: &CachedTask) {
        let ControllerCore {
            cache, allocator, ..
        } = self.core;
        allocator
            .ledger()
            .with_topology_counts(cache, &task.shape, |counts| {
                for (selector, domain, effect) in counts.peer_effects(agent) {
                    let (penalty, exclusive) = match effect {
                        PeerEffect::Confines => {
                            score.domain.get_or_insert(domain);
                            continue;
                        }
                        PeerEffect::Excludes => (0, true),
                        PeerEffect::Penalty(penalty) => (penalty, false),
                    };
                    score.steps.push(CostStep {
                        counter: self.counter(Some(selector), domain),
                        cost: penalty_cost(penalty),
                        exclusive,
                    });
                }
            });
    }

    fn counter(&mut self, selector: Option<&TaskSelector>, domain: String) -> usize {
        let index = selector.map(|selector| {
            // Tasks with equal selectors are close together in the queue.
            let mut recent = self.selectors.iter().enumerate().rev().take(64);
            let known = recent
                .find(|(_, known)| *known == selector)
                .map(|(at, _)| at);
            known.unwrap_or_else(|| {
                self.selectors.push(selector.clone());
                self.selectors.len() - 1
            })
        });
        let next = self.counters.len();
        *self.counters.entry((index, domain)).or_insert(next)
    }
}
