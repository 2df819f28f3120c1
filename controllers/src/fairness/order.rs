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
//!
//! Tasks are indivisible, so shares cannot be made equal. Among the clients whose shares differ by
//! less than one task, the one with the least past usage is served, as in Slurm's fair share.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;

use foldhash::HashMap;
use stoa_manifests::resources::{Ratio, Resources};

use super::claim::{DrfClaim, DrfRank};
use super::sum::ExactSum;
use crate::model::ObjectName;

/// Maximum number of clients with unequal shares that are compared by past usage.
const NEAR_MAX: usize = 8;

/// The cluster total that shares are relative to.
#[derive(Clone, Debug, Default)]
pub(super) struct ShareBasis {
    /// Total resources of all agents.
    pub(super) all: Resources,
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
    pub(super) fn dominant(&self, has: &ExactSum) -> (ResourceBucket, Ratio) {
        let mut max = (None, Ratio::ZERO);
        for (resource, amount) in has.iter() {
            let part = Ratio::new(amount, self.total.get(resource)).unwrap_or(Ratio::ZERO);
            if part > max.1 {
                max = (Some(resource), part);
            }
        }
        (max.0.cloned(), max.1)
    }

    /// Returns the total of a resource in thousandths, or zero if it is excluded.
    pub(super) fn total(&self, resource: &str) -> u128 {
        self.total.get(resource)
    }

    /// The dominant share.
    pub(super) fn share(&self, has: &ExactSum) -> Ratio {
        self.dominant(has).1
    }
}

/// Returns the rank within a bucket, by absolute allocation of the bucket's resource.
fn bucket_rank(claim: &DrfClaim, bucket: &ResourceBucket) -> DrfRank {
    let has = bucket
        .as_ref()
        .map_or(0, |resource| claim.allocated.get(resource));
    claim.rank(Ratio::new(has, 1).unwrap_or(Ratio::ZERO))
}

/// Whether a client with less past usage could go first. An offer has no known size, so only equal
/// shares are near that of its framework.
fn may_be_overtaken(rank: &DrfRank, claim: &DrfClaim) -> bool {
    rank.past > 0 && claim.next.amount.is_some()
}

/// The resource that a bucket is sorted by. The `None` bucket holds the clients whose dominant
/// share is zero.
type ResourceBucket = Option<ObjectName>;

/// The clients (frameworks or pools) that have demand, in DRF order.
#[derive(Clone, Debug)]
pub(super) struct DrfOrder<K> {
    claims: HashMap<K, (DrfClaim, ResourceBucket)>,
    /// Built when there are more than `NEAR_MAX` clients; fewer are compared directly. Empty buckets
    /// are kept, because most are used again at once.
    buckets: BTreeMap<ResourceBucket, BTreeSet<(DrfRank, K)>>,
    /// The client with the smallest rank at the last lookup, if another could go first.
    pub(super) overtakable: Option<K>,
}

impl<K> Default for DrfOrder<K> {
    fn default() -> Self {
        Self {
            claims: HashMap::default(),
            buckets: BTreeMap::new(),
            overtakable: None,
        }
    }
}

impl<K: Ord + Hash + Clone> DrfOrder<K> {
    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Sets a client's claim, or removes the client if `claim` is `None`.
    pub(super) fn set(&mut self, client: &K, claim: Option<DrfClaim>, basis: &ShareBasis) {
        let Some(claim) = claim else {
            return self.remove(client);
        };
        let known = self.claims.get_mut(client);
        if known.as_ref().is_some_and(|(known, _)| *known == claim) {
            return;
        }
        let (bucket, _) = basis.dominant(&claim.allocated);
        let Some((old, old_bucket)) = known else {
            return self.insert(client, claim, bucket);
        };
        let before = bucket_rank(old, old_bucket);
        let after = bucket_rank(&claim, &bucket);
        if !self.buckets.is_empty() && (before != after || *old_bucket != bucket) {
            if let Some(ranks) = self.buckets.get_mut(old_bucket) {
                ranks.remove(&(before, client.clone()));
            }
            let ranks = self.buckets.entry(bucket.clone()).or_default();
            ranks.insert((after, client.clone()));
        }
        (*old, *old_bucket) = (claim, bucket);
    }

    /// Returns the client to serve next, and its claim.
    pub(super) fn first(&mut self, basis: &ShareBasis) -> Option<(&K, &DrfClaim)> {
        self.overtakable = None;
        if self.claims.len() < 2 {
            let (client, (claim, _)) = self.claims.iter().next()?;
            return Some((client, claim));
        }
        if self.buckets.is_empty() {
            let ranked = self
                .claims
                .iter()
                .map(|(client, (claim, _))| (claim.dominant_rank(basis), client, claim));
            let (rank, first, claim) = ranked.min_by_key(|(rank, client, _)| (*rank, *client))?;
            if !may_be_overtaken(&rank, claim) {
                return Some((first, claim));
            }
            self.overtakable = Some(first.clone());
            return self.least_used(self.claims.keys(), basis);
        }
        let (client, may_be_overtaken) = self.smallest_rank(basis)?;
        if may_be_overtaken {
            self.overtakable = Some(client);
            let heads = self
                .buckets
                .values()
                .flat_map(|ranks| ranks.iter().take(NEAR_MAX));
            return self.least_used(heads.map(|(_, client)| client), basis);
        }
        let (client, (claim, _)) = self.claims.get_key_value(&client)?;
        Some((client, claim))
    }

    /// Returns the client with the smallest rank, and whether it may be overtaken.
    fn smallest_rank(&mut self, basis: &ShareBasis) -> Option<(K, bool)> {
        self.leave_vanished_resources(basis);
        loop {
            let heads = self.buckets.iter().filter_map(|(bucket, ranks)| {
                let (_, client) = ranks.first()?;
                let (claim, _) = self.claims.get(client)?;
                let bound = basis.resource_share(bucket.as_ref(), &claim.allocated);
                Some((claim.rank(bound), client, claim))
            });
            let (rank, client, claim) = heads.min_by_key(|(rank, client, _)| (*rank, *client))?;
            let (bucket, share) = basis.dominant(&claim.allocated);
            if share.per_weight(claim.weight_milli) == rank.share {
                return Some((client.clone(), may_be_overtaken(&rank, claim)));
            }
            let client = client.clone();
            let claim = claim.clone();
            self.remove(&client);
            self.insert(&client, claim, bucket);
        }
    }

    /// Returns the client with the least past usage among those that are less than one task above
    /// every client before them.
    fn least_used<'a>(
        &'a self,
        heads: impl Iterator<Item = &'a K>,
        basis: &ShareBasis,
    ) -> Option<(&'a K, &'a DrfClaim)> {
        let heads = heads.filter_map(|client| {
            let (claim, _) = self.claims.get(client)?;
            Some((claim.dominant_rank(basis), client, claim))
        });
        let mut heads: Vec<(DrfRank, &K, &DrfClaim)> = heads.collect();
        heads.sort_unstable_by_key(|(rank, client, _)| (*rank, *client));
        heads.truncate(NEAR_MAX);
        let (first, client, claim) = *heads.first()?;
        let mut best = (client, claim);
        // Equal shares are already in order of past usage.
        if heads
            .last()
            .is_some_and(|(last, ..)| last.share == first.share)
        {
            return Some(best);
        }
        let mut least = first.past;
        let mut ceiling = claim.share_after(basis);
        for (rank, client, claim) in heads.into_iter().skip(1) {
            if !rank.is_near(&first, ceiling) {
                break;
            }
            if rank.past < least {
                (least, best) = (rank.past, (client, claim));
            }
            ceiling = ceiling.min(claim.share_after(basis));
        }
        Some(best)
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
            .map(|(_, client)| client.clone());
        for client in clients.collect::<Vec<_>>() {
            let claim = self.claims.get(&client).map(|(claim, _)| claim.clone());
            self.remove(&client);
            self.set(&client, claim, basis);
        }
    }

    fn insert(&mut self, client: &K, claim: DrfClaim, bucket: ResourceBucket) {
        let has_buckets = !self.buckets.is_empty();
        let mut add_rank = |client: &K, (claim, bucket): &(DrfClaim, ResourceBucket)| {
            let ranks = self.buckets.entry(bucket.clone()).or_default();
            ranks.insert((bucket_rank(claim, bucket), client.clone()));
        };
        let entry = (claim, bucket);
        if has_buckets {
            add_rank(client, &entry);
        }
        self.claims.insert(client.clone(), entry);
        if !has_buckets && self.claims.len() > NEAR_MAX {
            self.claims
                .iter()
                .for_each(|(client, entry)| add_rank(client, entry));
        }
    }

    fn remove(&mut self, client: &K) {
        let Some((claim, bucket)) = self.claims.remove(client) else {
            return;
        };
        if let Some(ranks) = self.buckets.get_mut(&bucket) {
            ranks.remove(&(bucket_rank(&claim, &bucket), client.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn resources(text: &str) -> Resources {
        let list: stoa_manifests::resources::ResourceList = text.parse().unwrap();
        list.exact().unwrap()
    }

    proptest! {
        /// There are enough clients for the order to change to buckets on the way.
        #[test]
        fn the_first_client_has_the_smallest_share(
            steps in prop::collection::vec((0..2 * NEAR_MAX, any::<[u8; 4]>()), 1..80),
        ) {
            let mut order = DrfOrder::default();
            let mut basis = ShareBasis::default();
            let mut model = BTreeMap::new();
            let amounts = |cpus, gpus| resources(&format!("cpus={};gpus={}", cpus % 8, gpus % 8));
            for (client, [cpus, gpus, all_cpus, all_gpus]) in steps {
                let allocated = ExactSum::from_resources(&amounts(cpus, gpus));
                let claim = DrfClaim::unweighted(allocated, 0.0, &std::sync::Arc::default());
                let claim = (cpus < 200).then_some(claim);
                model.insert(client, claim.clone());
                order.set(&client, claim, &basis);
                basis.set_total(&amounts(all_cpus, all_gpus));
                let shares = model.iter().filter_map(|(client, claim)| {
                    Some((basis.share(&claim.as_ref()?.allocated), client))
                });
                let expected = shares.min().map(|(_, client)| client);
                prop_assert_eq!(order.first(&basis).map(|(client, _)| client), expected);
            }
        }
    }

    #[test]
    fn new_total_changes_which_client_is_first() {
        let mut order = DrfOrder::default();
        let mut basis = ShareBasis::default();
        basis.set_total(&resources("cpus=100;gpus=10"));
        for (client, has) in [
            ("a", "cpus=20;gpus=1"),
            ("b", "cpus=10;gpus=1.0"),
            ("c", "gpus=3"),
        ] {
            let allocated = ExactSum::from_resources(&resources(has));
            let claim = DrfClaim::unweighted(allocated, 0.0, &std::sync::Arc::default());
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
            let mut served = Vec::new();
            while let Some((client, claim)) = order.first(&basis) {
                let client = *client;
                served.push((client, claim.clone()));
                order.remove(&client);
            }
            let names: Vec<&str> = served.iter().map(|(client, _)| *client).collect();
            for (client, claim) in served {
                order.set(&client, Some(claim), &basis);
            }
            assert_eq!(names.join(" "), expected, "{total} without {unshared}");
        }
    }
}
