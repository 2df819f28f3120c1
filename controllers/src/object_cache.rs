//! The object cache: the latest observed version of every watched object, and indexes over them. It
//! is the equivalent of client-go's informer caches.

mod agent_contact;

mod kinds;

mod kind_cache;

mod lazy_index;

mod index;

mod victim_index;

mod assumed_evictions;

mod nested_reservations;

mod task_reservations;

mod pool_access;

mod pool_terms;

mod claims;
mod csi_claims;

mod service_backends;

mod shape_labels;

mod placeholders;

mod failures;
mod start_failures;

mod pilots;

mod pod_groups;

mod dependant_members;

mod reviewed_tasks;

mod bound_tasks;

mod quotas;

mod waiting_launches;

pub(crate) use agent_contact::AgentContact;
pub(crate) use assumed_evictions::AssumedEvictions;
pub(crate) use bound_tasks::BoundTaskLimit;
pub(crate) use failures::TaskFailures;
pub use kind_cache::ListWatchEvent;
pub(crate) use kind_cache::{KindCache, ObjectDelta};
pub(crate) use kinds::{CacheChange, KindVisitor, follow_all, object_ref};
pub use kinds::{ObjectCache, RESOURCE_TYPES, WatchedEvent};
pub(crate) use pod_groups::sort_pod_group;
pub(crate) use pool_terms::meets_price;
pub use pool_terms::to_millionths;
pub(crate) use quotas::{ExceededQuota, QuotaUsage};
pub(crate) use victim_index::VictimRank;

use crate::model::CachedTask;
use crate::time::UnixMillis;

impl ObjectCache {
    /// Applies a watch event and returns the resulting changes.
    pub fn apply(&mut self, watched: WatchedEvent, now: UnixMillis) -> Vec<CacheChange> {
        let changes = self.stow(watched, now);
        self.complete_changes(changes, now)
    }

    /// Like [`Self::apply`], for a task that has been parsed.
    pub(crate) fn apply_task(&mut self, task: CachedTask, now: UnixMillis) -> Vec<CacheChange> {
        let delta = self.tasks.upsert_parsed(task, &mut self.shapes);
        self.complete_changes(Vec::from_iter(delta.map(CacheChange::Task)), now)
    }

    /// Adds the changes that follow from these, and updates the indexes.
    fn complete_changes(
        &mut self,
        mut changes: Vec<CacheChange>,
        now: UnixMillis,
    ) -> Vec<CacheChange> {
        self.resolve_claims(&mut changes);
        self.mark_service_backends(&mut changes);
        self.mark_reservation_owners(&mut changes);
        self.block_dependant_members(&mut changes);
        self.update_shape_labels(&mut changes);
        for change in &changes {
            if let CacheChange::Task(delta) = change {
                self.index.observe(delta);
                self.ranks.observe(delta);
                self.quota_usage.observe(delta);
                self.bound_tasks.observe(delta);
                self.launches.observe(delta);
                self.failures.observe(delta, now);
                self.start_failures.observe(delta, now);
                self.pilots.observe(delta);
            }
            self.index.observe_topology(change);
            if let CacheChange::Namespace(delta) = change {
                self.confinements.observe(delta);
            }
        }
        changes
    }
}
