//! The state from which demands are computed.

use crate::fairness::{FairShares, Shares};
use crate::ledger::Ledger;
use crate::object_cache::ObjectCache;
use crate::preempt::Preemptor;
use crate::queue::SchedulingQueue;
use crate::time::UnixMillis;
use crate::tracked_offers::OfferIndex;

/// The state that an update of the demands reads and changes.
#[derive(Debug)]
pub(crate) struct DemandContext<'a> {
    pub cache: &'a mut ObjectCache,
    pub queue: &'a mut SchedulingQueue,
    pub ledger: &'a mut Ledger,
    pub shares: &'a mut Shares,
    pub offers: &'a mut OfferIndex,
    pub preemptor: &'a mut Preemptor,
    pub now: UnixMillis,
}

/// The state from which one demand is computed.
#[derive(Debug)]
pub(super) struct DemandView<'a> {
    pub(super) cache: &'a ObjectCache,
    pub(super) queue: &'a SchedulingQueue,
    pub(super) ledger: &'a Ledger,
    pub(super) shares: &'a Shares,
    pub(super) offers: &'a OfferIndex,
    pub(super) fair_shares: &'a FairShares,
    pub(super) now: UnixMillis,
}

impl DemandContext<'_> {
    pub(super) fn view<'v>(&'v self, fair_shares: &'v FairShares) -> DemandView<'v> {
        DemandView {
            cache: self.cache,
            queue: self.queue,
            ledger: self.ledger,
            shares: self.shares,
            offers: self.offers,
            fair_shares,
            now: self.now,
        }
    }
}
