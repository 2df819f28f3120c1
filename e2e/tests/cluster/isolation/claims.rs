//! B can export and import neither A's claim, nor A's volume through a claim of its own.

use harness::{TestResult, connect, error};
use manifests::csi::SELECTED_NODE_ANNOTATION;
use serde_json::json;

use super::transport::{IsolationClient, IsolationRequest, IsolationTransport};
use super::{A, B};

pub(super) async fn check(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    let claims = |namespace| format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
    let mut claim = json!({
        "metadata": {"name": "rows", "annotations": {SELECTED_NODE_ANNOTATION: "a1"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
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
        for direction in ["export", "import"] {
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
