//! Shows an agent's heartbeats in the Lease of its Node. Only the probes of the Pod network read it: liveness is
//! decided in the leader's memory.

use std::sync::Arc;

use k8s_openapi::api::coordination::v1::Lease;
use stoa_objects::{keys, object};
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::verbs::paired::node;
use stoa_registry::write::WriteContext;

use crate::ambient;
use crate::edge::context::ApiContext;
use crate::engine::write::WriteRequest;

/// The kubelet's duration. A Lease is renewed after a quarter of its duration.
const DURATION_MIN_S: usize = 40;

/// The duration grows by a second for this many nodes, which bounds all renewals at 20 a second.
const NODES_PER_SECOND: usize = 5;

/// Renews the Lease in the background. A replica has one such write at a time, and a later heartbeat makes up
/// for one that is skipped or fails.
pub(super) fn renew_if_due(context: &Arc<ApiContext>, agent: &str) {
    let view = context.store().view();
    let now = ambient::now();
    let lease = view
        .get(&node::lease_key(agent))
        .and_then(|item| object::decode_as::<Lease>(&item.value)?.spec);
    let is_recent = lease.and_then(|it| {
        let age_s = now.as_second() - it.renew_time?.0.as_second();
        Some((0..i64::from(it.lease_duration_seconds? / 4)).contains(&age_s))
    });
    let permit =
        (is_recent != Some(true)).then(|| Arc::clone(&context.lease_renewal).try_lock_owned().ok());
    let Some(permit) = permit.flatten() else {
        return;
    };
    let nodes = view.keys(&keys::resource_prefix("", "nodes")).count();
    let duration_s =
        i32::try_from(DURATION_MIN_S.max(nodes / NODES_PER_SECOND)).unwrap_or(i32::MAX);
    let context = Arc::clone(context);
    let agent = agent.to_owned();
    tokio::spawn(async move {
        let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
            node::renew_lease(staged, context, &agent, duration_s);
            Ok(Vec::new())
        };
        let request = WriteRequest::internal(now, ambient::seed());
        let _is_repeated = Box::pin(context.engine.write(&request, &plan)).await;
        drop(permit);
    });
}
