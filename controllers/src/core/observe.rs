//! Tells everybody of a change of the world: the queue and the allocator first, then those who explain what waits,
//! then the reconcilers.

use std::sync::Arc;

use super::Core;
use crate::effect::Write;
use crate::model::{Key, Name, Pool};
use crate::world::Change;

impl Core {
    pub(super) fn observe(&mut self, change: &Change, now_ms: u64) {
        let writes = self.consider(change, now_ms);
        self.push(writes);
        if change.alters_pool_access() {
            let writes = self.allocator.observe_pool_access(&self.world);
            self.push(writes);
        }
        self.waits.observe(change, now_ms);
        for reconciler in &mut self.reconcilers {
            reconciler.observe(change, &self.world, now_ms);
        }
    }

    /// What a change means for the queue and the allocator.
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "kinds that neither queue nor allocator know of are the reconcilers' alone"
    )]
    fn consider(&mut self, change: &Change, now_ms: u64) -> Vec<Write> {
        match change {
            Change::Pool(delta) => {
                let order = |pool: &Option<Arc<Pool>>| {
                    let pool = pool.as_ref()?;
                    Some((pool.policy, pool.ageing_ms))
                };
                // The status of pools changes all the time, and their frameworks are many.
                if order(&delta.old) != order(&delta.new) {
                    self.reline_pool(&delta.latest().name, now_ms);
                }
                self.allocator.observe_pool(delta)
            }
            Change::Framework(delta) => {
                let key = &delta.latest().key;
                self.queue.reline(&self.world, key, now_ms);
                self.allocator.observe_framework(delta)
            }
            Change::Task(delta) => {
                self.queue.observe(&self.world, delta, now_ms);
                self.allocator.dirty = true;
                self.allocator.observe_task(&self.world, delta)
            }
            Change::Group(delta) => {
                self.queue.regroup(&self.world, delta.latest(), now_ms);
                self.allocator.dirty = true;
                Vec::new()
            }
            Change::Reservation(delta) => self.allocator.observe_reservation(&self.world, delta),
            Change::Offer(delta) => {
                self.allocator.dirty = true;
                self.allocator.observe_offer(&self.world, delta, now_ms)
            }
            Change::Agent(delta) => self.allocator.observe_agent(&self.world, delta),
            _ => Vec::new(),
        }
    }

    fn reline_pool(&mut self, pool: &Name, now_ms: u64) {
        let frameworks = self.world.frameworks.iter().filter(|f| f.pool == *pool);
        let keys: Vec<Key> = frameworks.map(|f| f.key.clone()).collect();
        for key in keys {
            self.queue.reline(&self.world, &key, now_ms);
        }
    }
}
