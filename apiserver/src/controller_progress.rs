//! Decides from the steps and failures of the leader's controllers whether they run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Twice the longest time between two steps of idle controllers.
const STEP_AGE_MAX: Duration = Duration::from_secs(10);

/// Controllers that restart every second may step in between, and still do not work.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(5);

/// The progress of the controllers in one term of leadership.
#[derive(Debug)]
pub(crate) struct ControllerProgress {
    /// When all of them last ran, or else the start of the term.
    ran_at: Instant,
    /// By the name of each set of controllers.
    sets: BTreeMap<&'static str, SetProgress>,
}

#[derive(Debug, Default)]
struct SetProgress {
    stepped_at: Option<Instant>,
    failure: Option<(Instant, String)>,
}

/// Why the controllers do not run, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ControllerStall {
    pub(crate) reason: String,
    pub(crate) lasted: Duration,
}

impl ControllerProgress {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            ran_at: now,
            sets: BTreeMap::new(),
        }
    }

    /// From now on, this set must step regularly.
    pub(crate) fn add(&mut self, name: &'static str) {
        self.sets.entry(name).or_default();
    }

    pub(crate) fn remove(&mut self, name: &'static str) {
        self.sets.remove(name);
    }

    pub(crate) fn record_step(&mut self, name: &'static str, now: Instant) {
        if let Some(set) = self.sets.get_mut(name) {
            set.stepped_at = Some(now);
        }
    }

    pub(crate) fn record_failure(&mut self, name: &'static str, error: String, now: Instant) {
        if let Some(set) = self.sets.get_mut(name) {
            set.failure = Some((now, error));
        }
    }

    /// Returns `None` if all controllers run.
    pub(crate) fn check(&mut self, now: Instant) -> Option<ControllerStall> {
        let problem =
            |(name, set): (_, &SetProgress)| Some(format!("{name}: {}", set.problem(now)?));
        let Some(reason) = self.sets.iter().find_map(problem) else {
            self.ran_at = now;
            return None;
        };
        let lasted = now - self.ran_at;
        Some(ControllerStall { reason, lasted })
    }
}

impl SetProgress {
    fn problem(&self, now: Instant) -> Option<&str> {
        match (&self.failure, self.stepped_at) {
            (Some((at, error)), _) if now - *at <= FAILURE_AGE_MAX => Some(error),
            (_, None) => Some("still starting"),
            (_, Some(at)) => (now - at > STEP_AGE_MAX).then_some("no progress"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_must_step_and_not_fail() {
        let start = tokio::time::Instant::now().into_std();
        let at = |seconds| start + Duration::from_secs(seconds);
        let stall = |reason: &str, seconds| {
            Some(ControllerStall {
                reason: reason.to_owned(),
                lasted: Duration::from_secs(seconds),
            })
        };
        let mut progress = ControllerProgress::new(start);
        progress.add("a");
        progress.add("b");
        progress.record_step("a", at(1));
        assert_eq!(progress.check(at(2)), stall("b: still starting", 2));
        progress.record_step("b", at(3));
        assert_eq!(progress.check(at(11)), None);
        assert_eq!(progress.check(at(12)), stall("a: no progress", 1));
        for second in 13..20 {
            progress.record_failure("b", "a panic".to_owned(), at(second));
            progress.record_step("a", at(second));
            progress.record_step("b", at(second));
        }
        assert_eq!(progress.check(at(20)), stall("b: a panic", 9));
        assert_eq!(progress.check(at(25)), None);
    }
}
