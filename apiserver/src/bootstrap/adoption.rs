//! Records the owners of the hosts and ports that stored objects claim, one transaction for each.

use bytes::Bytes;
use objects::status::StatusError;
use objects::{keys, metadata, object};
use registry::kinds::network::claims::shared_names;
use registry::staged_txn::StagedTxn;
use serde_json::json;

use super::network::write_if_changed;
use crate::leader_api::LeaderApi;

/// The group and the plural of the kinds that claim shared names.
pub(crate) const CLAIMANTS: [(&str, &str); 2] =
    [("", "services"), ("networking.k8s.io", "ingresses")];

/// Records the hosts and ports of all stored objects, oldest first: releases without these records
/// gave a name to its oldest object. From then on, every write records its own.
///
/// # Errors
/// The store cannot commit.
pub(crate) async fn adopt_shared_names(engine: &dyn LeaderApi) -> Result<(), StatusError> {
    let mut objects: Vec<([String; 3], Bytes)> = Vec::new();
    for (group, plural) in CLAIMANTS {
        let view = engine.local_view();
        let prefix = keys::resource_prefix(group, plural);
        objects.extend(view.prefix(&prefix).map(|item| {
            let object = object::decode(&item);
            let order = ["creationTimestamp", "namespace", "name"];
            (
                order.map(|field| metadata::text(&object, field).to_owned()),
                item.key,
            )
        }));
    }
    objects.sort();
    for (_, key) in objects {
        let plan = |staged: &mut StagedTxn| {
            shared_names::adopt(staged, &key);
            Ok(())
        };
        match write(engine, plan).await {
            // One object that is too large for its annotation must not keep a leader from starting.
            Err(failure) if failure.code() == 413 => {
                tracing::warn!(%failure, ?key, "cannot record the hosts or ports of an object");
            }
            written => written?,
        }
    }
    let plan = |staged: &mut StagedTxn| {
        if staged.read(&keys::shared_names_adopted()).is_none() {
            staged.put(&keys::shared_names_adopted(), json!({}));
        }
        Ok(())
    };
    write(engine, plan).await
}

/// Commits one of many plans, unless it changes nothing.
///
/// # Errors
/// The plan fails, or the store cannot commit.
pub(crate) async fn write(
    engine: &dyn LeaderApi,
    plan: impl Fn(&mut StagedTxn) -> Result<(), StatusError> + Send + Sync,
) -> Result<(), StatusError> {
    // Most plans change nothing, and thousands of them must not keep the thread.
    tokio::task::yield_now().await;
    write_if_changed(engine, (engine.now(), engine.seed()), &plan).await
}
