//! `PoolNode`: one node of the pool tree, with its allocation, its active frameworks and children,
//! and the totals it propagates to its parent.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::duration::Span;

use super::claim::{DrfClaim, NextRequest};
use super::order::{DrfOrder, ShareBasis};
use super::sum::ExactSum;
use super::usage::DecayedUsage;
use crate::model::{CachedPool, ObjectKey, ObjectName};
use crate::time::UnixMillis;

/// A pool, or an ancestor name for which no pool object exists.
#[derive(Clone, Debug)]
pub(super) struct PoolNode {
    pub(super) name: ObjectName,
    /// `None`: no such pool exists.
    pub(super) pool: Option<Arc<CachedPool>>,
    /// Allocation of the pool's own frameworks.
    pub(super) direct: ExactSum,
    /// Allocation of the pool and all its descendants.
    pub(super) subtree: ExactSum,
    /// What preemption holds for pending tasks of the pool and its descendants.
    pub(super) nominated: ExactSum,
    /// What Reservations hold for the pool and its descendants, and no task uses.
    pub(super) reserved: ExactSum,
    /// The past values of `subtree` and `reserved` together.
    pub(super) usage: DecayedUsage,
    /// The weight that its past usage calls for, in thousandths, before its range bounds it.
    pub(super) usage_weight_milli: Option<u64>,
    /// The past values of `direct`.
    direct_usage: DecayedUsage,
    /// Number of child nodes.
    pub(super) children: usize,
    /// The pool's own frameworks that have demand.
    pub(super) frameworks: DrfOrder<ObjectKey>,
    /// Child pools that have demand. If the pool has children, its own frameworks are here too,
    /// under the pool's name (Mesos's `.` leaf).
    pub(super) pools: DrfOrder<ObjectName>,
    /// Which of its own frameworks is next, as of the last update of the claim.
    pub(super) next_framework: Option<ObjectKey>,
    /// The child pool that goes before that framework, as of the same update.
    pub(super) next_child: Option<ObjectName>,
    pub(super) guarantee: ExactSum,
    /// The unmet part of the guarantee.
    pub(super) missing: ExactSum,
    /// Capacity to withhold from other pools. This is the value last propagated to the parent node.
    pub(super) withheld: ExactSum,
    pub(super) child_totals: ChildTotals,
}

/// Totals over a node's child pools.
#[derive(Clone, Debug, Default)]
pub(super) struct ChildTotals {
    pub(super) withheld: ExactSum,
    /// For each resource, the child pools that withhold some of it.
    withholders: BTreeMap<ObjectName, BTreeSet<ObjectName>>,
}

impl PoolNode {
    pub(super) fn new(name: ObjectName) -> Self {
        Self {
            name,
            pool: None,
            direct: ExactSum::default(),
            subtree: ExactSum::default(),
            nominated: ExactSum::default(),
            reserved: ExactSum::default(),
            usage: DecayedUsage::default(),
            direct_usage: DecayedUsage::default(),
            usage_weight_milli: None,
            children: 0,
            frameworks: DrfOrder::default(),
            pools: DrfOrder::default(),
            next_framework: None,
            next_child: None,
            guarantee: ExactSum::default(),
            missing: ExactSum::default(),
            withheld: ExactSum::default(),
            child_totals: ChildTotals::default(),
        }
    }

    /// Sets or clears the pool object. A pool that is seen for the first time brings its past usage.
    pub(super) fn set_pool(&mut self, pool: Option<Arc<CachedPool>>, now: UnixMillis) {
        self.accrue(now);
        if self.pool.is_none()
            && let Some(pool) = &pool
            && let Some(usage) = DecayedUsage::restore(pool, now)
        {
            self.usage = usage;
        }
        let guarantee = pool
            .as_ref()
            .map(|pool| ExactSum::from_resources(&pool.guarantees));
        self.guarantee = guarantee.unwrap_or_default();
        self.pool = pool;
    }

    /// Whether the node holds no state and can be removed.
    pub(super) fn is_idle(&self) -> bool {
        let empty = self.direct.is_empty() && self.subtree.is_empty();
        empty && self.pool.is_none() && self.children == 0 && self.frameworks.is_empty()
    }

    /// Returns the weight that applies now, in thousandths.
    pub(super) fn weight_milli(&self) -> u64 {
        let Some(pool) = &self.pool else { return 1_000 };
        let range = pool.weight_range_milli;
        range.map_or(pool.weight_milli, |(min, max)| {
            let wanted = self.usage_weight_milli.unwrap_or(pool.weight_milli);
            wanted.min(max).max(min)
        })
    }

    /// Returns the past usage as of `now`.
    pub(super) fn usage_at(&self, now: UnixMillis) -> DecayedUsage {
        let mut usage = self.usage.clone();
        let held = held(&self.subtree, &self.reserved);
        usage.accrue(&held, self.half_life(), now);
        usage
    }

    pub(super) fn half_life(&self) -> Option<Span> {
        self.pool.as_ref()?.half_life
    }

    /// Brings the past usage up to the present. Call it before the allocation changes.
    pub(super) fn accrue(&mut self, now: UnixMillis) {
        let half_life = self.half_life();
        self.usage
            .accrue(&held(&self.subtree, &self.reserved), half_life, now);
        if self.children > 0 {
            self.direct_usage.accrue(&self.direct, half_life, now);
        }
    }

    /// Whether `request` fits within the guarantee: it includes a guaranteed resource, and takes
    /// the pool above its guarantee in none. `kept` returns how much of a resource is held for
    /// other tasks.
    pub(super) fn covers(&self, request: &ExactSum, kept: impl Fn(&str) -> u128) -> bool {
        self.covers_beside(request, |resource| {
            self.subtree.get(resource) + kept(resource)
        })
    }

    /// Like [`Self::covers`], but `used` replaces the pool's allocation.
    pub(super) fn covers_beside(&self, request: &ExactSum, used: impl Fn(&str) -> u128) -> bool {
        let requested = self
            .guarantee
            .iter()
            .filter(|(resource, _)| request.get(resource) > 0);
        let mut requested = requested.peekable();
        requested.peek().is_some()
            && requested
                .all(|(resource, guaranteed)| used(resource) + request.get(resource) <= guaranteed)
    }

    /// Whether the guarantee gives precedence to this request.
    ///
    /// The tasks of an external framework are unknown. Its pool must be below its guarantee (1) in
    /// every guaranteed resource and (2) in dominant share. Without (1), a pool that uses all its
    /// guaranteed CPUs but not its memory would get offers first forever. Without (2), a pool with
    /// an unused guarantee of two GPUs would get offers first until it had every CPU.
    fn is_under_guarantee(&self, next: &NextRequest, basis: &ShareBasis) -> bool {
        if let Some(request) = &next.amount {
            return self.covers(request, |resource| self.nominated.get(resource));
        }
        let mut promised = self.guarantee.iter();
        let within = |(resource, max): (&ObjectName, u128)| self.subtree.get(resource) < max;
        !self.guarantee.is_empty()
            && promised.all(within)
            && basis.share(&self.subtree) < basis.share(&self.guarantee)
    }

    /// Whether a framework of the pool or of a descendant has demand.
    pub(super) fn has_demand(&self) -> bool {
        !self.frameworks.is_empty() || !self.pools.is_empty()
    }

    /// Recomputes the unmet guarantee and the withheld capacity. Returns the old and the new
    /// withheld capacity if they differ.
    pub(super) fn update_withheld(&mut self) -> Option<(ExactSum, ExactSum)> {
        self.missing = self.guarantee.saturating_sub(&self.subtree);
        let withheld = if self.lends() {
            self.child_totals.withheld.clone()
        } else {
            self.missing.max(&self.child_totals.withheld)
        };
        (withheld != self.withheld).then(|| {
            (
                std::mem::replace(&mut self.withheld, withheld.clone()),
                withheld,
            )
        })
    }

    /// Chooses who is next within the pool. Returns the pool's claim on its behalf, or `None` if
    /// the subtree has no demand.
    pub(super) fn update_claim(&mut self, basis: &ShareBasis) -> Option<DrfClaim> {
        let own = self
            .frameworks
            .first(basis)
            .map(|(key, claim)| (key.clone(), Arc::clone(&claim.next)));
        let mut first = own.as_ref().map(|(_, next)| self.direct_claim(next, basis));
        let competing = first.take_if(|_| self.children > 0);
        self.pools.set(&self.name, competing, basis);
        self.next_framework = own.map(|(framework, _)| framework);
        self.next_child = None;
        if let Some((child, claim)) = self.pools.first(basis) {
            first = Some(claim.clone());
            if *child != self.name {
                self.next_child = Some(child.clone());
            }
        }
        Some(self.claim_for(first?, basis))
    }

    /// Whether the pool withholds the resource for its own guarantee, and not only for the
    /// guarantees of its descendants.
    pub(super) fn withholds_for_itself(&self, resource: &str) -> bool {
        !self.lends() && self.missing.get(resource) > 0
    }

    /// Returns the claim of the pool's own frameworks, which compete with its children as one child
    /// of weight 1.
    pub(super) fn direct_claim(&self, next: &Arc<NextRequest>, basis: &ShareBasis) -> DrfClaim {
        let usage = if self.children > 0 {
            &self.direct_usage
        } else {
            &self.usage
        };
        DrfClaim::unweighted(self.direct.clone(), usage.share(basis), next)
    }

    fn lends(&self) -> bool {
        self.pool.as_ref().is_some_and(|pool| pool.lends)
    }

    /// Returns the pool's claim among its siblings, on behalf of the child that has the claim
    /// `child`. The other children count only in the resources that the request contests.
    pub(super) fn claim_for(&self, child: DrfClaim, basis: &ShareBasis) -> DrfClaim {
        let pool = self.pool.as_ref();
        let next = child.next;
        let mut allocated = child.allocated;
        for resource in &next.contested {
            allocated.set(resource, self.subtree.get(resource));
        }
        let past_share = self
            .usage
            .share_in(basis, |name| next.contested.contains(name));
        DrfClaim {
            under_guarantee: child.under_guarantee || self.is_under_guarantee(&next, basis),
            allocated,
            past_share: past_share.max(child.past_share),
            weight_milli: self.weight_milli(),
            is_price: false,
            priority: pool.map_or(0, |pool| pool.priority),
            next,
        }
    }
}

/// Returns what counts towards past usage.
fn held<'a>(allocated: &'a ExactSum, reserved: &ExactSum) -> Cow<'a, ExactSum> {
    let mut sum = Cow::Borrowed(allocated);
    if !reserved.is_empty() {
        sum.to_mut().add_sum(reserved);
    }
    sum
}

impl ChildTotals {
    /// Returns the first child, by name, that withholds the resource, skipping those for which
    /// `skip` is true.
    pub(super) fn withholder(
        &self,
        resource: &str,
        skip: impl Fn(&str) -> bool,
    ) -> Option<&ObjectName> {
        let mut withholders = self.withholders.get(resource)?.iter();
        withholders.find(|withholder| !skip(withholder))
    }

    /// Applies the change of what a child withholds.
    pub(super) fn update(&mut self, pool: &ObjectName, withheld: &(ExactSum, ExactSum)) {
        self.withheld.sub_sum(&withheld.0);
        self.withheld.add_sum(&withheld.1);
        for (resource, _) in withheld.0.iter() {
            if let Some(withholders) = self.withholders.get_mut(resource) {
                withholders.remove(pool);
                if withholders.is_empty() {
                    self.withholders.remove(resource);
                }
            }
        }
        for (resource, _) in withheld.1.iter() {
            let withholders = self.withholders.entry(resource.clone()).or_default();
            withholders.insert(pool.clone());
        }
    }
}
