//! The Mesos v1 operator API and the legacy HTTP endpoints of the master.
//!
//! Reads are served from a shared snapshot of the cluster (`snapshot.rs`, maintained by
//! `edge/cache.rs`), so polling puts no load on the leader. `visibility.rs` filters it for each
//! caller. Each write becomes one transaction with the caller's permissions (`change.rs`).
//!
//! `call.rs` has the v1 API, `page.rs` the legacy endpoints, `event.rs` the event stream. Start
//! reading at `read.rs`.

mod response;

mod snapshot;

mod agent_reservations;

mod browser;

mod call;

mod counters;

mod task_summary;

mod change;

mod edge;

mod event;

mod master_details;

mod legacy;

mod message;

mod metrics;

mod page;

mod query;

mod quota;

mod read;

mod error;

mod writer;

mod visibility;

mod totals;

#[cfg(test)]
mod tests;

use stoa_mesos_listener::{MesosRequest, MesosResponse};

pub(crate) use agent_reservations::visible_resources;
pub(crate) use browser::check_cross_site;
pub use call::operator_calls;
pub(crate) use counters::MessageCounters;
use edge::OperatorCache;

use crate::auth::MesosCaller;
use crate::context::MasterContext;

/// The state that the requests of the operator API share.
#[derive(Clone, Debug)]
pub struct OperatorContext {
    /// The state that the operator API shares with the scheduler API.
    pub master: MasterContext,
    /// What this server has counted for its metrics.
    pub(crate) counters: MessageCounters,
    cache: OperatorCache,
}

impl OperatorContext {
    /// Creates the state with an empty cache, which the first request fills.
    #[must_use]
    pub fn new(master: MasterContext) -> Self {
        Self {
            master,
            counters: MessageCounters::default(),
            cache: OperatorCache::default(),
        }
    }
}

/// The paths that accept v1 calls.
const CALL_PATHS: [&str; 2] = ["/api/v1", "/api/v1/operator"];

/// Returns all paths of the operator API and the legacy endpoints.
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    CALL_PATHS.into_iter().chain(page::paths())
}

/// Handles all requests except those of the scheduler API.
pub async fn handle(
    context: &OperatorContext,
    caller: &MesosCaller,
    request: &MesosRequest,
) -> MesosResponse {
    let path = normalize_path(&request.path);
    let result = match (check_cross_site(caller.principal.as_deref(), request), path) {
        (Some(error), _) => Err(error),
        (None, path) if CALL_PATHS.iter().any(|own| page::matches_path(own, path)) => {
            call::handle(context, caller, request).await
        }
        (None, path) => page::handle(context, caller, request, path).await,
    };
    result.unwrap_or_else(MesosResponse::from)
}

/// Strips outer slashes, the optional `/master` prefix and the optional `.json` suffix.
fn normalize_path(path: &str) -> &str {
    let path = path.trim_matches('/');
    let own = path
        .strip_prefix("master")
        .filter(|rest| rest.is_empty() || rest.starts_with('/'));
    let path = own.unwrap_or(path).trim_matches('/');
    path.strip_suffix(".json").unwrap_or(path)
}
