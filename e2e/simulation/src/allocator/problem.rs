//! Errors from parsing or running a scenario.

use stoa_controllers::effect::WriteRejection;

/// A scenario line that could not be parsed or executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct Error {
    /// Line number, starting at 1.
    pub line: usize,
    /// The cause.
    pub problem: ScenarioProblem,
}

impl Error {
    pub(super) fn new(line: usize, problem: ScenarioProblem) -> Self {
        Self { line, problem }
    }
}

/// Why a scenario line failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScenarioProblem {
    /// An unknown command or `show` target.
    #[error("unknown word `{word}`; expected one of {known}")]
    UnknownWord {
        /// The word.
        word: String,
        /// The valid alternatives.
        known: String,
    },
    /// A field that the command does not accept.
    #[error("unknown field `{field}=`; this command takes {known}")]
    UnknownField {
        /// The field.
        field: String,
        /// The valid fields.
        known: String,
    },
    /// A required name or field is missing.
    #[error("{0} is missing")]
    Missing(String),
    /// An invalid value.
    #[error("`{value}` is not {wanted}")]
    InvalidValue {
        /// The value.
        value: String,
        /// What was expected.
        wanted: String,
    },
    /// Invalid resources.
    #[error("{0}")]
    InvalidResource(stoa_manifests::resources::ResourceEntryError),
    /// The agent has no open offer to accept or decline.
    #[error("no open offer of agent {0}")]
    NoOffer(String),
    /// The server rejected one of the scenario's writes.
    #[error("the server responded with {}: {}", .0.code, .0.message)]
    Rejected(WriteRejection),
    /// The controllers never stop writing.
    #[error("the controllers do not converge; they keep writing {0}")]
    NotConverging(String),
    /// The allocator's accounting does not match the objects.
    #[error("the audit failed: {}", .0.join("; "))]
    Audit(Vec<String>),
}
