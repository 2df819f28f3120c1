//! `stoa top clients` and `stoa top namespaces`: who keeps the servers busy, and who fills the store.

use std::cmp::Reverse;

use serde::de::DeserializeOwned;
use stoa_manifests::client_load::{ClientLoad, ServerLoad, ServerLoadList};
use stoa_manifests::stored_bytes::StoredBytesList;

use super::{TopSortOrder, format_size};
use crate::cluster::{CliRequest, ClusterConnection, decode};
use crate::exit::CliResult;
use crate::output::{self, Grid};

/// Prints a row for each user on each server, because limits apply to each server.
pub(super) async fn print_clients(cluster: &ClusterConnection, order: TopSortOrder) -> CliResult {
    let list: ServerLoadList = fetch(cluster, ServerLoadList::PATH).await?;
    for name in &list.missing {
        output::warn(&[format!(
            "the clients of server {name} are missing: it did not respond"
        )]);
    }
    let mut rows = Vec::new();
    for server in &list.items {
        rows.extend(server.clients.iter().map(|client| (server, client)));
        if server.omitted > 0 {
            output::note(&format!(
                "server {} has {} more clients, which cost less",
                server.name, server.omitted
            ));
        }
    }
    rows.sort_by_key(|&(server, one)| (&one.user, &server.name));
    match order {
        TopSortOrder::Name => {}
        TopSortOrder::Cpu => rows.sort_by_key(|(server, one)| {
            Reverse((
                server.is_overloaded_by(one),
                one.per_second(one.work_ms),
                one.requests,
            ))
        }),
        TopSortOrder::Memory => rows.sort_by_key(|(_, one)| Reverse(one.held_bytes)),
    }
    let mut grid = Grid::new(&[
        "USER",
        "SERVER",
        "CPU",
        "REQUESTS/S",
        "REJECTED/S",
        "WAIT",
        "IN/S",
        "OUT/S",
        "MEMORY",
        "WATCHES",
        "THROTTLE",
        "COSTLIEST",
    ]);
    for (server, client) in rows {
        grid.add_row(client_cells(server, client));
    }
    output::line(&grid.render())
}

fn client_cells(server: &ServerLoad, one: &ClientLoad) -> Vec<String> {
    let throttle = server.throttles.get(&one.user);
    vec![
        one.user.clone(),
        server.name.clone(),
        format!("{}m", one.per_second(one.work_ms)),
        one.per_second(one.requests).to_string(),
        one.per_second(one.rejected).to_string(),
        format!(
            "{}ms",
            one.waited_ms / one.requests.max(one.rejected).max(1)
        ),
        format_size(one.per_second(one.received_bytes)),
        format_size(one.per_second(one.sent_bytes)),
        format_size(one.held_bytes),
        one.watches.to_string(),
        throttle.map_or_else(|| "-".to_owned(), |rate| format!("{rate}/s")),
        one.costliest.clone(),
    ]
}

pub(super) async fn print_namespaces(
    cluster: &ClusterConnection,
    order: TopSortOrder,
) -> CliResult {
    let StoredBytesList { mut items } = fetch(cluster, StoredBytesList::PATH).await?;
    if order == TopSortOrder::Name {
        items.sort_by(|one, other| one.namespace.cmp(&other.namespace));
    }
    let mut grid = Grid::new(&["NAMESPACE", "STORED", "QUOTA", "OBJECTS", "LARGEST"]);
    for one in items {
        grid.add_row(vec![
            one.label().to_owned(),
            format_size(one.bytes),
            one.quota_bytes.map_or_else(|| "-".to_owned(), format_size),
            one.objects.to_string(),
            format!(
                "{} ({})",
                one.largest_resource,
                format_size(one.largest_resource_bytes)
            ),
        ]);
    }
    output::line(&grid.render())
}

async fn fetch<T: DeserializeOwned>(cluster: &ClusterConnection, path: &str) -> CliResult<T> {
    decode(&cluster.fetch(CliRequest::get(path)).await?)
}
