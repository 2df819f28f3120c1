//! Named health checks of a replica.

use std::time::Duration;

use crate::leader_choice::ClockAgreement;

/// One check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreHealthCheck {
    /// Its name, one word with hyphens.
    pub name: &'static str,
    /// Why it fails, and what to do; none when it passes.
    pub failure: Option<String>,
    /// If it fails, the replica has stopped and only a restart helps.
    pub fails_liveness: bool,
}

/// All checks of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreHealth {
    /// In display order.
    pub checks: Vec<StoreHealthCheck>,
}

/// The inputs of the health checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthInputs {
    /// Why the replica stopped.
    pub(crate) stopped: Option<String>,
    pub(crate) has_leader: bool,
    /// Why the replica cannot reach a quorum.
    pub(crate) partition: Option<String>,
    pub(crate) applied: u64,
    pub(crate) committed: u64,
    /// How the replicas differ, or why this side of a split refuses writes.
    pub(crate) divergence: Option<String>,
    pub(crate) log_space_exhausted: bool,
    /// How long the present write to the log has lasted.
    pub(crate) log_sync_pending: Duration,
    pub(crate) clock: ClockAgreement,
}

/// A disk that takes longer for one write has stalled. It is the default timeout of a request.
pub(crate) const SYNC_DURATION_MAX: Duration = Duration::from_secs(10);

/// Entries that a replica may lag behind what it knows to be committed: about a tenth of a second
/// at full load. Beyond that, its watchers and cached reads are so stale that clients should go
/// elsewhere.
const BEHIND_MAX: u64 = 4096;

impl StoreHealth {
    pub(crate) fn from_inputs(inputs: &HealthInputs) -> Self {
        let HealthInputs {
            stopped,
            has_leader,
            partition,
            applied,
            committed,
            divergence,
            log_space_exhausted,
            log_sync_pending,
            clock,
        } = inputs;
        let behind = committed.saturating_sub(*applied);
        let check = |name, failure| StoreHealthCheck {
            name,
            failure,
            fails_liveness: false,
        };
        let fails = |failing: bool, reason: &str| failing.then(|| reason.to_owned());
        let checks = vec![
            StoreHealthCheck {
                name: "store-running",
                failure: stopped.clone(),
                fails_liveness: true,
            },
            check(
                "store-leader",
                fails(
                    !has_leader,
                    "no leader is known: a majority of the replicas must be running and reachable",
                ),
            ),
            check("majority", partition.clone()),
            check(
                "store-applied",
                (behind > BEHIND_MAX)
                    .then(|| format!("{behind} committed entries are not applied yet")),
            ),
            check("store-agreement", divergence.clone()),
            check(
                "store-log-space",
                fails(
                    *log_space_exhausted,
                    "there is no disk space for the log: free space, and writes resume automatically",
                ),
            ),
            check("store-disk", disk_failure(*log_sync_pending)),
            check("clock", clock_failure(*clock)),
        ];
        Self { checks }
    }

    /// True unless the replica has stopped.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.checks
            .iter()
            .all(|it| it.failure.is_none() || !it.fails_liveness)
    }

    /// True if clients may send requests here.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.checks.iter().all(|it| it.failure.is_none())
    }
}

fn disk_failure(pending: Duration) -> Option<String> {
    let seconds = pending.as_secs();
    (pending > SYNC_DURATION_MAX).then(|| {
        format!("a write to the log has not finished for {seconds} s: check the disk with `dmesg`")
    })
}

fn clock_failure(clock: ClockAgreement) -> Option<String> {
    let ClockAgreement::Skewed { offset_ms } = clock else {
        return None;
    };
    let seconds = offset_ms.unsigned_abs() / 1_000;
    let direction = if offset_ms < 0 { "ahead of" } else { "behind" };
    Some(format!(
        "this host's clock is {seconds} s {direction} most servers': synchronise it with NTP"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_input_fails_its_check() {
        let well = HealthInputs {
            has_leader: true,
            applied: 10,
            committed: 12,
            ..HealthInputs::default()
        };
        let skewed = ClockAgreement::Skewed { offset_ms: -9_000 };
        assert!(clock_failure(skewed).unwrap().contains("9 s ahead of"));
        for (condition, failing, live) in [
            (well.clone(), None, true),
            (
                HealthInputs {
                    stopped: Some("disk".into()),
                    ..well.clone()
                },
                Some("store-running"),
                false,
            ),
            (
                HealthInputs {
                    has_leader: false,
                    ..well.clone()
                },
                Some("store-leader"),
                true,
            ),
            (
                HealthInputs {
                    partition: Some("no response from b".into()),
                    ..well.clone()
                },
                Some("majority"),
                true,
            ),
            (
                HealthInputs {
                    committed: 10 + BEHIND_MAX + 1,
                    ..well.clone()
                },
                Some("store-applied"),
                true,
            ),
            (
                HealthInputs {
                    divergence: Some("at 7".into()),
                    ..well.clone()
                },
                Some("store-agreement"),
                true,
            ),
            (
                HealthInputs {
                    log_space_exhausted: true,
                    ..well
                },
                Some("store-log-space"),
                true,
            ),
        ] {
            let health = StoreHealth::from_inputs(&condition);
            let found = health.checks.iter().find(|it| it.failure.is_some());
            assert_eq!(found.map(|it| it.name), failing);
            assert_eq!(
                (health.is_live(), health.is_ready()),
                (live, failing.is_none())
            );
        }
    }
}
