//! The request to stop a Job, or some of its indexes, without deleting it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::IndexSet;

/// What a user has cancelled. It stays so until the Job is rerun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobCancellation {
    /// The whole Job.
    All,
    /// These indexes, which may be none.
    Indexes(IndexSet),
}

impl JobCancellation {
    /// The annotation of a Job that has [`Self::ALL`], or indexes such as `1,3-5`.
    pub const ANNOTATION: &str = "stoa.dev/cancel";
    /// The value for the whole Job.
    pub const ALL: &str = "all";
    /// The reason of a cancelled Job's condition `Failed`.
    pub const REASON: &str = "Cancelled";

    /// Reads the annotation of a Job.
    #[must_use]
    pub fn of(job: &ObjectMeta) -> Self {
        let annotations = job.annotations.as_ref();
        let text = annotations.and_then(|all| all.get(Self::ANNOTATION));
        match text.map(String::as_str) {
            Some(Self::ALL) => Self::All,
            indexes => Self::Indexes(IndexSet::parse(indexes, i32::MAX)),
        }
    }

    /// Returns the cancelled indexes among those that the Job runs.
    #[must_use]
    pub fn indexes(job: &ObjectMeta, completions: i32) -> IndexSet {
        let all = IndexSet::run_by(job, completions);
        match Self::of(job) {
            Self::All => all,
            Self::Indexes(named) => all.intersection(&named),
        }
    }
}
