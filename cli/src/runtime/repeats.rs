//! Counts the repeats of warnings, and decides when to log a count.
//!
//! Only identical records are repeats. A number is often all that names the subject, as in
//! `target=2`, so records that differ in any way are all logged.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use stoa_log_throttle::LogThrottle;
use tracing::Level;

/// After this long without a repeat, a warning counts as new. Code that throttles its own warnings
/// waits at least as long between them.
const QUIET_TIME: Duration = Duration::from_secs(60);

/// With [`TEXT_CHARS_MAX`], this bounds the memory. Further warnings are logged unthrottled.
const WARNINGS_MAX: usize = 1_024;

/// How much of a warning's text its summary quotes.
const TEXT_CHARS_MAX: usize = 1_000;

/// The recent warnings and errors, by a hash of their level and whole text.
#[derive(Debug, Default)]
pub(super) struct WarningRepeats(BTreeMap<u64, RecentWarning>);

#[derive(Debug)]
struct RecentWarning {
    level: Level,
    text: String,
    /// The repeats that no summary has counted yet.
    repeats: u64,
    last_seen: Instant,
    throttle: LogThrottle,
}

/// A warning, and how often it was suppressed since it or its previous summary was logged.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RepeatSummary {
    pub(super) level: Level,
    pub(super) text: String,
    pub(super) repeats: u64,
}

impl WarningRepeats {
    /// Records a warning. Returns true if it is new, and is to be logged now.
    pub(super) fn observe(&mut self, level: Level, text: &str, now: Instant) -> bool {
        let mut hasher = DefaultHasher::new();
        (level, text).hash(&mut hasher);
        let key = hasher.finish();
        if let Some(known) = self.0.get_mut(&key) {
            let is_new = known.is_quiet(now);
            known.last_seen = now;
            known.repeats += u64::from(!is_new);
            return is_new;
        }
        if self.0.len() < WARNINGS_MAX {
            self.0.insert(key, RecentWarning::new(level, text, now));
        }
        true
    }

    /// Returns the summaries that are due, and forgets the warnings that have stopped.
    pub(super) fn take_summaries(&mut self, now: Instant) -> Vec<RepeatSummary> {
        let warnings = self.0.values_mut();
        let due = warnings.filter_map(|it| it.take_summary(now)).collect();
        self.0.retain(|_, warning| !warning.is_quiet(now));
        due
    }
}

impl RecentWarning {
    fn new(level: Level, text: &str, now: Instant) -> Self {
        let mut throttle = LogThrottle::new();
        throttle.observe((), now);
        Self {
            level,
            text: text.chars().take(TEXT_CHARS_MAX).collect(),
            repeats: 0,
            last_seen: now,
            throttle,
        }
    }

    fn is_quiet(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_seen) >= QUIET_TIME
    }

    fn take_summary(&mut self, now: Instant) -> Option<RepeatSummary> {
        let is_due =
            self.repeats > 0 && (self.is_quiet(now) || self.throttle.observe((), now).is_some());
        is_due.then(|| RepeatSummary {
            level: self.level,
            text: self.text.clone(),
            repeats: std::mem::take(&mut self.repeats),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    #[test]
    fn a_repeated_warning_is_logged_with_backoff_and_every_repeat_is_counted() {
        let start = start();
        let mut warnings = WarningRepeats::default();
        let mut logged = Vec::new();
        for second in 0..1_000 {
            let now = start + Duration::from_secs(second);
            let summaries = warnings.take_summaries(now);
            logged.extend(summaries.iter().map(|it| (second, it.repeats)));
            if (second < 500 || second == 900) && warnings.observe(Level::WARN, "down", now) {
                logged.push((second, 1));
            }
        }
        let expected = [
            (0, 1),
            (60, 59),
            (180, 120),
            (420, 240),
            (559, 80),
            (900, 1),
        ];
        assert_eq!(logged, expected);
        assert!(warnings.0.is_empty());
    }

    #[test]
    fn a_different_warning_is_never_hidden() {
        let now = start();
        let mut warnings = WarningRepeats::default();
        let prefix = "x".repeat(TEXT_CHARS_MAX);
        for number in 0..2 * WARNINGS_MAX {
            for level in [Level::WARN, Level::ERROR] {
                assert!(warnings.observe(level, &format!("{prefix}{number}"), now));
            }
        }
        assert_eq!(warnings.0.len(), WARNINGS_MAX);
        assert!(!warnings.observe(Level::WARN, &format!("{prefix}0"), now));
    }
}
