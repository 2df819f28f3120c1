//! Gangs that run in part, while their other members wait for capacity in the same domain.
//!
//! If that domain cannot take them, the plan finds another for the whole gang (`plan/relocation.rs`).
//! The running members are evicted once its agents are ready, and all start again together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::GroupPlacement;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::lifecycle::TaskState;

use super::ScalingPass;
use super::demand::WaitingKey;
use crate::budgets::DisruptionBudgets;
use crate::effect::{EventRecord, QueuedWrite, WriteTag};
use crate::evict::{EvictionCause, evict};
use crate::ledger::self_and_ancestors;
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::{ObjectCache, sort_pod_group};
use crate::placement::TopologyDomain;
use crate::preempt::Preemptor;
use crate::queue::{QueuePosition, SchedulingQueue};
use crate::time::UnixMillis;

/// How long a member waits in its domain before its gang may move. That covers the backoff after a
/// host has ended, and the first attempts to start another.
const MOVE_AFTER: Span = Span::from_mins(1);

/// A gang that may move.
#[derive(Debug)]
pub(super) struct SplitGang {
    key: ObjectKey,
    /// The domain of the running members.
    pub(super) domain: TopologyDomain,
    pub(super) running: Vec<Arc<CachedTask>>,
    pub(super) waiting: Vec<Arc<CachedTask>>,
    /// The classes of the waiting members.
    pub(super) classes: BTreeSet<WaitingKey>,
}

/// Since when this leader has seen each gang split.
#[derive(Debug, Default)]
pub(super) struct SplitGangs(BTreeMap<ObjectKey, UnixMillis>);

impl SplitGangs {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the gangs that have been split for long enough, and whose budgets let them move.
    pub(super) fn due(
        &mut self,
        cache: &ObjectCache,
        (queue, preemptor): (&SchedulingQueue, &Preemptor),
        pass: &mut ScalingPass,
        now: UnixMillis,
    ) -> Vec<SplitGang> {
        let firsts = queue
            .classes()
            .filter_map(|(.., mut tasks)| cache.tasks.get(tasks.next()?));
        let confined = firsts.filter_map(|task| {
            let domain = TopologyDomain::of_gang(cache, task)?;
            Some((task.group.as_ref()?, domain))
        });
        let confined: BTreeMap<_, _> = confined.collect();
        self.0.retain(|key, _| confined.contains_key(key));
        let is_held = cache.recovery.held_by(HoldScope::Cluster).is_some();
        let mut due = Vec::new();
        for (key, domain) in confined {
            let since = self.0.entry(key.clone()).or_insert(now);
            if is_held {
                *since = now;
            }
            if pass.is_due(Some(*since + MOVE_AFTER), now) {
                due.extend(SplitGang::new(cache, queue, key, domain));
            }
        }
        due.retain(|gang| {
            !gang
                .waiting
                .iter()
                .any(|task| preemptor.is_nominated(&task.key))
        });
        if !due.is_empty() {
            let budgets = DisruptionBudgets::from_cache(cache);
            due.retain(|gang| gang.is_allowed_by(&budgets));
        }
        due
    }

    /// Evicts the running members, in one write.
    pub(super) fn evict(
        &mut self,
        cache: &ObjectCache,
        gang: &SplitGang,
        pass: &mut ScalingPass,
        now: UnixMillis,
    ) {
        // Another gang of this pass may have used the budget.
        let mut budgets = DisruptionBudgets::from_cache(cache);
        let Some(first) = gang.running.first() else {
            return;
        };
        if !gang.is_allowed_by(&budgets) {
            return;
        }

        let cause = EvictionCause::Moved;
        let message = format!(
            "its group moves, because {} cannot take all its tasks",
            gang.domain
        );
        let mut operations = Vec::new();
        for task in &gang.running {
            budgets.record_eviction(task);
            operations.extend(evict(task, cause, &message, now));
            let record = EventRecord::for_task(task, cause.as_str(), message.clone());
            pass.records.push(record);
        }
        let tag = WriteTag::Evict(first.key.clone());
        pass.writes.push(QueuedWrite::background(tag, operations));
        // If the write is rejected, the gang waits again.
        self.0.insert(gang.key.clone(), now);
        pass.wake_at(now + MOVE_AFTER);
    }
}

impl SplitGang {
    /// Returns `None` unless all members can start again together.
    fn new(
        cache: &ObjectCache,
        queue: &SchedulingQueue,
        key: &ObjectKey,
        domain: TopologyDomain,
    ) -> Option<Self> {
        let running = cache.members_of(key).filter(|task| task.is_active());
        let running: Vec<_> = running.cloned().collect();
        if !running.iter().all(|task| may_move(cache, task)) {
            return None;
        }
        let waiting = missing_members(cache, key)?;
        let class = |task: &Arc<CachedTask>| match queue.position(&task.key)? {
            QueuePosition::Queued { framework, class } => {
                Some((framework.clone(), Some(class.clone())))
            }
            QueuePosition::Parked(_) => None,
        };
        Some(Self {
            key: key.clone(),
            classes: waiting.iter().map(class).collect::<Option<_>>()?,
            domain,
            running,
            waiting,
        })
    }

    fn is_allowed_by(&self, budgets: &DisruptionBudgets) -> bool {
        let stopped: Vec<&CachedTask> = self.running.iter().map(|task| &**task).collect();
        budgets.may_stop_all(&stopped).is_ok()
    }
}

/// Whether the task may be a waiting member of a split gang. The running members may not be in the
/// cache yet.
pub(super) fn may_be_split(task: &CachedTask) -> bool {
    let rules = task.shape.rules.as_ref();
    let affinity = rules.and_then(|rules| rules.affinity.as_ref()?.pod_affinity.as_ref());
    task.group.is_some() && task.is_pending() && affinity.is_some()
}

/// Returns the pending members without which the gang is incomplete. The gang of a Job is left out,
/// because it never runs in part. So is a group that shares one agent.
fn missing_members(cache: &ObjectCache, key: &ObjectKey) -> Option<Vec<Arc<CachedTask>>> {
    let pending = cache.members_of(key).filter(|task| task.is_pending());
    let mut pending: Vec<_> = pending.collect();
    let first = *pending.first()?;
    let count = if first.pod_group().is_some() {
        sort_pod_group(&mut pending);
        cache.missing_in_gang(first).filter(|count| *count > 0)?
    } else {
        let is_spread = cache.group_of(first)?.placement != GroupPlacement::SameAgent;
        is_spread.then_some(pending.len())?
    };
    Some(pending.get(..count)?.iter().copied().cloned().collect())
}

/// Whether the task would start again after an eviction. A Job could fail instead, unless its pool
/// ignores disruptions. The notice of a host evicts the whole gang anyway.
fn may_move(cache: &ObjectCache, task: &CachedTask) -> bool {
    let levels = task.pool.iter().flat_map(|name| self_and_ancestors(name));
    let mut pools = levels.filter_map(|name| cache.pools.get(name));
    let is_retried = task.controller().is_some() && pools.any(|pool| pool.ignores_disruptions);
    let agent = task.agent.as_ref().and_then(|name| cache.agents.get(name));
    (task.restarts || task.workload().is_some() || is_retried)
        && task.state != TaskState::Unreachable
        && !task.is_stopping()
        && agent.is_some_and(|agent| agent.ends_at().is_none())
}
