//! Makes space for a write that a quota would refuse because of ended or waiting work
//! (docs/decisions/087-history.md). In this order:
//!
//! 1. The oldest ended runs that no manifest describes are removed.
//! 2. Ended work that must stay is left out of the count, up to a ceiling.
//! 3. Waiting Pods of arrays are removed. Their Jobs create them again later.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::kinds::GROUP;
use manifests::resources::Milli;
use manifests::workload::JOB_FINALIZER;
use objects::object::ObjectText;
use objects::registry::builtin::admission::QUOTAS;
use objects::{keys, metadata, object, partial};
use serde_json::Value;
use store::Revision;

use super::displacement_plan::{DisplacedWork, DisplacementPlan, NamespaceDisplacement};
use super::scopes::QuotaScopes;
use super::work_index::{HistoryMeasure, WorkIndex};
use super::work_record::{WorkRecord, WorkRecordKind, parents, pod_key};
use super::{
    ExceededLimit, QuotaChange, QuotaFields, QuotaMeasure, QuotaSpecFields, TaskQuotaUsage,
    set_status_amount, stored_usage,
};
use crate::staged_txn::StagedTxn;

/// How many runs a write removes if it needs fewer. A namespace that is far above a limit returns to
/// it in steps, so that no transaction is large.
const REMOVALS_MAX: usize = 16;

/// How long a new object stays, which decides how much history it may disregard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewWorkClass {
    /// A user's manifest. It is the first to be refused, so that the user learns what to delete while
    /// everything else still starts.
    Applied,
    /// A Pod, a run of `stoa run`, a Mesos task, or what a controller creates.
    Run,
    /// A Pod that always restarts, and so adds nothing to the history.
    Service,
}

/// The write for which space is made.
#[derive(Debug)]
pub(crate) struct NewWork<'a> {
    pub(crate) plan: &'a DisplacementPlan,
    pub(crate) namespace: &'a str,
    pub(crate) class: NewWorkClass,
    /// The key of a Pod's Job.
    pub(crate) job: Option<Bytes>,
}

/// The search for victims under one entry of one quota. Amounts are in thousandths.
struct SpaceSearch<'a> {
    staged: &'a mut StagedTxn,
    work: &'a NewWork<'a>,
    planned: &'a mut NamespaceDisplacement,
    index: WorkIndex,
    quota: &'a Bytes,
    spec: QuotaSpecFields,
    exceeded: &'a ExceededLimit<'a>,
    freed: i64,
}

impl NewWork<'_> {
    /// Records what the index cannot know yet: the write's parents, and a Job's new Pod.
    pub(crate) fn announce(&self, change: &QuotaChange<'_>) {
        self.plan.with(self.namespace, |planned| {
            let parents = parents((change.group, change.plural), self.namespace, change.new);
            planned
                .needed
                .extend(parents.into_iter().map(|(key, _)| key));
            if change.old.is_some() {
                // An object that grows must not give way to itself.
                let name = metadata::text(change.new, "name");
                let key = keys::object(change.group, change.plural, Some(self.namespace), name);
                planned.needed.insert(key);
            } else if let Some(job) = &self.job {
                *planned.new_pods.entry(job.clone()).or_default() += 1;
            }
        });
    }

    /// Recounts a quota, because a task that has just ended is released only a moment later.
    pub(super) fn recount(&self, staged: &mut StagedTxn, quota: &Bytes) {
        #[cfg(test)]
        let _reads = crate::testing::UnorderedReads::enter();
        // A count of the stored objects would lose what this request has been charged already.
        if staged.is_written(quota) {
            return;
        }
        let view = staged.view().clone();
        let name = keys::parse(quota).map(|parts| parts.name);
        self.plan.cache.with(&view, self.namespace, |cached| {
            super::recount(staged, self.namespace, name, &mut cached.usage);
        });
    }

    /// Chooses victims until the entry admits the write, and releases their usage.
    ///
    /// # Errors
    /// Too little can give way. Returns the advice to append to the refusal, which may be empty.
    pub(super) fn make_space(
        &self,
        staged: &mut StagedTxn,
        quota: &Bytes,
        exceeded: &ExceededLimit<'_>,
    ) -> Result<(), String> {
        #[cfg(test)]
        let _reads = crate::testing::UnorderedReads::enter();
        let history = HistoryMeasure::of(exceeded.measure);
        let may_fit = exceeded.added <= exceeded.limit;
        if !may_fit || history.is_none() && !exceeded.measure.is_of_tasks() {
            return Err(String::new());
        }
        let QuotaFields { spec, .. } = partial::read(&staged.read(quota).unwrap_or_default());

        self.plan.with(self.namespace, |planned| {
            let index = planned.index.take().unwrap_or_else(|| {
                self.plan
                    .cache
                    .with(staged.view(), self.namespace, |cached| {
                        cached.work.refresh(staged.view(), self.namespace);
                        cached.work.clone()
                    })
            });
            let mut search = SpaceSearch {
                staged,
                work: self,
                planned,
                index,
                quota,
                spec,
                exceeded,
                freed: 0,
            };
            let result = search.run();
            search.planned.index = Some(search.index);
            result
        })
    }
}

impl SpaceSearch<'_> {
    fn run(&mut self) -> Result<(), String> {
        if let Some(measure) = HistoryMeasure::of(self.exceeded.measure) {
            self.remove_ended(measure);
        }
        while !self.is_admitted() {
            if !self.remove_waiting() {
                return Err(self.advice());
            }
        }
        Ok(())
    }

    /// The usage with the write, and without the victims.
    fn total(&self) -> i64 {
        (self.exceeded.used.get() - self.freed).saturating_add(self.exceeded.added.get())
    }

    fn is_admitted(&self) -> bool {
        let limit = self.exceeded.limit.get();
        if self.total() <= limit {
            return true;
        }
        let Some(measure) = HistoryMeasure::of(self.exceeded.measure) else {
            return false;
        };
        let is_bytes = measure == HistoryMeasure::StoredBytes;
        // A quota that does not count Tasks was written for Kubernetes, where a count is never exceeded.
        if !is_bytes && !self.spec.hard.contains_key("count/tasks.stoa.dev") {
            return false;
        }

        let tally = self.index.tally(measure);
        let disregarded = match self.work.class {
            NewWorkClass::Applied => tally.displaceable + tally.kept_pods,
            NewWorkClass::Run | NewWorkClass::Service => tally.ended,
        };
        // Bytes protect the servers' memory, so their ceiling is lower, and holds for services too.
        let ceiling = limit.saturating_add(if is_bytes { limit / 4 } else { limit });
        let is_bounded = self.total() <= ceiling
            || self.freed >= self.exceeded.added.get()
            || !is_bytes && self.work.class == NewWorkClass::Service;
        is_bounded && self.total() - disregarded <= limit
    }

    fn remove_ended(&mut self, measure: HistoryMeasure) {
        let limit = self.exceeded.limit.get();
        let oldest_first = self.index.tally(measure).oldest_first.clone();
        let mut removals = 0;
        for (_, key) in &oldest_first {
            // If other objects fill the quota, the oldest run may have only just ended. Its user still
            // wants the result and the log, so the newest runs keep a tenth of the limit if they can.
            let is_recent = self.index.tally(measure).displaceable <= limit / 10;
            let may_stop = is_recent || removals >= REMOVALS_MAX;
            if self.total() <= limit || may_stop && self.is_admitted() {
                return;
            }
            removals += usize::from(self.try_remove(key).is_some());
        }
    }

    /// Removes a waiting Pod of the array that has the most. Returns false if none gives way.
    fn remove_waiting(&mut self) -> bool {
        let waiting = self.index.waiting.clone();
        let mut arrays = Vec::from_iter(waiting.iter());
        arrays.retain(|(job, pods)| self.may_take_from(job, pods.len()));
        arrays.sort_by_key(|(job, pods)| (Reverse(pods.len()), self.created_at(job)));
        // The Pods of an array are alike, so if its last one frees nothing, none does.
        arrays
            .into_iter()
            .filter_map(|(_, pods)| pods.get_max())
            .any(|(_, key)| self.try_remove(key).is_some())
    }

    /// Whether the write may displace one of an array's `count` waiting Pods.
    fn may_take_from(&self, array: &Bytes, count: usize) -> bool {
        let Some(job) = &self.work.job else {
            return true;
        };
        if !self.index.member_policy(job).waiting_give_way {
            return true;
        }
        let new_pods = self.planned.new_pods.get(job).copied().unwrap_or(0);
        let wanted = self.index.waiting.get(job).map_or(0, |pods| pods.len()) + new_pods;
        // Arrays share the space evenly. If there is not even one place for each, a new array must still
        // get to try. The older one cannot take the place back, or the two would never stop.
        count > wanted || wanted == 1 && self.created_at(array) < self.created_at(job)
    }

    fn created_at(&self, key: &Bytes) -> Option<Revision> {
        Some(self.index.record(key)?.create_revision)
    }

    /// Makes the object a victim, unless it must stay or frees nothing. Its revision guards the commit,
    /// so a concurrent rerun or binding wins.
    fn try_remove(&mut self, key: &Bytes) -> Option<()> {
        let record = Arc::clone(self.index.record(key)?);
        if record.is_held || self.planned.needed.contains(key) || self.index.is_needed(key, &record)
        {
            return None;
        }
        let has_ended = record.ended_at.is_some();
        let mut usage = TaskQuotaUsage::default();
        if !has_ended {
            let view = self.staged.view();
            usage = stored_usage(view, &view.get(key)?);
        }
        let amount = used_by(&record, &usage, &self.spec, self.exceeded.measure);
        if amount == 0 {
            return None;
        }
        let mut pod = None;
        if record.kind == WorkRecordKind::Pod {
            pod = Some(self.removable_pod(key, &record)?);
        }
        if !self.staged.is_at(key, Some(record.revision)) {
            return None;
        }

        self.freed += amount;
        self.release(&record, &usage);
        self.index.replace(key, None);
        self.planned.freed_bytes += record.bytes;
        self.planned.victims.push(DisplacedWork {
            key: key.clone(),
            pod,
            quota: self.quota.clone(),
            has_ended,
        });
        Some(())
    }

    /// Returns the key of a Task's Pod, if its Job controls it and can do without it.
    fn removable_pod(&mut self, task: &Bytes, record: &WorkRecord) -> Option<Bytes> {
        let key = pod_key(task)?;
        let stored = self.staged.view().get(&key)?;
        let pod: ObjectMeta = ObjectText::split(&stored)?.metadata().ok()?;
        let job = self.staged.view().get(record.owner.as_ref()?)?;
        let job_uid = object::uid(&job)?;
        let is_owned = pod
            .owner_references?
            .iter()
            .any(|owner| owner.uid == job_uid);

        // The Job's finalizer keeps a result until it is counted. A waiting Pod has no result.
        let mut finalizers = pod.finalizers.iter().flatten();
        let is_held = finalizers.any(|name| name != JOB_FINALIZER || record.ended_at.is_some());
        let is_free = is_owned && !is_held && !self.planned.needed.contains(&key);
        (is_free && self.staged.is_at(&key, Some(stored.mod_revision))).then_some(key)
    }

    /// Subtracts a victim from all quotas. The store itself totals the bytes.
    fn release(&mut self, record: &WorkRecord, usage: &TaskQuotaUsage) {
        let prefix = keys::object("", QUOTAS, Some(self.work.namespace), "");
        for key in self.staged.keys(&prefix) {
            let Some(quota) = self.staged.read(&key) else {
                continue;
            };
            let QuotaFields { spec, status } = partial::read(&quota);
            let mut released = Value::clone(&quota);
            for (name, used) in &status.used {
                if let Some(measure) = QuotaMeasure::in_quota(name, &spec.hard)
                    && measure != QuotaMeasure::StoredBytes
                    && let amount @ 1.. = used_by(record, usage, &spec, &measure)
                {
                    let used = measure.parse_amount(used).unwrap_or_default();
                    let left = Milli::new(used.get() - amount).unwrap_or_default();
                    set_status_amount(&mut released, "used", name, measure.format(name, left));
                }
            }
            if released != *quota {
                self.staged.put(&key, released);
            }
        }
    }

    /// Says what to delete, if ended work takes some of the space. It names no object, because the
    /// writer may have no permission to list them.
    fn advice(&self) -> String {
        let Some(measure) = HistoryMeasure::of(self.exceeded.measure) else {
            return String::new();
        };
        let tally = self.index.tally(measure);
        if tally.ended == 0 {
            return String::new();
        }
        let listed = match measure {
            HistoryMeasure::Tasks | HistoryMeasure::StoredBytes => {
                "tasks --field-selector status.state=Finished"
            }
            HistoryMeasure::Pods => "pods --field-selector status.phase=Succeeded",
            HistoryMeasure::Jobs => "jobs",
            HistoryMeasure::Groups => "taskgroups",
            HistoryMeasure::Frameworks => "frameworks",
        };
        format!(
            "; ended work is kept if it was applied or is still needed: delete some of what \
             `stoa get {listed} -n {}` lists",
            self.work.namespace
        )
    }
}

/// Returns what an object uses of one entry of a quota, in thousandths.
fn used_by(
    record: &WorkRecord,
    usage: &TaskQuotaUsage,
    quota: &QuotaSpecFields,
    measure: &QuotaMeasure,
) -> i64 {
    if let Some(history) = HistoryMeasure::of(measure) {
        history.amount(record)
    } else if usage.live && QuotaScopes::of(quota).cover(usage) {
        measure.usage_of(GROUP, "tasks", Some(usage)).get()
    } else {
        0
    }
}
