//! Extends the time limit of a run whose spec now has a longer one, unless other work counts on its
//! end. The agent follows `status.process.maxRunTime`. An Event reports each decision.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use serde_json::json;
use stoa_manifests::duration::Span;

use super::reservations::displaced_start;
use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::effect::EventRecord;
use crate::ledger::SoftHoldOwner;
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;
use crate::txn;

/// The interval at which a conflict is checked again, and a write that has not shown is repeated.
const RETRY_DELAY: Span = Span::from_secs(5);

/// Reconciles the running tasks that request a longer limit than they have.
#[derive(Debug, Default)]
pub(super) struct RunExtensionReconciler {
    marked: BTreeSet<ObjectKey>,
    /// The tasks to decide again at `retry`.
    postponed: BTreeSet<ObjectKey>,
    retry: Option<UnixMillis>,
    /// The last refusal that was reported for each task, with the limit that it requested.
    refused: BTreeMap<ObjectKey, (Span, ExtensionConflict)>,
    /// The Events of the extensions that the cache has shown.
    extended: Vec<EventRecord>,
}

/// Why a run keeps its limit. The messages name no other tenant's object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum ExtensionConflict {
    #[error("its pool allows at most {0}")]
    PoolMaximum(Span),
    #[error("it has already reached that limit")]
    TooLate,
    #[error("its agent has been deleted")]
    AgentDeleted,
    #[error("its agent's capacity is held for a task that waits")]
    Hold,
    #[error("a reservation needs its capacity at {}", txn::format_time(*.0))]
    Booking(UnixMillis),
}

impl ExtensionConflict {
    /// Whether it is worth checking again although the task has not changed.
    const fn is_temporary(self) -> bool {
        match self {
            Self::AgentDeleted | Self::Hold | Self::Booking(_) => true,
            Self::PoolMaximum(_) | Self::TooLate => false,
        }
    }
}

/// A running task that requests a longer limit.
struct RunExtension<'a> {
    task: &'a CachedTask,
    agent: &'a ObjectName,
    current: Span,
    wanted: Span,
}

impl Reconciler for RunExtensionReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Pool(delta) = change
            && let Some(old) = &delta.old
            && let Some(new) = &delta.new
            && old.run_time != new.run_time
        {
            self.marked.extend(self.refused.keys().cloned());
        }
        let CacheChange::Task(delta) = change else {
            return;
        };
        let before = delta.old.as_deref().and_then(RunExtension::of);
        let task = delta.latest();
        if before.is_some() || RunExtension::of(task).is_some() {
            self.marked.insert(task.key.clone());
        }
        if let Some((before, limit)) = before.zip(task.max_run_time)
            && task.is_active()
            && before.current < limit
        {
            let message = format!("the time limit of the run is now {limit}");
            self.extended
                .push(EventRecord::for_task(task, "Extended", message));
        }
    }

    fn reconcile(&mut self, mut cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        result.records.append(&mut self.extended);
        if self.retry.take_if(|at| *at <= now).is_some() {
            self.marked.append(&mut self.postponed);
        }
        for key in mem::take(&mut self.marked) {
            let task = cluster.cache.tasks.get(&key);
            let Some(extension) = task.and_then(|task| RunExtension::of(task)) else {
                cluster.ledger.forget_extension(&key);
                self.refused.remove(&key);
                continue;
            };
            let decision = extension.decide(&mut cluster, now);
            match decision {
                Ok(limit) => {
                    let status = json!({ "process": { "maxRunTime": limit } });
                    result
                        .writes
                        .push(ReconcileWrite::status_if_unchanged(extension.task, &status));
                }
                Err(conflict) => result.records.extend(self.report(&extension, conflict)),
            }
            if decision.err().is_none_or(ExtensionConflict::is_temporary) {
                self.postponed.insert(key);
                self.retry.get_or_insert(now + RETRY_DELAY);
            }
        }
        result.wake_at = self.retry;
        result
    }
}

impl RunExtensionReconciler {
    /// Returns the Event of a refusal, unless it would repeat the last one.
    fn report(
        &mut self,
        extension: &RunExtension<'_>,
        conflict: ExtensionConflict,
    ) -> Option<EventRecord> {
        let RunExtension {
            task,
            current,
            wanted,
            ..
        } = *extension;
        let last = self.refused.insert(task.key.clone(), (wanted, conflict));
        let message =
            format!("the run keeps its time limit of {current} instead of {wanted}: {conflict}");
        (last != Some((wanted, conflict))).then(|| EventRecord {
            warning: true,
            ..EventRecord::for_task(task, "NotExtended", message)
        })
    }
}

impl<'a> RunExtension<'a> {
    fn of(task: &'a CachedTask) -> Option<Self> {
        let wanted = task.terms.as_ref()?.wanted_limit?;
        if task.is_stopping() {
            return None;
        }
        Some(Self {
            task,
            wanted,
            agent: task.agent.as_ref()?,
            current: task.max_run_time?,
        })
    }

    fn deadline(&self, limit: Span) -> UnixMillis {
        self.task
            .started_at
            .saturating_add(self.task.whole_run(limit))
    }

    /// Returns the new limit of the run, which the ledger then assumes.
    fn decide(
        &self,
        cluster: &mut ReconcileContext<'_>,
        now: UnixMillis,
    ) -> Result<Span, ExtensionConflict> {
        let cache = cluster.cache;
        let max = cache
            .charged_pool(self.task)
            .and_then(|pool| cache.run_time_of(pool).max);
        let limit = max.map_or(self.wanted, |max| max.min(self.wanted));
        if limit <= self.current {
            return Err(ExtensionConflict::PoolMaximum(limit));
        }
        if self.deadline(self.current) <= now {
            return Err(ExtensionConflict::TooLate);
        }
        let agent = cache.agents.get(self.agent);
        let agent = agent.ok_or(ExtensionConflict::AgentDeleted)?;
        let deadline = self.deadline(limit);
        // Holds concern unreserved capacity, and do not wait for a task that is evicted at any time.
        let is_awaited = !self.task.is_reserved() && !self.task.is_revocable();
        if is_awaited && self.delays_hold(cluster, deadline) {
            return Err(ExtensionConflict::Hold);
        }
        let before = cluster.ledger.deadline(self.task).unwrap_or(deadline);
        cluster.ledger.assume_extension(self.task, deadline);
        let Some(start) = displaced_start(cluster, agent, self.task, now) else {
            return Ok(limit);
        };
        cluster.ledger.assume_extension(self.task, before);
        Err(ExtensionConflict::Booking(start))
    }

    /// Whether a waiting task may need the agent before the new deadline.
    fn delays_hold(&self, cluster: &ReconcileContext<'_>, deadline: UnixMillis) -> bool {
        let holds = cluster.ledger.account(self.agent).soft_holds().iter();
        let mut starved = holds.filter(|hold| matches!(hold.owner, SoftHoldOwner::Starved(_)));
        starved.any(|hold| hold.backfill_until.is_none_or(|until| until < deadline))
    }
}
