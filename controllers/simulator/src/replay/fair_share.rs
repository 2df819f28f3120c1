//! Computes the ideal fair share of each pool (weighted max-min fairness). At each level of the
//! pool tree, the resources in use are divided by weight among the pools that have demand.
//!
//! The ideal ignores guarantees, priorities and agent sizes, so that the report shows how much
//! fairness they cost.

use std::collections::BTreeMap;

use stoa_controllers::ledger::self_and_ancestors;
use stoa_controllers::model::ObjectName;

/// The allocation and demand of a pool's own frameworks, as shares of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct PoolUsage {
    /// Current allocation.
    pub(super) allocated: f64,
    /// Allocation plus pending requests.
    pub(super) demand: f64,
}

/// A pool's weight and limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct PoolShareSettings {
    pub(super) weight: f64,
    /// The limit, as a share of the cluster.
    pub(super) limit: f64,
}

/// The actual and fair share of a pool, including its descendants.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct PoolFairShare {
    pub(super) actual: f64,
    pub(super) fair: f64,
}

#[derive(Debug, Default)]
struct FairShareNode {
    own: PoolUsage,
    allocated: f64,
    demand: f64,
    fair: f64,
}

/// Returns each pool's actual and fair share, and a fairness index. The index is 1 if all pools
/// have their fair share, and 0 if no pool has any part of its fair share.
pub(super) fn fair_shares(
    usages: &BTreeMap<ObjectName, PoolUsage>,
    settings: impl Fn(&str) -> PoolShareSettings,
) -> (BTreeMap<ObjectName, PoolFairShare>, f64) {
    // A pool sorts after its ancestors. The root's name is empty.
    let mut nodes: BTreeMap<&str, FairShareNode> = BTreeMap::from([("", FairShareNode::default())]);
    for (pool, usage) in usages {
        for level in self_and_ancestors(pool) {
            nodes.entry(level).or_default();
        }
        nodes.entry(pool).or_default().own = *usage;
    }
    let names: Vec<&str> = nodes.keys().copied().collect();
    let mut children: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in names.iter().rev().copied() {
        let Some(node) = nodes.get_mut(name) else {
            continue;
        };
        node.allocated += node.own.allocated;
        node.demand += node.own.demand;
        if name.is_empty() {
            continue;
        }
        node.demand = node.demand.min(settings(name).limit);
        let has = node.allocated;
        let wants = node.demand;
        let parent = name.rsplit_once('.').map_or("", |(parent, _)| parent);
        if let Some(above) = nodes.get_mut(parent) {
            above.allocated += has;
            above.demand += wants;
        }
        children.entry(parent).or_default().push(name);
    }
    let mut gap = 0.0;
    let all = nodes.get("").map_or(0.0, |root| root.allocated);
    for name in names {
        let Some(node) = nodes.get_mut(name) else {
            continue;
        };
        if name.is_empty() {
            node.fair = node.allocated;
        }
        let own = node.own;
        let amount = node.fair;
        let below = children.remove(name).unwrap_or_default().into_iter();
        let wanting = below.map(|child| {
            let wants = nodes.get(child).map_or(0.0, |node| node.demand);
            (Some(child), settings(child).weight, wants)
        });
        // A pool's own frameworks compete with its children as one child of weight 1.
        let wanting = wanting.chain([(None, 1.0, own.demand)]).collect();
        for (child, part) in water_fill(amount, wanting) {
            let Some(child) = child else {
                gap += (own.allocated - part).abs();
                continue;
            };
            if let Some(node) = nodes.get_mut(child) {
                node.fair = part;
            }
        }
    }
    let fair = if all > 0.0 {
        (1.0 - gap / all / 2.0).max(0.0)
    } else {
        1.0
    };
    let dues = nodes.into_iter().filter(|(name, _)| !name.is_empty());
    let due = |node: FairShareNode| PoolFairShare {
        actual: node.allocated,
        fair: node.fair,
    };
    (
        dues.map(|(name, node)| (name.into(), due(node))).collect(),
        fair,
    )
}

/// Returns Jain's index of actual share divided by fair share, among the pools that are due
/// anything. It ranges from 1/n to 1. Returns `None` for fewer than two such pools.
pub(super) fn jain_index<'a>(pools: impl Iterator<Item = &'a PoolFairShare>) -> Option<f64> {
    let ratios = pools
        .filter(|pool| pool.fair > 0.0)
        .map(|pool| pool.actual / pool.fair);
    let (count, sum, squares) = ratios.fold((0.0, 0.0, 0.0), |(count, sum, squares), ratio| {
        (count + 1.0, sum + ratio, squares + ratio * ratio)
    });
    (count > 1.0 && squares > 0.0).then(|| sum * sum / (count * squares))
}

/// Water-filling: divides `amount` in proportion to the weights, capped by each demand.
fn water_fill<T>(mut amount: f64, mut claimants: Vec<(T, f64, f64)>) -> Vec<(T, f64)> {
    claimants.sort_by(|(_, weight, wants), (_, other_weight, other_wants)| {
        (wants / weight).total_cmp(&(other_wants / other_weight))
    });
    let mut weights: f64 = claimants.iter().map(|(_, weight, _)| weight).sum();
    let parts = claimants.into_iter().map(|(who, weight, wants)| {
        let part = (amount * weight / weights).min(wants).max(0.0);
        amount -= part;
        weights -= weight;
        (who, part)
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the fair share of each pool, given (pool, allocation, demand).
    #[track_caller]
    fn check(usages: &[(&str, f64, f64)], heavy: &str, expected: &str, fair: f64) {
        let usages = usages.iter().map(|(pool, has, wants)| {
            let usage = PoolUsage {
                allocated: *has,
                demand: *wants,
            };
            ((*pool).into(), usage)
        });
        let terms = |pool: &str| PoolShareSettings {
            weight: if pool == heavy { 3.0 } else { 1.0 },
            limit: if pool == "limited" { 0.1 } else { f64::MAX },
        };
        let (dues, found) = fair_shares(&usages.collect(), terms);
        let dues = dues
            .iter()
            .map(|(pool, due)| format!("{pool} {:.2}", due.fair));
        assert_eq!(dues.collect::<Vec<_>>().join(", "), expected);
        assert!((found - fair).abs() < 0.001, "{found}");
    }

    #[test]
    fn used_resources_are_divided_by_weight_among_pools_with_demand() {
        check(
            &[("a", 0.8, 1.0), ("b", 0.0, 1.0)],
            "",
            "a 0.40, b 0.40",
            0.5,
        );
        check(
            &[("a", 0.4, 1.0), ("b", 0.4, 1.0)],
            "a",
            "a 0.60, b 0.20",
            0.75,
        );
        check(
            &[("a", 0.7, 1.0), ("b", 0.1, 0.1)],
            "",
            "a 0.70, b 0.10",
            1.0,
        );
        check(
            &[("a", 0.5, 1.0), ("limited", 0.1, 1.0)],
            "",
            "a 0.50, limited 0.10",
            1.0,
        );
        check(&[], "", "", 1.0);
    }

    #[test]
    fn a_pool_shares_with_its_children() {
        check(
            &[("a", 0.2, 1.0), ("a.x", 0.2, 1.0), ("b", 0.4, 1.0)],
            "",
            "a 0.40, a.x 0.20, b 0.40",
            1.0,
        );
    }
}
