//! ResourcePool: rejects a guarantee that cannot be met, and shows the arithmetic.
//!
//! Other pools and agents are read without guarding the write, because their status changes all the
//! time. Instead, all changes of quotas write one shared record.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::agent_group::is_borrowed;
use stoa_manifests::kinds::{AgentSpec, GROUP, Quota, ResourcePoolSpec};
use stoa_manifests::resources::{Milli, ResourceList, Resources, amount_text, canonical};
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;

/// How many pools a message names; the rest are counted.
const POOLS_LISTED_MAX: usize = 5;

/// The part of a pool that is read here.
#[derive(Debug, Default, Deserialize)]
struct PoolQuotaJson {
    #[serde(default)]
    spec: PoolQuotaSpecJson,
}

#[derive(Debug, Default, Deserialize)]
struct PoolQuotaSpecJson {
    quota: Option<Quota>,
}

/// The part of an agent that is read here.
#[derive(Debug, Deserialize)]
struct AgentCapacityJson {
    #[serde(default)]
    spec: AgentSpec,
    status: AgentCapacityStatusJson,
}

#[derive(Debug, Deserialize)]
struct AgentCapacityStatusJson {
    #[serde(default)]
    allocatable: ResourceList,
    #[serde(default)]
    capacity: ResourceList,
}

/// Quotas by pool name. Pools without one are left out.
type PoolQuotas = BTreeMap<String, Quota>;

/// Checks a pool's guarantees against its ancestors, its descendants and the total capacity of all
/// agents. A write passes if it leaves the quota unchanged or does not make an existing violation
/// worse.
///
/// # Errors
/// 422, listing every guarantee that cannot be met.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.changes_spec() {
        return Ok(());
    }

    let object = &request.object;
    let new = object
        .spec::<ResourcePoolSpec>()
        .ok()
        .and_then(|spec| spec.quota.clone());
    let before = request
        .old
        .and_then(|old| codec::from_value::<PoolQuotaJson>(old).ok()?.spec.quota);
    if new == before {
        return Ok(());
    }
    record_change(request.staged);

    let staged = &*request.staged;
    let name = metadata::text(object, "name");
    let mut quotas = stored_quotas(staged);
    quotas.remove(name);
    quotas.extend(before.map(|quota| (name.to_owned(), quota)));
    let known = GuaranteeTotals::new(&quotas).violations(name, None);
    let known_sum = GuaranteeTotals::new(&quotas).children_sum("");
    quotas.remove(name);
    let forced = new.as_ref().is_some_and(|quota| quota.force);
    quotas.extend(new.clone().map(|quota| (name.to_owned(), quota)));
    let totals = GuaranteeTotals::new(&quotas);
    let grows = !known_sum.contains(&totals.children_sum(""));
    let agents = if grows && !forced {
        total_capacity(staged)
    } else {
        None
    };
    let mut violations = totals.violations(name, agents.as_ref());
    violations.retain(|violation| match violation.bound {
        GuaranteeBound::Agents => violation.guaranteed > known_sum.get(&violation.resource),
        GuaranteeBound::Guarantee(_) | GuaranteeBound::Limit(_) => {
            !known.iter().any(|old| violation.is_no_worse(old))
        }
    });

    let quota = new.unwrap_or_default();
    let causes = violations.iter().map(|b| b.cause(name, &quota, &totals));
    request
        .write
        .resource
        .reject_invalid(object, causes.collect())
}

/// Counts the change in the shared record. Of two concurrent changes, the second then fails its guard, is
/// planned again, and sees the first. Guards on the other pools would miss one that is being created.
fn record_change(staged: &mut StagedTxn) {
    let key = keys::pool_quotas();
    let before = staged.read(&key);
    let changes = before.and_then(|record| record["changes"].as_u64());
    // The store's encoding expects the header of an object.
    let record = json!({
        "kind": "PoolQuotas", "apiVersion": "internal", "metadata": {"name": "pools"},
        "changes": changes.unwrap_or(0) + 1,
    });
    staged.put(&key, record);
}

fn stored_quotas(staged: &StagedTxn) -> PoolQuotas {
    let keys = staged.keys(&keys::resource_prefix(GROUP, "resourcepools"));
    let quotas = keys.iter().filter_map(|key| {
        let quota = staged.peek::<PoolQuotaJson>(key)?.spec.quota?;
        Some((keys::parse(key)?.name.to_owned(), quota))
    });
    quotas.collect()
}

/// Returns the total capacity of all agents that are not borrowed, or `None` if there are none yet.
fn total_capacity(staged: &StagedTxn) -> Option<Resources> {
    let keys = staged.keys(&keys::resource_prefix(GROUP, "agents"));
    let agents = keys
        .iter()
        .filter_map(|key| staged.peek::<AgentCapacityJson>(key))
        .filter(|agent| !is_borrowed(&agent.spec.taints));
    let capacities = agents.map(|AgentCapacityJson { status, .. }| {
        let known = [status.allocatable, status.capacity];
        let mut known = known.iter().filter(|list| !list.is_empty());
        let capacity = known.next().and_then(|list| list.exact().ok());
        capacity.unwrap_or_default().without_ports()
    });
    let total = capacities.reduce(|sum, capacity| saturating_add(&sum, &capacity));
    total.filter(|total| !total.is_zero())
}

/// Returns the saturating sum.
fn saturating_add(a: &Resources, b: &Resources) -> Resources {
    let mut sum = a.clone();
    for (name, more) in b.scalars() {
        let both = sum.get(name).checked_add(more);
        sum.set(name, both.unwrap_or(Milli::MAX));
    }
    sum
}

/// Guarantees summed along the pool tree. A pool counts with the larger of its own guarantee and
/// the sum of its children's.
struct GuaranteeTotals<'a> {
    quotas: &'a PoolQuotas,
    /// The effective guarantee of each pool, including its descendants.
    effective: BTreeMap<&'a str, Resources>,
    /// The sum of the effective guarantees of each pool's children. The empty name is the root.
    children: BTreeMap<&'a str, Resources>,
}

impl<'a> GuaranteeTotals<'a> {
    fn new(quotas: &'a PoolQuotas) -> Self {
        let names: BTreeSet<&str> = quotas.keys().flat_map(|name| lineage(name)).collect();
        let mut names: Vec<&str> = names.into_iter().collect();
        names.sort_by_key(|name| Reverse(name.matches('.').count()));
        let mut effective = BTreeMap::new();
        let mut children = BTreeMap::<&str, Resources>::new();
        for name in names {
            let own = quotas.get(name).map(|quota| exact(&quota.guarantees));
            let theirs = children.get(name).cloned().unwrap_or_default();
            let need = own.unwrap_or_default().max(&theirs);
            let sum = children.entry(parent(name)).or_default();
            *sum = saturating_add(sum, &need);
            effective.insert(name, need);
        }
        Self {
            quotas,
            effective,
            children,
        }
    }

    /// Returns the sum of the guarantees of a pool's children.
    fn children_sum(&self, name: &str) -> Resources {
        self.children.get(name).cloned().unwrap_or_default()
    }

    /// Returns the guarantees that cannot be met, in this pool and its ancestors.
    fn violations(&self, pool: &str, agents: Option<&Resources>) -> Vec<GuaranteeViolation> {
        let mut violations = Vec::new();
        for name in lineage(pool) {
            let Some(quota) = self.quotas.get(name) else {
                continue;
            };
            let guarantees = exact(&quota.guarantees);
            let limits = exact(&quota.limits);
            for (resource, guaranteed) in self.children_sum(name).scalars() {
                let mut compare = |bound: GuaranteeBound, list: &ResourceList, max: Milli| {
                    let mut named = list.iter().map(|(name, _)| canonical(name));
                    if guaranteed > max && named.any(|name| name == resource) {
                        violations.push(GuaranteeViolation {
                            bound,
                            resource: resource.to_owned(),
                            guaranteed,
                            max,
                        });
                    }
                };
                let max = guarantees.get(resource);
                compare(
                    GuaranteeBound::Guarantee(name.to_owned()),
                    &quota.guarantees,
                    max,
                );
                let max = limits.get(resource);
                compare(GuaranteeBound::Limit(name.to_owned()), &quota.limits, max);
            }
        }

        let Some(agents) = agents else {
            return violations;
        };
        let all = self.children_sum("");
        for (resource, guaranteed) in all.scalars() {
            let max = agents.get(resource);
            if guaranteed > max {
                violations.push(GuaranteeViolation {
                    bound: GuaranteeBound::Agents,
                    resource: resource.to_owned(),
                    guaranteed,
                    max,
                });
            }
        }
        violations
    }

    /// Formats the children's guarantees for one resource: `eng.a 3 + eng.b 2`.
    fn terms(&self, above: &str, resource: &str) -> String {
        let needs = self
            .effective
            .iter()
            .map(|(name, need)| (*name, need.get(resource)));
        let mut needs: Vec<(&str, Milli)> = needs
            .filter(|(name, need)| parent(name) == above && !need.is_zero())
            .collect();
        needs.sort_by_key(|(name, need)| (Reverse(*need), *name));
        let more = needs.len().saturating_sub(POOLS_LISTED_MAX);
        let named = needs.iter().take(POOLS_LISTED_MAX);
        let named = named.map(|(name, need)| format!("{name} {}", amount_text(resource, *need)));
        let mut terms: Vec<String> = named.collect();
        if more > 0 {
            terms.push(format!("{more} more pools"));
        }
        terms.join(" + ")
    }
}

/// The amount that a sum of guarantees exceeds.
#[derive(Clone, Debug, PartialEq, Eq)]
enum GuaranteeBound {
    /// The guarantee of this pool.
    Guarantee(String),
    /// The limit of this pool.
    Limit(String),
    /// The total capacity of all agents.
    Agents,
}

/// A guarantee that cannot be met.
#[derive(Clone, Debug, PartialEq, Eq)]
struct GuaranteeViolation {
    bound: GuaranteeBound,
    resource: String,
    guaranteed: Milli,
    max: Milli,
}

impl GuaranteeViolation {
    fn is_no_worse(&self, old: &Self) -> bool {
        let over = |violation: &Self| violation.guaranteed.saturating_sub(violation.max);
        self.bound == old.bound && self.resource == old.resource && over(self) <= over(old)
    }

    /// Builds the validation error, at the field of `pool` that causes it.
    fn cause(&self, pool: &str, quota: &Quota, totals: &GuaranteeTotals<'_>) -> StatusCause {
        let resource = &self.resource;
        let text = |amount| amount_text(resource, amount);
        let guaranteed = text(self.guaranteed);
        let max = text(self.max);
        let sum = |above: &str| {
            let terms = totals.terms(above, resource);
            format!("are guaranteed {guaranteed} {resource} together ({terms})")
        };
        let (list, detail) = match &self.bound {
            GuaranteeBound::Guarantee(above) => (
                "guarantees",
                format!(
                    "the pools directly below {above} {}, but {above} itself only {max}: a \
                     child's guarantee is part of its parent's, so raise the guarantee of {above} \
                     first, or lower theirs",
                    sum(above)
                ),
            ),
            GuaranteeBound::Limit(above) => (
                if above == pool {
                    "limits"
                } else {
                    "guarantees"
                },
                format!(
                    "the pools directly below {above} {}, but the limit of {above} is {max}: \
                     raise its limit first, or lower the guarantees",
                    sum(above)
                ),
            ),
            GuaranteeBound::Agents => (
                "guarantees",
                format!(
                    "all pools {}, but all agents together have {max}: lower the guarantees, or \
                     set spec.quota.force to true",
                    sum("")
                ),
            ),
        };
        let written = match list {
            "limits" => &quota.limits,
            _ => &quota.guarantees,
        };
        let mut written = written.iter();
        let written = written.find(|(name, _)| canonical(name) == resource);
        let (name, amount) = written.unzip();
        let field = format!("spec.quota.{list}.{}", name.unwrap_or(resource));
        StatusCause::invalid(field, &json!(amount), &detail)
    }
}

/// Parses the quantities, without ports. Invalid ones are rejected elsewhere.
fn exact(list: &ResourceList) -> Resources {
    list.exact().unwrap_or_default().without_ports()
}

/// Returns the pool and its ancestors.
fn lineage(pool: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(pool), |name| {
        name.rsplit_once('.').map(|(parent, _)| parent)
    })
}

/// Returns the name of a pool's parent; empty for a top-level pool.
fn parent(pool: &str) -> &str {
    pool.rsplit_once('.').map_or("", |(parent, _)| parent)
}
