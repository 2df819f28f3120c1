//! `ObjectTimers`: the time of each object's next reconcile.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ObjectKey;
use crate::time::UnixMillis;

/// A reconciler's timers, at most one per object.
#[derive(Debug, Default)]
pub(super) struct ObjectTimers {
    times: BTreeMap<ObjectKey, UnixMillis>,
    order: BTreeSet<(UnixMillis, ObjectKey)>,
}

impl ObjectTimers {
    /// Sets or clears an object's timer.
    pub(super) fn set(&mut self, object: &ObjectKey, at: Option<UnixMillis>) {
        if let Some(before) = self.times.remove(object) {
            self.order.remove(&(before, object.clone()));
        }
        if let Some(at) = at {
            self.times.insert(object.clone(), at);
            self.order.insert((at, object.clone()));
        }
    }

    /// Removes and returns an object whose timer has expired.
    pub(super) fn pop_expired(&mut self, now: UnixMillis) -> Option<ObjectKey> {
        self.order.first().filter(|(at, _)| *at <= now)?;
        let (_, key) = self.order.pop_first()?;
        self.times.remove(&key);
        Some(key)
    }

    /// Returns the earliest expiry.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.order.first().map(|(at, _)| *at)
    }
}
