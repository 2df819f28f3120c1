//! Rescinds offers for blocked tasks after every round, without waiting for the next pass. Gangs and
//! the placeholders of external frameworks are left to the passes, since their searches cost more.

use super::offer_victims::SearchResult;
use super::{NoVictims, PreemptionContext, PreemptionPass, Preemptor};
use crate::model::ObjectKey;
use crate::queue::TaskClass;

/// Maximum task classes examined per step. The rest are examined in later steps.
const CLASSES_MAX: usize = 16;

impl Preemptor {
    /// For each framework with a blocked task that the allocator binds, nominates the offers that block it.
    /// Returns those offers.
    pub(crate) fn rescind_for_blocked(
        &mut self,
        context: &mut PreemptionContext<'_>,
    ) -> Vec<ObjectKey> {
        let cache = context.cache;
        let queue = context.queue;
        let mut pass = PreemptionPass::default();
        if context.offers.is_empty() {
            return Vec::new();
        }
        let last = self.rescind_cursor.take();
        let blocked = queue.blocked_binding_classes().filter(|blocked| {
            last.as_ref()
                .is_none_or(|(framework, class)| *blocked > (framework, class))
        });
        let batch = blocked.map(|(framework, class)| (framework.clone(), class.clone()));
        let batch: Vec<(ObjectKey, TaskClass)> = batch.take(CLASSES_MAX).collect();
        self.rescind_cursor = batch.get(CLASSES_MAX - 1).cloned();
        for id in batch {
            let (key, class) = &id;
            let framework = cache
                .queued_framework(key)
                .filter(|framework| !framework.meta.deleting);
            let is_rescinding = self
                .nominations
                .values()
                .any(|nomination| nomination.rescinds_for(key));
            let unit = queue.peek_unit(cache, key, class).filter(|unit| {
                (unit.tasks.len() == 1 || unit.colocated) && !self.is_nominated(&unit.tasks[0].key)
            });
            let Some((framework, unit)) = framework.zip(unit) else {
                continue;
            };
            if is_rescinding || self.is_backing_off(&id, context.now) {
                continue;
            }
            let found = self.search(context, &mut pass, framework, &unit, |search| {
                search.rescind().map_or(
                    SearchResult::Failed(NoVictims::NotEnabled),
                    SearchResult::Plan,
                )
            });
            // An offer is nominated for one unit at a time.
            if let SearchResult::Plan(plan) = found
                && !plan.offers.iter().any(|offer| pass.offers.contains(offer))
            {
                self.nominate(context, &mut pass, key, unit, plan);
            }
        }
        pass.offers
    }
}
