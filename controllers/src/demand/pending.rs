//! Decides how many of an external framework's pending tasks wait for capacity. A task does not while an
//! outstanding offer fits it, after such an offer was declined, or while the framework wants no offers.
//! Nor does it while its scheduler can choose free capacity for it (`allocator/round/choices.rs`).

use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::DemandSource;

use super::OwnerDemand;
use super::context::DemandContext;
use super::infer::{Inference, WAITING_MAX};
use crate::model::ObjectKey;
use crate::queue::{ClassDemand, SchedulingQueue, TaskClass};

/// How many pairs of a class and an offer one update compares. The other classes follow in later ones.
const COMPARISONS_MAX: usize = 20_000;

/// The result of one update.
#[derive(Debug, Default)]
pub(super) struct PendingDemand {
    classes: Vec<(TaskClass, ClassDemand)>,
    /// The classes that count on each offer.
    fitting: Vec<(ObjectKey, Vec<TaskClass>)>,
    /// The index of the class with which the next update starts.
    next_class: usize,
}

impl Inference<'_> {
    /// Returns `None` if the framework has no pending tasks.
    pub(super) fn pending(&mut self, first_class: usize) -> Option<PendingDemand> {
        let all = self.view.queue.pending_classes(&self.framework.key);
        if all.is_empty() {
            return None;
        }
        let count = (COMPARISONS_MAX / (self.coverage.slots.len() + 1)).max(WAITING_MAX as usize);
        let first = if first_class < all.len() {
            first_class
        } else {
            0
        };
        let due = all.iter().skip(first).take(count);
        let classes = due
            .map(|class| ((*class).clone(), self.class_demand(class)))
            .collect();
        let has_more =
            first + count < all.len() && self.is_before(self.view.now + Span::from_ms(1));
        let slots = self.coverage.slots.drain(..);
        let fitting =
            slots.filter_map(|mut slot| Some((slot.capacity.offers.pop()?, slot.classes)));
        Some(PendingDemand {
            classes,
            fitting: fitting.collect(),
            next_class: if has_more { first + count } else { 0 },
        })
    }

    fn class_demand(&mut self, class: &TaskClass) -> ClassDemand {
        let view = self.view;
        let framework = self.framework;
        let mut units = view
            .queue
            .all_units(view.cache, &framework.key, class)
            .peekable();
        let Some(first) = units.peek().cloned() else {
            return ClassDemand::Units(0);
        };
        // A gang whose agents are all chosen waits like a built-in one, whatever offers the framework wants.
        if first.is_chosen() {
            return ClassDemand::Units(1);
        }
        if self.pools.is_empty() {
            return ClassDemand::Units(0);
        }

        let pools = SchedulingQueue::candidate_pools(
            view.cache,
            view.shares,
            view.ledger.total(),
            framework,
            &first,
        );
        let below_cap = pools.iter().map(|pool| {
            view.shares
                .tasks_below_cap(pool, |_| 0)
                .unwrap_or(usize::MAX)
        });
        let startable = below_cap.max().unwrap_or(0) / first.tasks.len();
        if startable == 0 {
            // No offer would help. It waits as a built-in task does, for the cap or for a higher bid.
            return ClassDemand::Units(1);
        }
        let units = units.take(startable.min(WAITING_MAX as usize));
        let uncovered = units.skip_while(|unit| self.coverage.take(unit)).count();
        if uncovered == 0 {
            return ClassDemand::Offered;
        }
        if self.is_paused(&first, true) {
            // A scheduler that chooses agents may want only certain ones. It gets no offers unasked, so
            // without further turns the others would take those agents whenever they are free.
            let takes_turns = framework.demand.chooses_agents && self.responds();
            return ClassDemand::Declined { takes_turns };
        }
        if !self.may_be_offered(&first) {
            return ClassDemand::Units(0);
        }

        // A class that already waits keeps its turn. Otherwise others would take freed capacity before
        // its scheduler could choose it.
        let is_waiting = view.queue.demand(&framework.key, class).count() > 0;
        if framework.demand.chooses_agents && !is_waiting && !first.requests_offer() {
            return ClassDemand::Choosable(uncovered);
        }
        ClassDemand::Units(uncovered)
    }
}

impl OwnerDemand {
    /// Records the result in the queue and the offers. Returns whether the queue has changed.
    pub(super) fn apply_pending(
        &mut self,
        context: &mut DemandContext<'_>,
        owner: &ObjectKey,
        pending: Option<PendingDemand>,
        may_preempt: bool,
    ) -> bool {
        let had_pending = std::mem::replace(&mut self.has_pending, pending.is_some());
        if !had_pending && pending.is_none() {
            return false;
        }
        let DemandContext {
            cache,
            queue,
            offers,
            shares,
            preemptor,
            ..
        } = context;
        let pending = pending.unwrap_or_else(|| {
            let own = offers
                .for_framework(owner)
                .map(|offer| (offer.key.clone(), Vec::new()));
            PendingDemand {
                fitting: own.collect(),
                ..PendingDemand::default()
            }
        });
        let is_continued = std::mem::replace(&mut self.next_class, pending.next_class) > 0;
        for (key, classes) in pending.fitting {
            if let Some(offer) = offers.get_mut(&key) {
                offer.fitting.retain(|_| is_continued);
                offer.fitting.extend(classes);
            }
        }
        let mut has_changed = queue.set_backoff(owner, !may_preempt);
        for (class, demand) in &pending.classes {
            has_changed |= queue.set_demand(owner, class, *demand);
            if matches!(demand, ClassDemand::Choosable(_)) {
                queue.unchecked_choosers.insert(owner.clone());
            }
        }
        if has_changed {
            preemptor.forget_failures(owner);
        }
        self.first_pending = None;
        if self.has_pending
            && let Some(unit) = queue.first_unit(cache, owner)
        {
            let classes = queue.pending_classes(owner).into_iter();
            let count = classes
                .map(|class| queue.demand(owner, class).count())
                .sum();
            self.first_pending = unit.tasks.first().map(|task| (Arc::clone(task), count));
            self.request = Some(queue.next_request(shares, &unit));
            self.source = Some(DemandSource::Pending);
        }
        has_changed
    }
}
