//! Makes space for a write that a quota would refuse because of ended work
//! (docs/decisions/087-history.md). In this order:
//!
//! 1. The oldest ended runs that no manifest describes become rows of a RunHistory.
//! 2. Ended work that must stay is left out of the count, up to a ceiling.

use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::resources::Milli;
use stoa_objects::object::ObjectText;
use stoa_objects::registry::builtin::admission::QUOTAS;
use stoa_objects::{keys, metadata, object, partial};

use super::displacement_plan::{DisplacedWork, DisplacementPlan, NamespaceDisplacement};
use super::measure::units;
use super::task_rows::may_write_rows;
use super::work_index::{HistoryMeasure, WorkIndex};
use super::work_record::{WorkRecord, WorkRecordKind, parents, pod_key};
use super::{
    ExceededLimit, QuotaChange, QuotaFields, QuotaMeasure, QuotaSpecFields, set_status_amount,
    user_share,
};
use crate::staged_txn::StagedTxn;

/// How many runs a write removes if it needs fewer. A namespace that is far above a limit returns to
/// it in steps, so that no transaction is large.
const REMOVALS_MAX: usize = 16;

/// The most tasks that go with their Job or Framework, in one transaction. It is the size of the largest
/// gang. An owner with more stays until enough of them have given way by themselves.
const MEMBERS_MAX: usize = 256;

/// How long a new object stays, which decides how much history it may disregard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewWorkClass {
    /// A user's manifest. It is the first to be refused, so that the user learns what to delete while
    /// everything else still starts.
    Applied,
    /// A Pod, a pilot, a run of `stoa run`, a Mesos task, or what a controller creates.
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
    /// Whose work it is, if it is a Task that counts towards a user's share.
    pub(crate) user: &'a str,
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
    measure: HistoryMeasure,
    freed: i64,
}

impl NewWork<'_> {
    /// Records what the index cannot know yet: the write's parents.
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
        let Some(measure) = HistoryMeasure::of(exceeded.measure) else {
            return Err(String::new());
        };
        if exceeded.added > exceeded.limit {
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
                measure,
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
        // If other objects exceed the limit, no removal helps, and a refusal need not try them all.
        let may_fit =
            self.total() - self.index.tally(self.measure).ended <= self.exceeded.limit.get();
        if may_fit && may_write_rows(self.staged.view()) {
            self.remove_ended();
        }
        if self.is_admitted() {
            Ok(())
        } else {
            let mut advice = String::new();
            if self.measure == HistoryMeasure::Tasks {
                advice = user_share::describe_users(&self.index, self.exceeded.limit);
            }
            Err(advice + &self.ended_work_advice() + &self.rows_advice())
        }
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
        let is_bytes = self.measure == HistoryMeasure::StoredBytes;
        // A quota that does not count Tasks was written for Kubernetes, where a count is never exceeded.
        if !is_bytes && !self.spec.hard.contains_key("count/tasks.stoa.dev") {
            return false;
        }

        let tally = self.index.tally(self.measure);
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

    fn remove_ended(&mut self) {
        let limit = self.exceeded.limit.get();
        let oldest_first = self.index.tally(self.measure).oldest_first.clone();
        let earlier_victims = self.planned.victims.len();
        for (_, key) in &oldest_first {
            // If other objects fill the quota, the oldest run may have only just ended. Its user may still
            // wait for its Task, so the newest runs keep a tenth of the limit if they can.
            let is_recent = self.index.tally(self.measure).displaceable <= limit / 10;
            let removals = self.planned.victims.len() - earlier_victims;
            let may_stop = is_recent || removals >= REMOVALS_MAX;
            if self.total() <= limit || may_stop && self.is_admitted() {
                return;
            }
            self.try_remove(key);
        }
    }

    /// Makes the object a victim, unless it must stay. The tasks of a Job or Framework become victims too,
    /// because the controllers would delete them without rows.
    fn try_remove(&mut self, key: &Bytes) -> Option<()> {
        let members = self.index.members(key).take(MEMBERS_MAX + 1);
        let mut keys = Vec::from_iter(members.cloned());
        if keys.len() > MEMBERS_MAX || self.index.is_needed(key, self.index.record(key)?) {
            return None;
        }
        keys.push(key.clone());

        let victims = keys.into_iter().map(|key| self.victim(key));
        for (victim, record) in victims.collect::<Option<Vec<_>>>()? {
            let freed_bytes = record.bytes.saturating_sub(record.row_bytes);
            self.freed += if self.measure == HistoryMeasure::StoredBytes {
                units(freed_bytes).get()
            } else {
                self.measure.amount(&record)
            };
            self.planned.freed_bytes += freed_bytes;
            self.release(&record);
            self.index.replace(&victim.key, None);
            self.planned.victims.push(victim);
        }
        Some(())
    }

    /// Returns `None` if the request needs the object, or a finalizer holds it. Its revision guards the
    /// commit, so a concurrent rerun wins.
    fn victim(&mut self, key: Bytes) -> Option<(DisplacedWork, Arc<WorkRecord>)> {
        let record = Arc::clone(self.index.record(&key)?);
        if record.is_held || self.planned.needed.contains(&key) {
            return None;
        }
        let mut pod = None;
        if record.kind == WorkRecordKind::Pod {
            pod = Some(self.removable_pod(&key, &record)?);
        }
        if !self.staged.is_at(&key, Some(record.revision)) {
            return None;
        }
        let quota = self.quota.clone();
        Some((DisplacedWork { key, pod, quota }, record))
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

        // The Job's finalizer keeps a result until it is counted.
        let is_held = pod.finalizers.is_some_and(|names| !names.is_empty());
        let is_free = is_owned && !is_held && !self.planned.needed.contains(&key);
        (is_free && self.staged.is_at(&key, Some(stored.mod_revision))).then_some(key)
    }

    /// Subtracts a victim from all quotas. The store itself totals the bytes.
    fn release(&mut self, record: &WorkRecord) {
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
                    && let Some(history) = HistoryMeasure::of(&measure)
                    && let amount @ 1.. = history.amount(record)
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
    fn ended_work_advice(&self) -> String {
        if self.index.tally(self.measure).ended == 0 {
            return String::new();
        }
        let listed = match self.measure {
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

    /// Says how to delete rows, if they take some of the stored bytes.
    fn rows_advice(&self) -> String {
        let namespace = self.work.namespace;
        let histories = keys::object(GROUP, "runhistories", Some(namespace), "");
        if self.measure != HistoryMeasure::StoredBytes
            || self.staged.stored_keys(&histories).next().is_none()
        {
            return String::new();
        }
        format!(
            "; the rows of ended runs count too: `stoa delete job/NAME -n {namespace}` deletes an \
             array's, and `stoa delete runhistory NAME -n {namespace}` any that \
             `stoa get runhistories -l {label} -n {namespace}` lists, each with their logs and files",
            label = RunHistory::HEAD_LABEL
        )
    }
}
