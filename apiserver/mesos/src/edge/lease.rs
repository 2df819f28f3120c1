//! The Lease by which a server announces that it serves frameworks. A crashed server cannot mark
//! its frameworks as disconnected, so the controllers do so when its Lease expires.

use std::net::SocketAddr;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_manifests::kinds::Framework;
use tokio_util::sync::CancellationToken;

use super::subresources::status_code;
use crate::context::MasterContext;

/// Namespace of the Leases.
pub(crate) const NAMESPACE: &str = "kube-system";

/// The annotation that holds a server's Mesos address.
const ADDRESS_ANNOTATION: &str = "mesos.stoa.dev/address";

/// Interval between renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

/// Lease duration. After this long without a renewal, the server's frameworks count as
/// disconnected.
const DURATION_S: u32 = 10;

/// Returns the name of a server's Lease.
#[must_use]
pub(crate) fn lease_name(server: &str) -> String {
    format!("stoa-mesos-{server}")
}

/// Returns the Mesos addresses of all servers, this one first.
pub(super) async fn addresses(context: &MasterContext) -> Vec<String> {
    let leases: Api<Lease> = Api::namespaced(context.client.clone(), NAMESPACE);
    let own = context.address.to_string();
    let all = leases.list(&ListParams::default()).await;
    let all = all.map(|list| list.items).unwrap_or_default();
    let others = all
        .into_iter()
        .filter_map(|lease| lease.metadata.annotations?.remove(ADDRESS_ANNOTATION));
    let others = others.filter(|address| *address != own && !is_wildcard(address));
    std::iter::once(own.clone()).chain(others).collect()
}

/// Returns true if any server has served the Mesos API in the last minute, which covers its restart.
pub(super) async fn is_any_held(client: &kube::Client) -> Result<bool, String> {
    let leases: Api<Lease> = Api::namespaced(client.clone(), NAMESPACE);
    let all = leases.list(&ListParams::default().match_any()).await;
    let since = jiff::Timestamp::now() - Duration::from_secs(60);
    let is_held = |lease: Lease| {
        let is_mesos = lease.metadata.annotations?.contains_key(ADDRESS_ANNOTATION);
        Some(is_mesos && lease.spec?.renew_time?.0 > since)
    };
    let all = all.map_err(|error| error.to_string())?;
    Ok(all.into_iter().any(|lease| is_held(lease) == Some(true)))
}

/// Returns the Mesos address of a server.
pub(super) async fn address(context: &MasterContext, server: &str) -> Option<String> {
    let leases: Api<Lease> = Api::namespaced(context.client.clone(), NAMESPACE);
    let lease = leases.get_opt(&lease_name(server)).await.ok().flatten()?;
    let address = lease.metadata.annotations?.remove(ADDRESS_ANNOTATION)?;
    (!is_wildcard(&address)).then_some(address)
}

/// Returns true for a wildcard address such as `0.0.0.0:5050`, which would send a client to its own
/// host.
fn is_wildcard(address: &str) -> bool {
    let address = address.parse::<SocketAddr>();
    address.is_ok_and(|address| address.ip().is_unspecified())
}

/// At startup, marks as disconnected every framework that is still recorded as connected to this
/// server. Such records remain after a crash. The server keeps its name across restarts, so once it
/// renews its Lease, those frameworks would appear connected forever.
pub(super) async fn clear_stale_connections(context: &MasterContext) -> kube::Result<()> {
    let frameworks: Api<Framework> = Api::all(context.client.clone());
    let mut done = false;
    while !done {
        done = true;
        for known in frameworks.list(&ListParams::default()).await? {
            let connection = known.status.and_then(|status| status.connection);
            let is_ours =
                connection.is_some_and(|own| own.connected && own.server == context.server);
            if is_ours
                && let Some(name) = known.metadata.name
                && let Some(namespace) = known.metadata.namespace
            {
                let own: Api<Framework> = Api::namespaced(context.client.clone(), &namespace);
                let patch = json!({
                    "metadata": {"resourceVersion": known.metadata.resource_version},
                    "status": {"connection": {"connected": false, "since": null}},
                });
                match own
                    .patch_status(&name, &PatchParams::default(), &Patch::Merge(&patch))
                    .await
                {
                    Ok(_) => {}
                    // The framework has changed, and may have subscribed to another server.
                    Err(error) if matches!(status_code(&error), 404 | 409) => done = false,
                    Err(error) => return Err(error),
                }
            }
        }
    }
    Ok(())
}

fn now() -> String {
    Timestamp::now()
        .strftime("%Y-%m-%dT%H:%M:%S%.6fZ")
        .to_string()
}

/// Renews this server's Lease until `stop`.
pub(super) async fn renew(context: MasterContext, stop: CancellationToken) {
    let leases: Api<Lease> = Api::namespaced(context.client.clone(), NAMESPACE);
    let name = lease_name(&context.server);
    let params = PatchParams::apply("stoa-mesos").force();
    while !stop.is_cancelled() {
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": name, "annotations": {ADDRESS_ANNOTATION: context.address.to_string()}},
            "spec": {"holderIdentity": context.server, "leaseDurationSeconds": DURATION_S, "renewTime": now()},
        });
        if let Err(error) = leases.patch(&name, &params, &Patch::Apply(&lease)).await {
            tracing::debug!(%error, "cannot renew the Lease of the Mesos API");
        }
        tokio::select! {
            () = tokio::time::sleep(RENEW_INTERVAL) => {}
            () = stop.cancelled() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_addresses_are_recognized() {
        for (address, here) in [
            ("0.0.0.0:5050", true),
            ("[::]:5050", true),
            ("127.0.0.1:5050", false),
            ("master:5050", false),
        ] {
            assert_eq!(is_wildcard(address), here, "{address}");
        }
    }
}
