//! `stoa top pools` and `stoa top frameworks`: cluster shares, pending tasks and wait times.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use manifests::kinds::{Framework, ResourcePool};
use manifests::resources::{Milli, ResourceList};

use super::TopSortOrder;
use crate::ambient;
use crate::cluster::{CliRequest, ClusterConnection, items};
use crate::command::events::age;
use crate::exit::CliResult;
use crate::explain::pool::{lineage, name, text};
use crate::output::{self, Grid};

const POOLS: &str = "/apis/stoa.dev/v1/resourcepools";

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
        let (cpus, mem) = (used.get("cpus"), used.get("mem"));
        Self { cells, cpus, mem }
    }
}

/// Prints the pools.
pub(super) async fn pools(cluster: &ClusterConnection, order: TopSortOrder) -> CliResult {
    let pools: Vec<ResourcePool> = items(cluster.fetch(CliRequest::get(POOLS)).await?);
    // Without permission to list all frameworks, wait times are omitted.
    let frameworks = cluster.fetch(CliRequest::get("/apis/stoa.dev/v1/frameworks"));
    let frameworks: Vec<Framework> = frameworks.await.map(items).unwrap_or_default();
    let headings = [
        "NAME",
        "SHARE",
        "WEIGHT",
        "GUARANTEED",
        "LIMIT",
        "USED",
        "RUNNING",
        "WAITING",
        "OLDEST",
    ];
    print(
        &headings,
        pool_rows(&pools, &frameworks, ambient::now()),
        order,
    )
}

/// Prints the frameworks, of one namespace or of all.
pub(super) async fn frameworks(
    cluster: &ClusterConnection,
    everywhere: bool,
    order: TopSortOrder,
) -> CliResult {
    let path = if everywhere {
        "/apis/stoa.dev/v1/frameworks".to_owned()
    } else {
        let namespace = &cluster.namespace;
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
    let headings = &headings[usize::from(!everywhere)..];
    let rows = frameworks.iter();
    let rows = rows.map(|one| framework_row(one, everywhere, ambient::now()));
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
        grid.row(row.cells);
    }
    output::line(&grid.text())
}

fn pool_rows(pools: &[ResourcePool], frameworks: &[Framework], now: Timestamp) -> Vec<ShareRow> {
    let mut oldest: BTreeMap<&str, Timestamp> = BTreeMap::new();
    for framework in frameworks {
        let Some(since) = since(framework) else {
            continue;
        };
        for pool in lineage(&framework.spec.pool) {
            let known = oldest.entry(pool).or_insert(since);
            *known = since.min(*known);
        }
    }
    let row = |pool: &ResourcePool| {
        let status = pool.status.clone().unwrap_or_default();
        let quota = pool.spec.quota.clone().unwrap_or_default();
        let cells = vec![
            name(pool).to_owned(),
            status.dominant_share.unwrap_or_else(|| "0.000".to_owned()),
            pool.spec.weight.to_string(),
            amounts(&quota.guarantees),
            amounts(&quota.limits),
            amounts(&status.allocated),
            status.running.to_string(),
            status.waiting.to_string(),
            waited(oldest.get(name(pool)).copied(), now),
        ];
        ShareRow::new(cells, &status.allocated)
    };
    pools.iter().map(row).collect()
}

fn framework_row(of: &Framework, with_namespace: bool, now: Timestamp) -> ShareRow {
    let status = of.status.clone().unwrap_or_default();
    let metadata = &of.metadata;
    let cells = [
        metadata.namespace.clone().unwrap_or_default(),
        metadata.name.clone().unwrap_or_default(),
        of.spec.pool.clone(),
        amounts(&status.used),
        status.running.to_string(),
        status.waiting.to_string(),
        waited(since(of), now),
    ];
    let cells = cells.into_iter().skip(usize::from(!with_namespace));
    ShareRow::new(cells.collect(), &status.used)
}

fn since(framework: &Framework) -> Option<Timestamp> {
    let since = framework.status.as_ref()?.waiting_since.as_ref()?;
    Some(since.0)
}

fn waited(since: Option<Timestamp>, now: Timestamp) -> String {
    since.map_or_else(|| "-".to_owned(), |since| age(since, now))
}

/// Formats amounts without spaces, so that scripts can split columns.
fn amounts(list: &ResourceList) -> String {
    if list.is_empty() {
        return "-".to_owned();
    }
    text(list).replace(", ", ",").replace(' ', ":")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pools_show_the_longest_wait_below_them() {
        let pool = |name: &str| {
            let pool = json!({
                "apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": { "name": name },
                "spec": { "weight": 2, "quota": { "limits": { "cpus": "4", "mem": "1Gi" } } },
                "status": { "allocated": { "cpus": "1" }, "dominantShare": "0.100", "waiting": 3 },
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
        let rows = pool_rows(&pools, std::slice::from_ref(&framework), now);
        let cells: Vec<String> = rows.iter().map(|row| row.cells.join(" ")).collect();
        assert_eq!(
            cells,
            [
                "eng 0.100 2 - cpus:4,mem:1Gi cpus:1 0 3 60s",
                "other 0.100 2 - cpus:4,mem:1Gi cpus:1 0 3 -",
            ]
        );
        let row = framework_row(&framework, true, now);
        assert_eq!(row.cells.join(" "), "n f eng.a cpus:1 0 3 60s");
    }
}
