//! Hands the nominations whose victims are gone to the allocator.

use super::nomination::NominationState;
use super::{PreemptionContext, Preemptor, ReadyNomination};
use crate::queue::{ClassDemand, TaskClass};

impl Preemptor {
    /// Returns the nominations whose capacity is now free, and releases their holds. The caller
    /// must place these units before allocating anything else.
    pub(crate) fn take_ready(
        &mut self,
        context: &mut PreemptionContext<'_>,
    ) -> Vec<ReadyNomination> {
        self.pass_on_nominations(context);
        let over = self
            .nominations
            .iter_mut()
            .filter_map(|(hold, nomination)| {
                let state = nomination.update_state(hold, context);
                (state != NominationState::Waiting).then(|| (hold.clone(), state))
            });
        let mut ready = Vec::new();
        for (hold, state) in over.collect::<Vec<_>>() {
            if let Some(nomination) = self.nominations.remove(&hold) {
                nomination.release(&hold, context.ledger, context.shares);
                ready.extend((state == NominationState::Ready).then_some(nomination.target));
            }
        }
        ready
    }

    /// An external scheduler may launch a nominated task with the offer that was made for an equal one. The
    /// nomination then passes to a task that still waits.
    fn pass_on_nominations(&mut self, context: &PreemptionContext<'_>) {
        let queue = context.queue;
        let launched = self.nominations.iter().filter(|(_, nomination)| {
            let ReadyNomination {
                framework, unit, ..
            } = &nomination.target;
            matches!(
                (queue.demand(framework, &unit.class), &unit.class),
                (ClassDemand::Units(1..), TaskClass::Shape(_))
            ) && unit
                .tasks
                .iter()
                .all(|task| queue.position(&task.key).is_none())
        });
        for (hold, old) in Vec::from_iter(
            launched.map(|(hold, nomination)| (hold.clone(), nomination.target.clone())),
        ) {
            let mut units = queue.peek_units(context.cache, &old.framework, &old.unit.class);
            let next =
                units.find(|unit| !unit.tasks.iter().any(|task| self.is_nominated(&task.key)));
            if let Some((unit, nomination)) = next.zip(self.nominations.get_mut(&hold)) {
                let keys = unit.tasks.iter().map(|task| task.key.clone());
                nomination.target.agents = keys.zip(old.agents.into_values()).collect();
                nomination.target.unit = unit;
            }
        }
    }
}
