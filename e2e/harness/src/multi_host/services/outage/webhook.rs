//! The fail-closed webhook. Its Pod runs HAProxy, which can respond to an AdmissionReview over TLS.
//! It allows every object but one named `forbidden`.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

use super::load_balancer::ApiLoadBalancer;
use super::poll;
use crate::multi_host::services::STEP_TIMEOUT;
use crate::{TestResult, connect, error};

/// The name in `workloads.yaml`.
const NAME: &str = "guard.example.com";

const CONFIG: &str = include_str!("webhook.cfg");

/// Writes the files of the webhook's Pod into `dir`, and returns the `caBundle`.
pub(super) fn write_files(dir: &Path) -> TestResult<String> {
    let issued = rcgen::generate_simple_self_signed(["guard.hooks.svc".to_owned()])?;
    let certificate = issued.cert.pem();
    let pem = certificate.clone() + &issued.signing_key.serialize_pem();
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join("webhook.pem"), pem)?;
    std::fs::write(dir.join("webhook.cfg"), CONFIG)?;
    Ok(BASE64_STANDARD.encode(certificate))
}

/// Waits until the webhook rejects one object with its own message, and allows another.
pub(super) async fn wait_until_called(balancer: &ApiLoadBalancer) -> TestResult<()> {
    poll("a response of the webhook", STEP_TIMEOUT, async || {
        expect(balancer, "forbidden", 403, "the guard forbids this name").await?;
        expect(balancer, "allowed", 201, "ConfigMap").await
    })
    .await
}

/// Waits until an object that the webhook would allow is rejected, because the call fails.
pub(super) async fn wait_until_failing_closed(balancer: &ApiLoadBalancer) -> TestResult<()> {
    poll("the webhook to fail closed", STEP_TIMEOUT, async || {
        expect(balancer, "allowed", 500, NAME).await
    })
    .await
}

/// Creates a ConfigMap as a dry run, and checks the response.
async fn expect(balancer: &ApiLoadBalancer, name: &str, code: u16, text: &str) -> TestResult<()> {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let path = "/api/v1/namespaces/default/configmaps?dryRun=All";
    let response = connect::send_json(&balancer.client().await?, "POST", path, &object).await?;
    let body = response.text();
    error::ensure(response.status == code && body.contains(text), || {
        format!("{name}: {} {body}", response.status)
    })
}
