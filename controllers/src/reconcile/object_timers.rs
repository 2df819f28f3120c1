//! `ObjectTimers`: the time of each object's next reconcile.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ObjectKey;

/// A reconciler's timers, at most one per object.
#[derive(Debug, Default)]
pub(super) struct ObjectTimers {
    times: BTreeMap<ObjectKey, u64>,
    order: BTreeSet<(u64, ObjectKey)>,
}

impl ObjectTimers {
    /// Sets or clears an object's timer.
    pub(super) fn set(&mut self, object: &ObjectKey, at_ms: Option<u64>) {
        if let Some(before) = self.times.remove(object) {
            self.order.remove(&(before, object.clone()));
        }
        if let Some(at_ms) = at_ms {
            self.times.insert(object.clone(), at_ms);
            self.order.insert((at_ms, object.clone()));
        }
    }

    /// Removes and returns an object whose timer has expired.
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
