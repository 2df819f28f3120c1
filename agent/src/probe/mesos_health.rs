//! The verdicts of a Mesos health check, from the results of its attempts.

use stoa_manifests::kinds::MesosCheck;

/// The state of one health check.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MesosHealth {
    /// The consecutive failures that count. `None` until an attempt has counted.
    failures: Option<u32>,
}

/// A change that the framework is notified of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HealthVerdict {
    /// 0 means healthy.
    pub(crate) failures: u32,
    /// Whether the task must be killed.
    pub(crate) is_fatal: bool,
}

impl MesosHealth {
    /// Records an attempt that ended `age_ms` after the command's start. As in Mesos, every failure
    /// after the grace period is reported, but only the first of several successes.
    pub(crate) fn on_result(
        &mut self,
        check: &MesosCheck,
        is_success: bool,
        age_ms: u64,
    ) -> Option<HealthVerdict> {
        let failures = match (is_success, self.failures) {
            (true, Some(0)) => return None,
            (true, _) => 0,
            (false, None) if age_ms < check.grace_ms.into() => return None,
            (false, before) => before.unwrap_or(0).saturating_add(1),
        };
        self.failures = Some(failures);
        let is_fatal = !is_success && failures >= check.failures_max;
        Some(HealthVerdict { failures, is_fatal })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_after_the_grace_period_or_the_first_success() {
        let check = MesosCheck {
            grace_ms: 2,
            failures_max: 3,
            ..MesosCheck::default()
        };
        // One attempt per millisecond. `.` is no verdict, and `K` a fatal one.
        for (results, expected) in [("-----", "..12K"), ("+-++--+---", "010.12012K")] {
            let mut health = MesosHealth::default();
            let verdicts = results.chars().zip(0..).map(|(result, age_ms)| {
                match health.on_result(&check, result == '+', age_ms) {
                    None => ".".to_owned(),
                    Some(verdict) if verdict.is_fatal => "K".to_owned(),
                    Some(verdict) => verdict.failures.to_string(),
                }
            });
            assert_eq!(verdicts.collect::<String>(), expected, "{results}");
        }
    }
}
