//! The pending tasks of external frameworks. They stay queued until their scheduler launches them, and
//! `demand.rs` decides how many of each class wait for capacity meanwhile.

use super::{ClassDemand, SchedulingQueue, TaskClass};
use crate::model::ObjectKey;

impl SchedulingQueue {
    /// Returns which units of the class wait for capacity.
    pub(crate) fn demand(&self, framework: &ObjectKey, class: &TaskClass) -> ClassDemand {
        let known = self
            .frameworks
            .get(framework)
            .and_then(|queue| queue.demand(class));
        known.unwrap_or(ClassDemand::Units(0))
    }

    /// Returns the classes of an external framework's pending tasks, in order.
    pub(crate) fn pending_classes(&self, framework: &ObjectKey) -> Vec<&TaskClass> {
        let queue = self.frameworks.get(framework);
        let mut all = queue
            .map(|queue| queue.ordered_classes())
            .unwrap_or_default();
        all.retain(|class| self.demand(framework, class) != ClassDemand::Placeholders);
        all
    }

    /// Returns whether that is a change.
    pub(crate) fn set_demand(
        &mut self,
        framework: &ObjectKey,
        class: &TaskClass,
        demand: ClassDemand,
    ) -> bool {
        let queue = self.frameworks.get_mut(framework);
        let Some(queue) = queue.filter(|queue| queue.demand(class) != Some(demand)) else {
            return false;
        };
        queue.set_demand(class, demand);
        self.refresh_framework(framework);
        true
    }

    /// Records that one unit of the class has got an offer.
    pub(crate) fn record_offer(&mut self, framework: &ObjectKey, class: &TaskClass) {
        let demand = match self.demand(framework, class).count() {
            0 | 1 => ClassDemand::Offered,
            count => ClassDemand::Units(count - 1),
        };
        self.set_demand(framework, class, demand);
    }

    /// Sets whether the framework's tasks may not preempt. Returns whether that is a change.
    pub(crate) fn set_backoff(&mut self, framework: &ObjectKey, is_in_backoff: bool) -> bool {
        let queue = self.frameworks.get_mut(framework);
        queue.is_some_and(|queue| {
            std::mem::replace(&mut queue.is_in_backoff, is_in_backoff) != is_in_backoff
        })
    }
}
