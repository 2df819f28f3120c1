//! What the ends of runs say about each GPU.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::gpu::GpuHealth;
use stoa_runtime::{ExitCause, RunExit};

/// The failures in a row after which a card is failing, if another card has had a success meanwhile.
const FAILURES_MIN: u32 = 3;

/// The same for the only card of a host, where nothing tells a broken card from a broken program.
const FAILURES_ALONE_MIN: u32 = 10;

/// The records of a host's cards, by UUID or else by name. A card without failures needs none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct GpuHistory {
    failures: BTreeMap<String, FailureStreak>,
    disabled: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct FailureStreak {
    runs: u32,
    has_other_succeeded: bool,
}

impl GpuHistory {
    /// Records the end of a run that had these cards.
    pub(crate) fn record(&mut self, cards: &BTreeSet<String>, end: &RunExit) {
        // A run that was stopped, or that lacked memory, says nothing about its cards.
        let has_ended_itself = matches!(
            end.cause,
            ExitCause::Exited {
                out_of_memory: false,
                ..
            } | ExitCause::Signaled {
                out_of_memory: false,
                ..
            }
        );
        if !has_ended_itself || !end.before_stop || end.host_out_of_memory {
            return;
        }
        if matches!(end.cause, ExitCause::Exited { code: 0, .. }) {
            self.failures.retain(|name, _| !cards.contains(name));
            for streak in self.failures.values_mut() {
                streak.has_other_succeeded = true;
            }
            return;
        }
        for name in cards {
            let streak = self.failures.entry(name.clone()).or_default();
            streak.runs = streak.runs.saturating_add(1);
        }
    }

    /// Moves what was recorded under a card's name to its UUID. The driver may report that only later.
    pub(crate) fn identify(&mut self, name: &str, uuid: &str) {
        if let Some(streak) = self.failures.remove(name) {
            self.failures.insert(uuid.to_owned(), streak);
        }
        if self.disabled.remove(name) {
            self.disabled.insert(uuid.to_owned());
        }
    }

    /// Sets the disabled cards. One that is enabled again has been repaired, and loses its record.
    pub(crate) fn set_disabled(&mut self, names: BTreeSet<String>) {
        for name in self.disabled.difference(&names) {
            self.failures.remove(name);
        }
        self.disabled = names;
    }

    /// Returns a card's health and its failures in a row. `alike` are the host's cards of its model.
    pub(crate) fn of(&self, name: &str, alike: &[&str], is_only_card: bool) -> (GpuHealth, u32) {
        let streak_of = |name: &str| self.failures.get(name).copied().unwrap_or_default();
        let streak = streak_of(name);
        // A broken program fails on all the cards that it selects.
        let suspects = alike
            .iter()
            .filter(|card| streak_of(card).runs >= FAILURES_MIN)
            .count();
        let is_exception = suspects == 1 || suspects * 2 < alike.len();
        let is_failing = if is_only_card {
            streak.runs >= FAILURES_ALONE_MIN
        } else {
            streak.runs >= FAILURES_MIN && streak.has_other_succeeded && is_exception
        };
        let health = if self.disabled.contains(name) {
            GpuHealth::Disabled
        } else if is_failing {
            GpuHealth::Failing
        } else {
            GpuHealth::Healthy
        };
        (health, streak.runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a card and how its run has ended: `+` with success, `-` with failure, `k` killed.
    fn after(runs: &str) -> GpuHistory {
        let mut history = GpuHistory::default();
        for (card, end) in runs.split(' ').map(|word| word.split_at(1)) {
            let cause = ExitCause::Exited {
                code: (end != "+").into(),
                out_of_memory: false,
            };
            let exit = RunExit {
                before_stop: end != "k",
                ..RunExit::without_start(cause, 1)
            };
            history.record(&BTreeSet::from([card.to_owned()]), &exit);
        }
        history
    }

    #[test]
    fn a_card_is_failing_only_while_others_succeed() {
        for (runs, expected) in [
            ("a- a- a- b+", (GpuHealth::Failing, 3)),
            ("b+ a- b- a- b- a- b-", (GpuHealth::Healthy, 3)),
            ("a- b- a- b- a- b- c+", (GpuHealth::Healthy, 3)),
            ("a- a- b+ a- a+", (GpuHealth::Healthy, 0)),
            ("ak ak ak b+", (GpuHealth::Healthy, 0)),
        ] {
            assert_eq!(after(runs).of("a", &["a", "b"], false), expected, "{runs}");
        }
    }

    #[test]
    fn a_card_that_is_enabled_again_starts_without_failures() {
        let mut history = after("a- a- a- b+");
        history.set_disabled(BTreeSet::from(["a".to_owned()]));
        assert_eq!(
            history.of("a", &["a", "b"], false),
            (GpuHealth::Disabled, 3)
        );
        history.set_disabled(BTreeSet::new());
        assert_eq!(history.of("a", &["a", "b"], false), (GpuHealth::Healthy, 0));
    }
}
