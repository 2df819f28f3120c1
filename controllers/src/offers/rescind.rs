//! Rescinds offers on behalf of starved built-in frameworks. A pending task may be blocked by an
//! outstanding offer to a framework with a larger share. That offer is rescinded instead of being
//! left to expire. The built-in framework is then served first, so every rescinded offer leads to a
//! placed task and the process cannot loop.

use manifests::resources::Resources;

use super::round::AllocationRound;
use super::{Allocator, OfferState, TrackedOffer};
use crate::effect::QueuedWrite;
use crate::ledger::ChargeOwner;
use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;
use crate::placement::{PlacementRequest, check_fit};
use crate::queue::{SchedulingQueue, SchedulingUnit, TaskClass};

/// Maximum task classes examined per step. The rest are examined in later steps.
const CLASSES_MAX: usize = 16;

/// Maximum number of blocking offers that are checked against quota per task.
const CANDIDATES_MAX: usize = 8;

impl Allocator {
    /// For each built-in framework with a blocked task, rescinds one external offer that blocks the
    /// task.
    pub(crate) fn rescind_for_starved(
        &mut self,
        cache: &ObjectCache,
        queue: &SchedulingQueue,
        now_ms: u64,
    ) -> Vec<QueuedWrite> {
        if self.externals.is_empty() || self.offers.is_empty() {
            return Vec::new();
        }
        let mut writes = Vec::new();
        let last = self.rescind_cursor.take();
        let blocked = queue.classes().filter(|(_, _, is_blocked, _)| *is_blocked);
        let blocked = blocked.map(|(framework, class, ..)| (framework, class));
        let later = blocked.filter(|one| {
            let last = last.as_ref();
            last.is_none_or(|(framework, class)| *one > (framework, class))
        });
        let later = later.map(|(framework, class)| (framework.clone(), class.clone()));
        let batch: Vec<(ObjectKey, TaskClass)> = later.take(CLASSES_MAX).collect();
        if batch.len() == CLASSES_MAX {
            self.rescind_cursor = batch.last().cloned();
        }
        for (framework, class) in batch {
            if self
                .rescinding_for
                .values()
                .any(|served| *served == framework)
            {
                continue;
            }
            let unit = queue.peek_unit(cache, &framework, &class);
            let offer =
                unit.and_then(|unit| self.blocking_offer(cache, queue, &framework, &unit, now_ms));
            if let Some(offer) = offer {
                writes.extend(self.rescind(&offer));
                self.rescinding_for.insert(offer, framework);
            }
        }
        writes
    }

    /// Finds an open external offer that blocks the task. The offer's framework must come after the
    /// task's framework in DRF order.
    fn blocking_offer(
        &mut self,
        cache: &ObjectCache,
        queue: &SchedulingQueue,
        framework: &ObjectKey,
        unit: &SchedulingUnit,
        now_ms: u64,
    ) -> Option<ObjectKey> {
        let members = unit.members(self.ledger.total())?;
        let [member] = members.as_slice() else {
            return None;
        };
        let pool = cache.scheduling_pool(cache.frameworks.get(framework)?)?;
        let bypass = self
            .starvation
            .bypass(&self.shares, queue, pool, unit, now_ms);
        let request = member.placement(pool, &bypass);
        let own = queue.contender(&self.shares, framework, &pool.name, unit);
        let open = |e: &&TrackedOffer| {
            e.phase == OfferState::Open && e.is_current_term && e.target.source.is_none()
        };
        let offers = self.offers.iter().filter(open);
        let fitting = offers.filter(|offer| {
            let theirs = || self.offer_contender(&offer.target.framework, &offer.pool);
            self.fits_without(cache, offer, &request, now_ms)
                && self.shares.precedence(&own, &theirs()).is_some()
        });
        let fitting = fitting.take(CANDIDATES_MAX).map(|offer| offer.key.clone());
        let mut fitting = fitting.collect::<Vec<_>>().into_iter();
        fitting.find(|offer| self.is_allowed_without(offer, &request))
    }

    /// Whether limits and guarantees would let the task use the offer's resources. If the resources
    /// are guaranteed to the offer's own pool, rescinding is pointless: the same offer would be
    /// made again.
    fn is_allowed_without(&mut self, offer: &ObjectKey, request: &PlacementRequest<'_>) -> bool {
        let Some(offer) = self.offers.get(offer) else {
            return false;
        };
        self.shares.sub(&offer.target, &offer.charged);
        let free = self
            .ledger
            .free()
            .saturating_add(&offer.charged.without_ports());
        let reserved_for = self.ledger.account(&offer.target.agent).reserved_for(&None);
        let within = self
            .shares
            .within_limits_with_reserved(
                &self.ledger,
                request.pool,
                reserved_for,
                request.resources,
            )
            .is_ok();
        let holder = self.starvation.limit_holder(
            &self.shares,
            request.pool,
            request.resources,
            request.bypass,
        );
        let within = within && holder.is_none();
        let kept = self.shares.has_unmet_guarantees()
            && self
                .shares
                .withholder(request.pool, &free, request.resources)
                .is_some();
        self.shares.add(&offer.target, &offer.charged);
        within && !kept
    }

    /// Whether the task would fit on the offer's agent if the offer were rescinded.
    fn fits_without(
        &self,
        cache: &ObjectCache,
        offer: &TrackedOffer,
        request: &PlacementRequest<'_>,
        now_ms: u64,
    ) -> bool {
        let (agent, target) = (&offer.target.agent, &offer.target);
        let found = cache.agents.get(agent).zip(self.ledger.get(agent));
        let Some((agent, account)) = found else {
            return false;
        };
        let capacity: Resources = account.free(&None).saturating_add(&offer.charged);
        // Fast path: most offers are on agents that are too small.
        if !capacity
            .without_ports()
            .contains(&request.resources.without_ports())
        {
            return false;
        }
        let owner = ChargeOwner::Offer(offer.key.clone());
        let account = account.without_charge(
            &owner,
            (&offer.charged_reserved, &target.source),
            &offer.charged,
        );
        check_fit(cache, agent, &account, request, now_ms).is_ok()
    }
}

impl AllocationRound<'_> {
    /// Places a task for each framework whose blocking offer was rescinded, before anything else is
    /// allocated.
    pub(super) fn serve_starved(&mut self) {
        let contested = std::mem::take(&mut self.allocator.rescinding_for);
        for (offer, framework) in contested {
            match self.allocator.offers.get(&offer).map(|entry| &entry.phase) {
                Some(OfferState::Rescinding) => {
                    _ = self.allocator.rescinding_for.insert(offer, framework)
                }
                None | Some(OfferState::Closed) => self.serve(&framework),
                // The offer was accepted before it could be rescinded.
                Some(OfferState::Proposed | OfferState::Open | OfferState::Accepted(_)) => {}
            }
        }
    }
}
