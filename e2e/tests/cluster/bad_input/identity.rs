//! Clients with an expired certificate, one from another CA, or none at all.

use kube::Client;
use stoa_harness::{TestCluster, TestResult, certificates, connect};

const TASKS: &str = "/apis/stoa.dev/v1/tasks";

/// Validity periods, as years: one current and one expired.
const VALID: (i32, i32) = (2024, 2040);
const EXPIRED: (i32, i32) = (2020, 2021);

/// Checks that such clients can read nothing but the version.
pub(super) async fn check_rejected(cluster: &TestCluster) -> TestResult<()> {
    let (own, root) = (cluster.pki_dir(), cluster.root());
    let foreign = root.join("foreign-pki");
    certificates::create_foreign_ca(&foreign)?;
    let kubeconfig = cluster.kubeconfig("s1");
    let identity = async |ca, dir: &str, years| {
        let (certificate, key) = certificates::write_admin_cert(ca, &root.join(dir), years)?;
        connect::with_identity(&kubeconfig, &certificate, &key).await
    };
    // Control: a test certificate with the right CA and validity period is accepted.
    let honest = identity(&own, "honest", VALID).await?;
    assert_eq!(connect::get(&honest, TASKS).await?.status, 200);

    assert_refused(
        &identity(&own, "expired", EXPIRED).await?,
        "an expired certificate",
    )
    .await;
    assert_refused(
        &identity(&foreign, "forged", VALID).await?,
        "a forged certificate",
    )
    .await;

    let stranger = connect::anonymous(&kubeconfig).await?;
    assert_eq!(connect::get(&stranger, TASKS).await?.status, 401);
    assert_eq!(
        connect::get(&stranger, "/api/v1/secrets").await?.status,
        401
    );
    assert_eq!(connect::get(&stranger, "/version").await?.status, 200);
    let token = http::Request::get(TASKS).header("authorization", "Bearer stoa.agent.1.x.y.z");
    assert_eq!(
        connect::send(&stranger, token.body(Vec::new())?)
            .await?
            .status,
        401
    );
    Ok(())
}

/// Asserts that the handshake fails or the response is 401.
async fn assert_refused(client: &Client, what: &str) {
    match connect::get(client, TASKS).await {
        Ok(response) => assert_eq!(response.status, 401, "{what}: {}", response.text()),
        Err(fault) => {
            let output = fault.to_string().to_lowercase();
            let by_tls = ["certificate", "alert", "reset", "closed", "canceled"]
                .iter()
                .any(|w| output.contains(w));
            assert!(by_tls, "{what}: refused for another reason: {output}");
        }
    }
}
