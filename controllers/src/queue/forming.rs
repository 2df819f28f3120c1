//! `FormingGroups`: new groups whose tasks do not exist yet. Each holds its place in the queue, so
//! that a task submitted after it does not start first.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;

use super::SchedulingUnit;
use crate::model::{CachedGroup, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;

/// How long a group may hold up later tasks. Creating its tasks takes milliseconds, unless an
/// admission webhook is slow.
const FORMING_MAX: Span = Span::from_secs(2);

/// When each group stops holding its place, by framework and `status.queuedAt`.
#[derive(Debug, Default)]
pub(super) struct FormingGroups(BTreeMap<(ObjectKey, i64), UnixMillis>);

impl FormingGroups {
    /// Handles a change of a group. It gets a phase once its tasks exist or were rejected.
    pub(super) fn observe(
        &mut self,
        cache: &ObjectCache,
        framework: &ObjectKey,
        group: &CachedGroup,
        now: UnixMillis,
    ) {
        let Some(queued) = &group.status.queued_at else {
            return;
        };
        let key = (framework.clone(), queued.0.as_microsecond());
        if group.status.phase.is_none() && cache.groups.get(&group.key).is_some() {
            self.0.entry(key).or_insert(now + FORMING_MAX);
        } else {
            self.0.remove(&key);
        }
    }

    /// Whether a group that was submitted before the unit is still forming.
    pub(super) fn is_any_before(&self, framework: &ObjectKey, unit: &SchedulingUnit) -> bool {
        if self.0.is_empty() {
            return false;
        }
        unit.tasks.first().is_some_and(|task| {
            let earlier = (framework.clone(), i64::MIN)..(framework.clone(), task.queued_us);
            self.0.range(earlier).next().is_some()
        })
    }

    /// Drops the groups that have taken too long. Returns their frameworks.
    pub(super) fn expire(&mut self, now: UnixMillis) -> Vec<ObjectKey> {
        let expired = self.0.extract_if(.., |_, until| *until <= now);
        expired.map(|((framework, _), _)| framework).collect()
    }

    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.0.values().min().copied()
    }
}
