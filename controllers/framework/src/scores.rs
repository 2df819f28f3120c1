//! `RoundScores`: the allocator's scores, as the launches of one round change them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_manifests::accept::{AgentScore, PlacementScores, PoolHeadroom, ScoredTask};
use stoa_manifests::kinds::{OfferSpec, Task};
use stoa_manifests::resources::{ResourceList, Resources};

use crate::{AcceptRefusal, RefusalCause};

/// Shared by the offers of a round.
#[derive(Debug, Default)]
pub(crate) struct RoundScores {
    /// Each listed task's place in the queue, and its class if that is scored.
    tasks: BTreeMap<String, (usize, Option<usize>)>,
    classes: Vec<BTreeMap<String, AgentScore>>,
    headroom: BTreeMap<String, PoolHeadroom>,
    /// By pool: what the outstanding offers have of its limits. Launches can use that besides the headroom.
    offered: BTreeMap<String, Resources>,
    launches: Mutex<LaunchTotals>,
}

/// What the launches of a round add up to.
#[derive(Debug, Default)]
struct LaunchTotals {
    /// The number of launches and their cost, by counter.
    counters: BTreeMap<usize, (i32, f64)>,
    /// By pool: the number of launches, and what they take beyond reservations.
    pools: BTreeMap<String, (usize, Resources)>,
}

/// One task's launch, as far as it changes the scores of the next ones.
#[derive(Clone, Copy)]
pub(crate) struct CountedLaunch<'a> {
    pub(crate) task: &'a Task,
    pub(crate) offer: &'a OfferSpec,
}

impl RoundScores {
    pub(crate) fn new<'a>(
        scores: PlacementScores,
        offers: impl Iterator<Item = &'a OfferSpec>,
    ) -> Self {
        let mut offered = BTreeMap::<String, Resources>::new();
        for offer in offers {
            let sum = offered.entry(offer.pool.clone()).or_default();
            *sum = sum.saturating_add(&limited_part(&offer.resources, offer));
        }

        let units = scores.units.into_iter().enumerate();
        let tasks = units.flat_map(|(place, unit)| {
            let placed = move |task: ScoredTask| (task.name, (place, task.class));
            unit.into_iter().map(placed)
        });
        Self {
            tasks: tasks.collect(),
            classes: scores.classes,
            headroom: scores.headroom,
            offered,
            launches: Mutex::default(),
        }
    }

    /// Returns the names of the tasks that are in the allocator's queue.
    pub(crate) fn listed(&self) -> impl Iterator<Item = &String> {
        self.tasks.keys()
    }

    /// Returns the task's place in the allocator's queue, or `None` if it is not listed.
    pub(crate) fn place(&self, task: &Task) -> Option<usize> {
        let (place, _) = self.tasks.get(task.metadata.name.as_ref()?)?;
        Some(*place)
    }

    /// Returns `None` if the task is not scored.
    pub(crate) fn by_agent(&self, task: &Task) -> Option<&BTreeMap<String, AgentScore>> {
        let (_, class) = self.tasks.get(task.metadata.name.as_ref()?)?;
        self.classes.get((*class)?)
    }

    pub(crate) fn get(&self, task: &Task, agent: &str) -> Option<&AgentScore> {
        self.by_agent(task)?.get(agent)
    }

    /// Returns the cost after the launches so far.
    pub(crate) fn cost(&self, score: &AgentScore) -> Result<f64, AcceptRefusal> {
        let counters = &self.launches().counters;
        score
            .steps
            .iter()
            .try_fold(score.cost, |sum, step| match counters.get(&step.counter) {
                Some((1.., _)) if step.exclusive => Err(RefusalCause::AffinityViolated
                    .because("the task must keep away from another task of this round")),
                Some((_, cost)) => Ok(sum + cost),
                None => Ok(sum),
            })
    }

    /// Checks that the allocator would bind the task if it were chosen for this free capacity. Nothing would
    /// refuse such a choice: it would only wait.
    pub(crate) fn check_choice(&self, task: &Task, offer: &OfferSpec) -> Result<(), AcceptRefusal> {
        let by_agent = self.by_agent(task).ok_or_else(|| {
            RefusalCause::InsufficientResources.because("the allocator has not scored the task yet")
        })?;
        let score = by_agent.get(&offer.agent);
        let score = score.ok_or_else(|| unsuitable(by_agent))?;
        if let Some(refusal) = &score.refusal {
            return Err(refusal.clone());
        }
        self.cost(score).map(drop)
    }

    /// Checks that the pool's cap and limits leave enough for one more launch. Accepts count too, or
    /// they could take the place of a task that is ahead in the queue.
    pub(crate) fn check_headroom(
        &self,
        task: &Task,
        offer: &OfferSpec,
    ) -> Result<(), AcceptRefusal> {
        let pool = &offer.pool;
        let Some(headroom) = self.headroom.get(pool) else {
            return Ok(());
        };
        let launched = self.launches().pools.get(pool).cloned();
        let (count, taken) = launched.unwrap_or_default();
        if headroom.tasks.is_some_and(|left| count >= left) {
            return Err(RefusalCause::MaxRunningReached
                .because(format!("pool {pool} has reached its maxRunning")));
        }

        let left = headroom.resources.exact().unwrap_or_default();
        let offered = self.offered.get(pool).cloned().unwrap_or_default();
        let left = left.saturating_add(&offered).saturating_sub(&taken);
        let needed = limited_part(&task.spec.resources, offer);
        let mut limited = headroom.resources.iter().map(|(name, _)| name);
        match limited.find(|name| needed.get(name) > left.get(name)) {
            Some(name) => Err(RefusalCause::InsufficientResources.because(format!(
                "the limit of pool {pool}, or the guarantees of others, leave too little {name}"
            ))),
            None => Ok(()),
        }
    }

    /// Counts a launch.
    pub(crate) fn add(&self, launch: CountedLaunch<'_>) {
        let mut totals = self.launches();
        self.count_steps(&mut totals, launch, 1);
        let (count, taken) = totals.pools.entry(launch.offer.pool.clone()).or_default();
        *count += 1;
        *taken = taken.saturating_add(&launch.charge());
    }

    /// Takes a launch back.
    pub(crate) fn remove(&self, launch: CountedLaunch<'_>) {
        let mut totals = self.launches();
        self.count_steps(&mut totals, launch, -1);
        let (count, taken) = totals.pools.entry(launch.offer.pool.clone()).or_default();
        *count -= 1;
        *taken = taken.saturating_sub(&launch.charge());
    }

    fn count_steps(&self, totals: &mut LaunchTotals, launch: CountedLaunch<'_>, by: i32) {
        let score = self.get(launch.task, &launch.offer.agent);
        for step in score.into_iter().flat_map(|score| &score.steps) {
            let (count, cost) = totals.counters.entry(step.counter).or_default();
            *count += by;
            *cost += f64::from(by) * step.cost;
        }
    }

    fn launches(&self) -> MutexGuard<'_, LaunchTotals> {
        self.launches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CountedLaunch<'_> {
    fn charge(self) -> Resources {
        limited_part(&self.task.spec.resources, self.offer)
    }
}

/// Returns the refusal for an agent that a class's scores leave out: their example, if they have one.
pub(crate) fn unsuitable(by_agent: &BTreeMap<String, AgentScore>) -> AcceptRefusal {
    let example = by_agent.values().next();
    let example = example.and_then(|score| score.refusal.clone());
    example.unwrap_or_else(|| {
        RefusalCause::AgentUnsuitable.because("the task cannot run on the agent now")
    })
}

/// Returns what counts against limits. A reservation counts already, and revocable CPUs never do.
fn limited_part(resources: &ResourceList, offer: &OfferSpec) -> Resources {
    if offer.reservation.is_some() {
        return Resources::default();
    }
    let requested = resources.exact().unwrap_or_default();
    if offer.revocable {
        requested.into_revocable()
    } else {
        requested
    }
}
