//! A pool's `Guaranteed` condition. It is False while a task or placeholder that fits within the
//! guarantee waits.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use stoa_manifests::condition::Condition;
use stoa_manifests::resources::Resources;

use crate::ledger::self_and_ancestors;
use crate::model::{CachedPool, ObjectName};
use crate::reconcile::ReconcileContext;
use crate::time::UnixMillis;
use crate::txn;

const GUARANTEED: &str = "Guaranteed";

/// For each pool, the largest amounts that waiting tasks within its guarantee request. Computed at
/// most once per pass, since that visits every class of the queue.
#[derive(Debug, Default)]
pub(super) struct UnmetGuarantees(OnceCell<BTreeMap<ObjectName, Resources>>);

impl UnmetGuarantees {
    /// Returns the pool's condition, or `None` if it has no guarantee and never had one.
    pub(super) fn condition(
        &self,
        cluster: &ReconcileContext<'_>,
        pool: &CachedPool,
        waiting: i64,
        now: UnixMillis,
    ) -> Option<Condition> {
        let mut known = pool.status.conditions.iter();
        if pool.guarantees.is_zero() && !known.any(|condition| condition.kind == GUARANTEED) {
            return None;
        }
        let requests =
            (!cluster.queue.is_empty()).then(|| self.0.get_or_init(|| requests_by_pool(cluster)));
        let message = requests
            .and_then(|requests| requests.get(&pool.name))
            .map(|requested| {
                let unused = pool
                    .guarantees
                    .saturating_sub(&cluster.shares.subtree_allocation(&pool.name));
                let missing = Resources::new(
                    unused
                        .scalars()
                        .filter(|(name, _)| !requested.get(name).is_zero()),
                );
                let promised = &pool.guarantees;
                let who = match waiting {
                    0 => "a framework or reservation waits".to_owned(),
                    _ => format!("{waiting} of its tasks wait"),
                };
                format!("it is guaranteed {promised}, and lacks {missing} of that while {who}")
            });
        let (status, reason) = if message.is_some() {
            ("False", "Unmet")
        } else {
            ("True", "Met")
        };
        Some(Condition {
            kind: GUARANTEED.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message,
            last_transition_time: Some(txn::condition_time(now)),
        })
    }
}

fn requests_by_pool(cluster: &ReconcileContext<'_>) -> BTreeMap<ObjectName, Resources> {
    let cache = cluster.cache;
    let mut requests = BTreeMap::<ObjectName, Resources>::new();
    for (framework, class, ..) in cluster.queue.classes() {
        let pools = cache
            .queued_framework(framework)
            .into_iter()
            .flat_map(|of| of.unsuppressed_pools());
        let levels = pools
            .flat_map(|pool| self_and_ancestors(pool))
            .filter_map(|level| cache.pools.get(level));
        for level in levels.filter(|level| !level.guarantees.is_zero()) {
            let Some(total) = cluster
                .queue
                .peek_unit(cache, framework, class)
                .map(|unit| unit.total())
            else {
                break;
            };
            if cluster.shares.fits_guarantee(&level.name, &total) {
                let known = requests.entry(level.name.clone()).or_default();
                *known = Resources::max(known, &total);
            }
        }
    }
    requests
}
