//! `Submission`: what a job takes along from the shell that submitted it (docs/decisions/097-submissions.md).

mod file_pattern;

use k8s_openapi::api::batch::v1::Job;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::file_pattern::expand_file_pattern;
use crate::duration::Span;

/// The submitter's context, and her script. `stoa run` sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Submission {
    /// The umask of the task's processes. Default 18, which is octal 022.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 511))]
    pub umask: Option<u32>,
    /// The submitter's environment variables, encrypted. `env` takes precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variables: Option<SealedVariables>,
    /// A batch script. The first word of `command` is then its file name, and the others are its arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<Script>,
    /// The name of an Upload of `Files`. Each run starts with them in its sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// Who has sent `files`. The server sets it. Only that user and administrators may change what the
    /// task runs, or enter it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_of: Option<String>,
    /// Only for an array: the name of an Upload of `Items`. Index 1 has the first. It replaces each `{}`
    /// in the command and the arguments, and is the variable `STOA_ITEM`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<String>,
}

impl Submission {
    /// The annotation of a Pod that sets its task's `submission`, as JSON.
    pub const ANNOTATION: &str = "stoa.dev/submission";

    /// Returns the submission in a Job's template, if it has a valid one.
    #[must_use]
    pub fn of_job(job: &Job) -> Option<Self> {
        let template = job.spec.as_ref()?.template.metadata.as_ref()?;
        crate::codec::from_str(template.annotations.as_ref()?.get(Self::ANNOTATION)?).ok()
    }
}

/// Environment variables that only the servers can decrypt, and only for a run of this user's work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SealedVariables {
    /// Whose they are. Only that user and administrators may change what the task runs, or enter it.
    #[serde(default)]
    pub user: String,
    /// Distinguishes them from the user's other variables.
    #[serde(default)]
    #[schemars(regex(pattern = "^[0-9a-f]{0,32}$"))]
    pub id: String,
    /// The ciphertext. The Pods and pilots of a Job leave it out, and use their Job's annotation `stoa.dev/variables`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub data: String,
}

impl SealedVariables {
    /// The annotation of a Job that holds `data` once for all its Pods.
    pub const ANNOTATION: &str = "stoa.dev/variables";
    /// The resource that encrypts variables.
    pub const PLURAL: &str = "sealedvariables";

    /// Returns a name that no other variables of the namespace have. An id contains no slash.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}/{}", self.id, self.user)
    }
}

/// A batch script, which gets Slurm's variables and commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Script {
    /// The script. A pilot leaves it out, and runs that of its Job.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 65_536))]
    pub text: String,
    /// The file of standard output, as a filename pattern of `sbatch`. The log gets a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// The same for standard error. Defaults to `output`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// If true, a run appends to these files instead of emptying them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub append: bool,
    /// A signal that announces the time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<TimeLimitSignal>,
    /// If true, the task runs again after a preemption or the loss of its host, whatever its restart
    /// policy. If false, the script cannot requeue itself either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requeue: Option<bool>,
}

/// A signal that a script gets once, before its time limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimeLimitSignal {
    /// The signal's number.
    #[schemars(range(min = 1, max = 64))]
    pub number: i32,
    /// How long before the limit it is sent.
    pub before: Span,
    /// If true, the script's own process gets it. Otherwise the tasks of `srun` do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub to_script: bool,
}
