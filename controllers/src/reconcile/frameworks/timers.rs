//! `FrameworkTimers`: the time of each framework's next reconcile.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ObjectKey;

/// The framework reconciler's timers, at most one per framework.
#[derive(Debug, Default)]
pub(super) struct FrameworkTimers {
    times: BTreeMap<ObjectKey, u64>,
    order: BTreeSet<(u64, ObjectKey)>,
}

impl FrameworkTimers {
    /// Sets or clears a framework's timer.
    pub(super) fn set(&mut self, framework: &ObjectKey, at_ms: Option<u64>) {
        if let Some(before) = self.times.remove(framework) {
            self.order.remove(&(before, framework.clone()));
        }
        if let Some(at_ms) = at_ms {
            self.times.insert(framework.clone(), at_ms);
            self.order.insert((at_ms, framework.clone()));
        }
    }

    /// Removes and returns a framework whose timer has expired.
    pub(super) fn pop_expired(&mut self, now_ms: u64) -> Option<ObjectKey> {
        self.order.first().filter(|(at, _)| *at <= now_ms)?;
        let (_, key) = self.order.pop_first()?;
        self.times.remove(&key);
        Some(key)
    }

    /// Returns the earliest expiry.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.order.first().map(|(at, _)| *at)
    }
}
