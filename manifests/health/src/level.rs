//! `Health`: a level, and the reason for a problem.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::conditions::STUCK_AFTER;

/// How long something may take to become ready, or to stop, before that is a problem. It is two
/// periods of a default readiness probe.
const GRACE: SignedDuration = SignedDuration::from_secs(20);

/// The levels of health, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HealthLevel {
    /// It runs, is ready, and has not restarted recently.
    Healthy,
    /// It has succeeded.
    Completed,
    /// It was killed, paused, suspended, gated or scaled to zero, or is not needed.
    Stopped,
    /// It is starting, rolling out, stopping or waiting for a parent, and nothing has gone wrong.
    Progressing,
    /// It waits, is not ready, or has restarted recently.
    Degraded,
    /// It has failed, or keeps failing.
    Failing,
}

/// The health of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// How well it is.
    pub level: HealthLevel,
    /// A CamelCase reason if it has a problem. Otherwise empty.
    pub reason: String,
    /// When the health changes, unless the object does so first.
    pub until: Option<Timestamp>,
}

impl Health {
    /// Returns a problem. The reason decides its level, so a workload has that of its worst Pod.
    #[must_use]
    pub fn problem(reason: &str) -> Self {
        let level = match reason {
            "BackendUsesTls"
            | "CannotScale"
            | "CapacityMissing"
            | "ParentIncomplete"
            | "ParentMissing"
            | "Unconfirmed"
            | "RunMissed"
            | "StoreQuotaFull"
            | "LimitsNotEnforced"
            | "NoAllowedClients"
            | "NoNodes"
            | "NoPool"
            | "NotReady"
            | "Pending"
            | "PodsFailed"
            | "PodsMissing"
            | "Restarted"
            | "ClientOverload"
            | "DiskLow"
            | "TooManyPendingPods"
            | "Terminating"
            | "Unschedulable"
            | "CertificateExpiring"
            | "TokenExpiring"
            | "QuotaNearlyFull"
            | "DrainBlocked" => HealthLevel::Degraded,
            _ => HealthLevel::Failing,
        };
        Self {
            reason: reason.to_owned(),
            ..level.into()
        }
    }

    /// Returns true if it needs attention.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        self.level >= HealthLevel::Degraded
    }

    /// Returns `Progressing` for a short time after `since`, and then the problem.
    pub(crate) fn after_grace(reason: &str, since: Option<Timestamp>, now: Timestamp) -> Self {
        Self::problem(reason).delayed(GRACE, since, now)
    }

    /// Returns `Progressing` until [`STUCK_AFTER`] has passed, and then `Degraded`.
    #[must_use]
    pub fn stuck(reason: &str, since: Option<Timestamp>, now: Timestamp) -> Self {
        let problem = Self {
            reason: reason.to_owned(),
            ..HealthLevel::Degraded.into()
        };
        problem.delayed(STUCK_AFTER, since, now)
    }

    fn delayed(self, delay: SignedDuration, since: Option<Timestamp>, now: Timestamp) -> Self {
        let until = since.and_then(|since| since.checked_add(delay).ok());
        if until.is_some_and(|until| until <= now) {
            return self;
        }
        Self {
            until,
            ..HealthLevel::Progressing.into()
        }
    }

    /// Returns the worse of the two, or `self` if their levels are equal. It is valid while both are.
    #[must_use]
    pub fn or_worse(self, other: Self) -> Self {
        let until = self.until.into_iter().chain(other.until).min();
        let worse = if other.level > self.level {
            other
        } else {
            self
        };
        Self { until, ..worse }
    }
}

impl From<HealthLevel> for Health {
    fn from(level: HealthLevel) -> Self {
        Self {
            level,
            reason: String::new(),
            until: None,
        }
    }
}

/// Formats a table's cell: `Healthy` or `Failing:CrashLoopBackOff`.
impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason.as_str() {
            "" => write!(f, "{:?}", self.level),
            reason => write!(f, "{:?}:{reason}", self.level),
        }
    }
}
/// Whether a time that should have passed is so far ahead of `now` that a wrong clock must have
/// stored it.
#[must_use]
pub fn is_from_the_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) > SignedDuration::from_hours(1)
}
