//! `DrfOrder`: among the clients (frameworks or pools) with demand, finds the one with the smallest
//! weighted dominant share.
//!
//! Every agent that joins changes the cluster total and so every dominant share. Re-sorting
//! thousands of frameworks each time would dominate the cost. Instead, each client is kept in the
//! bucket of one resource. A bucket is sorted by absolute allocation of that resource, so its order
//! does not depend on the total.
//!
//! A client's share of its bucket's resource is a lower bound on its dominant share. A lookup
//! therefore compares the first client of each bucket and takes the one with the smallest bound. If
//! that bound equals the client's dominant share, the client is the result. Otherwise the client's
//! dominant resource has changed: it moves to that resource's bucket, and the lookup repeats. A
//! client moves at most once per change of the total, and only when it is first in its bucket.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use manifests::resources::{Ratio, Resources};

use super::sum::ExactSum;
use crate::model::ObjectName;

/// The cluster total that shares are relative to.
#[derive(Debug, Default)]
pub(super) struct ShareBasis {
    /// Total resources of all agents.
    all: Resources,
    /// Resources that are excluded from shares.
    unshared: BTreeSet<String>,
    /// `all` minus the excluded resources.
    total: ExactSum,
}

impl ShareBasis {
    /// Sets the total. Returns whether it changed.
    pub(super) fn set_total(&mut self, all: &Resources) -> bool {
        let changed = self.all != *all;
        if changed {
            self.all = all.clone();
            self.recompute();
        }
        changed
    }

    pub(super) fn exclude(&mut self, resources: BTreeSet<String>) {
        self.unshared = resources;
        self.recompute();
    }

    fn recompute(&mut self) {
        let shared = self.all.scalars();
        let shared = shared.filter(|(name, _)| !self.unshared.contains(*name));
        self.total = ExactSum::from_resources(&Resources::new(shared));
    }

    /// Returns the share of one resource. It is zero if the resource is excluded or no agent has
    /// it.
    fn resource_share(&self, resource: Option<&ObjectName>, has: &ExactSum) -> Ratio {
        let part = resource.and_then(|name| Ratio::new(has.get(name), self.total.get(name)));
        part.unwrap_or(Ratio::ZERO)
    }

    /// Returns the dominant resource and share. Ties go to the first resource by name.
    fn dominant(&self, has: &ExactSum) -> (ResourceBucket, Ratio) {
        let mut max = (None, Ratio::ZERO);
        for (resource, _) in has.iter() {
            let part = self.resource_share(Some(resource), has);
            if part > max.1 {
                max = (Some(resource.clone()), part);
            }
        }
        max
    }

    /// The dominant share.
    pub(super) fn share(&self, has: &ExactSum) -> Ratio {
        self.dominant(has).1
    }
}

/// The inputs that determine a client's DRF rank, apart from its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DrfClaim {
    /// The pool or one of its descendants is below its guarantee.
    pub(super) under_guarantee: bool,
    /// Current allocation.
    pub(super) allocated: ExactSum,
    /// Weight in thousandths.
    pub(super) weight_milli: u64,
    /// Breaks ties between equal shares.
    pub(super) priority: i32,
}

impl DrfClaim {
    /// Returns the rank for the given share.
    fn rank<K: Clone>(&self, client: &K, share: Ratio) -> DrfRank<K> {
        DrfRank {
            under_guarantee: Reverse(self.under_guarantee),
            share: share.per_weight(self.weight_milli),
            priority: Reverse(self.priority),
            client: client.clone(),
        }
    }

    /// Returns the rank by dominant share.
    pub(super) fn dominant_rank<K: Clone>(&self, client: &K, basis: &ShareBasis) -> DrfRank<K> {
        self.rank(client, basis.share(&self.allocated))
    }

    /// Returns the rank within a bucket, by absolute allocation of the bucket's resource.
    fn bucket_rank<K: Clone>(&self, client: &K, bucket: &ResourceBucket) -> DrfRank<K> {
        let has = bucket
            .as_ref()
            .map_or(0, |resource| self.allocated.get(resource));
        self.rank(client, Ratio::new(has, 1).unwrap_or(Ratio::ZERO))
    }
}

/// DRF sort key: unmet guarantee first, then smallest weighted share, highest priority, and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DrfRank<K> {
    pub(super) under_guarantee: Reverse<bool>,
    /// Weighted share.
    pub(super) share: Ratio,
    priority: Reverse<i32>,
    pub(super) client: K,
}

/// The resource that a bucket is sorted by. The `None` bucket holds the clients whose dominant
/// share is zero.
type ResourceBucket = Option<ObjectName>;

/// The clients (frameworks or pools) that have demand, in DRF order.
#[derive(Debug)]
pub(super) struct DrfOrder<K> {
    claims: BTreeMap<K, (DrfClaim, ResourceBucket)>,
    buckets: BTreeMap<ResourceBucket, BTreeSet<DrfRank<K>>>,
}

impl<K> Default for DrfOrder<K> {
    fn default() -> Self {
        Self {
            claims: BTreeMap::new(),
            buckets: BTreeMap::new(),
        }
    }
}

impl<K: Ord + Clone> DrfOrder<K> {
    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    pub(super) fn contains(&self, client: &K) -> bool {
        self.claims.contains_key(client)
    }

    /// Whether any client is below its guarantee.
    pub(super) fn any_under_guarantee(&self) -> bool {
        let mut heads = self.buckets.values().filter_map(BTreeSet::first);
        heads.any(|rank| rank.under_guarantee.0)
    }

    /// Sets a client's claim, or removes the client if `claim` is `None`.
    pub(super) fn set(&mut self, client: &K, claim: Option<DrfClaim>, basis: &ShareBasis) {
        let known = self.claims.get(client).map(|(known, _)| known);
        if known == claim.as_ref() {
            return;
        }
        self.remove(client);
        if let Some(claim) = claim {
            let (bucket, _) = basis.dominant(&claim.allocated);
            self.insert(client, claim, bucket);
        }
    }

    /// Returns the client to serve next.
    pub(super) fn first(&mut self, basis: &ShareBasis) -> Option<DrfRank<K>> {
        self.leave_vanished_resources(basis);
        loop {
            let heads = self.buckets.iter().filter_map(|(bucket, ranks)| {
                let client = &ranks.first()?.client;
                let (claim, _) = self.claims.get(client)?;
                Some(claim.rank(
                    client,
                    basis.resource_share(bucket.as_ref(), &claim.allocated),
                ))
            });
            let min = heads.min()?;
            let (claim, _) = self.claims.get(&min.client)?;
            let (bucket, share) = basis.dominant(&claim.allocated);
            if share.per_weight(claim.weight_milli) == min.share {
                return Some(min);
            }
            let claim = claim.clone();
            self.remove(&min.client);
            self.insert(&min.client, claim, bucket);
        }
    }

    /// Returns the clients that are served before `own`, in no particular order.
    pub(super) fn ahead_of<'a>(
        &'a self,
        own: &'a DrfRank<K>,
        basis: &'a ShareBasis,
    ) -> impl Iterator<Item = DrfRank<K>> + 'a {
        self.buckets.iter().flat_map(move |(bucket, ranks)| {
            let claims = ranks
                .iter()
                .filter_map(move |rank| self.claims.get_key_value(&rank.client));
            let near = claims.take_while(move |(client, (claim, _))| {
                claim.rank(
                    *client,
                    basis.resource_share(bucket.as_ref(), &claim.allocated),
                ) < *own
            });
            let places = near.map(move |(client, (claim, _))| claim.dominant_rank(client, basis));
            places.filter(move |place| place < own)
        })
    }

    /// Moves the clients out of the buckets of resources whose total is zero. All shares of such a
    /// resource are zero, so the bucket's order by allocation is no longer the order by rank.
    fn leave_vanished_resources(&mut self, basis: &ShareBasis) {
        let has_vanished = |name: &ObjectName| basis.total.get(name) == 0;
        let stale = self
            .buckets
            .iter()
            .filter(|(bucket, _)| bucket.as_ref().is_some_and(has_vanished));
        let clients = stale
            .flat_map(|(_, ranks)| ranks)
            .map(|rank| rank.client.clone());
        for client in clients.collect::<Vec<_>>() {
            let claim = self.claims.get(&client).map(|(claim, _)| claim.clone());
            self.remove(&client);
            self.set(&client, claim, basis);
        }
    }

    fn insert(&mut self, client: &K, claim: DrfClaim, bucket: ResourceBucket) {
        let rank = claim.bucket_rank(client, &bucket);
        self.buckets.entry(bucket.clone()).or_default().insert(rank);
        self.claims.insert(client.clone(), (claim, bucket));
    }

    fn remove(&mut self, client: &K) {
        let Some((claim, bucket)) = self.claims.remove(client) else {
            return;
        };
        if let Some(ranks) = self.buckets.get_mut(&bucket) {
            ranks.remove(&claim.bucket_rank(client, &bucket));
            if ranks.is_empty() {
                self.buckets.remove(&bucket);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources(text: &str) -> Resources {
        let list: manifests::resources::ResourceList = text.parse().unwrap();
        list.exact().unwrap()
    }

    #[test]
    fn new_total_changes_which_client_is_first() {
        let (mut order, mut basis) = (DrfOrder::default(), ShareBasis::default());
        basis.set_total(&resources("cpus=100;gpus=10"));
        for (client, has) in [
            ("a", "cpus=20;gpus=1"),
            ("b", "cpus=10;gpus=1.0"),
            ("c", "gpus=3"),
        ] {
            let claim = DrfClaim {
                under_guarantee: false,
                allocated: ExactSum::from_resources(&resources(has)),
                weight_milli: 1_000,
                priority: 0,
            };
            order.set(&client, Some(claim), &basis);
        }
        for (total, unshared, expected) in [
            ("cpus=100;gpus=10", "", "b a c"),
            ("cpus=100;gpus=100", "", "c b a"),
            ("cpus=1000;gpus=10", "", "a b c"),
            ("cpus=1000;gpus=10", "gpus", "c b a"),
            ("gpus=5", "", "a b c"),
        ] {
            basis.set_total(&resources(total));
            basis.exclude(unshared.split_whitespace().map(str::to_owned).collect());
            let first = order.first(&basis).unwrap();
            let last = expected.split(' ').next_back().unwrap();
            let last = order.claims[&last].0.dominant_rank(&last, &basis);
            let mut served: Vec<DrfRank<&str>> = order.ahead_of(&last, &basis).collect();
            served.sort();
            assert_eq!(served[0], first, "{total}");
            served.push(last);
            let names: Vec<&str> = served.iter().map(|rank| rank.client).collect();
            assert_eq!(names.join(" "), expected, "{total} without {unshared}");
        }
    }
}
