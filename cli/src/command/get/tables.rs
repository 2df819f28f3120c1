//! Prints a table for each kind. The widths of its columns depend on all rows, so it keeps their cells
//! until the last has arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use stoa_why::pages::RawPage;
use tokio::time::timeout;

use super::format::{SortKey, sort_key, sorted};
use super::{Args, TargetReader};
use crate::cluster::{ACCEPT_TABLE, ClusterConnection};
use crate::command::why::fetch_problems;
use crate::exit::{CliResult, PartialFailure};
use crate::kinds::DiscoveredKind;
use crate::output::table::{TableLayout, TableRow};
use crate::output::{self, Grid};
use crate::selection::{ResourceArg, read_all};

/// The health of these kinds depends on other objects, so their tables have no column for it.
const WARNED_KINDS: [&str; 3] = ["horizontalpodautoscalers", "ingresses", "services"];

const PROBLEMS_TIMEOUT: Duration = Duration::from_secs(3);

/// The rows of one kind.
struct KindTable<'a> {
    kind: &'a DiscoveredKind,
    columns: Value,
    rows: Vec<(Option<SortKey>, TableRow)>,
}

pub(super) async fn print(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
    failure: &mut PartialFailure,
) -> CliResult {
    let reader = TargetReader {
        cluster,
        args,
        accept: ACCEPT_TABLE,
    };
    let mut tables = Vec::new();
    let read = reader.read(targets, failure, |kind, page| {
        add_page(&mut tables, args, kind, page);
        Ok(())
    });
    read.await?;

    let has_prefix = tables.len() > 1;
    tables.retain(|table| !table.rows.is_empty());
    if tables.is_empty() {
        if failure.result().is_ok() && !args.ignore_not_found {
            print_no_resources(cluster, args, targets);
        }
        return Ok(());
    }

    let texts = tables
        .into_iter()
        .map(|table| table.render(args, has_prefix));
    let texts = texts.collect::<CliResult<Vec<_>>>()?;
    output::line(&texts.join(if args.no_headers { "\n" } else { "\n\n" }))?;
    if !args.no_headers && args.selector.is_none() && args.field_selector.is_none() {
        Box::pin(warn_of_problems(cluster, args, targets)).await?;
    }
    Ok(())
}

fn add_page<'a>(
    tables: &mut Vec<KindTable<'a>>,
    args: &Args,
    kind: &'a DiscoveredKind,
    page: &RawPage,
) {
    let rows = page.decode::<Value>().filter_map(|row| {
        let key = sort_key(args.sort_by.as_ref(), &row["object"]);
        Some((key, TableRow::new(&row, args.style(kind, ""))?))
    });
    match tables.iter_mut().find(|table| table.kind == kind) {
        Some(table) => table.rows.extend(rows),
        None => tables.push(KindTable {
            kind,
            columns: page.column_definitions.clone(),
            rows: rows.collect(),
        }),
    }
}

impl KindTable<'_> {
    fn render(self, args: &Args, has_prefix: bool) -> CliResult<String> {
        let prefix = has_prefix.then(|| format!("{}/", self.kind.label()));
        let style = args.style(self.kind, prefix.as_deref().unwrap_or_default());
        let rows = sorted(args.sort_by.as_ref(), self.rows)?;
        let layout = TableLayout::new(&self.columns, &rows, style);

        let mut grid = Grid::default();
        if !args.no_headers {
            grid.add_row(layout.headings());
        }
        for row in rows {
            grid.add_row(layout.cells(row));
        }
        Ok(grid.render())
    }
}

/// Requests one list of problems for each kind and namespace.
async fn warn_of_problems(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
) -> CliResult {
    let warned = targets
        .iter()
        .filter(|target| WARNED_KINDS.contains(&target.kind.plural.as_str()));
    let scopes = warned.clone().map(|one| (&one.namespace, &one.kind.plural));
    let reads = BTreeSet::from_iter(scopes).into_iter().map(async |scope| {
        let (namespace, plural) = scope;
        let namespace = (!args.all_namespaces).then_some(namespace.as_str());
        let list = fetch_problems(cluster, namespace, Some(plural));
        let lists = timeout(PROBLEMS_TIMEOUT, list).await.into_iter().flatten();
        Ok((scope, Vec::from_iter(lists.flat_map(|list| list.items))))
    });
    let problems = BTreeMap::from_iter(read_all(reads).await?);

    for target in warned {
        let suffix = target.name.as_ref().map(|name| format!("/{name}"));
        for problem in &problems[&(&target.namespace, &target.kind.plural)] {
            let summary = &problem.why.summary;
            if suffix
                .as_ref()
                .is_none_or(|suffix| summary.ends_with(suffix))
            {
                let namespace = &problem.namespace;
                output::warn(&[format!("{summary}; see `stoa why -n {namespace}`")]);
            }
        }
    }
    Ok(())
}

fn print_no_resources(cluster: &ClusterConnection, args: &Args, targets: &[ResourceArg]) {
    if args.all_namespaces || targets.iter().all(|target| !target.kind.namespaced) {
        output::note("No resources found");
    } else {
        let namespace = &cluster.namespace;
        output::note(&format!("No resources found in {namespace} namespace."));
    }
}
