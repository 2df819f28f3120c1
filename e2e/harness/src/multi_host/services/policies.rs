//! NetworkPolicies block and allow connections across hosts, on one bridge, and through a Service.

use std::net::SocketAddrV4;

use serde_json::{Value, json};

use super::deployment::{self, PORT, WebDeployment};
use super::endpoint::NetworkEndpoint;
use super::{STEP_TIMEOUT, traffic};
use crate::multi_host::cluster::MultiHostCluster;
use crate::{TestResult, wait};

/// A client, its target, and whether the connection must succeed.
type ConnectionCase<'a> = (&'a NetworkEndpoint, SocketAddrV4, bool);

async fn eventually(what: &str, cases: &[ConnectionCase<'_>]) -> TestResult<()> {
    wait::until(what, STEP_TIMEOUT, async || {
        let mut cases = cases.iter();
        cases.try_for_each(|(client, target, is_allowed)| client.expect(*target, *is_allowed))
    })
    .await
}

/// Applies a policy to the Pod with this role.
async fn restrict(cluster: &MultiHostCluster, role: &str, mut spec: Value) -> TestResult<()> {
    spec["podSelector"] = json!({"matchLabels": {"role": role}});
    let policy = deployment::manifest("networking.k8s.io/v1", "NetworkPolicy", role, &spec);
    deployment::apply(cluster, &[policy]).await
}

/// Checks with Pod `a` on a4 and Pod `b` on a5. It starts `c` and `d` on a5, and leaves no policy.
pub(super) async fn check(
    cluster: &MultiHostCluster,
    web: &WebDeployment,
    (a, b): (&NetworkEndpoint, &NetworkEndpoint),
) -> TestResult<()> {
    let c = &web.start_client(cluster, "c", "a5").await?;
    let host = &NetworkEndpoint::host(cluster, "a5")?;
    let _listeners = (b.listen(9001)?, b.listen(9002)?);
    let established = c.connect_to(b, PORT)?;

    let from = json!([{"podSelector": {"matchLabels": {"role": "a"}}}]);
    let ports = json!([{"port": "http"}, {"port": 9000, "endPort": 9001}]);
    restrict(
        cluster,
        "b",
        json!({"ingress": [{"from": from, "ports": ports}]}),
    )
    .await?;
    let cases = [
        (c, b.at(PORT), false),
        (a, b.at(PORT), true),
        (a, b.at(9001), true),
        (a, b.at(9002), false),
        (host, b.at(9002), true),
        (b, c.at(PORT), true),
    ];
    eventually("an ingress policy", &cases).await?;
    traffic::get(established)?;

    // No wait: the Pod must be isolated from its start.
    restrict(cluster, "d", json!({"policyTypes": ["Ingress"]})).await?;
    let d = web.start_client(cluster, "d", "a5").await?;
    c.expect(d.at(PORT), false)?;

    let except = [format!("{}/32", b.address)];
    let block = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": except}});
    let rule = json!({"to": [block], "ports": [{"port": PORT}]});
    restrict(
        cluster,
        "a",
        json!({"policyTypes": ["Egress"], "egress": [rule]}),
    )
    .await?;
    let cases = [(a, b.at(PORT), false), (a, c.at(PORT), true)];
    eventually("an ipBlock", &cases).await?;

    restrict(
        cluster,
        "a",
        json!({"policyTypes": ["Egress"], "egress": []}),
    )
    .await?;
    eventually("a policy without egress", &[(a, web.service, false)]).await?;
    a.enter(|| traffic::resolve(a, *web.service.ip()))?;
    let to = json!([{"podSelector": {"matchLabels": {"app": "web"}}}]);
    let rule = json!({"to": to, "ports": [{"port": "http"}]});
    restrict(
        cluster,
        "a",
        json!({"policyTypes": ["Egress"], "egress": [rule]}),
    )
    .await?;
    let cases = [(a, web.service, true), (a, c.at(PORT), false)];
    eventually("egress to a Service", &cases).await?;

    let deletion = ["delete", "networkpolicy", "a", "b", "d"];
    cluster.stoa(&deletion).await?;
    let cases = [(a, b.at(9002), true), (c, d.at(PORT), true)];
    eventually("the deletion of all policies", &cases).await
}
