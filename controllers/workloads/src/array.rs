//! The array controller: hands the indexes of a Job to pilots, and records their rows
//! (docs/decisions/100-pilots.md).
//!
//! An index has ended if the Job's status says so, is held if a pilot's spec names it, and is free
//! otherwise. One transaction moves indexes between the three and appends their rows to the history.
//! It depends on the versions of the Job and of the history's head, so each run is recorded once. It
//! does not depend on the versions of the pilots that run, because those report all the time.
//!
//! Start reading at `sync.rs`.

mod census;
mod index_numbers;
mod new_pilots;
mod orphans;
mod pacing;
mod parents;
mod pilot;
mod ranges;
mod recording;
mod results;
mod start_failures;
mod sync;
mod template;
#[cfg(test)]
mod tests;
mod time_limit;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use stoa_client::kind_cache::ObjectDelta;
use stoa_manifests::kinds::run_history::RunHistory;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{IndexParent, JOB_NAME_LABEL, JOB_UID_LABEL, is_array};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::endpoint_task::EndpointTask;
use crate::job::{awaits_parents, is_finished};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;
use census::TaskCensus;
pub(crate) use orphans::OrphanedPilotController;
use pacing::ArrayPacing;
use template::PilotTemplate;
pub(crate) use time_limit::PilotTimeLimitController;

/// The source of the Events.
const NAME: &str = "array-controller";

#[derive(Debug, Default)]
pub(crate) struct ArrayController {
    census: TaskCensus,
    /// The arrays that have not finished, or still have pilots.
    live: BTreeMap<ObjectKey, LiveArray>,
    /// The arrays that name each one in `stoa.dev/after-each`.
    children: BTreeMap<ObjectKey, BTreeSet<ObjectKey>>,
}

/// What the controller keeps between two plans of an array. A new leader does without it.
#[derive(Debug, Default)]
struct LiveArray {
    pacing: ArrayPacing,
    template: Option<PilotTemplate>,
    /// The last version of a head that a user has deleted.
    deleted_head: Option<RunHistory>,
    /// When an index last succeeded in one of its parents.
    released_at: Option<Timestamp>,
}

impl WorkloadController for ArrayController {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::EndpointTask(task) = change {
            self.census.on_task(task);
            queue.extend(self.on_task(task));
        } else if let ObjectChange::Job(job) = change {
            queue.extend(self.on_job(job));
            self.link_to_parents(job);
            self.queue_children(job, queue);
        } else if let ObjectChange::RunHistory(head) = change {
            queue.extend(self.on_head(head));
        } else if let ObjectChange::Framework(framework) = change {
            self.census.on_framework(framework);
        } else if let ObjectChange::ResourceQuota(quota) = change
            && quota.differs(|quota| (&quota.spec, &quota.metadata.annotations))
        {
            let namespace = quota.latest().namespace();
            let keys = self.live.keys().filter(|key| key.namespace == namespace);
            queue.extend(keys.cloned());
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        self.census.set_creating(key, 0);
        let job = context
            .cache
            .jobs
            .object(key)
            .filter(|job| self.has_work(job));
        let Some((job, spec)) = job.and_then(|job| Some((job, job.spec.as_ref()?))) else {
            self.live.remove(key);
            self.census.set_demand(key, None);
            return WritePlan::default();
        };

        let live = self.live.entry(key.clone()).or_default();
        if let Some(end) = live.pacing.batch_end(context) {
            let mut plan = WritePlan::default();
            plan.requeue(end);
            return plan;
        }
        self.census.set_demand(key, None);
        let (plan, created) = sync::reconcile(job, spec, &self.census, live, context);
        live.pacing.on_plan(&plan, context);
        self.census.set_creating(key, created);

        let is_pending = |task: &EndpointTask| task.status.state == TaskState::Pending;
        if created > 0 || self.census.pilots(job.uid()).any(is_pending) {
            let demand = live
                .template
                .as_ref()
                .map(|template| template.demand.as_str());
            self.census.set_demand(key, demand);
        }
        plan
    }
}

impl ArrayController {
    /// The Job controller deletes an array whose time to live has passed, as it does any Job.
    fn has_work(&self, job: &Job) -> bool {
        if !is_array(job) || job.is_terminating() {
            return false;
        }
        if awaits_parents(job) && IndexParent::all_of(&job.metadata).is_empty() {
            return false;
        }
        !is_finished(job) || self.census.pilots(job.uid()).next().is_some()
    }

    fn on_job(&mut self, change: &ObjectDelta<Job>) -> Option<ObjectKey> {
        if !is_array(change.latest()) {
            return None;
        }
        let key = change.latest().key();
        if change.new.is_none() {
            self.live.remove(&key);
        } else if let Some(live) = self.live.get_mut(&key) {
            live.pacing.on_write_seen();
            // A user's change must not wait for the end of a batch.
            if change.differs(|job| (&job.spec, &job.metadata.annotations)) {
                live.template = None;
                live.pacing.hurry();
            }
        }
        Some(key)
    }

    fn link_to_parents(&mut self, change: &ObjectDelta<Job>) {
        let key = change.latest().key();
        let parents = |job: &Job| {
            let all = IndexParent::all_of(&job.metadata).into_iter();
            Vec::from_iter(all.map(|parent| key.sibling(&parent.job.name)))
        };
        for parent in change.old.as_deref().map(parents).unwrap_or_default() {
            if let Some(children) = self.children.get_mut(&parent) {
                children.remove(&key);
                if children.is_empty() {
                    self.children.remove(&parent);
                }
            }
        }
        for parent in change.new.as_deref().map(parents).unwrap_or_default() {
            self.children.entry(parent).or_default().insert(key.clone());
        }
    }

    fn queue_children(&mut self, change: &ObjectDelta<Job>, queue: &mut Vec<ObjectKey>) {
        let Some(children) = self.children.get(&change.latest().key()) else {
            return;
        };
        // Only successes come in batches. A rerun or an end changes what a child's waiters see.
        let is_urgent = change.differs(|job| (is_finished(job), job.is_terminating()));
        for key in children {
            if is_urgent && let Some(live) = self.live.get_mut(key) {
                live.pacing.hurry();
            }
            queue.push(key.clone());
        }
    }

    fn on_head(&mut self, change: &ObjectDelta<RunHistory>) -> Option<ObjectKey> {
        let head = &**change.latest();
        let key = head.key().sibling(head.label(JOB_NAME_LABEL)?);
        let live = self.live.get_mut(&key)?;
        // The head of an earlier Job of this name may outlast it.
        if live.template.as_ref()?.job_uid != head.label(JOB_UID_LABEL)? {
            return None;
        }
        live.pacing.on_write_seen();
        live.deleted_head = change.new.is_none().then(|| head.clone());
        Some(key)
    }

    fn on_task(&mut self, change: &ObjectDelta<EndpointTask>) -> Option<ObjectKey> {
        let task = change.latest();
        let key = ObjectKey::new(task.namespace(), &task.pilot.as_ref()?.spec.job);
        if let Some(live) = self.live.get_mut(&key) {
            live.pacing.on_pilot(change);
        }
        Some(key)
    }
}
