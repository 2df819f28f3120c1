//! A tenant can neither see nor change an AgentGroup, a Throttle or the RecoveryState. It gets neither
//! the token of a group's agent, nor the load and size of other tenants.

use serde_json::{Value, json};
use stoa_harness::{TestResult, error};
use stoa_manifests::client_load::ServerLoadList;
use stoa_manifests::stored_bytes::StoredBytesList;

use super::tenant::create;
use super::transport::{IsolationClient, IsolationRequest};
use super::{MARKER, check_no_marker};

const GROUPS: &str = "/apis/stoa.dev/v1/agentgroups";
const THROTTLES: &str = "/apis/stoa.dev/v1/throttles";
const RECOVERY: &str = "/apis/stoa.dev/v1/recoverystates/cluster";

pub(super) async fn check(admin: &kube::Client, client: &IsolationClient) -> TestResult<()> {
    let template =
        json!({"resources": {"cpus": "1", "mem": "1Gi"}, "attributes": {"site": MARKER}});
    let group = json!({"metadata": {"name": "g"}, "spec": {"max": 1, "template": template}});
    create(admin, GROUPS, &group).await?;
    let agent = json!({"metadata": {"name": "g-1"}, "spec": {"group": {"name": "g"}}});
    create(admin, "/apis/stoa.dev/v1/agents", &agent).await?;
    let lease = json!({"status": {"provisioner": {"holder": "b"}}});
    let other = json!({"metadata": {"name": "h"}, "spec": {"max": 1, "template": {"resources": template["resources"]}}});
    let release = json!({"status": {"hold": null}});
    let throttle =
        json!({"metadata": {"name": "t"}, "spec": {"user": MARKER, "requestsPerSecond": 1}});
    create(admin, THROTTLES, &throttle).await?;
    for (method, path, body) in [
        ("GET", THROTTLES.to_owned(), &Value::Null),
        ("POST", THROTTLES.to_owned(), &throttle),
        ("DELETE", format!("{THROTTLES}/t"), &Value::Null),
        ("GET", ServerLoadList::PATH.to_owned(), &Value::Null),
        ("GET", StoredBytesList::PATH.to_owned(), &Value::Null),
        ("GET", GROUPS.to_owned(), &Value::Null),
        ("GET", format!("{GROUPS}/g/why"), &Value::Null),
        (
            "GET",
            "/apis/stoa.dev/v1/problems?resource=agentgroups".to_owned(),
            &Value::Null,
        ),
        ("GET", RECOVERY.to_owned(), &Value::Null),
        ("GET", format!("{RECOVERY}/why"), &Value::Null),
        ("PATCH", format!("{RECOVERY}/status"), &release),
        ("DELETE", RECOVERY.to_owned(), &Value::Null),
        ("POST", GROUPS.to_owned(), &other),
        ("PATCH", format!("{GROUPS}/g/status"), &lease),
        ("DELETE", format!("{GROUPS}/g"), &Value::Null),
        (
            "POST",
            "/apis/stoa.dev/v1/agents/g-1/token".to_owned(),
            &Value::Null,
        ),
    ] {
        let request = IsolationRequest::new(method, path, body);
        let (code, response) = client.send(&request).await?;
        check_no_marker(&request, &response)?;
        error::ensure(code == 403, || format!("{request:?}: {code} {response}"))?;
    }
    Ok(())
}
