//! B can export and import neither A's claim, nor A's volume through a claim of its own. Nor does it
//! get A's retained volume.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::{TestResult, connect, error, wait};
use stoa_manifests::csi::SELECTED_NODE_ANNOTATION;
use stoa_manifests::storage::RESTORED_FROM_ANNOTATION;

use super::transport::{IsolationClient, IsolationRequest, IsolationTransport};
use super::{A, B};

pub(super) async fn check(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    let mut claim = json!({
        "metadata": {"name": "rows", "annotations": {SELECTED_NODE_ANNOTATION: "a1"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    Box::pin(check_retained(admin, claim.clone())).await?;
    for namespace in [A, B] {
        connect::write_json(admin, "POST", &claims(namespace), &claim).await?;
    }
    let of_a = connect::get_json(admin, &format!("{}/rows", claims(A))).await?;
    let volume = of_a["spec"]["volumeName"].as_str().unwrap_or_default();
    error::ensure(!volume.is_empty(), || {
        format!("A's claim has no volume: {of_a}")
    })?;
    // A volume that does not exist would get the same refusal.
    connect::get_json(admin, &format!("/api/v1/persistentvolumes/{volume}")).await?;
    claim["metadata"] = json!({"name": "foreign"});
    claim["spec"]["volumeName"] = json!(volume);
    connect::write_json(admin, "POST", &claims(B), &claim).await?;
    for (namespace, name, expected, cause) in [
        (B, "rows", 101, "websocket"),
        (A, "rows", 403, "Forbidden"),
        (B, "foreign", 400, "is not bound to an existing volume"),
    ] {
        for direction in ["export", "export?maxPauseMs=60000", "import"] {
            let mut request =
                IsolationRequest::get(format!("{}/{name}/{direction}", claims(namespace)));
            request.transport = IsolationTransport::Channels;
            let (code, response) = b.send(&request).await?;
            error::ensure(code == expected && response.contains(cause), || {
                format!("{request:?}: {code} {response}")
            })?;
        }
    }
    Ok(())
}

/// B's claim has the name of A's deleted one, and names that as its original.
async fn check_retained(admin: &kube::Client, mut claim: Value) -> TestResult<()> {
    claim["metadata"]["name"] = json!("kept");
    let create = async |namespace: &str, claim: &Value| {
        connect::write_json(admin, "POST", &claims(namespace), claim).await?;
        connect::get_json(admin, &format!("{}/kept", claims(namespace))).await
    };
    let original = create(A, &claim).await?;
    let name = original["spec"]["volumeName"].as_str().unwrap_or_default();
    let volume = format!("/api/v1/persistentvolumes/{name}");
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    connect::write_json(admin, "PATCH", &volume, &retain).await?;
    connect::write_json(admin, "DELETE", &format!("{}/kept", claims(A)), &json!({})).await?;
    wait::until(
        "A's volume to be released",
        Duration::from_secs(60),
        async || {
            let found = connect::get_json(admin, &volume).await?;
            error::ensure(found["status"]["phase"] == "Released", || found.to_string())
        },
    )
    .await?;
    claim["metadata"]["annotations"] =
        json!({RESTORED_FROM_ANNOTATION: original["metadata"]["uid"]});
    for (namespace, expected) in [(B, None), (A, Some(name))] {
        let restored = create(namespace, &claim).await?;
        error::ensure(restored["spec"]["volumeName"].as_str() == expected, || {
            restored.to_string()
        })?;
    }
    Ok(())
}

fn claims(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims")
}
