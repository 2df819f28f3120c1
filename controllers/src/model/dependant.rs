//! What the controllers know about dependencies: the state of a dependant, and the cached form of a
//! Job, which matters to them only as a parent or a dependant.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::condition::Condition;
use stoa_manifests::dependency::indexes::EndedIndexes;
use stoa_manifests::dependency::{
    self, After, Dependency, DependencyState, WorkKind, group_result,
};
use stoa_manifests::kinds::{TaskGroupStatus, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_manifests::workload::{IndexParent, IndexParentState, blocking_cause};

use super::{Cacheable, CachedGroup, CachedMeta, ObjectKey};
use crate::time::UnixMillis;

/// A Task, TaskGroup or Job that names parents, or has unmet conditions about former ones.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Dependant {
    pub(crate) dependencies: Vec<Dependency>,
    /// All its conditions. Empty for a task that is not pending.
    pub(crate) conditions: Vec<Condition>,
    /// `None` if it has no run ahead to which the dependencies apply.
    pub(crate) next_run: Option<NextRunCause>,
    /// Whether that run must wait.
    pub(crate) is_blocked: bool,
}

/// Why a dependant is to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextRunCause {
    Creation,
    /// Its spec has changed to this generation.
    Change(i64),
    /// A run of the same spec has failed or was evicted.
    Retry,
}

impl NextRunCause {
    fn of_spec(metadata: &ObjectMeta) -> Self {
        let changed = metadata.generation.filter(|generation| *generation > 1);
        changed.map_or(Self::Creation, Self::Change)
    }
}

impl Dependant {
    fn new(
        dependencies: Vec<Dependency>,
        conditions: &[Condition],
        next_run: Option<NextRunCause>,
    ) -> Option<Box<Self>> {
        let is_unmet = dependency::first_unmet(&dependencies, conditions).is_some();
        let mut states = conditions.iter().filter_map(DependencyState::of);
        (!dependencies.is_empty() || states.any(|state| state != DependencyState::Met)).then(|| {
            Box::new(Self {
                dependencies,
                conditions: conditions.to_vec(),
                next_run,
                is_blocked: is_unmet && next_run.is_some(),
            })
        })
    }

    pub(super) fn of_task(
        metadata: &ObjectMeta,
        spec: &TaskSpec,
        status: &TaskStatus,
    ) -> Option<Box<Self>> {
        let mut dependencies = listed(spec.after.as_deref(), WorkKind::Task);
        if status.state != TaskState::Pending {
            return Self::new(dependencies, &[], None);
        }
        if dependencies.is_empty() || !dependency::applies_to_next_run(spec, status) {
            return Self::new(dependencies, &status.conditions, None);
        }
        let last_run = status.process.as_ref();
        let is_retry = last_run.is_some() && !lifecycle::is_outdated(spec, status);
        let awaited = listed(
            last_run.and_then(|run| run.after.as_deref()),
            WorkKind::Task,
        );
        for dependency in &mut dependencies {
            // A parent that was deleted after the last run has no newer result to wait for.
            let was_met = is_retry || awaited.contains(dependency);
            dependency.is_optional = was_met && dependency.recorded(&status.conditions).is_none();
        }
        let cause = if is_retry {
            NextRunCause::Retry
        } else {
            NextRunCause::of_spec(metadata)
        };
        Self::new(dependencies, &status.conditions, Some(cause))
    }

    /// Until a group has ended, any of its tasks may start again.
    pub(super) fn of_group(
        metadata: &ObjectMeta,
        after: Option<&After>,
        status: &TaskGroupStatus,
    ) -> Option<Box<Self>> {
        let is_open = group_result(status, metadata.generation).is_none();
        let next_run = is_open.then(|| NextRunCause::of_spec(metadata));
        Self::new(
            listed(after, WorkKind::TaskGroup),
            &status.conditions,
            next_run,
        )
    }
}

fn listed(after: Option<&After>, own: WorkKind) -> Vec<Dependency> {
    after
        .map(|after| after.dependencies(own))
        .unwrap_or_default()
}

impl CachedGroup {
    /// Whether a dependency of the group is not met.
    #[must_use]
    pub fn awaits_parents(&self) -> bool {
        self.dependant
            .as_ref()
            .is_some_and(|dependant| dependant.is_blocked)
    }

    /// Whether its current spec has succeeded, once that has ended.
    pub(crate) fn has_succeeded(&self) -> Option<bool> {
        // A deletion raises the generation, but no status is written for it. Ignore the generation
        // then, or the result would look outdated.
        let generation = if self.meta.deleting {
            None
        } else {
            self.generation
        };
        group_result(&self.status, generation)
    }
}

/// A parsed Job.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedJob {
    /// Namespace and name.
    pub key: ObjectKey,
    /// Object metadata.
    pub meta: CachedMeta,
    /// Whether it has succeeded, once it has ended.
    pub(crate) has_succeeded: Option<bool>,
    pub(crate) ended_indexes: EndedIndexes,
    /// The names of the parents in `stoa.dev/after-each` whose end it has yet to record.
    pub(crate) open_index_parents: Vec<String>,
    /// Why an array can no longer succeed, if one of those parents is the reason.
    pub(crate) blocking_cause: Option<String>,
    pub(crate) dependant: Option<Box<Dependant>>,
}

impl Cacheable for CachedJob {
    type Kind = Job;

    fn parse(job: Job, _now: UnixMillis) -> Self {
        let conditions = dependency::job_conditions(job.status.as_ref());
        let is = |kind: &str| {
            (conditions.iter())
                .any(|condition| condition.kind == kind && condition.status == "True")
        };
        let has_succeeded = (is("Complete") || is("Failed")).then(|| is("Complete"));
        let has_started = dependency::has_job_started(job.status.as_ref());
        let is_ahead = !has_started && has_succeeded.is_none();
        let next_run = is_ahead.then(|| NextRunCause::of_spec(&job.metadata));
        let dependencies = dependency::of_job(job.metadata.annotations.as_ref());

        let mut open_index_parents = Vec::new();
        let mut cause = None;
        if has_succeeded.is_none() {
            for parent in IndexParent::all_of(&job.metadata) {
                match parent.recorded(&conditions) {
                    None | Some((IndexParentState::Waiting, _)) => {
                        open_index_parents.push(parent.job.name);
                    }
                    Some((_, condition)) => cause = cause.or(blocking_cause(condition)),
                }
            }
        }
        Self {
            key: ObjectKey::from_metadata(&job.metadata),
            meta: CachedMeta::from_metadata(&job.metadata),
            has_succeeded,
            ended_indexes: EndedIndexes::of(job.status.as_ref()),
            open_index_parents,
            blocking_cause: cause.map(str::to_owned),
            dependant: Dependant::new(dependencies, &conditions, next_run),
        }
    }
}
