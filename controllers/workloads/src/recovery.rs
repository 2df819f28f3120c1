//! `RecoveryView`: the recovery state, as one reconciliation reads it.

use std::cell::Cell;

use jiff::{SignedDuration, Timestamp};
use manifests::kinds::recovery::{HoldScope, RECOVERY_STATE_NAME, RecoveryStatus};

use crate::cache::WorkloadCache;
use crate::object::NamespacedName;

/// Reads the stored recovery state, and remembers whether it has held anything.
#[derive(Debug)]
pub(crate) struct RecoveryView<'a> {
    cache: &'a WorkloadCache,
    epoch: u64,
    has_held: Cell<bool>,
}

impl<'a> RecoveryView<'a> {
    pub(crate) const fn new(cache: &'a WorkloadCache, epoch: u64) -> Self {
        Self {
            cache,
            epoch,
            has_held: Cell::new(false),
        }
    }

    /// Whether destructive actions must wait. They also wait until a new leader has stored its
    /// status, because an outage may precede it.
    pub(crate) fn is_held(&self) -> bool {
        let holds = |status: &RecoveryStatus| {
            status.epoch != self.epoch || status.held_by(HoldScope::Cluster).is_some()
        };
        self.has_held.set(self.status().is_some_and(holds));
        self.has_held.get()
    }

    /// Returns when the cluster will have observed for `duration` after `since`, or `None` during a hold.
    pub(crate) fn deadline(&self, since: Timestamp, duration: SignedDuration) -> Option<Timestamp> {
        let Some(status) = self.status() else {
            return since.checked_add(duration).ok();
        };
        if self.is_held() {
            return None;
        }
        let since_ms = u64::try_from(since.as_millisecond()).unwrap_or(0);
        let duration_ms = u64::try_from(duration.as_millis()).ok()?;
        let at_ms = status.deadline_ms(HoldScope::Cluster, since_ms, duration_ms)?;
        Timestamp::from_millisecond(at_ms.try_into().ok()?).ok()
    }

    /// Whether the key must be reconciled again when the hold ends.
    pub(crate) fn has_held(&self) -> bool {
        self.has_held.get()
    }

    fn status(&self) -> Option<&'a RecoveryStatus> {
        let key = NamespacedName::new("", RECOVERY_STATE_NAME);
        self.cache.recovery_states.get(&key)?.status.as_ref()
    }
}
