//! Why an evaluation fails.

use std::fmt;

/// An evaluation error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The evaluation exceeded its cost budget.
    BudgetExceeded,
    /// No overload of an operator or function accepts these values.
    NoSuchOverload,
    /// Any other error, with its message.
    Other(String),
}

impl Error {
    pub(crate) fn other(text: impl Into<String>) -> Self {
        Self::Other(text.into())
    }

    pub(crate) fn no_such_key(name: &str) -> Self {
        Self::Other(format!("no such key: {name}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BudgetExceeded => "operation cancelled: actual cost limit exceeded",
            Self::NoSuchOverload => "no such overload",
            Self::Other(text) => text,
        })
    }
}
