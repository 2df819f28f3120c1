//! `serverloads` and `storedbytes`: which users keep the servers busy, and which namespaces fill the
//! store. Both name other tenants, so no default role but `cluster-admin` grants them.

use std::cmp::Reverse;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use futures::future::join_all;
use stoa_manifests::client_load::{ServerLoad, ServerLoadList};
use stoa_manifests::codec;
use stoa_objects::status::StatusError;
use stoa_registry::admission::quota::stored_bytes;
use stoa_store::RaftMember;

use crate::edge::auth::expiries;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::process_stats;
use crate::edge::transport::response;

/// The users that one server reports. Each agent is a user, so there may be thousands.
const CLIENTS_MAX: usize = 100;

/// Short, because `stoa why` waits for it.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A disk is low below this and a tenth of its size, as in the alert `StoaServerDiskFillsUp`.
const LOW_DISK_BYTES: u64 = 2_000_000_000;

/// Returns the load of all servers, or with `local=true` that of this one. It needs no leader.
pub(crate) async fn list(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let mut list = ServerLoadList {
        items: vec![local(&context)],
        missing: Vec::new(),
    };
    if !info.params.flag("local") {
        let own_id = context.store().status().id;
        let mut others = context.store().members().await?;
        others.retain(|member| member.id != own_id);
        let loads = join_all(others.iter().map(|member| of_peer(&context, member))).await;
        for (member, load) in others.into_iter().zip(loads) {
            match load {
                Some(load) => list.items.push(load),
                None => list.missing.push(member.name),
            }
        }
    }
    response::object(200, &list)
}

pub(super) fn local(context: &ApiContext) -> ServerLoad {
    let status = context.store().status();
    let disk = process_stats::disk_space(&context.metrics.data_dir);
    let mut load = ServerLoad {
        name: status.name,
        throttles: context.throttles.at(&context.store().view()).0.clone(),
        is_disk_low: !status.has_space
            || disk.is_some_and(|disk| disk.free_bytes < LOW_DISK_BYTES.min(disk.bytes / 10)),
        snapshot_problems: context.snapshots.problems(),
        warnings: expiries::warnings(&context.authenticator),
        ..ServerLoad::default()
    };
    let mut clients = context.flows.load();
    clients.sort_by_key(|one| Reverse((load.is_overloaded_by(one), one.work_ms, one.requests)));
    load.omitted = clients.len().saturating_sub(CLIENTS_MAX);
    clients.truncate(CLIENTS_MAX);
    ServerLoad { clients, ..load }
}

async fn of_peer(context: &ApiContext, member: &RaftMember) -> Option<ServerLoad> {
    let path = format!("{}?local=true", ServerLoadList::PATH);
    let download = context.agents.relay.download(&member.api_addr, &path);
    let body = tokio::time::timeout(PEER_TIMEOUT, download).await.ok()??;
    codec::from_slice::<ServerLoadList>(&body).ok()?.items.pop()
}

/// Returns the size of each namespace on this replica.
pub(crate) async fn list_stored_bytes(State(context): ApiState) -> Result<Response, StatusError> {
    let view = context.store().view();
    let list = tokio::task::spawn_blocking(move || stored_bytes::list(&view)).await;
    response::object(200, &list.map_err(StatusError::internal)?)
}
