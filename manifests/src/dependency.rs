//! Dependencies among the Tasks, TaskGroups and Jobs of one namespace.
//!
//! A *dependant* has one condition for each *parent*. Until the dependant starts, the controllers keep
//! it in step with the parent's current run. The dependant starts once all are true.

#[doc(hidden)]
pub mod indexes;

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::batch::v1::{Job, JobStatus};

use crate::condition::Condition;
pub use crate::kinds::after::After;
use crate::kinds::{TaskGroupStatus, TaskSpec, TaskStatus};
use crate::lifecycle::{TaskState, is_outdated};
use crate::names;
use crate::workload::{AFTER_EACH_ANNOTATION, IndexSet};

/// The maximum number of parents of one object. Each is a condition in its status.
#[doc(hidden)]
pub const PARENTS_MAX: usize = 256;

/// The longest list of indexes in one entry. Its condition has it twice.
const INDEX_LIST_BYTES_MAX: usize = 256;

/// The finalizer that keeps a parent until its dependants have recorded its end.
#[doc(hidden)]
pub const PARENT_FINALIZER: &str = "stoa.dev/dependants";

/// The annotation of a workload that lists, with commas, the workloads that must roll out first.
/// `stoa apply` waits for any of them. Among Jobs, the server does too.
#[doc(hidden)]
pub const DEPENDS_ON_ANNOTATION: &str = "stoa.dev/depends-on";

/// A kind that can be a parent or a dependant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub enum WorkKind {
    /// A Task.
    Task,
    /// A TaskGroup.
    TaskGroup,
    /// A Job.
    Job,
}

/// A Task, TaskGroup or Job of the namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct WorkRef {
    /// Its kind.
    pub kind: WorkKind,
    /// Its name.
    pub name: String,
}

/// How a parent must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub enum RequiredEnd {
    /// It succeeds.
    Success,
    /// It fails permanently, or is killed.
    Failure,
    /// Either.
    Any,
}

/// One parent of a dependant.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Dependency {
    /// The parent.
    pub parent: WorkRef,
    /// The indexes of that Job on which it depends, unless it depends on the whole parent.
    pub indexes: Option<IndexSet>,
    /// How it must end.
    pub required: RequiredEnd,
    /// Whether the dependency is met if the parent does not exist. A name in [`DEPENDS_ON_ANNOTATION`]
    /// may be that of another kind.
    pub is_optional: bool,
}

/// The state of a dependency. It is the reason of its condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum DependencyState {
    /// The parent has ended as required.
    Met,
    /// The parent waits or runs.
    Waiting,
    /// The parent does not exist.
    ParentMissing,
    /// The parent waits for something that does not exist.
    ParentIncomplete,
    /// The parent has ended in the other way, or waits for something that has.
    NeverMet,
}

impl WorkKind {
    const ALL: [Self; 3] = [Self::Task, Self::TaskGroup, Self::Job];

    /// Returns the kind as it is written in a reference.
    #[must_use]
    pub const fn singular(self) -> &'static str {
        match self {
            Self::Task => "task",
            Self::TaskGroup => "taskgroup",
            Self::Job => "job",
        }
    }

    /// Returns the API group and the resource.
    #[must_use]
    pub const fn resource(self) -> (&'static str, &'static str) {
        match self {
            Self::Task => (crate::kinds::GROUP, "tasks"),
            Self::TaskGroup => (crate::kinds::GROUP, "taskgroups"),
            Self::Job => ("batch", "jobs"),
        }
    }
}

impl WorkRef {
    /// Parses `KIND/NAME`, or the `NAME` of an object of the kind `own`.
    ///
    /// # Errors
    /// Returns what is wrong with the text.
    pub fn parse(text: &str, own: WorkKind) -> Result<Self, String> {
        let (kind, name) = text.split_once('/').unwrap_or((own.singular(), text));
        let is_named = |known: &WorkKind| {
            let spellings = [known.singular(), known.resource().1];
            spellings.iter().any(|it| it.eq_ignore_ascii_case(kind))
        };
        let kind = WorkKind::ALL.into_iter().find(is_named);
        let kind = kind.ok_or("must be task/NAME, taskgroup/NAME or job/NAME of this namespace")?;
        match names::dns_subdomain(name) {
            Some(problem) => Err(problem),
            None => Ok(Self {
                kind,
                name: name.to_owned(),
            }),
        }
    }
}

impl fmt::Display for WorkRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.singular(), self.name)
    }
}

impl RequiredEnd {
    /// All values.
    pub const ALL: [Self; 3] = [Self::Success, Self::Failure, Self::Any];

    /// Returns the field of [`After`].
    #[must_use]
    pub const fn field(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Any => "end",
        }
    }

    /// Returns the annotation with which a Job lists these parents, separated by commas.
    #[must_use]
    pub const fn annotation(self) -> &'static str {
        match self {
            Self::Success => "stoa.dev/after-success",
            Self::Failure => "stoa.dev/after-failure",
            Self::Any => "stoa.dev/after-end",
        }
    }

    const fn condition_prefix(self) -> &'static str {
        match self {
            Self::Success => "AfterSuccess:",
            Self::Failure => "AfterFailure:",
            Self::Any => "AfterEnd:",
        }
    }
}

impl After {
    /// Returns the dependencies of an object of the kind `own`. Invalid entries, which admission
    /// rejects, are left out.
    #[must_use]
    pub fn dependencies(&self, own: WorkKind) -> Vec<Dependency> {
        let lists = [&self.success, &self.failure, &self.end];
        let lists = RequiredEnd::ALL.into_iter().zip(lists);
        let entries = lists.flat_map(|(required, list)| list.iter().map(move |it| (required, it)));
        entries
            .filter_map(|(required, text)| Dependency::parse(text, own, required).ok())
            .collect()
    }
}

/// Returns the entries of an annotation that lists parents. A comma between brackets separates indexes.
#[doc(hidden)]
pub fn annotation_entries(text: &str) -> impl Iterator<Item = &str> {
    let mut is_in_brackets = false;
    let is_separator = move |character: char| {
        if matches!(character, '[' | ']') {
            is_in_brackets = character == '[';
        }
        character == ',' && !is_in_brackets
    };
    let entries = text.split(is_separator).map(str::trim);
    entries.filter(|entry| !entry.is_empty())
}

/// Returns the dependencies of a Job with these annotations.
#[must_use]
#[doc(hidden)]
pub fn of_job(annotations: Option<&BTreeMap<String, String>>) -> Vec<Dependency> {
    let listed = |key: &str, required| {
        let text = annotations.and_then(|all| all.get(key));
        let entries = annotation_entries(text.map_or("", String::as_str));
        entries.filter_map(move |text| Dependency::parse(text, WorkKind::Job, required).ok())
    };
    let required = RequiredEnd::ALL.into_iter();
    let mut all: Vec<Dependency> = required
        .flat_map(|required| listed(required.annotation(), required))
        .collect();
    for mut one in listed(DEPENDS_ON_ANNOTATION, RequiredEnd::Success).take(PARENTS_MAX) {
        one.is_optional = true;
        let is_job = one.parent.kind == WorkKind::Job && one.indexes.is_none();
        if is_job && all.iter().all(|it| it.parent != one.parent) {
            all.push(one);
        }
    }
    all
}

/// Like [`of_job`], and also has the parents for which only the indexes of an array wait.
#[must_use]
#[doc(hidden)]
pub fn all_of_job(annotations: Option<&BTreeMap<String, String>>) -> Vec<Dependency> {
    let text = annotations.and_then(|all| all.get(AFTER_EACH_ANNOTATION));
    let by_index = annotation_entries(text.map_or("", String::as_str))
        .filter_map(|text| Dependency::parse(text, WorkKind::Job, RequiredEnd::Success).ok());
    of_job(annotations).into_iter().chain(by_index).collect()
}

impl Dependency {
    /// Parses an entry of an object of the kind `own`.
    ///
    /// # Errors
    /// Returns what is wrong with the text.
    pub fn parse(text: &str, own: WorkKind, required: RequiredEnd) -> Result<Self, String> {
        let (name, indexes) = indexes::split_indexes(text)
            .ok_or("must have indexes after _, as in job/NAME_7 or job/NAME_[1,5-9]")?;
        let parent = WorkRef::parse(name, own)?;
        if indexes.is_some() && parent.kind != WorkKind::Job {
            return Err("only an array has indexes: write job/NAME_7".to_owned());
        }
        if text.len() - name.len() > INDEX_LIST_BYTES_MAX {
            return Err(format!(
                "a list of indexes may have at most {INDEX_LIST_BYTES_MAX} characters; split it into several entries"
            ));
        }
        Ok(Self {
            parent,
            indexes,
            required,
            is_optional: false,
        })
    }

    /// Returns the type of its condition, such as `AfterSuccess:job/prepare`.
    #[must_use]
    pub fn condition_type(&self) -> String {
        format!("{}{}", self.required.condition_prefix(), self.label())
    }

    /// Returns the parent with its indexes, such as `job/align_7`.
    #[must_use]
    pub fn label(&self) -> String {
        self.parent.with_indexes(self.indexes.as_ref())
    }

    /// Returns the state that a dependant's conditions record, or `None` if they have none yet.
    #[must_use]
    pub fn recorded(&self, conditions: &[Condition]) -> Option<DependencyState> {
        let wanted = self.condition_type();
        DependencyState::of(conditions.iter().find(|it| it.kind == wanted)?)
    }
}

/// Returns the first of the dependencies that the conditions do not record as met.
#[must_use]
#[doc(hidden)]
pub fn first_unmet<'a>(all: &'a [Dependency], conditions: &[Condition]) -> Option<&'a Dependency> {
    all.iter()
        .find(|one| one.recorded(conditions) != Some(DependencyState::Met))
}

impl DependencyState {
    const ALL: [Self; 5] = [
        Self::Met,
        Self::Waiting,
        Self::ParentMissing,
        Self::ParentIncomplete,
        Self::NeverMet,
    ];

    /// Returns the reason of the condition.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Met => "Met",
            Self::Waiting => "WaitingForParent",
            Self::ParentMissing => "ParentMissing",
            Self::ParentIncomplete => "ParentIncomplete",
            Self::NeverMet => "NeverMet",
        }
    }

    /// Returns the state that a condition records, or `None` if it is not about a dependency.
    #[must_use]
    pub fn of(condition: &Condition) -> Option<Self> {
        Self::from_parts(&condition.kind, condition.reason.as_deref()?)
    }

    /// Like [`Self::of`], for the type and the reason of a condition of any kind.
    #[must_use]
    pub fn from_parts(type_: &str, reason: &str) -> Option<Self> {
        let mut prefixes = RequiredEnd::ALL.into_iter();
        prefixes.find(|it| type_.starts_with(it.condition_prefix()))?;
        Self::ALL.into_iter().find(|it| it.reason() == reason)
    }
}

/// Whether the task is pending for a run that must wait for its parents. Every run must, except the
/// restart of an unchanged service: a parent that runs again would otherwise keep it down.
#[must_use]
#[doc(hidden)]
pub fn applies_to_next_run(spec: &TaskSpec, status: &TaskStatus) -> bool {
    status.state == TaskState::Pending
        && (!spec.is_service() || status.process.is_none() || is_outdated(spec, status))
}

/// Whether a group has succeeded with this generation of its spec, once that has ended.
#[must_use]
#[doc(hidden)]
pub fn group_result(status: &TaskGroupStatus, generation: Option<i64>) -> Option<bool> {
    if status.observed_generation.is_some() && status.observed_generation < generation {
        return None;
    }
    let is_rejected =
        |condition: &Condition| condition.kind == "Created" && condition.status != "True";
    match status.phase.as_deref()? {
        // If the change of its tasks was rejected, the phase is that of the earlier spec.
        "Finished" if !status.conditions.iter().any(is_rejected) => Some(true),
        "Failed" => Some(false),
        _open => None,
    }
}

/// Returns a Job's conditions in the form of Stoa's kinds.
#[must_use]
#[doc(hidden)]
pub fn job_conditions(status: Option<&JobStatus>) -> Vec<Condition> {
    let all = status.iter().flat_map(|it| it.conditions.iter().flatten());
    all.map(|one| Condition {
        kind: one.type_.clone(),
        status: one.status.clone(),
        reason: one.reason.clone(),
        message: one.message.clone(),
        last_transition_time: one.last_transition_time.clone(),
    })
    .collect()
}

/// Whether a Job has started. From then on, its dependencies no longer matter.
#[must_use]
#[doc(hidden)]
pub fn has_job_started(status: Option<&JobStatus>) -> bool {
    status.is_some_and(|status| {
        let counts = [status.active, status.succeeded, status.failed];
        status.start_time.is_some() || counts.into_iter().flatten().any(|count| count > 0)
    })
}

/// Whether the Job has a dependency that its conditions do not record as met. It has no Pods then.
#[must_use]
#[doc(hidden)]
pub fn job_awaits_parents(job: &Job) -> bool {
    let status = job.status.as_ref();
    let parents = || of_job(job.metadata.annotations.as_ref());
    !has_job_started(status) && first_unmet(&parents(), &job_conditions(status)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_names_a_kind_or_has_the_dependants() {
        let parse = |text| WorkRef::parse(text, WorkKind::Job).map(|it| it.to_string());
        assert_eq!(parse("load").unwrap(), "job/load");
        assert_eq!(parse("TaskGroups/a.b").unwrap(), "taskgroup/a.b");
        for invalid in ["", "task/", "pod/a", "other/job/a", "Upper"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn an_entry_may_name_indexes_of_a_job() {
        let entries = annotation_entries("a_7, job/a_[9,1-3],5");
        let parse = |text| Dependency::parse(text, WorkKind::Job, RequiredEnd::Success);
        let labels = entries.map(|text| parse(text).unwrap().label());
        assert!(labels.eq(["job/a_7", "job/a_[1-3,9]", "job/5"]));

        let long = format!("a_{}1", "1,".repeat(200));
        for invalid in ["task/a_1", "a_", "a_[1", "a_1]", "a_x", "_1", &long] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn depends_on_adds_optional_parents() {
        let annotations = [
            (DEPENDS_ON_ANNOTATION, "db, load"),
            (RequiredEnd::Any.annotation(), " load ,task/t,"),
        ];
        let annotations = annotations.map(|(key, text)| (key.to_owned(), text.to_owned()));
        let found = of_job(Some(&annotations.into()));
        let found = found.iter().map(|it| (it.condition_type(), it.is_optional));
        let expected = [
            ("AfterEnd:job/load", false),
            ("AfterEnd:task/t", false),
            ("AfterSuccess:job/db", true),
        ];
        assert!(found.eq(expected.map(|(type_, is)| (type_.to_owned(), is))));
    }
}
