//! Two tenants and their objects, made with requests that Stoa and Kubernetes both accept.

use std::path::Path;

use futures::{StreamExt, TryStreamExt, stream};
use kube::Client;
use rand::distr::{Alphanumeric, SampleString};
use serde_json::{Value, json};
use stoa_harness::TestResult;
use stoa_harness::connect::{self, write_json};
use tempfile::NamedTempFile;

pub(super) const BUSY: &str = "/api/v1/namespaces/busy";

pub(super) const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/calm/leases";

/// Together 16 MB, like the release history of some large Helm charts.
pub(super) const SECRETS: usize = 40;
const SECRET_BYTES: usize = 400_000;

const CONCURRENT_CREATES: usize = 16;

pub(super) struct OverloadTenants {
    pub(super) busy: Client,
    /// The other tenant's kubeconfig.
    pub(super) calm: NamedTempFile,
}

impl OverloadTenants {
    pub(super) async fn create(kubeconfig: &Path, pods: usize) -> TestResult<Self> {
        let admin = &connect::from_kubeconfig(kubeconfig).await?;
        let busy = create_tenant(admin, kubeconfig, "busy").await?;
        let calm = create_tenant(admin, kubeconfig, "calm").await?;
        write_json(
            admin,
            "POST",
            LEASES,
            &json!({"metadata": {"name": "leader"}}),
        )
        .await?;
        let secrets = (0..SECRETS).map(|number| ("secrets", secret(number)));
        let objects = secrets.chain((0..pods).map(|number| ("pods", pod(number))));
        let creations = stream::iter(objects).map(|(plural, object)| async move {
            write_json(admin, "POST", &format!("{BUSY}/{plural}"), &object)
                .await
                .map(drop)
        });
        creations
            .buffer_unordered(CONCURRENT_CREATES)
            .try_collect::<()>()
            .await?;
        let busy = connect::from_kubeconfig(busy.path()).await?;
        Ok(Self { busy, calm })
    }
}

/// Returns the kubeconfig of a service account that administers a new namespace.
async fn create_tenant(admin: &Client, kubeconfig: &Path, name: &str) -> TestResult<NamedTempFile> {
    let post = async |path: &str, body: &Value| write_json(admin, "POST", path, body).await;
    let named = json!({"metadata": {"name": name}});
    let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
    post("/api/v1/namespaces", &named).await?;
    post(&accounts, &named).await?;
    let binding = json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": name, "name": name}],
    });
    post(
        &format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings"),
        &binding,
    )
    .await?;
    let issued = post(&format!("{accounts}/{name}/token"), &json!({"spec": {}})).await?;
    let token = issued["status"]["token"].as_str().unwrap_or_default();
    let file = NamedTempFile::new()?;
    std::fs::write(
        &file,
        connect::kubeconfig_with_token(kubeconfig, token, name)?,
    )?;
    Ok(file)
}

/// Returns a Secret with new content.
pub(super) fn secret(number: usize) -> Value {
    let release = random_text(1_000).repeat(SECRET_BYTES / 1_000);
    json!({"metadata": {"name": format!("s{number}")}, "data": {"release": release}})
}

/// Returns a Pod of a usual size, which no scheduler binds.
fn pod(number: usize) -> Value {
    let variable = |index| json!({"name": format!("SETTING_{index}"), "value": random_text(40)});
    let env: Vec<_> = (0..15).map(variable).collect();
    json!({
        "metadata": {"name": format!("p{number}"), "labels": {"app": "web"}},
        "spec": {
            "serviceAccountName": "busy",
            "schedulingGates": [{"name": "example.com/never"}],
            "containers": [{"name": "web", "image": "example.com/web:1", "env": env}],
        },
    })
}

fn random_text(length: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), length)
}
