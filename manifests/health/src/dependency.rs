//! `UnmetDependency`: a parent that keeps a Task, TaskGroup or Job from starting.

use std::cmp::Reverse;
use std::fmt;

use stoa_manifests::condition::Condition;
use stoa_manifests::dependency::{
    Dependency, DependencyState, RequiredEnd, WorkKind, WorkRef, applies_to_next_run,
};
use stoa_manifests::kinds::{Task, TaskGroup};
use stoa_manifests::workload::{IndexParent, IndexParentState, IndexSet, blocking_cause};

use crate::level::{Health, HealthLevel};

/// A dependency that is not met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmetDependency {
    /// The parent.
    pub parent: WorkRef,
    /// The indexes of it that are awaited, unless the whole parent is.
    pub indexes: Option<IndexSet>,
    required: RequiredEnd,
    state: DependencyState,
    /// Set if each index of an array depends on the same index of the parent.
    by_index: Option<IndexParentState>,
    /// The indexes and the step that block the pipeline.
    cause: Option<String>,
}

impl UnmetDependency {
    /// Returns those of the dependencies that the conditions do not record as met. The first decides
    /// the dependant's health.
    #[must_use]
    pub fn among(dependencies: Vec<Dependency>, conditions: &[Condition]) -> Vec<Self> {
        let cause = |dependency: &Dependency| {
            let wanted = dependency.condition_type();
            let condition = conditions.iter().find(|other| other.kind == wanted)?;
            blocking_cause(condition).map(str::to_owned)
        };
        let all = dependencies.into_iter().map(|one| Self {
            by_index: None,
            cause: cause(&one),
            state: one.recorded(conditions).unwrap_or(DependencyState::Waiting),
            required: one.required,
            parent: one.parent,
            indexes: one.indexes,
        });
        let mut unmet: Vec<Self> = all.filter(|it| it.state != DependencyState::Met).collect();
        unmet.sort_by_cached_key(|one| Reverse((one.is_unneeded(), one.health().level)));
        unmet
    }

    /// Returns those of an array's parents by index because of which it can no longer succeed.
    pub(crate) fn of_indexes(parents: Vec<IndexParent>, conditions: &[Condition]) -> Vec<Self> {
        let blocking = parents.into_iter().filter_map(|parent| {
            let (state, condition) = parent.recorded(conditions)?;
            state.is_final().then(|| Self {
                parent: parent.job,
                indexes: None,
                required: RequiredEnd::Success,
                state: DependencyState::NeverMet,
                by_index: Some(state),
                cause: blocking_cause(condition).map(str::to_owned),
            })
        });
        blocking.collect()
    }

    /// Like [`Self::among`], for a task. There are none unless it is pending.
    #[must_use]
    pub fn of_task(task: &Task) -> Vec<Self> {
        let Some(after) = &task.spec.after else {
            return Vec::new();
        };
        let status = task.status.as_ref();
        if status.is_some_and(|status| !applies_to_next_run(&task.spec, status)) {
            return Vec::new();
        }

        let conditions = status
            .map(|status| &status.conditions[..])
            .unwrap_or_default();
        Self::among(after.dependencies(WorkKind::Task), conditions)
    }

    /// Like [`Self::among`], for a group. There are none while all its tasks run or have ended.
    #[must_use]
    pub fn of_group(group: &TaskGroup) -> Vec<Self> {
        let Some(after) = &group.spec.after else {
            return Vec::new();
        };
        let status = group.status.as_ref();
        let waits = status.is_none_or(|status| {
            let started = usize::try_from(status.running + status.finished + status.failed)
                .unwrap_or_default();
            status.members.is_empty() || started < status.members.len()
        });
        if !waits {
            return Vec::new();
        }

        let conditions = status
            .map(|status| &status.conditions[..])
            .unwrap_or_default();
        Self::among(after.dependencies(WorkKind::TaskGroup), conditions)
    }

    /// Whether the dependency can no longer be met.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.state == DependencyState::NeverMet
    }

    /// Whether the parent has been deleted, and no object of its name can take its place.
    #[must_use]
    pub fn is_parent_deleted(&self) -> bool {
        self.by_index == Some(IndexParentState::ParentDeleted)
    }

    /// Whether the dependant handles a failure that can no longer happen.
    #[must_use]
    pub fn is_unneeded(&self) -> bool {
        self.is_final() && self.required == RequiredEnd::Failure
    }

    /// Returns a CamelCase reason.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        if self.is_unneeded() {
            "NotNeeded"
        } else {
            self.state.reason()
        }
    }

    /// Returns the health of the dependant.
    #[must_use]
    pub fn health(&self) -> Health {
        match self.state {
            DependencyState::Met | DependencyState::Waiting => HealthLevel::Progressing.into(),
            DependencyState::NeverMet if self.is_unneeded() => HealthLevel::Stopped.into(),
            DependencyState::ParentMissing
            | DependencyState::ParentIncomplete
            | DependencyState::NeverMet => Health::problem(self.state.reason()),
        }
    }
}

/// Describes the dependant, to follow its label: `waits for job/load to succeed`.
impl fmt::Display for UnmetDependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parent = self.parent.with_indexes(self.indexes.as_ref());
        let end = match self.required {
            RequiredEnd::Success => "succeed",
            RequiredEnd::Failure => "fail",
            RequiredEnd::Any => "end",
        };
        match self.state {
            DependencyState::Met | DependencyState::Waiting => {
                write!(f, "waits for {parent} to {end}")
            }
            DependencyState::ParentMissing => write!(f, "waits for {parent}, which does not exist"),
            DependencyState::ParentIncomplete => {
                write!(f, "waits for {parent}, which depends on a missing object")
            }
            DependencyState::NeverMet if self.is_unneeded() => {
                write!(f, "is not needed: {parent} can no longer fail")
            }
            DependencyState::NeverMet if self.by_index.is_some() => {
                let cause = self.cause.as_deref().unwrap_or(&parent);
                write!(f, "can no longer succeed: {cause}")
            }
            DependencyState::NeverMet => {
                write!(f, "cannot start: {parent} can no longer {end}")?;
                match &self.cause {
                    Some(cause) => write!(f, ": {cause}"),
                    None => Ok(()),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::workload::fixtures::{read, rows, view};

    #[test]
    fn the_decisive_dependency_sets_the_health_of_a_task_and_a_job() {
        let table = "
            Met | WaitingForParent | Progressing | waits for job/b to fail
            WaitingForParent | ParentMissing | Degraded:ParentMissing | waits for job/b, which does not exist
            NeverMet | ParentMissing | Failing:NeverMet | cannot start: job/a can no longer succeed
            NeverMet | NeverMet | Stopped | is not needed: job/b can no longer fail";
        for [first, second, health, text] in rows(table) {
            let conditions = format!(
                "conditions: [{{type: 'AfterSuccess:job/a', status: 'False', reason: {first}}}, \
                 {{type: 'AfterFailure:job/b', status: 'False', reason: {second}}}]"
            );
            let task: Task = read(&format!(
                "{{metadata: {{}}, spec: {{framework: f, after: {{success: [job/a], failure: [job/b]}}}}, \
                 status: {{waiting: {{summary: s}}, {conditions}}}}}"
            ));
            assert_eq!(crate::of_task(&task, Timestamp::MAX).to_string(), health);
            let mut job = view("Job", "", &conditions);
            job.metadata.annotations =
                read("{stoa.dev/after-success: a, stoa.dev/after-failure: b}");
            assert_eq!(job.health(Timestamp::MAX).to_string(), health);
            assert_eq!(job.state(), text);
            job.status.active = 1;
            assert_eq!(job.unmet_dependencies(), [], "it has started");
        }
    }
}
