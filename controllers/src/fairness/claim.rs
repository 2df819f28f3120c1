//! `DrfClaim`: what determines the rank of a framework or pool among its siblings.

use std::cmp::Reverse;
use std::sync::Arc;

use stoa_manifests::resources::{Ratio, Resources};

use super::Shares;
use super::order::ShareBasis;
use super::sum::ExactSum;
use crate::model::ObjectName;
use crate::object_cache::to_millionths;

/// What a framework requests next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NextRequest {
    /// The resources of the next task or gang. `None` for an external framework, whose tasks the
    /// allocator does not know.
    pub(super) amount: Option<ExactSum>,
    /// The resources in which the allocation of sibling pools counts against the framework.
    pub(super) contested: Vec<ObjectName>,
    /// When the request was queued. It breaks the last ties.
    pub(super) queued: (i64, u64),
    /// The bid that counts in a pool with a budget, in millionths.
    pub(super) bid: Option<i64>,
}

impl NextRequest {
    /// Returns this request with the age of the other.
    pub(crate) fn as_old_as(&self, other: &Self) -> Self {
        Self {
            queued: other.queued,
            ..self.clone()
        }
    }

    /// Whether the two requests differ at most in their age.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.amount == other.amount && self.contested == other.contested && self.bid == other.bid
    }
}

impl Shares {
    /// Describes a task or gang. It contests its dominant resource. `queued` orders requests by
    /// age. `bid` is in millionths, and is given if the pool has a budget.
    #[must_use]
    pub fn task_request(
        &self,
        amount: &Resources,
        queued: (i64, u64),
        bid: Option<i64>,
    ) -> Arc<NextRequest> {
        let amount = ExactSum::from_resources(amount);
        Arc::new(NextRequest {
            bid,
            contested: self.basis.dominant(&amount).0.into_iter().collect(),
            amount: Some(amount),
            queued,
        })
    }

    /// Describes the demand of an external framework. It contests every resource of which some is
    /// `free`, so a saturated resource does not count against it.
    #[must_use]
    pub(crate) fn offer_request(free: &Resources) -> Arc<NextRequest> {
        Arc::new(NextRequest {
            contested: free.scalars().map(|(name, _)| name.into()).collect(),
            ..NextRequest::default()
        })
    }
}

/// The inputs that determine a client's DRF rank.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct DrfClaim {
    /// The next request fits within the guarantee of the pool or of a descendant.
    pub(super) under_guarantee: bool,
    /// The allocation that counts against the next request.
    pub(super) allocated: ExactSum,
    /// The decayed past share that counts against the next request, unweighted.
    pub(super) past_share: f64,
    /// Weight in thousandths.
    pub(super) weight_milli: u64,
    /// Whether the allocation is a request and the weight its bid, so that the share is a price.
    pub(super) is_price: bool,
    /// Breaks ties between equal shares.
    pub(super) priority: i32,
    pub(super) next: Arc<NextRequest>,
}

/// DRF sort key. The fields are compared in order, and the smallest key is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DrfRank {
    under_guarantee: Reverse<bool>,
    /// Weighted share.
    pub(super) share: Ratio,
    priority: Reverse<i32>,
    /// The bits of the weighted past share. Non-negative floats sort like their bits.
    pub(super) past: u64,
    queued: (i64, u64),
}

/// Why one framework or pool is served before another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precedence {
    /// Its task fits within its guarantee.
    Guarantee,
    /// Its weighted share is smaller.
    Share,
    /// It bids more for its request.
    Price,
    /// The shares are equal, and its priority is higher.
    Priority,
    /// The shares differ by less than one task, and it has used less.
    PastUsage,
    /// Its task is older.
    Age,
}

impl DrfClaim {
    /// Creates a claim with weight 1 and no guarantee.
    pub(super) fn unweighted(
        allocated: ExactSum,
        past_share: f64,
        next: &Arc<NextRequest>,
    ) -> Self {
        Self {
            under_guarantee: false,
            allocated,
            past_share,
            weight_milli: 1_000,
            is_price: false,
            priority: 0,
            next: Arc::clone(next),
        }
    }

    /// Creates a claim whose share is R/B: the next request divided by its bid. A framework without bids
    /// counts as bidding the reserve price for all that it has `held`.
    pub(super) fn by_price(held: ExactSum, reserve_price: f64, next: &Arc<NextRequest>) -> Self {
        let offered = next.amount.clone().zip(next.bid);
        let (amount, bid) = offered.unwrap_or_else(|| (held, to_millionths(reserve_price)));
        Self {
            weight_milli: bid.unsigned_abs().max(1),
            is_price: true,
            ..Self::unweighted(amount, 0.0, next)
        }
    }

    /// Returns the rank for the given share.
    pub(super) fn rank(&self, share: Ratio) -> DrfRank {
        let weight = u32::try_from(self.weight_milli).unwrap_or(u32::MAX);
        DrfRank {
            under_guarantee: Reverse(self.under_guarantee),
            share: share.per_weight(self.weight_milli),
            priority: Reverse(self.priority),
            past: (self.past_share / f64::from(weight)).to_bits(),
            queued: self.next.queued,
        }
    }

    /// Returns the rank by dominant share.
    pub(super) fn dominant_rank(&self, basis: &ShareBasis) -> DrfRank {
        self.rank(basis.share(&self.allocated))
    }

    /// Returns the weighted share that the client would have with its next request.
    pub(super) fn share_after(&self, basis: &ShareBasis) -> Ratio {
        let mut after = self.allocated.clone();
        self.next.amount.iter().for_each(|more| after.add_sum(more));
        basis.share(&after).per_weight(self.weight_milli)
    }

    /// Returns why this claim is served before `other`, or `None` if it is not.
    pub(super) fn precedes(&self, other: &Self, basis: &ShareBasis) -> Option<Precedence> {
        let own = self.dominant_rank(basis);
        let theirs = other.dominant_rank(basis);
        if own >= theirs {
            let overtakes =
                own.is_near(&theirs, other.share_after(basis)) && own.past < theirs.past;
            return overtakes.then_some(Precedence::PastUsage);
        }
        if theirs.is_near(&own, self.share_after(basis)) && theirs.past < own.past {
            return None;
        }
        Some(if own.under_guarantee != theirs.under_guarantee {
            Precedence::Guarantee
        } else if own.share != theirs.share && self.is_price {
            Precedence::Price
        } else if own.share != theirs.share {
            Precedence::Share
        } else if own.priority != theirs.priority {
            Precedence::Priority
        } else if own.past != theirs.past {
            Precedence::PastUsage
        } else {
            Precedence::Age
        })
    }
}

impl DrfRank {
    /// Whether past usage decides between this rank and the `earlier` one, whose next request
    /// would take its share to `after`.
    pub(super) fn is_near(&self, earlier: &Self, after: Ratio) -> bool {
        self.under_guarantee == earlier.under_guarantee
            && self.priority == earlier.priority
            && self.share < after
    }
}
