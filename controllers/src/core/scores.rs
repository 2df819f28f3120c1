//! Scores an external framework's pending tasks on its offers, with the built-in rules (decision 072).

use std::collections::BTreeMap;
use std::sync::Arc;

use manifests::accept::{AgentScore, CostStep, PlacementScores, ScoredTask};
use manifests::kinds::Scheduler;
use manifests::resources::Resources;

use super::ControllerCore;
use crate::allocator::CheckedLaunch;
use crate::ledger::{AffinityViolation, PeerEffect};
use crate::model::{CachedAgent, CachedTask, ObjectKey};
use crate::placement::{
    ColocatedRequest, HoldBypass, PlacementObstacle, agent_cost, check_fit, penalty_cost,
};
use crate::queue::SchedulingUnit;
use crate::select::TaskSelector;
use crate::time::UnixMillis;

/// How many tasks a response lists. With [`CHECKS_MAX`], it keeps the allocator for milliseconds.
const TASKS_MAX: usize = 4_096;

/// After this many pairs of a class and an agent, further classes are not scored.
const CHECKS_MAX: usize = 8_192;

/// The state of one response.
struct OfferScorer<'a> {
    core: &'a ControllerCore,
    now: UnixMillis,
    selectors: Vec<TaskSelector>,
    /// By the index of a selector and a domain; or without one, by agent.
    counters: BTreeMap<(Option<usize>, String), usize>,
}

impl ControllerCore {
    /// Returns the framework's scores, or `None` until all objects are known. A step must follow.
    pub fn score_offers(
        &mut self,
        framework: &ObjectKey,
        now: UnixMillis,
    ) -> Option<PlacementScores> {
        if !self.synced || !self.cache.is_complete() {
            return None;
        }
        // The scheduler may notice the end of a backoff before the timer does.
        self.queue.unpark_due(&self.cache, now);
        let offers = self.offers_by_agent(framework);
        let mut scorer = OfferScorer {
            core: self,
            now,
            selectors: Vec::new(),
            counters: BTreeMap::new(),
        };
        let mut scores = PlacementScores::default();
        let mut classes = BTreeMap::new();
        for unit in self.first_units(framework) {
            // The queue enlarges tasks to the smallest offer.
            let tasks = unit
                .tasks
                .iter()
                .filter_map(|task| self.cache.tasks.get(&task.key));
            let scored = tasks.map(|task| {
                let failures = self.cache.failures_of(task).map(std::ptr::from_ref);
                let gang = (
                    unit.tasks.len() > 1,
                    unit.colocated,
                    unit.pinned_agent.clone(),
                );
                let class = classes
                    .entry((task.shape.id, failures, gang))
                    .or_insert_with(|| {
                        let index = scores.classes.len();
                        (index * offers.len() < CHECKS_MAX).then(|| {
                            scores
                                .classes
                                .push(scorer.score_class(&offers, &unit, task));
                            index
                        })
                    });
                ScoredTask {
                    name: task.key.name.to_string(),
                    class: *class,
                }
            });
            scores.units.push(scored.collect());
        }
        Some(scores)
    }

    /// The classes take turns, so that many tasks that cannot start hide no others.
    fn first_units(&self, framework: &ObjectKey) -> Vec<SchedulingUnit> {
        let known = self.cache.frameworks.get(framework);
        if known.is_none_or(|framework| framework.scheduler != Scheduler::External) {
            return Vec::new();
        }
        let classes = self
            .queue
            .pending_classes(framework)
            .into_iter()
            .take(TASKS_MAX);
        let mut classes = Vec::from_iter(
            classes.map(|class| self.queue.all_units(&self.cache, framework, class)),
        );
        let mut units = Vec::new();
        let mut count = 0;
        while !classes.is_empty() {
            classes.retain_mut(|class| {
                if count >= TASKS_MAX {
                    return false;
                }
                let Some(unit) = class.next() else {
                    return false;
                };
                count += unit.tasks.len();
                units.push(unit);
                true
            });
        }
        units.sort_by_key(|unit| unit.tasks.first().map(|task| task.queued_us));
        units
    }

    /// Returns the open offers of each agent and pool, as one accept would combine them.
    fn offers_by_agent(&self, framework: &ObjectKey) -> Vec<CheckedLaunch> {
        let mut combined = BTreeMap::<_, (Vec<ObjectKey>, Resources)>::new();
        let own = self.allocator.offers().for_framework(framework);
        for offer in own.filter(|offer| offer.may_be_accepted() && !offer.is_withdrawn()) {
            let (keys, sum) = combined
                .entry((&offer.target.agent, &offer.pool))
                .or_default();
            keys.push(offer.key.clone());
            *sum = sum.saturating_add(&offer.resources.clone().into_regular());
        }
        let launches = combined.into_values().filter_map(|(keys, sum)| {
            let mut launch =
                CheckedLaunch::start(self.allocator.offers(), &self.cache, keys, sum).ok()?;
            // Holds depend on a task's duration, which differs within a class. The accept checks them.
            launch.capacity.held = Resources::default();
            Some(launch)
        });
        launches.collect()
    }
}

impl OfferScorer<'_> {
    fn score_class(
        &mut self,
        offers: &[CheckedLaunch],
        unit: &SchedulingUnit,
        task: &Arc<CachedTask>,
    ) -> BTreeMap<String, AgentScore> {
        let mut by_agent = BTreeMap::<String, AgentScore>::new();
        for launch in offers {
            let agent = &*launch.agent.name;
            // An agent may suit the task in only one of the framework's pools.
            if by_agent
                .get(agent)
                .is_none_or(|score| score.refusal.is_some())
            {
                by_agent.extend(
                    self.score(launch, unit, task)
                        .map(|score| (agent.to_owned(), score)),
                );
            }
        }
        by_agent
    }

    fn score(
        &mut self,
        launch: &CheckedLaunch,
        unit: &SchedulingUnit,
        task: &Arc<CachedTask>,
    ) -> Option<AgentScore> {
        let ControllerCore {
            cache, allocator, ..
        } = self.core;
        let agent = &launch.agent;
        let account = allocator.ledger().account(&agent.name);
        let member = ColocatedRequest::new(vec![task], unit.pinned_agent.as_ref())?;
        let mut request = member.placement(cache, &launch.pool, HoldBypass::NONE);
        request.offered = Some(&launch.capacity);
        request.is_in_gang &= !unit.colocated;
        request.expected_duration = None;
        let mut score = AgentScore::default();
        match check_fit(cache, agent, account, &request, self.now) {
            Ok(_) => {}
            // These may hold once the others of the gang are placed, so the agent is only the last choice.
            Err(PlacementObstacle::InterTaskAffinity(
                AffinityViolation::AffinityUnmet(..) | AffinityViolation::MaxSkewExceeded { .. },
            )) if unit.tasks.len() > 1 => score.cost = penalty_cost(PeerEffect::REQUIRED_WEIGHT),
            Err(found) => {
                let obstacle = launch.obstacle(account, &request, found);
                let namespace = &task.key.namespace;
                score.refusal = Some(
                    self.core
                        .describe_refusal(agent, namespace, "the task", &obstacle),
                );
            }
        }
        let (cost, load) = agent_cost((cache, allocator.ledger()), agent, &request, self.now);
        score.cost += cost;
        score.steps.push(CostStep {
            counter: self.counter(None, agent.name.to_string()),
            cost: load,
            exclusive: false,
        });
        score.domain = unit.colocated.then(|| agent.name.to_string());
        self.add_peer_effects(&mut score, agent, task);
        Some(score)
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
