//! `RoundScores`: the allocator's scores, as the launches of one round change them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use manifests::accept::{AgentScore, PlacementScores};
use manifests::kinds::Task;

use crate::{AcceptRefusal, RefusalCause};

/// Shared by the offers of a round.
#[derive(Debug, Default)]
pub(crate) struct RoundScores {
    class_by_task: BTreeMap<String, usize>,
    classes: Vec<BTreeMap<String, AgentScore>>,
    /// The number of launches and their cost, by counter.
    counters: Mutex<BTreeMap<usize, (i32, f64)>>,
}

impl RoundScores {
    pub(crate) fn new(scores: PlacementScores) -> Self {
        let tasks = scores.units.into_iter().flatten();
        Self {
            class_by_task: tasks.filter_map(|it| Some((it.name, it.class?))).collect(),
            classes: scores.classes,
            counters: Mutex::default(),
        }
    }

    /// Returns `None` if the task is not scored.
    pub(crate) fn by_agent(&self, task: &Task) -> Option<&BTreeMap<String, AgentScore>> {
        self.classes
            .get(*self.class_by_task.get(task.metadata.name.as_ref()?)?)
    }

    pub(crate) fn get(&self, task: &Task, agent: &str) -> Option<&AgentScore> {
        self.by_agent(task)?.get(agent)
    }

    /// Returns the cost after the launches so far.
    pub(crate) fn cost(&self, score: &AgentScore) -> Result<f64, AcceptRefusal> {
        let counters = self.counters();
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

    /// Counts a launch (1), or takes it back (-1).
    pub(crate) fn count(&self, task: &Task, agent: &str, by: i32) {
        let mut counters = self.counters();
        for step in self.get(task, agent).into_iter().flat_map(|it| &it.steps) {
            let (count, cost) = counters.entry(step.counter).or_default();
            *count += by;
            *cost += f64::from(by) * step.cost;
        }
    }

    fn counters(&self) -> MutexGuard<'_, BTreeMap<usize, (i32, f64)>> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
