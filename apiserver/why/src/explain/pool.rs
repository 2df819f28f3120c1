//! Explains a pool's usage, limits and guarantees, for the pool itself and for its pending tasks.

use std::collections::BTreeMap;

use jiff::Timestamp;
use stoa_manifests::entitlement::pool_entitlements;
use stoa_manifests::kinds::{Agent, QueuePolicy, ResourcePool, ResourcePoolStatus};
use stoa_manifests::resources::{Ratio, ResourceList, Resources, canonical};

use super::first_names;
use crate::finding::{Finding, ObjectName, finding, phrase};

/// Returns the pool and its ancestors, e.g. `eng.batch`, `eng`.
pub fn with_ancestors(pool: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(pool), |name| {
        name.rsplit_once('.').map(|(parent, _)| parent)
    })
}

/// Returns the pool's name.
pub fn name(pool: &ResourcePool) -> &str {
    pool.metadata.name.as_deref().unwrap_or_default()
}

/// Describes the pool's weight range, time limits and cap on running tasks, as far as it has them.
pub(crate) fn rule_lines(pool: &ResourcePool) -> Vec<Finding> {
    let spec = &pool.spec;
    let weight = spec.weight_range.map(|range| {
        finding!(
            Configuration,
            "its weight of {weight} follows its past usage between {min} and {max}, and is now \
             {current}",
            weight = spec.weight,
            min = range.min,
            max = range.max,
            current = pool.current_weight()
        )
    });
    let times = spec.run_time.unwrap_or_default();
    let times = [
        times.default.map(|time| format!("{time} by default")),
        times.max.map(|time| format!("at most {time}")),
        times
            .min
            .map(|time| format!("{time} before it can be preempted")),
    ];
    let times = Vec::from_iter(times.into_iter().flatten()).join(", ");
    let times =
        (!times.is_empty()).then(|| finding!(Configuration, "a task runs for {times}", times));
    let running = spec.max_running.map(|max| {
        finding!(
            Configuration,
            "at most {max} of its tasks run at a time",
            max
        )
    });
    [weight, times, running].into_iter().flatten().collect()
}

/// Returns what the namespaces have spent, unless the status is that of an earlier period.
fn spending(pool: &ResourcePool, now: Timestamp) -> Option<&BTreeMap<String, f64>> {
    let period = pool.spec.budget?.period.as_duration();
    let spending = pool.status.as_ref()?.spending.as_ref()?;
    let end = spending.since.0.checked_add(period).ok();
    end.is_none_or(|end| now < end)
        .then_some(&spending.namespaces)
}

/// Returns the cap on a namespace's bids, if it has spent its budget. The cap is the *reserve
/// price*, which is the pool's minimum bid.
pub(crate) fn bid_limit(pool: &ResourcePool, namespace: &str, now: Timestamp) -> Option<f64> {
    let spent = spending(pool, now).and_then(|all| all.get(namespace));
    let is_spent = spent.copied().unwrap_or_default() >= pool.spec.budget?.amount;
    is_spent.then(|| pool.spec.reserve_price.unwrap_or_default())
}

/// Describes the pool's budget, and what one namespace or else each has spent.
pub(crate) fn budget_line(
    pool: &ResourcePool,
    namespace: Option<&str>,
    now: Timestamp,
) -> Option<Finding> {
    let budget = pool.spec.budget?;
    let mut spent: Vec<_> = spending(pool, now)
        .into_iter()
        .flatten()
        .filter(|(name, _)| namespace.is_none_or(|wanted| wanted == name.as_str()))
        .collect();
    spent.sort_by(|a, b| b.1.total_cmp(a.1));

    let spent = spent.into_iter().map(|(name, amount)| {
        if *amount >= budget.amount {
            format!("{name} {amount:.2} (competes at the reserve price)")
        } else {
            format!("{name} {amount:.2}")
        }
    });
    let spent = Some(first_names(&Vec::from_iter(spent))).filter(|names| !names.is_empty());
    Some(finding!(
        Budget,
        "budget: {amount} for each namespace every {period}; spent in this period: {spent}",
        amount = budget.amount,
        period = budget.period,
        spent = spent.as_deref().unwrap_or("nothing")
    ))
}

/// Returns a finding such as `pool eng: share 0.250 for weight 2; uses cpus 3, at most cpus 4,
/// guaranteed cpus 2`.
pub(crate) fn usage_line(pool: &ResourcePool) -> Finding {
    let none = ResourcePoolStatus::default();
    let status = pool.status.as_ref().unwrap_or(&none);
    let share = status.dominant_share.as_deref().unwrap_or("0.000");
    let mut line = finding!(
        Usage,
        "{subject}: share {share} of the cluster for weight {weight}; uses {allocated}",
        subject = ObjectName::pool(name(pool)),
        share,
        weight = pool.current_weight(),
        allocated = format_resources(&status.allocated)
    );
    if !status.offered.is_empty() {
        line.append(phrase!(
            " (in outstanding offers: {offered})",
            offered = format_resources(&status.offered)
        ));
    }
    let quota = pool.spec.quota.as_ref();
    for (what, list) in [
        ("at most", quota.map(|quota| &quota.limits)),
        ("guaranteed", quota.map(|quota| &quota.guarantees)),
    ] {
        if let Some(list) = list.filter(|list| !list.is_empty()) {
            let entries = list
                .iter()
                .map(|(name, amount)| (canonical(name), amount.clone()));
            line.append(phrase!(
                ", {what} {quota}",
                what,
                quota = format_resources(&entries.collect())
            ));
        }
    }
    line
}

/// Says which fraction of the cluster a pool is entitled to.
pub(crate) fn entitlement_line(
    pool_name: &str,
    all: &[ResourcePool],
    total: &Resources,
) -> Option<Finding> {
    // A user who may not list agents has no total, without which limits would be ignored.
    if total.is_zero() {
        return None;
    }
    let share = *pool_entitlements(all, total).get(pool_name)?;
    Some(finding!(
        Share,
        "{subject} is entitled to {share} of the cluster, by the weights and limits of the pools \
         that have tasks",
        subject = ObjectName::pool(pool_name),
        share = format!("{share:.3}")
    ))
}

/// Describes the pool's decayed past usage as of its last status update, if it has any.
pub(crate) fn past_usage_line(pool: &ResourcePool, total: &Resources) -> Option<Finding> {
    let usage = pool.status.as_ref()?.past_usage.as_ref()?;
    let shares = usage.resources.iter().filter_map(|resource| {
        // The total is in thousandths, and the average in whole units.
        let all = Ratio::new(total.get(&resource.name).as_u128(), 1_000)?.to_f64();
        (all > 0.0).then(|| (resource.average / all, &resource.name))
    });
    let (share, resource) = shares.max_by(|a, b| a.0.total_cmp(&b.0))?;
    Some(finding!(
        Share,
        "past usage: {share} of the cluster's {resource}; it decides between similar shares",
        share = format!("{share:.6}"),
        resource
    ))
}

/// Formats a resource list. Keeps zero amounts, because 0 is a valid limit.
pub fn format_resources(list: &ResourceList) -> String {
    let all: Vec<String> = list
        .iter()
        .map(|(name, amount)| format!("{name} {amount}"))
        .collect();
    if all.is_empty() {
        "nothing".to_owned()
    } else {
        all.join(", ")
    }
}

/// Returns the total allocatable resources of all agents, excluding ports.
#[must_use]
pub fn total_allocatable(agents: &[Agent]) -> Resources {
    let allocatable = agents.iter().filter_map(|agent| {
        let allocatable = agent.status.as_ref()?.allocatable.exact().ok()?;
        Some(allocatable.without_ports())
    });
    // Skip amounts that would overflow the sum.
    allocatable.fold(Resources::default(), |sum, resources| {
        sum.checked_add(&resources).unwrap_or(sum)
    })
}

/// Lists the sibling pools with pending tasks whose weighted share is smaller. Returns `None`
/// unless the pool and a sibling both have pending tasks.
pub(crate) fn siblings_ahead(
    pool: &ResourcePool,
    all: &[ResourcePool],
    total: &Resources,
) -> Option<Finding> {
    let parent = |pool: &ResourcePool| with_ancestors(name(pool)).nth(1).map(str::to_owned);
    let waits = |pool: &&ResourcePool| pool.status.as_ref().is_some_and(|s| s.waiting > 0);
    let own_share = weighted_share(pool, total);
    let own_parent = parent(pool);
    if !waits(&pool) {
        return None;
    }

    let siblings = all
        .iter()
        .filter(waits)
        .filter(|other| parent(other) == own_parent);
    // The pool itself is among them. Alone, it competes with nobody.
    if siblings.clone().count() < 2 {
        return None;
    }

    let mut ahead: Vec<(Ratio, &str)> = siblings
        .map(|other| (weighted_share(other, total), name(other)))
        .filter(|(share, _)| *share < own_share)
        .collect();
    ahead.sort();

    let names: Vec<String> = ahead
        .iter()
        .map(|(share, name)| format!("{name} ({share})"))
        .collect();
    Some(if names.is_empty() {
        finding!(
            Share,
            "its weighted share is {own_share}, the lowest among sibling pools with pending tasks",
            own_share
        )
    } else {
        let names = first_names(&names);
        finding!(
            Share,
            "its weighted share is {own_share}; smaller: {names}",
            own_share,
            names
        )
    })
}

fn weighted_share(pool: &ResourcePool, total: &Resources) -> Ratio {
    let allocated = pool
        .status
        .as_ref()
        .map(|status| status.allocated.exact())
        .and_then(Result::ok)
        .unwrap_or_default();
    let share = allocated.dominant_share(total);
    let share = share.map_or(Ratio::ZERO, |(_, share)| share);
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a float cast saturates, and weights are at most a million"
    )]
    let weight_milli = (pool.current_weight() * 1_000.0) as u64;
    share.per_weight(weight_milli)
}

/// Describes a `LimitedPrice` pool, in which tasks bid for resources. As in
/// `docs/reference/scheduling.md`, C is the pool's limit, or else the cluster's capacity, and ΣR is
/// what is allocated to the pool.
pub(crate) fn price_line(
    pool: &ResourcePool,
    total: &Resources,
    resource: &str,
) -> Option<Finding> {
    if pool.spec.policy != QueuePolicy::LimitedPrice {
        return None;
    }
    let exact = |list: &ResourceList| list.exact().unwrap_or_default();
    let quota = pool.spec.quota.as_ref().map(|quota| &quota.limits);
    let limit = quota.filter(|limits| limits.get(resource).is_some());
    let capacity = limit.map_or_else(|| total.clone(), exact).get(resource);
    let status = pool.status.as_ref();
    let placed = status
        .map(|status| exact(&status.allocated))
        .unwrap_or_default()
        .get(resource);
    let amount = |amount| stoa_manifests::resources::amount_text(resource, amount);
    Some(finding!(
        Price,
        "{subject}: C = {capacity} {resource}, placed ΣR = {placed}, {free} free; reserve price \
         {reserve_price}",
        subject = ObjectName::pool(name(pool)),
        capacity = amount(capacity),
        resource,
        placed = amount(placed),
        free = amount(capacity.saturating_sub(placed)),
        reserve_price = pool.spec.reserve_price.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pool(name: &str, spec: &Value, cpus: &str, waiting: i64) -> ResourcePool {
        let object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": { "name": name },
            "spec": spec,
            "status": { "allocated": { "cpus": cpus }, "dominantShare": "0.250", "waiting": waiting },
        });
        serde_json::from_value(object).unwrap()
    }

    fn total() -> Resources {
        let total: ResourceList = "cpus=10".parse().unwrap();
        total.exact().unwrap()
    }

    #[test]
    fn usage_line_shows_share_weight_and_quota() {
        let quota = json!({ "limits": { "cpus": "4" }, "guarantees": { "cpus": "2" } });
        let spec =
            json!({ "weight": 2, "quota": quota, "policy": "LimitedPrice", "reservePrice": 3 });
        let pool = pool("eng.batch", &spec, "3", 0);
        assert_eq!(
            usage_line(&pool),
            "pool eng.batch: share 0.250 of the cluster for weight 2; uses cpus 3, at most cpus 4, guaranteed cpus 2"
        );
        assert_eq!(
            price_line(&pool, &total(), "cpus").unwrap(),
            "pool eng.batch: C = 4 cpus, placed ΣR = 3, 1 free; reserve price 3"
        );
        assert!(with_ancestors("eng.batch").eq(["eng.batch", "eng"]));
    }

    #[test]
    fn the_current_weight_and_the_spending_of_this_period_are_shown() {
        let pool: ResourcePool = crate::workload::fixtures::read(
            "{metadata: {name: p}, spec: {weightRange: {min: 0.5, max: 2}, reservePrice: 1, budget: {amount: 10, period: 1h}}, \
             status: {weight: 0.75, spending: {since: '1970-01-01T00:00:00Z', namespaces: {a: 2, b: 10}}}}",
        );
        assert!(
            rule_lines(&pool)[0]
                .text()
                .ends_with("between 0.5 and 2, and is now 0.75")
        );
        for (namespace, second, end, limit) in [
            (
                None,
                0,
                ": b 10.00 (competes at the reserve price), a 2.00",
                Some(1.0),
            ),
            (Some("a"), 0, ": a 2.00", Some(1.0)),
            (None, 3_600, ": nothing", None),
        ] {
            let now = Timestamp::from_second(second).unwrap();
            let line = budget_line(&pool, namespace, now).unwrap();
            assert!(line.text().ends_with(end), "{line}");
            assert_eq!(bid_limit(&pool, "b", now), limit);
        }
    }

    #[test]
    fn only_siblings_with_pending_tasks_rank_ahead() {
        let none = json!({});
        let all = [
            pool("a", &none, "4", 1),
            pool("b", &none, "1", 1),
            pool("c", &none, "1", 0),
            pool("a.x", &none, "1", 1),
            pool("heavy", &json!({ "weight": 10 }), "5", 1),
        ];
        let reported = |at: usize| siblings_ahead(&all[at], &all, &total());
        assert_eq!(
            reported(0).unwrap(),
            "its weighted share is 0.400; smaller: heavy (0.050), b (0.100)"
        );
        assert!(
            reported(4)
                .unwrap()
                .text()
                .contains("the lowest among sibling pools")
        );
        assert_eq!(reported(2), None, "it wants nothing");
        let entitled = entitlement_line("heavy", &all, &total()).unwrap();
        assert!(
            entitled.text().contains("is entitled to 0.833 of"),
            "{entitled}"
        );
    }
}
