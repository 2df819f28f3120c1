//! Records the addresses, ports and hosts of the Services and Ingresses that servers of earlier
//! releases have stored, and frees those of deleted ones. Every other write does both itself.

use std::borrow::Cow;

use bytes::Bytes;
use futures::FutureExt;
use objects::keys;
use objects::status::StatusError;
use registry::kinds::network::claims::{self, shared_names};
use registry::plugins::service::allocation;
use registry::staged_txn::StagedTxn;
use store::StoreView;

use super::{ObservedChange, ReconcileFuture, StoreReconciler};
use crate::bootstrap::adoption::{CLAIMANTS, adopt_shared_names, write};
use crate::leader_api::LeaderApi;

/// The key of the pass over all records. It sorts before the others, `NAMESPACE/NAME`, which stand
/// for the Service and the Ingress of that name.
const RECORDS: &str = "";

#[derive(Debug)]
pub(super) struct ServiceAdoptionReconciler;

impl StoreReconciler for ServiceAdoptionReconciler {
    fn name(&self) -> &'static str {
        "service addresses"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let parts = &change.parts;
        let is_claimant = CLAIMANTS.contains(&(parts.group, parts.plural)) && !change.is_removed;
        if !is_claimant {
            return None;
        }

        let namespace = parts.namespace?;
        Some(format!("{namespace}/{}", parts.name).into())
    }

    fn all_keys(&self, view: &StoreView) -> Vec<String> {
        let prefix = keys::resource_prefix("", "services");
        let names = view.keys(&prefix);
        let names =
            names.map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned());
        names.chain([RECORDS.to_owned()]).collect()
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, item: &'a str) -> ReconcileFuture<'a> {
        async move {
            let Some((namespace, name)) = item.split_once('/') else {
                free_unused(engine).await?;
                record_named_values(engine).await?;
                return adopt_shared_names(engine).await;
            };
            let [service, ingress] =
                CLAIMANTS.map(|(group, plural)| keys::object(group, plural, Some(namespace), name));
            let now = engine.now();
            let plan = |staged: &mut StagedTxn| {
                allocation::adopt(staged, &service, now)?;
                shared_names::adopt(staged, &service);
                shared_names::adopt(staged, &ingress);
                Ok(())
            };
            write(engine, plan).await
        }
        .boxed()
    }
}

async fn free_unused(engine: &dyn LeaderApi) -> Result<(), StatusError> {
    let addresses = keys::resource_prefix("networking.k8s.io", "ipaddresses");
    let records: Vec<Bytes> = {
        let view = engine.local_view();
        let all = view.keys(&addresses).chain(view.keys(keys::NODE_PORTS));
        all.map(|(key, _)| key).collect()
    };
    for key in records {
        let plan = |staged: &mut StagedTxn| {
            if claims::is_in_use(staged, &key) == Some(false) {
                staged.remove(&key);
            }
            Ok(())
        };
        write(engine, plan).await?;
    }
    Ok(())
}

/// Records the values that Services name before any is assigned one. Of two Services that name the
/// same value, the older keeps it.
async fn record_named_values(engine: &dyn LeaderApi) -> Result<(), StatusError> {
    let prefix = keys::resource_prefix("", "services");
    let mut services: Vec<(u64, Bytes)> = {
        let view = engine.local_view();
        let all = view.prefix(&prefix);
        all.map(|item| (item.create_revision, item.key)).collect()
    };
    services.sort();
    let now = engine.now();
    for (_, key) in services {
        let plan = |staged: &mut StagedTxn| {
            allocation::hold_external_ips(staged, &key, now);
            if let Some(service) = staged.read(&key) {
                claims::record(staged, &key, &service, now);
            }
            Ok(())
        };
        write(engine, plan).await?;
    }
    Ok(())
}
