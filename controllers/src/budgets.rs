//! Disruption budgets (policy/v1 PodDisruptionBudget): how many tasks with given labels may be
//! evicted at a time. If several budgets select a task, all of them must allow the eviction.

mod rule;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::wire::{DESIRED_CUSTOM_REPLICAS, DESIRED_REPLICAS};

use crate::model::{CachedTask, ObjectKey, ObjectName, RawObject};
use crate::object_cache::{AssumedEvictions, ObjectCache};
use rule::BudgetRule;

/// A snapshot of all disruption budgets. Build a new one for each pass. Building it reads the tasks
/// of each budget, so it costs nothing if there are no budgets.
#[derive(Debug, Default)]
pub(crate) struct DisruptionBudgets {
    by_namespace: BTreeMap<ObjectName, Vec<DisruptionBudget>>,
    stopping: AssumedEvictions,
}

/// One disruption budget and the counts of the tasks it selects.
#[derive(Debug)]
pub(crate) struct DisruptionBudget {
    key: ObjectKey,
    rule: BudgetRule,
    /// Number of tasks that should be running.
    pub expected: i32,
    /// Number of tasks that are running, ready and not being stopped.
    pub healthy: i32,
}

impl DisruptionBudget {
    /// Counts the tasks of one budget.
    #[must_use]
    pub(crate) fn count(budget: &RawObject<PodDisruptionBudget>, cache: &ObjectCache) -> Self {
        let rule = BudgetRule::from_spec(budget.object.spec.as_ref());
        let mut expected = 0;
        let mut healthy = 0;
        let tasks = candidates(budget, cache).into_iter();
        for task in tasks.filter(|task| rule.selects(&task.labels)) {
            expected += i32::from(is_expected(task));
            healthy += i32::from(is_healthy(task, &cache.stopping));
        }
        let annotations = budget.object.metadata.annotations.as_ref();
        let wanted = [DESIRED_REPLICAS, DESIRED_CUSTOM_REPLICAS]
            .into_iter()
            .filter_map(|key| annotations?.get(key)?.parse().ok());
        Self {
            key: budget.key.clone(),
            rule,
            // The owners' number covers the Pods that they have not replaced yet.
            expected: wanted.fold(0, i32::saturating_add).max(expected),
            healthy,
        }
    }

    /// Returns the minimum number of healthy tasks.
    #[must_use]
    pub(crate) fn desired(&self) -> i32 {
        self.rule.desired(self.expected)
    }

    /// Returns how many healthy tasks may be evicted now.
    #[must_use]
    pub(crate) fn allowed(&self) -> i32 {
        (self.healthy - self.desired()).max(0)
    }

    /// Whether `task` may be evicted when `disrupted` healthy tasks are evicted at once. As in
    /// Kubernetes, a running but unready task may be evicted unless the budget is already violated.
    fn permits(&self, task: &CachedTask, disrupted: i32) -> bool {
        let unready = task.state == TaskState::Running && !task.ready;
        let enough = self.healthy >= self.desired();
        disrupted <= self.allowed() && (!unready || self.rule.always_allows_unready() || enough)
    }
}

impl DisruptionBudgets {
    /// Counts the tasks of every budget.
    #[must_use]
    pub(crate) fn from_cache(cache: &ObjectCache) -> Self {
        let stopping = cache.stopping.clone();
        stopping.prune(cache);
        let mut by_namespace: BTreeMap<ObjectName, Vec<DisruptionBudget>> = BTreeMap::new();
        for budget in cache.budgets.iter() {
            let in_namespace = by_namespace
                .entry(budget.key.namespace.clone())
                .or_default();
            in_namespace.push(DisruptionBudget::count(budget, cache));
        }
        Self {
            by_namespace,
            stopping,
        }
    }

    /// Checks whether all of these tasks may be evicted at the same time.
    ///
    /// # Errors
    /// Returns the key of the budget that forbids the eviction.
    pub(crate) fn may_stop_all(&self, tasks: &[&CachedTask]) -> Result<(), ObjectKey> {
        for task in tasks {
            for budget in self.selecting(task) {
                let others = tasks.iter().filter(|other| {
                    other.key.namespace == task.key.namespace && budget.rule.selects(&other.labels)
                });
                let disrupted = others.filter(|other| is_healthy(other, &self.stopping));
                let disrupted = i32::try_from(disrupted.count()).unwrap_or(i32::MAX);
                if !budget.permits(task, disrupted) {
                    return Err(budget.key.clone());
                }
            }
        }
        Ok(())
    }

    /// Records that the task is being evicted. The task counts as unhealthy at once, in this
    /// snapshot and in later ones, even before the cache shows the eviction.
    pub(crate) fn record_eviction(&mut self, task: &CachedTask) {
        let healthy = is_healthy(task, &self.stopping);
        self.stopping.insert(task);
        let budgets = self.by_namespace.get_mut(&task.key.namespace);
        for budget in budgets.into_iter().flatten() {
            if healthy && budget.rule.selects(&task.labels) {
                budget.healthy -= 1;
            }
        }
    }

    fn selecting(&self, task: &CachedTask) -> impl Iterator<Item = &DisruptionBudget> {
        let budgets = self.by_namespace.get(&task.key.namespace);
        let budgets = budgets.into_iter().flatten();
        budgets.filter(|budget| budget.rule.selects(&task.labels))
    }
}

/// Returns the budget's selector. Without one, it selects no task.
#[must_use]
pub(crate) fn budget_selector(budget: &RawObject<PodDisruptionBudget>) -> Option<&LabelSelector> {
    budget.object.spec.as_ref()?.selector.as_ref()
}

/// Returns the tasks that have the rarest of the budget's `matchLabels`, or else those of its
/// namespace.
fn candidates<'a>(
    budget: &RawObject<PodDisruptionBudget>,
    cache: &'a ObjectCache,
) -> Vec<&'a Arc<CachedTask>> {
    let Some(selector) = budget_selector(budget) else {
        return Vec::new();
    };
    let namespace = &budget.key.namespace;
    let labels: Vec<_> = selector.match_labels.iter().flatten().collect();
    let with_label = |at: usize| {
        cache
            .tasks
            .with_label(namespace, labels[at].0, labels[at].1)
    };
    // The lists are read in turns until one ends, so a label that all tasks share is not read whole.
    let mut lists: Vec<_> = (0..labels.len()).map(with_label).collect();
    let mut turns = (0..labels.len()).cycle();
    if let Some(rarest) = turns.find(|at| lists[*at].next().is_none()) {
        return with_label(rarest).collect();
    }
    let first = budget.key.sibling("");
    let tasks = cache.tasks.iter_from(&first);
    let own = tasks.take_while(|task| task.key.namespace == *namespace);
    own.collect()
}

/// Whether the task should be running: it has not terminated permanently and is not being killed or
/// deleted.
fn is_expected(task: &CachedTask) -> bool {
    let over = task.state.is_terminal() && task.retry_at.is_none();
    !over && !task.killed && !task.meta.deleting
}

fn is_healthy(task: &CachedTask, stopping: &AssumedEvictions) -> bool {
    let runs = task.state == TaskState::Running && task.ready;
    runs && !task.is_stopping() && !stopping.contains(task)
}
