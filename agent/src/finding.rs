//! The result of one check of `stoa doctor`.

use std::fmt;

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingLevel {
    /// Nothing is wrong.
    Passed,
    /// The check could not be made.
    Skipped,
    /// Stoa works, with a limit or a risk.
    Warning,
    /// A part of Stoa does not work.
    Failed,
}

/// What a check found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFinding {
    /// How the check ended.
    pub level: FindingLevel,
    topic: &'static str,
    message: String,
    remedy: Option<String>,
}

impl FindingLevel {
    /// Returns a finding of this level. The remedy of a skipped check says how to make it.
    pub fn finding(
        self,
        topic: &'static str,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> HostFinding {
        HostFinding {
            level: self,
            topic,
            message: message.into(),
            remedy: Some(remedy.into()),
        }
    }
}

impl HostFinding {
    /// Returns the finding of a check that passed.
    pub fn passed(topic: &'static str, message: impl Into<String>) -> Self {
        Self {
            level: FindingLevel::Passed,
            topic,
            message: message.into(),
            remedy: None,
        }
    }
}

impl fmt::Display for HostFinding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            FindingLevel::Passed => "ok",
            FindingLevel::Skipped => "skipped",
            FindingLevel::Warning => "warning",
            FindingLevel::Failed => "FAILED",
        };
        write!(formatter, "{level:9}{:9}{}", self.topic, self.message)?;
        self.remedy
            .iter()
            .try_for_each(|remedy| write!(formatter, "\n{:18}remedy: {remedy}", ""))
    }
}
