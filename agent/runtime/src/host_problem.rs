//! A fault of the host that needs an operator. Node conditions and `stoa doctor` both report it.

use std::fmt;

/// What is wrong with the host, and how to correct it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostProblem {
    /// The reason of the condition, in CamelCase.
    pub reason: &'static str,
    /// What is wrong and what it breaks, without a final full stop.
    pub message: String,
    /// What to do, in the imperative. It names the command, if there is one.
    pub remedy: String,
}

impl fmt::Display for HostProblem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.message, self.remedy)
    }
}
