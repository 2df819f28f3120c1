//! Weights that follow past usage (`spec.weightRange`).
//!
//! Among its busy siblings, a pool is entitled to the fraction S of their weights, and has had the
//! fraction U of their past usage. Its weight is multiplied by S/U, within its range. Nothing is stored
//! but the past usage. Guarantees are served before weights count, so they are not affected.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;

use super::node::PoolNode;
use super::{Shares, parent_of};
use crate::ledger::self_and_ancestors;
use crate::model::ObjectName;

/// The minimum interval between updates. Each visits all pools.
const INTERVAL: Span = Span::from_secs(1);

/// The configured weight and the past share of one pool, or the sums of those of several.
#[derive(Clone, Copy, Debug, Default)]
struct WeightAndUsage {
    weight: f64,
    usage: f64,
}

impl Shares {
    /// Returns the weight that applies to the pool now, in thousandths.
    #[must_use]
    pub fn weight_milli(&self, pool: &str) -> u64 {
        self.pools.get(pool).map_or(1_000, PoolNode::weight_milli)
    }

    /// Updates the weights if that is due. `waiting` returns the pools that have waiting work.
    pub(crate) fn update_weights<'a, I>(&mut self, waiting: impl FnOnce() -> I)
    where
        I: Iterator<Item = &'a ObjectName>,
    {
        if self.ranged.is_empty() || self.now < self.next_weights {
            return;
        }
        self.next_weights = self.now + INTERVAL;
        let waiting: BTreeSet<&str> = waiting()
            .flat_map(|pool| self_and_ancestors(pool))
            .collect();
        let is_busy = |node: &PoolNode| !node.subtree.is_empty() || waiting.contains(&*node.name);
        let mut busy: BTreeMap<ObjectName, WeightAndUsage> = BTreeMap::new();
        for node in self.pools.values().filter(|node| is_busy(node)) {
            if let Some(parent) = parent_of(&node.name) {
                let sum = busy.entry(parent.into()).or_default();
                *sum = sum.plus(self.weight_and_usage(node));
            }
        }
        for name in &self.ranged {
            let Some(node) = self.pools.get(name) else {
                continue;
            };
            let own = self.weight_and_usage(node);
            let siblings = parent_of(name).and_then(|parent| busy.get(parent));
            let siblings = siblings.copied().unwrap_or_default();
            let all = if is_busy(node) {
                siblings
            } else {
                siblings.plus(own)
            };
            if let Some(node) = self.pools.get_mut(name) {
                node.usage_weight_milli = Some(own.adjusted_milli(all));
                self.outdated.insert(name.clone());
            }
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "weights are below 2^30")]
    fn weight_and_usage(&self, node: &PoolNode) -> WeightAndUsage {
        WeightAndUsage {
            weight: node.pool.as_ref().map_or(1_000, |pool| pool.weight_milli) as f64,
            usage: node.usage_at(self.now).share(&self.basis),
        }
    }
}

impl WeightAndUsage {
    fn plus(self, other: Self) -> Self {
        Self {
            weight: self.weight + other.weight,
            usage: self.usage + other.usage,
        }
    }

    /// Returns the weight multiplied by S/U. `all` includes this pool.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast saturates for a pool without usage, and its range then bounds the weight"
    )]
    fn adjusted_milli(self, all: Self) -> u64 {
        let factor = if all.usage > 0.0 {
            self.weight / all.weight / (self.usage / all.usage)
        } else {
            1.0
        };
        (self.weight * factor).round() as u64
    }
}
