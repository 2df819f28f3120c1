//! The kubelet's pages, through a server and on the agent's port, and the label that opens a namespace.

use std::time::Duration;

use serde_json::json;
use stoa_harness::{TestResult, connect, error, wait};
use stoa_manifests::wire::KUBELET_PAGES;

use super::tenant::{IsolationTenant, create};
use super::transport::{IsolationClient, IsolationRequest};
use super::{A, B, check_no_marker};

const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1";

pub(super) async fn check(
    admin: &kube::Client,
    b: &IsolationTenant,
    client: &IsolationClient,
) -> TestResult<()> {
    let node = connect::get_json(admin, "/api/v1/nodes/a1").await?;
    let url = format!(
        "https://127.0.0.1:{}",
        node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"]
    );
    let on_agent = |token: Option<&str>| -> TestResult<kube::Client> {
        let mut config = kube::Config::new(url.parse::<http::Uri>()?);
        (config.accept_invalid_certs, config.auth_info.token) = (true, token.map(Into::into));
        Ok(config.try_into()?)
    };
    let scraper = on_agent(Some(&b.token))?;
    for (page, _) in KUBELET_PAGES {
        let request = IsolationRequest::get(format!("/api/v1/nodes/a1/proxy{page}"));
        let (code, response) = client.send(&request).await?;
        check_no_marker(&request, &response)?;
        let mut codes = vec![code];
        for direct in [&scraper, &on_agent(None)?, &on_agent(Some("forged"))?] {
            codes.push(connect::get(direct, page).await?.status.as_u16());
        }
        error::ensure(codes == [403, 403, 401, 401], || {
            format!("{page}: {codes:?}")
        })?;
    }
    check_monitor(admin, &scraper, client).await
}

/// A role for monitoring gives B the pages that it names, and nothing more.
async fn check_monitor(
    admin: &kube::Client,
    scraper: &kube::Client,
    client: &IsolationClient,
) -> TestResult<()> {
    let rules = json!([
        {"apiGroups": [""], "resources": ["nodes/metrics", "nodes/pods"], "verbs": ["get"]},
        {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["create"]},
    ]);
    let metadata = json!({"name": "monitor"});
    create(
        admin,
        &format!("{ROLES}/clusterroles"),
        &json!({"metadata": metadata, "rules": rules}),
    )
    .await?;
    let subjects = json!([{"kind": "ServiceAccount", "name": "x", "namespace": B}]);
    let binding = json!({"metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": "monitor"}, "subjects": subjects});
    create(admin, &format!("{ROLES}/clusterrolebindings"), &binding).await?;
    for (page, expected) in [
        (
            "/metrics/resource",
            format!("pod_memory_working_set_bytes{{namespace=\"{A}\",pod=\"p\"}}"),
        ),
        ("/pods", format!("\"namespace\":\"{A}\"")),
        (
            "/stats/summary",
            "needs the permission to get nodes/stats".to_owned(),
        ),
        ("/v1/usage", "only the cluster's servers".to_owned()),
    ] {
        wait::until(page, Duration::from_secs(60), async || {
            let text = connect::get(scraper, page).await?.text();
            error::ensure(text.contains(&expected), || text)
        })
        .await?;
    }
    let open = json!({"metadata": {"name": "open", "labels": {"pod-security.kubernetes.io/enforce": "privileged"}}});
    for (request, expected) in [
        (
            IsolationRequest::get("/api/v1/nodes/a1/proxy/v1/usage".to_owned()),
            403,
        ),
        (
            IsolationRequest::get("/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas".to_owned()),
            403,
        ),
        (
            IsolationRequest::new("POST", "/api/v1/namespaces".to_owned(), &open),
            403,
        ),
    ] {
        let (code, response) = client.send(&request).await?;
        error::ensure(code == expected, || {
            format!("{request:?}: {code} {response}")
        })?;
    }
    Ok(())
}
