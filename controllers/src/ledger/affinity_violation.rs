//! `AffinityViolation`: the affinity or spread rule that forbids an agent, and its message.

use std::fmt;

/// Why an affinity or spread rule forbids an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AffinityViolation {
    /// The agent lacks the topology key.
    MissingKey(String),
    /// Every agent lacks the topology key.
    UnknownKey(String),
    /// No task in this domain matches the required affinity.
    AffinityUnmet(String, String),
    /// The anti-affinity of the task being placed matches a task in this domain.
    AntiAffinity(String, String),
    /// The anti-affinity of a task in this domain matches the task being placed.
    ExistingAntiAffinity(String, String),
    /// Placing the task in this domain would exceed `maxSkew`.
    MaxSkewExceeded {
        /// The topology key, e.g. `rack`.
        key: String,
        /// The domain, e.g. `r1`.
        value: String,
        /// Number of matching tasks in this domain.
        count: u32,
        /// Number of matching tasks in the emptiest domain.
        min_count: u32,
        /// The constraint's `maxSkew`.
        skew: u32,
        /// The number of domains, if it is below `minDomains`. The minimum is then zero.
        too_few: Option<usize>,
    },
}

/// Formats the violation for `stoa why`.
impl fmt::Display for AffinityViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingKey(key) => {
                write!(f, "has no attribute {key}, which is used as a topology key")
            }
            Self::UnknownKey(key) => {
                write!(
                    f,
                    "no agent has the attribute {key}, which is used as a topology key"
                )
            }
            Self::AffinityUnmet(key, value) => {
                write!(f, "{key} {value} has no task that matches its affinity")
            }
            Self::AntiAffinity(key, value) => {
                write!(f, "{key} {value} has a task that matches its anti-affinity")
            }
            Self::ExistingAntiAffinity(key, value) => {
                write!(
                    f,
                    "{key} {value} has a task whose anti-affinity excludes it"
                )
            }
            Self::MaxSkewExceeded {
                key,
                value,
                count,
                min_count,
                skew,
                too_few,
            } => {
                write!(
                    f,
                    "{key} {value} has {count} matching tasks; maxSkew allows {skew} more than the minimum ({min_count})"
                )?;
                too_few.map_or(Ok(()), |count| {
                    write!(f, ", because {count} domains are fewer than minDomains")
                })
            }
        }
    }
}
