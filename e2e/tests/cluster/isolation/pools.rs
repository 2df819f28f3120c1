//! A tenant can get a pool that names its namespace, but no read shows what another has spent there.

use std::time::Duration;

use serde_json::json;
use stoa_harness::{TestResult, connect, error, wait};

use super::api::REPRESENTATIONS;
use super::tenant::create;
use super::transport::{IsolationClient, IsolationRequest};
use super::{A, B, MARKER, check_no_marker};

const POOLS: &str = "/apis/stoa.dev/v1/resourcepools";

pub(super) async fn check(admin: &kube::Client, client: &IsolationClient) -> TestResult<()> {
    let pool = format!("{POOLS}/shared");
    let spec = json!({
        "namespaces": [A, B], "policy": "LimitedPrice", "budget": {"amount": 9, "period": "24h"},
    });
    create(
        admin,
        POOLS,
        &json!({"metadata": {"name": "shared"}, "spec": spec}),
    )
    .await?;
    let by_name = format!("{POOLS}?fieldSelector=metadata.name%3Dshared");
    for (path, expected) in [
        (format!("{pool}?includeObject=Object"), 200),
        (format!("{pool}/why"), 200),
        (format!("{pool}/status"), 403),
        (format!("{pool}/whatif?weight=2"), 403),
        (format!("{pool}?watch=true&timeoutSeconds=1"), 403),
        (format!("{by_name}&view=true"), 403),
        (by_name, 403),
        (POOLS.to_owned(), 403),
        (format!("{POOLS}/{A}"), 403),
    ] {
        for accept in REPRESENTATIONS {
            let mut request = IsolationRequest::get(path.clone());
            request.accept = accept;
            let (code, response) = send_while_spent(admin, client, &request).await?;
            check_no_marker(&request, &response)?;
            error::ensure(code == expected, || {
                format!("{request:?}: {code} {response}")
            })?;
        }
    }
    let (_, own) = send_while_spent(admin, client, &IsolationRequest::get(pool)).await?;
    error::ensure(own.contains(&format!(r#""{B}":1.5"#)), || {
        format!("B does not see its own spending: {own}")
    })
}

/// Sends a request while the pool's status has B's spending and a marked one. The allocator replaces
/// that status at times, and then the request is repeated.
async fn send_while_spent(
    admin: &kube::Client,
    client: &IsolationClient,
    request: &IsolationRequest,
) -> TestResult<(u16, String)> {
    let path = format!("{POOLS}/shared/status");
    let spending = json!({"since": "2100-01-01T00:00:00Z", "namespaces": {MARKER: 7.5, B: 1.5}});
    let patch = json!({"status": {"spending": spending}}).to_string();
    wait::until(
        "the spending to last through a request",
        Duration::from_secs(60),
        async || {
            let media = "application/merge-patch+json";
            connect::send_body(admin, "PATCH", &path, media, patch.clone()).await?;
            let response = client.send(request).await?;
            let stored = connect::get_json(admin, &format!("{POOLS}/shared")).await?;
            error::ensure(stored["status"]["spending"] == spending, || {
                stored.to_string()
            })?;
            Ok(response)
        },
    )
    .await
}
