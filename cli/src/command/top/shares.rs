//! `stoa top pools` and `stoa top frameworks`: cluster shares, pending tasks and wait times.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use stoa_manifests::entitlement::pool_entitlements;
use stoa_manifests::kinds::{Agent, Framework, ResourcePool};
use stoa_manifests::resources::{Milli, ResourceList, Resources};
use stoa_why::explain::pool::{format_resources, name, total_allocatable, with_ancestors};

use super::TopSortOrder;
use crate::ambient;
use crate::cluster::{CliRequest, ClusterConnection, items, path_segment};
use crate::command::events::format_age;
use crate::exit::CliResult;
use crate::output::{self, Grid};

const POOLS_PATH: &str = "/apis/stoa.dev/v1/resourcepools";

/// A table row, with its sort keys.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ShareRow {
    cells: Vec<String>,
    cpus: Milli,
    mem: Milli,
}

impl ShareRow {
    fn new(cells: Vec<String>, used: &ResourceList) -> Self {
        let used = used.exact().unwrap_or_default();
        let cpus = used.get("cpus");
        let mem = used.get("mem");
        Self { cells, cpus, mem }
    }
}

/// Prints the pools.
pub(super) async fn print_pools(cluster: &ClusterConnection, order: TopSortOrder) -> CliResult {
    let pools: Vec<ResourcePool> = items(cluster.fetch(CliRequest::get(POOLS_PATH)).await?);
    // Without permission to list all frameworks, wait times are omitted.
    let frameworks = cluster.fetch(CliRequest::get("/apis/stoa.dev/v1/frameworks"));
    let frameworks: Vec<Framework> = frameworks.await.map(items).unwrap_or_default();
    // So are entitlements without permission to list agents, since a limit is a part of their sum.
    let agents = cluster.fetch(CliRequest::get("/apis/stoa.dev/v1/agents"));
    let agents: Option<Vec<Agent>> = agents.await.ok().map(items);
    let total = agents.as_deref().map(total_allocatable);
    let headings = [
        "NAME",
        "SHARE",
        "ENTITLED",
        "WEIGHT",
        "GUARANTEED",
        "LIMIT",
        "USED",
        "OFFERED",
        "RUNNING",
        "WAITING",
        "OLDEST",
    ];
    print(
        &headings,
        pool_rows(&pools, &frameworks, total.as_ref(), ambient::now()),
        order,
    )
}

/// Prints the frameworks, of one namespace or of all.
pub(super) async fn print_frameworks(
    cluster: &ClusterConnection,
    all_namespaces: bool,
    order: TopSortOrder,
) -> CliResult {
    let path = if all_namespaces {
        "/apis/stoa.dev/v1/frameworks".to_owned()
    } else {
        let namespace = path_segment(&cluster.namespace);
        format!("/apis/stoa.dev/v1/namespaces/{namespace}/frameworks")
    };
    let frameworks: Vec<Framework> = items(cluster.fetch(CliRequest::get(path)).await?);
    let headings = [
        "NAMESPACE",
        "NAME",
        "POOL",
        "USED",
        "RUNNING",
        "WAITING",
        "OLDEST",
    ];
    let headings = &headings[usize::from(!all_namespaces)..];
    let rows = frameworks.iter();
    let rows = rows.map(|one| framework_row(one, all_namespaces, ambient::now()));
    print(headings, rows.collect(), order)
}

fn print(headings: &[&str], mut rows: Vec<ShareRow>, order: TopSortOrder) -> CliResult {
    match order {
        TopSortOrder::Name => rows.sort_by(|one, other| one.cells.cmp(&other.cells)),
        TopSortOrder::Cpu => rows.sort_by_key(|row| Reverse(row.cpus)),
        TopSortOrder::Memory => rows.sort_by_key(|row| Reverse(row.mem)),
    }
    let mut grid = Grid::new(headings);
    for row in rows {
        grid.add_row(row.cells);
    }
    output::line(&grid.render())
}

fn pool_rows(
    pools: &[ResourcePool],
    frameworks: &[Framework],
    total: Option<&Resources>,
    now: Timestamp,
) -> Vec<ShareRow> {
    let mut oldest: BTreeMap<&str, Timestamp> = BTreeMap::new();
    for framework in frameworks {
        let Some(since) = waiting_since(framework) else {
            continue;
        };
        for pool in with_ancestors(&framework.spec.pool) {
            let known = oldest.entry(pool).or_insert(since);
            *known = since.min(*known);
        }
    }
    let entitlements = total
        .map(|total| pool_entitlements(pools, total))
        .unwrap_or_default();
    let row = |pool: &ResourcePool| {
        let status = pool.status.clone().unwrap_or_default();
        let quota = pool.spec.quota.clone().unwrap_or_default();
        let entitled = entitlements.get(name(pool));
        let used = without_offers(&status.allocated, &status.offered);
        let cells = vec![
            name(pool).to_owned(),
            status.dominant_share.unwrap_or_else(|| "0.000".to_owned()),
            entitled.map_or_else(|| "-".to_owned(), |part| format!("{part:.3}")),
            pool.current_weight().to_string(),
            format_amounts(&quota.guarantees),
            format_amounts(&quota.limits),
            format_amounts(&used),
            format_amounts(&status.offered),
            status.running.to_string(),
            status.waiting.to_string(),
            format_wait(oldest.get(name(pool)).copied(), now),
        ];
        ShareRow::new(cells, &used)
    };
    pools.iter().map(row).collect()
}

fn without_offers(allocated: &ResourceList, offered: &ResourceList) -> ResourceList {
    let allocated = allocated.exact().unwrap_or_default();
    allocated
        .saturating_sub(&offered.exact().unwrap_or_default())
        .to_list()
}

fn framework_row(framework: &Framework, with_namespace: bool, now: Timestamp) -> ShareRow {
    let status = framework.status.clone().unwrap_or_default();
    let metadata = &framework.metadata;
    let cells = [
        metadata.namespace.clone().unwrap_or_default(),
        metadata.name.clone().unwrap_or_default(),
        framework.spec.pool.clone(),
        format_amounts(&status.used),
        status.running.to_string(),
        status.waiting.to_string(),
        format_wait(waiting_since(framework), now),
    ];
    let cells = cells.into_iter().skip(usize::from(!with_namespace));
    ShareRow::new(cells.collect(), &status.used)
}

fn waiting_since(framework: &Framework) -> Option<Timestamp> {
    let since = framework.status.as_ref()?.waiting_since.as_ref()?;
    Some(since.0)
}

fn format_wait(since: Option<Timestamp>, now: Timestamp) -> String {
    since.map_or_else(|| "-".to_owned(), |since| format_age(since, now))
}

/// Formats amounts without spaces, so that scripts can split columns.
fn format_amounts(list: &ResourceList) -> String {
    if list.is_empty() {
        return "-".to_owned();
    }
    format_resources(list).replace(", ", ",").replace(' ', ":")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pools_show_the_longest_wait_in_their_subtree() {
        let pool = |name: &str| {
            let pool = json!({
                "apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": { "name": name },
                "spec": { "weight": 2, "quota": { "limits": { "cpus": "4", "mem": "1Gi" } } },
                "status": {
                    "allocated": { "cpus": "3" }, "offered": { "cpus": "2" }, "dominantShare": "0.100", "waiting": 3,
                },
            });
            serde_json::from_value::<ResourcePool>(pool).unwrap()
        };
        let framework = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Framework",
            "metadata": { "name": "f", "namespace": "n" }, "spec": { "pool": "eng.a" },
            "status": { "waiting": 3, "waitingSince": "2026-01-01T00:00:00Z", "used": { "cpus": "1" } },
        });
        let framework: Framework = serde_json::from_value(framework).unwrap();
        let now: Timestamp = "2026-01-01T00:01:00Z".parse().unwrap();
        let pools = [pool("eng"), pool("other")];
        let total: ResourceList = serde_json::from_value(json!({ "cpus": "32" })).unwrap();
        let total = total.exact().unwrap();
        let rows = pool_rows(&pools, std::slice::from_ref(&framework), Some(&total), now);
        let cells: Vec<String> = rows.iter().map(|row| row.cells.join(" ")).collect();
        assert_eq!(
            cells,
            [
                "eng 0.100 0.125 2 - cpus:4,mem:1Gi cpus:1 cpus:2 0 3 60s",
                "other 0.100 0.125 2 - cpus:4,mem:1Gi cpus:1 cpus:2 0 3 -",
            ]
        );
        let row = framework_row(&framework, true, now);
        assert_eq!(row.cells.join(" "), "n f eng.a cpus:1 0 3 60s");
    }
}
