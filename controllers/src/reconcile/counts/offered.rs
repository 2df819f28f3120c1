//! What the outstanding offers of each pool hold.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use stoa_manifests::resources::{ResourceList, Resources};

use crate::ledger::self_and_ancestors;
use crate::reconcile::ReconcileContext;

/// The sums by pool, each including the pool's descendants. Computed at most once per pass, since
/// that visits every offer.
#[derive(Debug, Default)]
pub(super) struct OfferedSums(OnceCell<BTreeMap<String, Resources>>);

impl OfferedSums {
    pub(super) fn of(&self, cluster: &ReconcileContext<'_>, pool: &str) -> ResourceList {
        let sum = self.0.get_or_init(|| sums_by_pool(cluster)).get(pool);
        sum.map(Resources::to_list).unwrap_or_default()
    }
}

fn sums_by_pool(cluster: &ReconcileContext<'_>) -> BTreeMap<String, Resources> {
    let mut direct: BTreeMap<&str, Resources> = BTreeMap::new();
    for offer in cluster.offers.iter() {
        if let Some(pool) = offer.target.pool.as_deref() {
            let sum = direct.entry(pool).or_default();
            *sum = sum.saturating_add(&Resources::new(offer.charged.scalars()));
        }
    }

    let mut sums: BTreeMap<String, Resources> = BTreeMap::new();
    for (pool, amount) in direct {
        for level in self_and_ancestors(pool) {
            let sum = sums.entry(level.to_owned()).or_default();
            *sum = sum.saturating_add(&amount);
        }
    }
    sums
}
