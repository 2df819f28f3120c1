//! `DecayedUsage`: the exponentially weighted average of an allocation over time.
//!
//! Amounts are averaged rather than shares, so that the average does not depend on the size of the
//! cluster. A pool's average is stored in its status, from which the next leader continues.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::pool::{AverageUsage, PastUsage};

use super::Shares;
use super::order::ShareBasis;
use super::sum::ExactSum;
use crate::model::{CachedPool, ObjectName};
use crate::time::UnixMillis;
use crate::txn;

/// The default half-life. A day evens out tasks that run for hours.
const HALF_LIFE: Span = Span::from_hours(24);

/// Average amounts in thousandths, as of `at`.
#[derive(Clone, Debug, Default)]
pub(super) struct DecayedUsage {
    at: UnixMillis,
    averages: Vec<(ObjectName, f64)>,
}

impl DecayedUsage {
    /// Reads the pool's status, and assumes that the allocation recorded there lasted until now.
    pub(super) fn restore(pool: &CachedPool, now: UnixMillis) -> Option<Self> {
        let stored = pool.status.past_usage.as_ref()?;
        let valid = stored.resources.iter().filter(|usage| usage.average >= 0.0);
        let averages = valid.map(|usage| (usage.name.as_str().into(), usage.average * 1_000.0));
        let mut usage = Self {
            at: UnixMillis::checked_from_timestamp(stored.at.0)?.min(now),
            averages: averages.collect(),
        };
        let held = ExactSum::from_resources(&pool.status.allocated.exact().unwrap_or_default());
        usage.accrue(&held, pool.half_life, now);
        Some(usage)
    }

    pub(super) fn is_behind(&self, now: UnixMillis) -> bool {
        self.at < now
    }

    /// Records that `held` was allocated from the last update until now.
    pub(super) fn accrue(&mut self, held: &ExactSum, half_life: Option<Span>, now: UnixMillis) {
        if !self.is_behind(now) {
            return;
        }
        let elapsed = now - std::mem::replace(&mut self.at, now);
        let half_life = half_life.unwrap_or(HALF_LIFE);
        if half_life == Span::ZERO {
            self.averages.clear();
            return;
        }
        for (resource, _) in held.iter() {
            if !self.averages.iter().any(|(known, _)| known == resource) {
                self.averages.push((resource.clone(), 0.0));
            }
        }
        let half_lives = to_float(elapsed.ms().into()) / to_float(half_life.ms().into());
        let weight = -(-half_lives * std::f64::consts::LN_2).exp_m1();
        for (resource, average) in &mut self.averages {
            *average += (to_float(held.get(resource)) - *average) * weight;
        }
    }

    /// Returns the dominant share of the averages.
    pub(super) fn share(&self, basis: &ShareBasis) -> f64 {
        self.share_in(basis, |_| true)
    }

    /// Returns the largest share among the resources for which `counts` is true.
    pub(super) fn share_in(&self, basis: &ShareBasis, counts: impl Fn(&ObjectName) -> bool) -> f64 {
        let counted = self
            .averages
            .iter()
            .filter(|(resource, _)| counts(resource));
        let shares = counted.filter_map(|(resource, average)| {
            let total = basis.total(resource);
            (total > 0).then(|| average / to_float(total))
        });
        shares.fold(0.0, f64::max)
    }
}

impl Shares {
    /// Returns the pool's past usage for its status, or `None` if it has never held anything. Its time
    /// also paces the writes of a pool's spending.
    #[must_use]
    pub(crate) fn past_usage(&self, pool: &str) -> Option<PastUsage> {
        let node = self.pools.get(pool)?;
        let usage = node.usage_at(self.now);
        let resources = usage.averages.iter().map(|(name, average)| AverageUsage {
            name: name.to_string(),
            average: average / 1_000.0,
        });
        let has_budget = node.pool.as_ref().is_some_and(|pool| pool.budget.is_some());
        (!usage.averages.is_empty() || !node.subtree.is_empty() || has_budget).then(|| PastUsage {
            at: MicroTime(txn::timestamp(self.now)),
            resources: resources.collect(),
        })
    }
}

#[expect(clippy::cast_precision_loss, reason = "an average need not be exact")]
fn to_float(amount: u128) -> f64 {
    amount as f64
}

#[cfg(test)]
mod tests {
    use stoa_manifests::resources::{Milli, Resources};

    use super::*;

    #[test]
    fn usage_halves_with_each_half_life() {
        let cpus = |count| Resources::new([("cpus", Milli::from_units(count).unwrap())]);
        let mut basis = ShareBasis::default();
        basis.set_total(&cpus(8));
        let mut usage = DecayedUsage::default();
        for (held, now_ms, expected) in [(8, 1_000, 0.5), (0, 3_000, 0.125), (1, 9_000, 0.125)] {
            usage.accrue(
                &ExactSum::from_resources(&cpus(held)),
                Some(Span::from_secs(1)),
                UnixMillis::from_ms(now_ms),
            );
            assert!((usage.share(&basis) - expected).abs() < 1e-9, "at {now_ms}");
        }
    }
}
