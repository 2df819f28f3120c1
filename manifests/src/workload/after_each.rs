//! Dependencies by index: an index of an array starts once the same index of each parent has succeeded.
//!
//! The array's controller keeps one condition for each parent. Unlike those of `dependency.rs`, they
//! matter for as long as the array runs.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::condition::Condition;
use crate::dependency::{WorkKind, WorkRef, annotation_entries};

/// The annotation of an array that lists its parents, as `job/NAME` with commas.
pub const AFTER_EACH_ANNOTATION: &str = "stoa.dev/after-each";

/// The annotation in which the server records the uids of those parents, in the same order.
pub const AFTER_EACH_UIDS_ANNOTATION: &str = "stoa.dev/after-each-uids";

const CONDITION_PREFIX: &str = "AfterEach:";

/// An array whose indexes another array's wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexParent {
    /// Its Job.
    pub job: WorkRef,
    /// The uid of that Job. A later Job of the same name is no parent.
    pub uid: String,
}

/// What an array has recorded about a parent. It is the reason of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexParentState {
    /// All the array's indexes have succeeded in the parent.
    Met,
    /// The parent waits or runs.
    Waiting,
    /// The parent has stopped short of some indexes, and the array goes on with others.
    ParentFailed,
    /// The array has run what it can, and the rest needs a rerun of an earlier step.
    NeverMet,
    /// The array has run what it can, and the rest needs a parent that has been deleted.
    ParentDeleted,
}

impl IndexParent {
    /// Returns the parents of a Job. Invalid entries, which admission rejects, are left out.
    #[must_use]
    pub fn all_of(job: &ObjectMeta) -> Vec<Self> {
        let entries = |key| {
            let text = job.annotations.as_ref().and_then(|all| all.get(key));
            annotation_entries(text.map_or("", String::as_str))
        };
        let mut uids = entries(AFTER_EACH_UIDS_ANNOTATION);
        let parse = |text| {
            let uid = uids.next().unwrap_or_default().to_owned();
            let job = WorkRef::parse(text, WorkKind::Job).ok()?;
            Some(Self { job, uid })
        };
        entries(AFTER_EACH_ANNOTATION).filter_map(parse).collect()
    }

    /// Returns the type of its condition, such as `AfterEach:job/align`.
    #[must_use]
    pub fn condition_type(&self) -> String {
        format!("{CONDITION_PREFIX}{}", self.job)
    }

    /// Returns its state and its condition, or `None` if the array has recorded none yet.
    #[must_use]
    pub fn recorded<'a>(
        &self,
        conditions: &'a [Condition],
    ) -> Option<(IndexParentState, &'a Condition)> {
        let wanted = self.condition_type();
        let condition = conditions.iter().find(|other| other.kind == wanted)?;
        Some((IndexParentState::of(condition)?, condition))
    }
}

impl IndexParentState {
    const ALL: [Self; 5] = [
        Self::Met,
        Self::Waiting,
        Self::ParentFailed,
        Self::NeverMet,
        Self::ParentDeleted,
    ];

    /// Returns the reason of the condition.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Met => "Met",
            Self::Waiting => "WaitingForParent",
            Self::ParentFailed => "ParentFailed",
            Self::NeverMet => "NeverMet",
            Self::ParentDeleted => "ParentDeleted",
        }
    }

    /// Whether the array can no longer succeed, and has nothing left to run.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::NeverMet | Self::ParentDeleted)
    }

    /// Returns the state that a condition records, or `None` if it is about something else.
    #[must_use]
    pub fn of(condition: &Condition) -> Option<Self> {
        Self::from_parts(&condition.kind, condition.reason.as_deref()?)
    }

    /// Like [`Self::of`], for the type and the reason of a condition of any kind.
    #[must_use]
    pub fn from_parts(type_: &str, reason: &str) -> Option<Self> {
        if !type_.starts_with(CONDITION_PREFIX) {
            return None;
        }
        Self::ALL.into_iter().find(|state| state.reason() == reason)
    }
}

/// Returns the indexes and the step that block a pipeline, if this final condition of one of its later
/// steps names them. They follow the first colon of its message, so that each step can pass them on.
#[must_use]
pub fn blocking_cause(condition: &Condition) -> Option<&str> {
    let is_final = [IndexParentState::NeverMet, IndexParentState::ParentDeleted]
        .into_iter()
        .any(|state| condition.reason.as_deref() == Some(state.reason()));
    if !is_final {
        return None;
    }
    let (_, cause) = condition.message.as_deref()?.split_once(": ")?;
    Some(cause)
}
