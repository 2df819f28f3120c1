//! `Work`: a cached Task, TaskGroup or Job, as a parent or a dependant.

use stoa_manifests::dependency::{Dependency, DependencyState, RequiredEnd, WorkKind};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::{IndexSet, blocking_cause};

use crate::model::{
    CachedGroup, CachedJob, CachedMeta, CachedTask, Dependant, NextRunCause, ObjectKey, ObjectRef,
};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta, object_ref};

/// Identifies a Task, TaskGroup or Job.
pub(in crate::reconcile) type WorkKey = (WorkKind, ObjectKey);

/// A Task, TaskGroup or Job.
#[derive(Clone, Copy, Debug)]
pub(in crate::reconcile) enum Work<'a> {
    Task(&'a CachedTask),
    Group(&'a CachedGroup),
    Job(&'a CachedJob),
}

/// What a parent's dependants need to know about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkProgress {
    Missing,
    /// It waits or runs.
    Open,
    /// It waits, itself or through its parents, for something that does not exist.
    Incomplete,
    /// It has a dependency that can no longer be met.
    Blocked,
    Succeeded,
    Failed,
}

impl<'a> Work<'a> {
    pub(super) fn find(cache: &'a ObjectCache, (kind, key): &WorkKey) -> Option<Self> {
        Some(match kind {
            WorkKind::Task => Self::Task(cache.tasks.get(key)?),
            WorkKind::TaskGroup => Self::Group(cache.groups.get(key)?),
            WorkKind::Job => Self::Job(cache.jobs.get(key)?),
        })
    }

    /// Returns the old and the new version, or `None` for a change of another kind.
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "other kinds have no dependencies"
    )]
    pub(in crate::reconcile) fn versions(change: &'a CacheChange) -> Option<[Option<Self>; 2]> {
        fn both<T>(delta: &ObjectDelta<T>) -> [Option<&T>; 2] {
            [delta.old.as_deref(), delta.new.as_deref()]
        }
        match change {
            CacheChange::Task(delta) => Some(both(delta).map(|task| task.map(Self::Task))),
            CacheChange::Group(delta) => Some(both(delta).map(|group| group.map(Self::Group))),
            CacheChange::Job(delta) => Some(both(delta).map(|job| job.map(Self::Job))),
            _ => None,
        }
    }

    pub(in crate::reconcile) fn key(self) -> WorkKey {
        match self {
            Self::Task(task) => (WorkKind::Task, task.key.clone()),
            Self::Group(group) => (WorkKind::TaskGroup, group.key.clone()),
            Self::Job(job) => (WorkKind::Job, job.key.clone()),
        }
    }

    pub(super) fn object_ref(self) -> ObjectRef {
        match self {
            Self::Task(task) => object_ref(task),
            Self::Group(group) => object_ref(group),
            Self::Job(job) => object_ref(job),
        }
    }

    pub(super) const fn meta(self) -> &'a CachedMeta {
        match self {
            Self::Task(task) => &task.meta,
            Self::Group(group) => &group.meta,
            Self::Job(job) => &job.meta,
        }
    }

    /// Returns its state as a dependant, unless it is being deleted or killed.
    pub(in crate::reconcile) fn dependant(self) -> Option<&'a Dependant> {
        if self.meta().deleting {
            return None;
        }
        match self {
            Self::Task(task) if task.killed => None,
            Self::Task(task) => task.dependant.as_deref(),
            Self::Group(group) => group.dependant.as_deref(),
            Self::Job(job) => job.dependant.as_deref(),
        }
    }

    /// Identifies the run that it has ahead as a dependant, by its uid and the cause.
    pub(super) fn next_run(self) -> Option<(&'a str, NextRunCause)> {
        Some((self.meta().uid.as_str(), self.dependant()?.next_run?))
    }

    /// Returns the key of one of its parents.
    pub(in crate::reconcile) fn parent_key(self, dependency: &Dependency) -> WorkKey {
        let parent = &dependency.parent;
        (parent.kind, self.key().1.sibling(&parent.name))
    }

    /// Returns the dependencies of its next run, each with the state that it has recorded.
    pub(super) fn awaited_parents(
        self,
    ) -> impl Iterator<Item = (&'a Dependency, Option<DependencyState>)> {
        let dependant = self
            .dependant()
            .filter(|dependant| dependant.next_run.is_some());
        dependant.into_iter().flat_map(move |dependant| {
            let all = dependant.dependencies.iter();
            all.map(move |dependency| (dependency, dependency.recorded(&dependant.conditions)))
        })
    }

    /// Returns the parents by index whose end an array has yet to record.
    pub(super) fn open_index_parents(self) -> Vec<WorkKey> {
        let Self::Job(job) = self else {
            return Vec::new();
        };
        if job.meta.deleting {
            return Vec::new();
        }
        let names = job.open_index_parents.iter();
        Vec::from_iter(names.map(|name| (WorkKind::Job, job.key.sibling(name))))
    }

    /// Returns the indexes and the step because of which it is blocked, if it has recorded them.
    pub(super) fn blocking_cause(self) -> Option<&'a str> {
        if let Self::Job(job) = self
            && let Some(cause) = &job.blocking_cause
        {
            return Some(cause);
        }
        self.dependant()?.conditions.iter().find_map(blocking_cause)
    }

    /// Returns the parents that had to succeed before this work, or none unless it has succeeded too.
    pub(in crate::reconcile) fn used_parents(self) -> impl Iterator<Item = WorkKey> {
        let dependencies = if let Some(dependant) = self.dependant()
            && self.has_succeeded() == Some(true)
        {
            &dependant.dependencies[..]
        } else {
            &[]
        };
        dependencies
            .iter()
            .filter(|dependency| dependency.required == RequiredEnd::Success)
            // The array's other indexes may run or fail without affecting this work.
            .filter(|dependency| dependency.indexes.is_none())
            .map(move |dependency| self.parent_key(dependency))
    }

    /// Whether its current spec has succeeded, once it has ended permanently.
    pub(in crate::reconcile) fn has_succeeded(self) -> Option<bool> {
        match self {
            Self::Task(task) => Some(task.final_state()? == TaskState::Finished && !task.outdated),
            Self::Group(group) => group.has_succeeded(),
            Self::Job(job) => job.has_succeeded,
        }
    }

    /// Whether a finalizer can keep it until it has ended. The Task of a Pod is removed with the Pod, and
    /// what is deleted before it has ended never will, unless it is a task that an agent stops.
    pub(super) fn may_be_kept(self) -> bool {
        let will_end = !self.meta().deleting || self.has_succeeded().is_some();
        match self {
            Self::Task(task) => task.pod.is_none() && (will_end || task.is_active()),
            Self::Group(_) | Self::Job(_) => will_end,
        }
    }
}

impl WorkProgress {
    /// Returns the progress of some indexes of a Job, or without them that of the whole work.
    pub(super) fn of_indexes(work: Option<Work<'_>>, indexes: Option<&IndexSet>) -> Self {
        let (Some(Work::Job(job)), Some(indexes)) = (work, indexes) else {
            return Self::of(work);
        };
        let has_ended = job.has_succeeded.is_some();
        match job.ended_indexes.result(indexes, has_ended) {
            Some(true) => Self::Succeeded,
            Some(false) => Self::Failed,
            None => Self::of(work),
        }
    }

    pub(super) fn of(work: Option<Work<'_>>) -> Self {
        let Some(work) = work else {
            return Self::Missing;
        };
        if let Some(has_succeeded) = work.has_succeeded() {
            return if has_succeeded {
                Self::Succeeded
            } else {
                Self::Failed
            };
        }
        if let Work::Job(job) = work
            && job.blocking_cause.is_some()
        {
            // A step that handles the array's own failures must not wait for the rerun of another.
            return if job.ended_indexes.failed.is_empty() {
                Self::Blocked
            } else {
                Self::Failed
            };
        }
        if matches!(work, Work::Group(group) if group.status.running > 0) {
            return Self::Open;
        }
        let conditions = work
            .dependant()
            .into_iter()
            .flat_map(|dependant| &dependant.conditions);
        let mut progress = Self::Open;
        for state in conditions.filter_map(DependencyState::of) {
            match state {
                DependencyState::NeverMet => return Self::Blocked,
                DependencyState::ParentMissing | DependencyState::ParentIncomplete => {
                    progress = Self::Incomplete;
                }
                DependencyState::Met | DependencyState::Waiting => {}
            }
        }
        progress
    }
}
